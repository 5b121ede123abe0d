//! Streams that resume at another node after a failure.

use std::sync::Arc;

use caucus_http_types::problem::{Alive, MessageHead, StreamEnd};
use hyper::header::HeaderName;
use tokio::time::Instant;

use crate::endpoints::{ApiRequest, EndpointFailure, Endpoints, Error, Problem, RetryState};
use crate::lines::{Lines, SILENCE_MAX};

/// The maximum size of the fragments of one revision. JSON escapes can make a deletion of 64 MiB six times as large.
const REVISION_BYTES_MAX: usize = 512 << 20;
/// The start of the last field of a `changes` message.
const CHANGES: &[u8] = b"\"changes\":[";

/// A stream of JSON lines that retries transient failures without a time limit.
#[derive(Debug)]
pub struct ResumingStream {
    endpoints: Arc<Endpoints>,
    path: String,
    last: Option<u64>,
    /// The generation of a topic to which the position belongs.
    pub(crate) generation: Option<u64>,
    resumes_at_start: bool,
    resumes_at_heartbeats: bool,
    lines: Option<Lines>,
    connections: u64,
    /// The endpoint of the last attempt.
    index: usize,
    /// The start of the last attempt.
    opened: Instant,
    retries: RetryState,
    /// The changes of an incomplete revision, each followed by a comma.
    fragments: Vec<u8>,
}

impl ResumingStream {
    /// Creates a stream without connecting. With `resumes_at_start`, the start revision is the first position, so that
    /// nothing is missed if the connection breaks before the first message.
    pub fn new(endpoints: Arc<Endpoints>, path: String, resumes_at_start: bool) -> ResumingStream {
        ResumingStream {
            endpoints,
            path,
            last: None,
            generation: None,
            resumes_at_start,
            resumes_at_heartbeats: false,
            lines: None,
            connections: 0,
            index: 0,
            opened: Instant::now(),
            retries: RetryState::new(),
            fragments: Vec::new(),
        }
    }

    /// Makes heartbeats advance the position, so that an idle stream resumes without reading old history.
    #[must_use]
    pub fn with_heartbeat_positions(mut self) -> ResumingStream {
        self.resumes_at_heartbeats = true;
        self
    }

    /// Sets the ID of the message after which the next connection starts.
    pub fn resume_after(&mut self, id: u64) {
        self.last = Some(id);
    }

    /// Returns the number of connections so far. Without a position, each one repeats the initial state.
    pub fn connections(&self) -> u64 {
        self.connections
    }

    /// Returns the next message other than a heartbeat, or a permanent error. A cancelled call loses no message.
    pub async fn next_line(&mut self) -> Result<Vec<u8>, Error> {
        Ok(self.next_message().await?.1)
    }

    pub(crate) async fn next_message(&mut self) -> Result<(MessageHead, Vec<u8>), Error> {
        loop {
            let failure = match self.attempt().await {
                Ok(message) => return Ok(message),
                Err(failure) => failure,
            };
            (self.lines, self.fragments) = (None, Vec::new());
            if self.opened.elapsed() >= SILENCE_MAX {
                self.retries = RetryState::new();
            }
            let request = self.request();
            self.retries
                .failed(&self.endpoints, self.index, &request, failure)
                .await?;
        }
    }

    fn request(&self) -> ApiRequest {
        let mut request = Lines::request(&self.path, self.last).until_stream_closes();
        if let Some(generation) = self.generation {
            let name = HeaderName::from_static("caucus-generation");
            request = request.own_header(name, &generation.to_string());
        }
        request.own_header(HeaderName::from_static("caucus-fragments"), "true")
    }

    async fn attempt(&mut self) -> Result<(MessageHead, Vec<u8>), EndpointFailure> {
        let lines = match &mut self.lines {
            Some(lines) => lines,
            None => {
                (self.index, self.opened) = (self.endpoints.in_use(), Instant::now());
                let request = self.request();
                let lines = Lines::open_at(&self.endpoints, self.index, &request).await?;
                if self.resumes_at_start {
                    self.last = self.last.or(lines.revision());
                }
                self.connections += 1;
                self.lines.insert(lines)
            }
        };
        while let Some(line) = lines.next_line().await? {
            let head = serde_json::from_str::<MessageHead>(&String::from_utf8_lossy(&line));
            // Such a line is truncated or not from Caucus.
            let head =
                head.map_err(|why| lines.cut(format!("a message is not valid JSON: {why}")))?;
            match head.event.as_str() {
                "alive" => {
                    // The ID -1 of a topic is no position, because the request already selects that start.
                    if self.resumes_at_heartbeats
                        && let Ok(alive) = serde_json::from_slice::<Alive>(&line)
                        && let Some(id) = alive.id.and_then(|id| u64::try_from(id).ok())
                    {
                        (self.last, self.generation) = (Some(id), alive.generation);
                    }
                }
                "end" => {
                    let end: StreamEnd = serde_json::from_slice(&line).unwrap_or_default();
                    let mut problem = Problem::from(end.problem);
                    // The next connection authenticates again. Its refusal is permanent.
                    problem.retryable |= problem.code == "not_signed_in";
                    return Err(Error::Refused(problem).into());
                }
                "changes" if head.more || !self.fragments.is_empty() => {
                    if let Some(whole) = join(&mut self.fragments, &line, head.more)? {
                        return Ok((head, whole));
                    }
                }
                _ => return Ok((head, line)),
            }
        }
        Err(lines.cut("the node closed the stream".to_owned()).into())
    }
}

/// Adds a fragment, and returns the whole message after the last one. Values stay verbatim.
fn join(fragments: &mut Vec<u8>, line: &[u8], has_more: bool) -> Result<Option<Vec<u8>>, Error> {
    if fragments.len() + line.len() > REVISION_BYTES_MAX {
        return Err(Error::unreadable(format!(
            "a revision exceeds {REVISION_BYTES_MAX} bytes"
        )));
    }
    let malformed = || Error::unreadable("a fragment has no changes".to_owned());
    let field = line.windows(CHANGES.len()).position(|it| it == CHANGES);
    let (start, rest) = line.split_at(field.ok_or_else(malformed)? + CHANGES.len());
    if !has_more {
        return Ok(Some(
            [start, std::mem::take(fragments).as_slice(), rest].concat(),
        ));
    }
    fragments.extend_from_slice(rest.strip_suffix(b"]}").ok_or_else(malformed)?);
    fragments.push(b',');
    Ok(None)
}
