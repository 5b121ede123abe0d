//! Streams of newline-delimited JSON messages.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use http_body_util::BodyExt as _;
use hyper::Method;
use hyper::body::Incoming;
use hyper::header::{ACCEPT, HeaderName};
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::endpoints::{ApiRequest, EndpointFailure, Endpoints, Error};
use crate::liveness::{EndpointLiveness, UNRESPONSIVE};

/// A node sends a heartbeat every 15 s on a quiet stream. A stream that misses three has lost its connection.
pub(crate) const SILENCE_MAX: Duration = Duration::from_secs(45);

/// The maximum message size.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// A stream of JSON lines. The stream fails if its node cannot serve.
#[derive(Debug)]
pub struct Lines {
    body: Incoming,
    endpoint: String,
    revision: Option<u64>,
    messages: JsonLineSplitter,
    /// The position of the endpoint in the list.
    index: usize,
    liveness: Arc<EndpointLiveness>,
    /// One task, which ends when the endpoint cannot serve. It keeps probing while the reader is busy elsewhere.
    monitor: JoinSet<&'static str>,
    /// The time at which data last arrived.
    received: Instant,
}

impl Lines {
    /// Opens a stream at the endpoint in use. `last` is the id of the last message received.
    pub async fn open(
        endpoints: &Endpoints,
        path: &str,
        last: Option<u64>,
    ) -> Result<Lines, Error> {
        let request = Lines::request(path, last);
        Ok(Lines::open_at(endpoints, endpoints.in_use(), &request).await?)
    }

    pub(crate) fn request(path: &str, last: Option<u64>) -> ApiRequest {
        let request = ApiRequest::new(Method::GET, path.to_owned());
        let mut request = request.own_header(ACCEPT, "application/x-ndjson");
        if let Some(last) = last {
            request =
                request.own_header(HeaderName::from_static("last-event-id"), &last.to_string());
        }
        request
    }

    pub(crate) async fn open_at(
        endpoints: &Endpoints,
        index: usize,
        request: &ApiRequest,
    ) -> Result<Lines, EndpointFailure> {
        let response = endpoints.open_at(index, request).await?;
        let revision = response.headers().get("caucus-revision");
        let revision = revision.and_then(|revision| revision.to_str().ok()?.parse().ok());
        let (liveness, mut monitor) = (endpoints.liveness().clone(), JoinSet::new());
        monitor.spawn(async move { liveness.failure(index).await });
        Ok(Lines {
            index,
            liveness: endpoints.liveness().clone(),
            monitor,
            received: Instant::now(),
            revision,
            body: response.into_body(),
            endpoint: endpoints.base(index).to_owned(),
            messages: JsonLineSplitter::default(),
        })
    }

    /// For a watch stream, returns the revision after which changes are reported.
    pub fn revision(&self) -> Option<u64> {
        self.revision
    }

    /// Returns the next message, both parsed and as a raw line without its newline, or `None` at the end of the stream.
    /// A malformed line returns an error, and the next call continues after it.
    pub async fn next(&mut self) -> Result<Option<(Value, Vec<u8>)>, Error> {
        let Some(line) = self.next_line().await? else {
            return Ok(None);
        };
        match serde_json::from_slice(&line) {
            Ok(message) => Ok(Some((message, line))),
            Err(error) => Err(self.cut(format!("a message is not valid JSON: {error}"))),
        }
    }

    /// Returns the next raw line without its newline, or `None` at the end of the stream.
    pub async fn next_line(&mut self) -> Result<Option<Vec<u8>>, Error> {
        loop {
            if let Some(line) = self.messages.whole.pop_front() {
                return Ok(Some(line));
            }
            let frame = tokio::select! {
                biased;
                frame = self.body.frame() => frame,
                reason = self.monitor.join_next() => {
                    return Err(self.cut(reason.and_then(Result::ok).unwrap_or(UNRESPONSIVE).to_owned()));
                }
                () = sleep_until(self.received + SILENCE_MAX) => {
                    return Err(self.cut(format!("no heartbeat in {SILENCE_MAX:?}")));
                }
            };
            let Some(frame) = frame else {
                return Ok(None);
            };
            let frame = frame.map_err(|error| self.cut(error.to_string()))?;
            self.received = Instant::now();
            self.liveness.record(self.index);
            let Ok(data) = frame.into_data() else {
                continue;
            };
            self.messages.add(&data);
            if self.messages.partial.len() > MESSAGE_BYTES_MAX {
                return Err(Error::unreadable(format!(
                    "a message exceeds {MESSAGE_BYTES_MAX} bytes"
                )));
            }
        }
    }

    pub(crate) fn cut(&self, reason: String) -> Error {
        Error::NoAnswer {
            endpoint: self.endpoint.clone(),
            reason,
            unsent: false,
        }
    }
}

/// Splits a byte stream into messages. A message ends at a newline, unless a value contains line breaks; it then
/// continues until its brackets are closed.
#[derive(Debug, Default)]
struct JsonLineSplitter {
    whole: VecDeque<Vec<u8>>,
    partial: Vec<u8>,
    /// The number of open brackets.
    depth: usize,
    in_string: bool,
    escaped: bool,
}

impl JsonLineSplitter {
    fn add(&mut self, data: &[u8]) {
        for byte in data {
            // A JSON string cannot contain a raw newline, so a malformed message ends there.
            if *byte == b'\n' && (self.depth == 0 || self.in_string) {
                (self.depth, self.in_string) = (0, false);
                self.whole.push_back(std::mem::take(&mut self.partial));
                continue;
            }
            self.partial.push(*byte);
            match byte {
                _ if self.escaped => self.escaped = false,
                b'\\' if self.in_string => self.escaped = true,
                b'"' => self.in_string = !self.in_string,
                _ if self.in_string => {}
                b'{' | b'[' => self.depth += 1,
                b'}' | b']' => self.depth = self.depth.saturating_sub(1),
                _ => {}
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_split_at_their_boundaries() {
        let sent = "{\"a\":\"}\\\"{\"}\n{\"value\":{\n \"b\": [\r\n1]\n}}\nno JSON\n{\"cut\": \"here\n{\"c\":1}\n{\"rest";
        let expected = [
            "{\"a\":\"}\\\"{\"}",
            "{\"value\":{\n \"b\": [\r\n1]\n}}",
            "no JSON",
            "{\"cut\": \"here",
            "{\"c\":1}",
        ];
        for size in [1, 7, sent.len()] {
            let mut messages = JsonLineSplitter::default();
            sent.as_bytes()
                .chunks(size)
                .for_each(|data| messages.add(data));
            assert_eq!(
                messages.whole,
                expected.map(|line| line.as_bytes().to_vec())
            );
            assert_eq!(messages.partial, b"{\"rest");
        }
    }

    #[test]
    fn fuzz_json_lines() {
        caucus_fuzz::Fuzzer::new(["{\"a\":\"}\\\"\",\n\"b\":[1]}\n{}\n"]).run(|bytes| {
            let mut lines = JsonLineSplitter::default();
            bytes.chunks(7).for_each(|chunk| lines.add(chunk));
            let whole: usize = lines.whole.iter().map(|line| line.len() + 1).sum();
            assert_eq!(whole + lines.partial.len(), bytes.len());
            lines.partial.is_empty()
        });
    }
}
