//! Watches that resume across node failures.

use std::sync::Arc;

use caucus_http_types::kv::Page;
use hyper::Method;
use serde::de::IgnoredAny;
use serde_json::Value;
use tokio::runtime::Handle;
use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::endpoints::{ApiRequest, Endpoints, Error};
use crate::{Client, ResumingStream, encoded};

/// A stream of key changes that delivers each revision once, in order and without gaps.
#[derive(Debug)]
pub struct Watch {
    endpoints: Arc<Endpoints>,
    /// The watched prefix, percent-encoded.
    prefix: String,
    /// The revision after which the watch starts.
    start: Option<u64>,
    /// The task that reads the start revision.
    starting: JoinSet<Result<u64, Error>>,
    stream: ResumingStream,
}

impl Watch {
    pub(crate) fn new(client: Client, prefix: &str, from: Option<u64>) -> Watch {
        let (endpoints, prefix) = (client.endpoints().clone(), encoded(prefix));
        let path = format!("/v1/watch?prefix={prefix}");
        let mut watch = Watch {
            stream: ResumingStream::new(endpoints.clone(), path, false).with_heartbeat_positions(),
            endpoints,
            prefix,
            start: from.map(|from| from.saturating_sub(1)),
            starting: JoinSet::new(),
        };
        if let Some(start) = watch.start {
            watch.stream.resume_after(start);
        } else if Handle::try_current().is_ok() {
            watch.read_start();
        }
        watch
    }

    /// Starts to read a revision at or above every revision granted so far. The client's later writes wait for it.
    fn read_start(&mut self) {
        // The user may lack read permission outside the prefix.
        let prefix = &self.prefix;
        let path = format!("/v1/kv?prefix={prefix}&limit=1&keys_only=true&consistency=global");
        let request = ApiRequest::new(Method::GET, path).until_stream_closes();
        let (endpoints, delay) = (self.endpoints.clone(), self.endpoints.delay_writes());
        self.starting.spawn(async move {
            let mut listing = Box::pin(endpoints.send_for::<Page<IgnoredAny>>(&request));
            // The outage of one group must not keep delaying the writes to the others.
            let early = timeout(endpoints.timeout(), &mut listing).await;
            drop(delay);
            let listed = match early {
                Ok(listed) => listed,
                Err(_) => listing.await,
            };
            listed.map(|page| page.revision)
        });
    }

    /// Waits until the start is fixed, and returns the revision after which the watch delivers every change.
    pub async fn started(&mut self) -> Result<u64, Error> {
        loop {
            if let Some(start) = self.start {
                return Ok(start);
            }
            if let Some(Ok(read)) = self.starting.join_next().await {
                let start = read?;
                self.start = Some(start);
                self.stream.resume_after(start);
            } else {
                self.read_start();
            }
        }
    }

    /// Returns the changes of the next revision, as a `/v1/watch` message with `revision` and `changes`. Fails
    /// permanently if the next revision has been compacted, and retries transient errors at other nodes. A message
    /// that cannot be parsed returns an error with the code `unreadable`, and the next call continues after it. A
    /// message above the size limit returns that code on every call.
    pub async fn next(&mut self) -> Result<Value, Error> {
        Ok(self.advance().await?.0)
    }

    /// Like `next`, but returns the raw line, which keeps its exact numbers and key order.
    pub async fn next_line(&mut self) -> Result<Vec<u8>, Error> {
        Ok(self.advance().await?.1)
    }

    async fn advance(&mut self) -> Result<(Value, Vec<u8>), Error> {
        self.started().await?;
        loop {
            let (head, line) = self.stream.next_message().await?;
            let ("changes", Some(revision)) = (head.event.as_str(), head.revision) else {
                continue;
            };
            self.stream.resume_after(revision);
            return match serde_json::from_slice(&line) {
                Ok(message) => Ok((message, line)),
                Err(why) => Err(Error::unreadable(format!(
                    "changes of revision {revision}: {why}"
                ))),
            };
        }
    }
}
