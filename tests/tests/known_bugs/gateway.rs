//! etcd's API as JSON over HTTP/1.1, through etcd's built-in gateway.

use std::io;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use caucus_tests::http::Client;
use caucus_tests::stream::ResponseLines;
use serde_json::{Value, json};

/// The request timeout. Elections take a second or two.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);

/// Encodes bytes as base64, as the JSON mapping requires.
pub(super) fn encode(text: &str) -> String {
    STANDARD.encode(text)
}

/// Reverses [`encode`].
pub(super) fn decode(encoded: &Value) -> String {
    let bytes = STANDARD.decode(encoded.as_str().unwrap_or_default());
    String::from_utf8(bytes.expect("base64")).expect("the value is valid UTF-8")
}

/// Parses a 64-bit integer. The JSON mapping encodes it as a string and omits 0.
pub(super) fn number(value: &Value) -> u64 {
    value.as_str().map_or(0, |text| text.parse().unwrap_or(0))
}

/// Returns the revision in a response header.
pub(super) fn revision(response: &Value) -> u64 {
    number(&response["header"]["revision"])
}

/// Returns the range `[key, end)` of all keys with a prefix.
pub(super) fn range(prefix: &str) -> Value {
    let (head, last) = prefix.split_at(prefix.len() - 1);
    let next = char::from(last.as_bytes()[0] + 1);
    json!({"key": encode(prefix), "range_end": encode(&format!("{head}{next}"))})
}

/// The reason why a call failed.
#[derive(Debug)]
pub(super) enum Failed {
    /// The request was never sent.
    Never(String),
    /// The outcome is unknown.
    Unknown(String),
}

/// A client of one member's gateway.
pub(super) struct EtcdGatewayClient {
    client: Client,
}

impl EtcdGatewayClient {
    pub(super) fn new(address: &str) -> EtcdGatewayClient {
        EtcdGatewayClient {
            client: Client::new(address),
        }
    }

    /// Creates a client with a short timeout, so that the caller can fail over to another member.
    pub(super) fn with_short_timeout(address: &str) -> EtcdGatewayClient {
        let mut gateway = EtcdGatewayClient::new(address);
        gateway.client.set_response_timeout(RESPONSE_TIMEOUT);
        gateway
    }

    /// Makes one call. For a streaming call, returns its only message.
    pub(super) fn call(&mut self, path: &str, body: &Value) -> Result<Value, Failed> {
        let headers = [("content-type", "application/json")];
        let target = format!("/v3/{path}");
        let sent = self
            .client
            .request("POST", &target, &headers, body.to_string().as_bytes());
        match sent {
            Ok(response) if response.status == 200 => Ok(response.json()),
            Ok(response) => Err(Failed::Unknown(response.text())),
            // Only a connection attempt can be refused, so nothing was sent.
            Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => {
                Err(Failed::Never(error.to_string()))
            }
            Err(error) => Err(Failed::Unknown(error.to_string())),
        }
    }

    /// Makes a call and panics if it fails.
    pub(super) fn must(&mut self, path: &str, body: &Value) -> Value {
        self.call(path, body)
            .unwrap_or_else(|failed| panic!("{path} {body}: {failed:?}"))
    }
}

/// A watch stream.
pub(super) struct GatewayWatchStream {
    stream: ResponseLines,
}

impl GatewayWatchStream {
    /// Sends all requests at once, because this gateway stops reading requests when it starts to respond.
    pub(super) fn open(address: &str, requests: &[Value]) -> io::Result<GatewayWatchStream> {
        let body: String = requests.iter().map(Value::to_string).collect();
        let opened = ResponseLines::open(address, ("POST", "/v3/watch"), &[], body.as_bytes())?;
        let mut stream = opened.map_err(|response| io::Error::other(response.text()))?;
        stream.set_response_timeout(Duration::from_secs(5));
        Ok(GatewayWatchStream { stream })
    }

    /// Returns a request that watches a prefix from a revision.
    pub(super) fn create(prefix: &str, from: u64) -> Value {
        let mut create = range(prefix);
        create["start_revision"] = Value::from(from.to_string());
        json!({"create_request": create})
    }

    /// Returns a request for the revision that all watches of the stream have reached.
    pub(super) fn progress_request() -> Value {
        json!({"progress_request": {}})
    }

    /// Returns the next message, or `None` at the end of the stream.
    pub(super) fn message(&mut self) -> io::Result<Option<Value>> {
        let Some(line) = self.stream.line()? else {
            return Ok(None);
        };
        let mut message: Value = serde_json::from_slice(&line).map_err(io::Error::other)?;
        match message["result"].take() {
            Value::Null => Err(io::Error::other(message.to_string())),
            result => Ok(Some(result)),
        }
    }
}
