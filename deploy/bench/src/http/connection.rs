//! One keep-alive connection.

use std::marker::PhantomData;

use caucus_tls::Stream;
use http::HeaderValue;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::response::{Response, parse};
use crate::args::Args;
use crate::dial::Dial;
use crate::error::RequestFailure;
use crate::target::BenchConnection;
use crate::workload::Request;

/// The maximum number of bytes of an error response that a message includes.
const SAMPLE_BYTES_MAX: usize = 300;

/// Encodes a system's requests and validates its responses.
pub(crate) trait Dialect: 'static {
    /// Appends the complete request: headers and body.
    fn encode(host: &str, request: &Request<'_>, out: &mut Vec<u8>);

    /// Whether the body of a 2xx response is valid for the request.
    fn check(request: &Request<'_>, body: &[u8]) -> bool;

    /// Appends the follow-up request that completes the operation after a successful response. Most operations have
    /// none.
    fn follow_up(_host: &str, _request: &Request<'_>, _body: &[u8], _out: &mut Vec<u8>) {}
}

/// The connection of one client, which reconnects after a failure.
pub(crate) struct HttpConnection<D> {
    dial: Dial,
    /// The value of the `Host` header, followed by the `Authorization` header if there is one.
    host: String,
    stream: Option<Stream>,
    outgoing: Vec<u8>,
    incoming: Vec<u8>,
    dialect: PhantomData<D>,
}

impl<D: Dialect> BenchConnection for HttpConnection<D> {
    async fn open(args: &Args, endpoint: &str) -> Result<Self, RequestFailure> {
        let dial = Dial::new(args, endpoint, "http/1.1")?;
        let mut host = dial.authority.clone();
        if let Some(Ok(authorization)) = dial.authorization.as_ref().map(HeaderValue::to_str) {
            host += &format!("\r\nAuthorization: {authorization}");
        }
        Ok(HttpConnection {
            stream: Some(dial.connect().await?),
            dial,
            host,
            outgoing: Vec::new(),
            incoming: Vec::new(),
            dialect: PhantomData,
        })
    }

    async fn execute(&mut self, request: &Request<'_>) -> Result<(), RequestFailure> {
        self.outgoing.clear();
        D::encode(&self.host, request, &mut self.outgoing);
        let mut answer = self.exchange(request, true).await;
        if answer.is_ok() && !self.outgoing.is_empty() {
            answer = self.exchange(request, false).await;
        }
        if matches!(answer, Err(RequestFailure::Broken(_))) {
            self.stream = None;
        }
        answer
    }
}

impl<D: Dialect> HttpConnection<D> {
    /// Sends the outgoing bytes and reads the response. The first exchange of an operation may prepare a follow-up.
    async fn exchange(
        &mut self,
        request: &Request<'_>,
        is_first: bool,
    ) -> Result<(), RequestFailure> {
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
            let judged = judge::<D>(request, &response);
            if judged.is_ok() && is_first {
                D::follow_up(&self.host, request, &response.body, &mut self.outgoing);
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

fn judge<D: Dialect>(request: &Request<'_>, response: &Response<'_>) -> Result<(), RequestFailure> {
    let success = (200..300).contains(&response.status);
    if success && D::check(request, &response.body) {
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
