//! etcd's JSON gateway: keys and values in base64.

use std::fmt::Display;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;

use super::caucus::post;
use crate::workload::Request;

/// Appends the complete request: headers and body.
pub(super) fn encode(host: &str, request: &Request<'_>, out: &mut Vec<u8>) {
    let (path, body) = match request {
        Request::Put(pair) => {
            let (key, value) = (base64(pair.key), base64(pair.value));
            let body = format!(r#"{{"key":"{key}","value":"{value}"}}"#);
            ("/v3/kv/put", body)
        }
        Request::Get(pair) => {
            let key = base64(pair.key);
            ("/v3/kv/range", format!(r#"{{"key":"{key}"}}"#))
        }
        // Option validation rejects these workloads: the gateway has no batch of independent writes.
        Request::Batch(_) | Request::Publish(..) => {
            unreachable!("batches are for Caucus only")
        }
        Request::Txn(_) | Request::List(_) | Request::Lock(_) => {
            unreachable!("transactions, listings and locks require gRPC")
        }
    };
    post(out, host, path, &body).expect("writing to memory cannot fail");
}

fn base64(text: &str) -> impl Display {
    Base64Display::new(text.as_bytes(), &STANDARD)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::BenchPair;

    #[test]
    fn keys_and_values_are_base64() {
        let mut out = Vec::new();
        encode(
            "h:1",
            &Request::Put(BenchPair {
                key: "foo",
                value: "bar",
            }),
            &mut out,
        );
        let text = String::from_utf8(out).expect("text");
        assert!(text.starts_with("POST /v3/kv/put HTTP/1.1\r\n"), "{text}");
        assert!(text.contains("Content-Length: 29\r\n"), "{text}");
        assert!(
            text.ends_with("\r\n\r\n{\"key\":\"Zm9v\",\"value\":\"YmFy\"}"),
            "{text}"
        );
    }
}
