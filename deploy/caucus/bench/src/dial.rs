//! Connecting to a server, in plaintext or over TLS.

use std::io;
use std::sync::Arc;

use caucus_tls::{Connector, Stream, explain};
use http::HeaderValue;

use super::args::Args;
use super::error::RequestFailure;

/// A server's address, and the TLS connector if the server uses TLS.
#[derive(Debug, Clone)]
pub(super) struct Dial {
    /// `host:port`.
    pub(super) authority: String,
    /// The value of the `Authorization` header.
    pub(super) authorization: Option<HeaderValue>,
    /// Whether writes have the `Idempotency-Key` header.
    pub(super) idempotency_keys: bool,
    tls: Option<Arc<Connector>>,
}

/// Returns the TLS connector. It is built once per run, because all connections use the same protocol.
fn connector(args: &Args, protocol: &str) -> Result<Arc<Connector>, RequestFailure> {
    if let Some(opened) = args.connector.get() {
        return Ok(opened.clone());
    }
    let opened = Connector::open(args.tls.files(), vec![protocol.as_bytes().to_vec()]);
    let opened = opened.map_err(|error| RequestFailure::Broken(error.to_string()))?;
    Ok(args.connector.get_or_init(|| Arc::new(opened)).clone())
}

impl Dial {
    /// Parses an endpoint. `protocol` is the ALPN protocol to negotiate.
    pub(super) fn new(args: &Args, endpoint: &str, protocol: &str) -> Result<Dial, RequestFailure> {
        let endpoint = endpoint.trim_end_matches('/');
        let secure = endpoint.strip_prefix("https://");
        let tls = match secure {
            None => None,
            Some(_) => Some(connector(args, protocol)?),
        };
        let plain = endpoint.trim_start_matches("http://");
        Ok(Dial {
            authority: secure.unwrap_or(plain).to_owned(),
            authorization: args.authorization(),
            idempotency_keys: args.idempotency_keys,
            tls,
        })
    }

    /// Opens a connection.
    pub(super) async fn connect(&self) -> io::Result<Stream> {
        let dialed = Connector::dial(self.tls.as_deref(), &self.authority).await;
        dialed.map_err(|error| match explain(&error) {
            Some(why) => io::Error::new(error.kind(), why),
            None => error,
        })
    }
}
