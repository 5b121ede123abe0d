//! One keep-alive connection. With hyper's client, the load generator needs half as much CPU time again, which lowers the
//! throughput of servers on the same machine by a tenth.

use caucus_tls::Stream;
use http::HeaderValue;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::response::{Response, parse};
use super::{caucus, etcd_gateway};
use crate::args::{Args, BenchTarget};
use crate::dial::Dial;
use crate::error::RequestFailure;
use crate::target::BenchConnection;
use crate::workload::Request;

/// The maximum number of bytes of an error response that a message includes.
const SAMPLE_BYTES_MAX: usize = 300;

/// The connection of one client, which reconnects after a failure.
pub(crate) struct HttpConnection {
    dial: Dial,
    /// The value of the `Host` header, followed by the `Authorization` header if there is one.
    host: String,
    stream: Option<Stream>,
    outgoing: Vec<u8>,
    incoming: Vec<u8>,
    target: BenchTarget,
    /// The headers `Caucus-Hint` and `Caucus-Node` of the last response.
    hint: Vec<u8>,
    node: Option<u32>,
}

impl BenchConnection for HttpConnection {
    async fn open(args: &Args, endpoint: &str) -> Result<Self, RequestFailure> {
        let dial = Dial::new(args, endpoint, "http/1.1")?;
        Ok(HttpConnection {
            stream: Some(dial.connect().await?),
            target: args.target,
            ..HttpConnection::closed(dial)
        })
    }

    async fn execute(&mut self, request: &Request<'_>) -> Result<(), RequestFailure> {
        self.outgoing.clear();
        match self.target == BenchTarget::EtcdJson {
            true => etcd_gateway::encode(&self.host, request, &mut self.outgoing),
            false => caucus::encode(&self.host, request, &mut self.outgoing),
        }
        let mut response = self.exchange(Some(request), true).await;
        if response.is_ok() && !self.outgoing.is_empty() {
            response = self.exchange(Some(request), false).await;
        }
        if matches!(response, Err(RequestFailure::Broken(_))) {
            self.stream = None;
        }
        response
    }
}

impl HttpConnection {
    /// Creates a connection to Caucus, which the first request opens.
    pub(super) fn closed(dial: Dial) -> HttpConnection {
        let mut host = dial.authority.clone();
        if let Some(Ok(authorization)) = dial.authorization.as_ref().map(HeaderValue::to_str) {
            host += &format!("\r\nAuthorization: {authorization}");
        }
        HttpConnection {
            stream: None,
            dial,
            host,
            outgoing: Vec::new(),
            incoming: Vec::new(),
            target: BenchTarget::Caucus,
            hint: Vec::new(),
            node: None,
        }
    }

    /// Returns the hint of the last response.
    pub(super) fn hint(&self) -> Option<&str> {
        str::from_utf8(&self.hint)
            .ok()
            .filter(|hint| !hint.is_empty())
    }

    /// Probes the server, and returns the ID of its node.
    pub(super) async fn identify(&mut self) -> Option<u32> {
        let host = &self.dial.authority;
        self.outgoing = format!("GET /healthz HTTP/1.1\r\nHost: {host}\r\n\r\n").into_bytes();
        self.exchange(None, false).await.ok()?;
        self.node
    }

    /// Sends the outgoing bytes and reads the response. The first exchange of an operation may prepare a follow-up.
    async fn exchange(
        &mut self,
        request: Option<&Request<'_>>,
        is_first: bool,
    ) -> Result<(), RequestFailure> {
        self.hint.clear();
        if self.dial.idempotency_keys && !matches!(request, None | Some(Request::Get(_))) {
            caucus::add_idempotency_key(&mut self.outgoing);
        }
        let stream = match &mut self.stream {
            Some(stream) => stream,
            closed => {
                self.incoming.clear();
                closed.insert(self.dial.connect().await?)
            }
        };
        stream.write_all(&self.outgoing).await?;
        stream.flush().await?;
        self.outgoing.clear();
        loop {
            if stream.read_buf(&mut self.incoming).await? == 0 {
                return Err(RequestFailure::Broken(
                    "the server closed the connection".to_owned(),
                ));
            }
            let response = match parse(&self.incoming) {
                Ok(None) => continue,
                Ok(Some(response)) => response,
                Err(malformed) => return Err(RequestFailure::Broken(malformed.0.to_owned())),
            };
            let judged = request.map_or(Ok(()), |request| judge(request, &response));
            self.hint.extend(response.hint.unwrap_or_default());
            self.node = response.node;
            if let (Ok(()), true, Some(Request::Lock(number))) = (&judged, is_first, request) {
                caucus::release(&self.host, *number, &response.body, &mut self.outgoing);
            }
            let (consumed, closes) = (response.consumed, response.closes);
            self.incoming.drain(..consumed);
            if closes {
                self.stream = None;
            }
            return judged;
        }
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

fn judge(request: &Request<'_>, response: &Response<'_>) -> Result<(), RequestFailure> {
    let success = (200..300).contains(&response.status);
    if success && is_complete(request, &response.body) {
        return Ok(());
    }
    let sample = &response.body[..response.body.len().min(SAMPLE_BYTES_MAX)];
    let sample = String::from_utf8_lossy(sample);
    Err(RequestFailure::Refused(format!(
        "status {}: {}",
        response.status,
        sample.trim_end()
    )))
}
