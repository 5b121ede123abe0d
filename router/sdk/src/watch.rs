//! Watches that go on through nodes that go and come.

use std::time::Duration;

use hyper::Method;
use serde_json::Value;
use tokio::time::sleep;

use crate::endpoints::{Ask, Error, Problem};
use crate::{Client, Lines, encoded};

/// Before a stream that ended is asked for again.
const PAUSE: Duration = Duration::from_millis(200);
/// Between marks of progress, in seconds.
const PROGRESS_S: u64 = 60;

/// Changes of keys: each revision once, in order, none missing.
#[derive(Debug)]
pub struct Watch {
    client: Client,
    path: String,
    /// The revision up to which all was told.
    last: Option<u64>,
    lines: Option<Lines>,
    /// The endpoint of the last attempt.
    endpoint: usize,
}

impl Watch {
    pub(crate) fn new(client: Client, prefix: &str, from: Option<u64>) -> Watch {
        Watch {
            client,
            // With marks of progress: what nothing happens to for long would else be asked for from a past that is gone.
            path: format!("/v1/watch?prefix={}&progress={PROGRESS_S}", encoded(prefix)),
            last: from.map(|from| from.saturating_sub(1)),
            lines: None,
            endpoint: 0,
        }
    }

    /// The changes of the next revision: a message as `/v1/watch` sends it, with `revision` and `changes`. Errors for
    /// good if what comes next is compacted; all else it waits out, at other nodes. A message that can't be read is an
    /// error with the code `unreadable`, and the next call goes on behind it.
    pub async fn next(&mut self) -> Result<Value, Error> {
        Ok(self.advance().await?.0)
    }

    /// The same as it is written: numbers have all their digits, and names their order.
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

    /// `None`: the stream has ended and is to be asked for again.
    async fn attempt(&mut self) -> Result<Option<(Value, Vec<u8>)>, Error> {
        let lines = match &mut self.lines {
            Some(lines) => lines,
            None => {
                // So that it is known where to go on, also if nothing happens before it is cut.
                if self.last.is_none() {
                    self.endpoint = self.client.endpoints().in_use();
                    self.last = Some(self.now().await?);
                }
                let endpoints = self.client.endpoints();
                self.endpoint = endpoints.in_use();
                let opened =
                    Lines::open_at(endpoints, self.endpoint, &self.path, self.last).await?;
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
                // Not from Caucus, or cut: it is asked for again.
                (None, Some(why)) => return Err(lines.cut(format!("a message is no JSON: {why}"))),
            }
        }
        Ok(None)
    }

    /// A revision at or above all that was granted before this was asked.
    async fn now(&self) -> Result<u64, Error> {
        let path = "/v1/kv?limit=1&keys_only=true&consistency=global".to_owned();
        let ask = Ask::new(Method::GET, path);
        let listed = self.client.endpoints().send_for_json(&ask).await?;
        Ok(listed["revision"].as_u64().unwrap_or(0))
    }
}

/// The message in a line, or what shows of it, and the reason that it can't be read.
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
