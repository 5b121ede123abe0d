//! Requests with awkward names to a complete node, compared with naive models.

mod keys;
mod permissions;
mod quotas;
mod recipes;

use std::sync::Arc;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use caucus_cancellation::ResourceGauges;
use caucus_http::Server;
use serde_json::Value;

use crate::disconnects::node::InProcessNode;
use crate::disconnects::requests::{exchange, server};

/// A node with an HTTP client.
struct NamesFixture {
    node: InProcessNode,
    server: Arc<Server>,
}

impl NamesFixture {
    async fn start() -> NamesFixture {
        let node = InProcessNode::start(&ResourceGauges::default()).await;
        let server = server(&node.accessor);
        NamesFixture { node, server }
    }

    /// Sends `METHOD TARGET` with a body, unless that is null. Returns the response's body, as an error unless the status is 2xx.
    async fn send(&self, line: &str, body: Value) -> Result<Value, Value> {
        let body = match body {
            Value::Null => String::new(),
            body => body.to_string(),
        };
        let request = format!(
            "{line} HTTP/1.1\r\nhost: localhost\r\nconnection: close\r\n\
             content-type: application/json\r\ncontent-length: {}\r\n\r\n{body}",
            body.len()
        );
        let response = exchange(&self.server, &request, None).await.unwrap();
        let (head, body) = response.split_once("\r\n\r\n").unwrap();
        let body = serde_json::from_str(body).unwrap_or_else(|_| Value::from(body));
        match head.starts_with("HTTP/1.1 2") {
            true => Ok(body),
            false => Err(body),
        }
    }

    async fn call(&self, line: &str, body: Value) -> Value {
        self.send(line, body).await.expect(line)
    }

    async fn get(&self, target: &str) -> Value {
        self.call(&format!("GET {target}"), Value::Null).await
    }

    /// Writes a value of one byte.
    async fn put(&self, key: &[u8]) -> Result<Value, Value> {
        let line = format!("PUT /v1/kv?key64={}", escaped(encoded(key)));
        self.send(&line, Value::from(1)).await
    }
}

fn escaped(name: impl AsRef<[u8]>) -> String {
    let escape = |byte: &u8| match byte.is_ascii_alphanumeric() {
        true => char::from(*byte).to_string(),
        false => format!("%{byte:02X}"),
    };
    name.as_ref().iter().map(escape).collect()
}

fn encoded(key: &[u8]) -> String {
    BASE64_STANDARD.encode(key)
}

/// Returns the elements of an array, which a response may omit if it is empty.
fn elements(array: &Value) -> impl Iterator<Item = &Value> {
    array.as_array().into_iter().flatten()
}
