//! One keep-alive connection.

use bytes::Bytes;
use caucus_tls::root_cause;
use http::header::{AUTHORIZATION, CONNECTION, HOST, HeaderValue};
use http_body_util::BodyExt as _;
use hyper::client::conn::http1::{Builder, SendRequest};
use hyper_util::rt::TokioIo;

use super::caucus::{self, Encoded};
use super::etcd_gateway;
use crate::args::{Args, BenchTarget};
use crate::dial::Dial;
use crate::error::RequestFailure;
use crate::target::BenchConnection;
use crate::workload::Request;

/// The maximum number of bytes of an error response that a message includes.
const SAMPLE_BYTES_MAX: usize = 300;
/// The maximum size of the response headers.
const HEAD_BYTES_MAX: usize = 16 * 1024;
/// The maximum number of header fields.
const HEADERS_MAX: usize = 64;

/// The connection of one client, which reconnects after a failure.
pub(crate) struct HttpConnection {
    dial: Dial,
    host: HeaderValue,
    sender: Option<SendRequest<String>>,
    target: BenchTarget,
}

impl BenchConnection for HttpConnection {
    async fn open(args: &Args, endpoint: &str) -> Result<Self, RequestFailure> {
        let dial = Dial::new(args, endpoint, "http/1.1")?;
        let host = HeaderValue::from_str(&dial.authority);
        Ok(HttpConnection {
            sender: Some(connect(&dial).await?),
            host: host.map_err(|error| RequestFailure::Broken(error.to_string()))?,
            dial,
            target: args.target,
        })
    }

    async fn execute(&mut self, request: &Request<'_>) -> Result<(), RequestFailure> {
        let encoded = match self.target == BenchTarget::EtcdJson {
            true => etcd_gateway::encode(request),
            false => caucus::encode(request),
        };
        let body = self.exchange(request, encoded).await?;
        if let Request::Lock(number) = request {
            let release = caucus::release(*number, &body);
            self.exchange(request, release).await?;
        }
        Ok(())
    }
}

impl HttpConnection {
    /// Sends one HTTP request of an operation, and returns the body of a successful response.
    async fn exchange(
        &mut self,
        request: &Request<'_>,
        encoded: Encoded,
    ) -> Result<Bytes, RequestFailure> {
        let mut encoded = encoded.map_err(|error| RequestFailure::Refused(error.to_string()))?;
        let headers = encoded.headers_mut();
        headers.insert(HOST, self.host.clone());
        if let Some(authorization) = &self.dial.authorization {
            headers.insert(AUTHORIZATION, authorization.clone());
        }
        let mut sender = match self.sender.take() {
            Some(sender) => sender,
            None => connect(&self.dial).await?,
        };
        sender.ready().await.map_err(broken)?;
        let response = sender.send_request(encoded).await.map_err(broken)?;
        let (head, body) = response.into_parts();
        let body = body.collect().await.map_err(broken)?.to_bytes();
        let is_close = |value: &HeaderValue| value.as_bytes().eq_ignore_ascii_case(b"close");
        if !head.headers.get(CONNECTION).is_some_and(is_close) {
            self.sender = Some(sender);
        }
        if head.status.is_success() && is_complete(request, &body) {
            return Ok(body);
        }
        let sample = String::from_utf8_lossy(&body[..body.len().min(SAMPLE_BYTES_MAX)]);
        let message = format!("status {}: {}", head.status.as_u16(), sample.trim_end());
        Err(RequestFailure::Refused(message))
    }
}

/// Opens a connection. A task on this thread drives it, and passes its errors to the request in flight.
async fn connect(dial: &Dial) -> Result<SendRequest<String>, RequestFailure> {
    let stream = TokioIo::new(dial.connect().await?);
    let handshake = Builder::new()
        .max_header_size(HEAD_BYTES_MAX)
        .max_headers(HEADERS_MAX)
        .handshake(stream);
    let (sender, connection) = handshake.await.map_err(broken)?;
    tokio::task::spawn_local(connection);
    Ok(sender)
}

fn broken(error: hyper::Error) -> RequestFailure {
    match error.is_closed() || error.is_canceled() || error.is_incomplete_message() {
        true => RequestFailure::Broken("the server closed the connection".to_owned()),
        false => RequestFailure::Broken(root_cause(&error)),
    }
}

/// Whether the body of a 2xx response is valid for the request.
fn is_complete(request: &Request<'_>, body: &[u8]) -> bool {
    match request {
        // The response must be long enough to contain the value. etcd's gateway returns status 200 for a missing key.
        Request::Get(pair) => body.len() > pair.value.len(),
        Request::Batch(pairs) => caucus::all_done(body, pairs.len()),
        Request::Put(_)
        | Request::Txn(_)
        | Request::List(_)
        | Request::Lock(_)
        | Request::Publish(..) => true,
    }
}
