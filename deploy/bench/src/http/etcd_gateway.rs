//! etcd's JSON gateway: keys and values in base64.

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;

use super::caucus::post;
use super::connection::Dialect;
use crate::workload::Request;

/// `POST /v3/kv/put` and `/v3/kv/range`.
pub(crate) struct EtcdGateway;

impl Dialect for EtcdGateway {
    fn encode(host: &str, request: &Request<'_>, out: &mut Vec<u8>) {
        let (path, body) = match request {
            Request::Put(pair) => {
                let value = Base64Display::new(pair.value.as_bytes(), &STANDARD);
                let key = Base64Display::new(pair.key.as_bytes(), &STANDARD);
                (
                    "/v3/kv/put",
                    format!(r#"{{"key":"{key}","value":"{value}"}}"#),
                )
            }
            Request::Get(pair) => {
                let key = Base64Display::new(pair.key.as_bytes(), &STANDARD);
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

    fn check(request: &Request<'_>, body: &[u8]) -> bool {
        match request {
            Request::Put(_)
            | Request::Batch(_)
            | Request::Publish(..)
            | Request::Txn(_)
            | Request::List(_)
            | Request::Lock(_) => true,
            // A missing key returns status 200 with only the response header.
            Request::Get(pair) => body.len() > pair.value.len(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::BenchPair;

    #[test]
    fn keys_and_values_are_base64() {
        let mut out = Vec::new();
        EtcdGateway::encode(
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
