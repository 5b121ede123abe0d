//! Streams of messages, a line of JSON each.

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

use crate::endpoints::{Ask, Endpoints, Error, UNRESPONSIVE};
use crate::liveness::Liveness;

/// A node sends a heartbeat every 15 s on a quiet stream. A stream that misses three has lost its connection.
const SILENCE_MAX: Duration = Duration::from_secs(45);

/// A message larger than this isn't one of Caucus.
const MESSAGE_BYTES_MAX: usize = 64 << 20;

/// A stream of lines of JSON, as they come. The stream fails if its node stops responding.
#[derive(Debug)]
pub struct Lines {
    body: Incoming,
    endpoint: String,
    revision: Option<u64>,
    messages: Messages,
    /// The position of the endpoint in the list.
    index: usize,
    liveness: Arc<Liveness>,
    /// One task, which ends when the endpoint is unresponsive. It keeps probing while the reader is busy elsewhere.
    monitor: JoinSet<()>,
    /// When data last arrived.
    received: Instant,
}

impl Lines {
    /// Opens a stream at the endpoint in use. `last`: the id of the last message that was seen.
    pub async fn open(
        endpoints: &Endpoints,
        path: &str,
        last: Option<u64>,
    ) -> Result<Lines, Error> {
        Lines::open_at(endpoints, endpoints.in_use(), path, last).await
    }

    pub(crate) async fn open_at(
        endpoints: &Endpoints,
        index: usize,
        path: &str,
        last: Option<u64>,
    ) -> Result<Lines, Error> {
        let endpoint = endpoints.base(index).to_owned();
        let mut ask = Ask::new(Method::GET, path.to_owned());
        let headers = [
            (ACCEPT, Some("application/x-ndjson".to_owned())),
            (
                HeaderName::from_static("last-event-id"),
                last.map(|last| last.to_string()),
            ),
        ];
        for (name, value) in headers {
            if let Some(value) = value {
                ask = ask.header(name, &value).map_err(|bad| Error::NoAnswer {
                    endpoint: endpoint.clone(),
                    reason: bad.to_string(),
                    unsent: true,
                })?;
            }
        }
        let answer = endpoints.open_at(index, &ask).await?;
        let revision = answer.headers().get("caucus-revision");
        let revision = revision.and_then(|revision| revision.to_str().ok()?.parse().ok());
        let (liveness, mut monitor) = (endpoints.liveness().clone(), JoinSet::new());
        monitor.spawn(async move { liveness.failure(index).await });
        Ok(Lines {
            index,
            liveness: endpoints.liveness().clone(),
            monitor,
            received: Instant::now(),
            revision,
            body: answer.into_body(),
            endpoint,
            messages: Messages::default(),
        })
    }

    /// The revision after which a watch tells changes, if the stream is one.
    pub fn revision(&self) -> Option<u64> {
        self.revision
    }

    /// The next line, without its end, and what it says; `None`: the stream has ended. A line that can't be read is an
    /// error, and the next call goes on behind it.
    pub async fn next(&mut self) -> Result<Option<(Value, Vec<u8>)>, Error> {
        let Some(line) = self.next_line().await? else {
            return Ok(None);
        };
        match serde_json::from_slice(&line) {
            Ok(message) => Ok(Some((message, line))),
            Err(error) => Err(self.cut(format!("a message is no JSON: {error}"))),
        }
    }

    /// The next line as it came, without its end; `None`: the stream has ended.
    pub async fn next_line(&mut self) -> Result<Option<Vec<u8>>, Error> {
        loop {
            if let Some(line) = self.messages.whole.pop_front() {
                return Ok(Some(line));
            }
            let frame = tokio::select! {
                biased;
                frame = self.body.frame() => frame,
                _ = self.monitor.join_next() => return Err(self.cut(UNRESPONSIVE.to_owned())),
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
                return Err(self.cut("a message has no end".to_owned()));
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

/// Cuts what comes into messages. One ends with its line, unless a value in it has line breaks of its own: then it goes
/// on until its brackets are closed.
#[derive(Debug, Default)]
struct Messages {
    whole: VecDeque<Vec<u8>>,
    partial: Vec<u8>,
    /// Brackets that are open.
    depth: usize,
    in_string: bool,
    escaped: bool,
}

impl Messages {
    fn add(&mut self, data: &[u8]) {
        for byte in data {
            // No string goes on behind a line break, so a broken message ends there.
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
    fn messages_end_where_they_end() {
        let sent = "{\"a\":\"}\\\"{\"}\n{\"value\":{\n \"b\": [\r\n1]\n}}\nno JSON\n{\"cut\": \"here\n{\"c\":1}\n{\"rest";
        let expected = [
            "{\"a\":\"}\\\"{\"}",
            "{\"value\":{\n \"b\": [\r\n1]\n}}",
            "no JSON",
            "{\"cut\": \"here",
            "{\"c\":1}",
        ];
        for size in [1, 7, sent.len()] {
            let mut messages = Messages::default();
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
}
