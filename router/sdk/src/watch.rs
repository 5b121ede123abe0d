//! Watches that resume across node failures.

use std::time::Duration;

use hyper::Method;
use serde_json::Value;
use tokio::time::sleep;

use crate::endpoints::{Ask, Error, Problem};
use crate::{Client, Lines, encoded};

/// The delay before reopening a stream that has ended.
const PAUSE: Duration = Duration::from_millis(200);
/// The interval between progress notifications, in seconds.
const PROGRESS_S: u64 = 60;

/// A stream of key changes that delivers each revision once, in order and without gaps.
#[derive(Debug)]
pub struct Watch {
    client: Client,
    /// The watched prefix, percent-encoded.
    prefix: String,
    /// The revision up to which all changes have been delivered.
    last: Option<u64>,
    lines: Option<Lines>,
    /// The endpoint of the last attempt.
    endpoint: usize,
}

impl Watch {
    pub(crate) fn new(client: Client, prefix: &str, from: Option<u64>) -> Watch {
        Watch {
            client,
            prefix: encoded(prefix),
            last: from.map(|from| from.saturating_sub(1)),
            lines: None,
            endpoint: 0,
        }
    }

    /// Returns the changes of the next revision, as a `/v1/watch` message with `revision` and `changes`. Fails
    /// permanently if the next revision has been compacted, and retries transient errors at other nodes. A malformed
    /// message returns an error with the code `unreadable`, and the next call continues after it.
    pub async fn next(&mut self) -> Result<Value, Error> {
        Ok(self.advance().await?.0)
    }

    /// Like `next`, but returns the raw line, which keeps its exact numbers and key order.
    pub async fn next_line(&mut self) -> Result<Vec<u8>, Error> {
        Ok(self.advance().await?.1)
    }

    async fn advance(&mut self) -> Result<(Value, Vec<u8>), Error> {
        loop {
            match self.attempt().await {
                Ok(Some(message)) => return Ok(message),
                Ok(None) => {}
                // Another request of this client may have failed over already.
                Err(error) if error.is_retryable() => self.client.endpoints().leave(self.endpoint),
                Err(error) => return Err(error),
            }
            self.lines = None;
            sleep(PAUSE).await;
        }
    }

    /// Returns the next message, or `None` if the stream has ended and must be reopened.
    async fn attempt(&mut self) -> Result<Option<(Value, Vec<u8>)>, Error> {
        let lines = match &mut self.lines {
            Some(lines) => lines,
            None => {
                // Fix the start revision first, so that the watch can resume even if it is disconnected before any
                // event.
                if self.last.is_none() {
                    self.endpoint = self.client.endpoints().in_use();
                    self.last = Some(self.now().await?);
                }
                let endpoints = self.client.endpoints();
                self.endpoint = endpoints.in_use();
                // Without progress notifications, a long-idle watch would resume from a revision that has been compacted.
                let path = format!("/v1/watch?prefix={}&progress={PROGRESS_S}", self.prefix);
                let opened = Lines::open_at(endpoints, self.endpoint, &path, self.last).await?;
                self.lines.insert(opened)
            }
        };
        while let Some(line) = lines.next_line().await? {
            let (message, wrong) = read(&line);
            let revision = message["revision"].as_u64().or(self.last);
            match (message["event"].as_str(), wrong) {
                (Some("changes"), wrong) => {
                    self.last = revision;
                    return match wrong {
                        None => Ok(Some((message, line))),
                        Some(why) => Err(unreadable(revision, &why)),
                    };
                }
                (Some("progress"), _) => self.last = revision,
                (Some("end"), _) => {
                    let problem = serde_json::from_value(message).unwrap_or_default();
                    return Err(Error::Refused(problem));
                }
                (Some(_), _) | (None, None) => {}
                // The line is truncated or not from Caucus, so reopen the stream.
                (None, Some(why)) => {
                    return Err(lines.cut(format!("a message is not valid JSON: {why}")));
                }
            }
        }
        Ok(None)
    }

    /// Returns a revision at or above every revision granted before this call.
    async fn now(&self) -> Result<u64, Error> {
        // The user may lack read permission outside the prefix.
        let prefix = &self.prefix;
        let path = format!("/v1/kv?prefix={prefix}&limit=1&keys_only=true&consistency=global");
        let request = Ask::new(Method::GET, path);
        let listed = self.client.endpoints().send_for_json(&request).await?;
        self.client.endpoints().field(&listed, "revision")
    }
}

/// Parses a line. For a malformed line, returns the part that can be recovered and the parse error.
fn read(line: &[u8]) -> (Value, Option<String>) {
    match serde_json::from_slice(line) {
        Ok(message) => (message, None),
        Err(error) => {
            let shown = serde_json::from_str(&String::from_utf8_lossy(line));
            (shown.unwrap_or_default(), Some(error.to_string()))
        }
    }
}

fn unreadable(revision: Option<u64>, why: &str) -> Error {
    Error::Refused(Problem {
        code: "unreadable".to_owned(),
        detail: format!("changes of revision {}: {why}", revision.unwrap_or(0)),
        retryable: false,
    })
}
