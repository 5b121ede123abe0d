//! etcd's JSON gateway: keys and values in base64.

use std::fmt::Display;

use base64::display::Base64Display;
use base64::engine::general_purpose::STANDARD;

use super::caucus::{Encoded, post};
use crate::workload::Request;

pub(super) fn encode(request: &Request<'_>) -> Encoded {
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
    post(path, body)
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
        let pair = BenchPair {
            key: "foo",
            value: "bar",
        };
        let put = encode(&Request::Put(pair)).expect("a request");
        assert_eq!(put.method(), "POST");
        assert_eq!(put.uri(), "/v3/kv/put");
        assert_eq!(put.body(), r#"{"key":"Zm9v","value":"YmFy"}"#);
    }
}
