//! Reads the messages of a stream verbatim. A message with invalid UTF-8 does not end the stream: it is decoded
//! lossily, with a warning.

use std::ops::ControlFlow;
use std::time::Duration;

use caucus_sdk::Lines;
use serde_json::value::RawValue;

use crate::endpoints::{Cluster, Endpoints, Error};
use crate::fatal::Fatal;
use crate::json::{field, fields};
use crate::notice;

/// The delay before a closed stream is reopened.
const PAUSE: Duration = Duration::from_millis(200);

/// Passes the messages of a stream to `show`, with failover between nodes, until `show` breaks or a non-retryable error
/// occurs. `show` returns the position after which to resume, if the message has one. With `resumes_at_start`, the
/// start revision is the first position, so that nothing is missed if the stream breaks before the first message.
pub(crate) async fn follow(
    cluster: &Cluster,
    path: &str,
    resumes_at_start: bool,
    mut show: impl FnMut(&Message) -> ControlFlow<(), Option<u64>>,
) -> Result<(), Fatal> {
    let (endpoints, mut last) = (cluster.connect()?, None);
    loop {
        let at = endpoints.in_use();
        let read = async {
            let mut messages = MessageStream::open(&endpoints, path, last).await?;
            last = last.or(messages.lines.revision().filter(|_| resumes_at_start));
            while let Some(message) = messages.next().await? {
                match show(&message) {
                    ControlFlow::Continue(position) => last = position.or(last),
                    ControlFlow::Break(()) => return Ok(true),
                }
            }
            Ok::<bool, Error>(false)
        };
        match read.await {
            Ok(true) => return Ok(()),
            Ok(false) => {}
            Err(error) if error.is_retryable() => {
                notice!("{error}; trying another node");
                endpoints.leave(at);
            }
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(PAUSE).await;
    }
}

/// A message stream from one node.
#[derive(Debug)]
struct MessageStream {
    lines: Lines,
    endpoint: String,
}

/// One message.
#[derive(Debug)]
pub(crate) struct Message {
    /// The name of the event.
    pub(crate) event: String,
    /// The complete message.
    pub(crate) text: Box<RawValue>,
}

impl MessageStream {
    /// Opens the stream at the current endpoint, resuming after the revision `last`.
    async fn open(
        endpoints: &Endpoints,
        path: &str,
        last: Option<u64>,
    ) -> Result<MessageStream, Error> {
        Ok(MessageStream {
            endpoint: endpoints.base(endpoints.in_use()).to_owned(),
            lines: Lines::open(endpoints, path, last).await?,
        })
    }

    /// Returns the next message other than a keepalive, or `None` if the connection has closed. An `end` message
    /// becomes an error with its reason.
    async fn next(&mut self) -> Result<Option<Message>, Error> {
        while let Some(line) = self.lines.next_line().await? {
            let message = self.read(&line)?;
            match message.event.as_str() {
                "alive" => {}
                "end" => {
                    let problem = serde_json::from_str(message.text.get());
                    return Err(Error::Refused(problem.unwrap_or_default()));
                }
                _ => return Ok(Some(message)),
            }
        }
        Ok(None)
    }

    fn read(&self, line: &[u8]) -> Result<Message, Error> {
        if let Some(message) = std::str::from_utf8(line).ok().and_then(Message::of) {
            return Ok(message);
        }
        // Some nodes accept text as JSON without validating its encoding.
        let shown = Message::of(&String::from_utf8_lossy(line));
        let message = shown.ok_or_else(|| Error::NoAnswer {
            endpoint: self.endpoint.clone(),
            reason: "the response is not a message stream".to_owned(),
            unsent: false,
        })?;
        let revision = message.number("revision");
        let revision =
            revision.map_or(String::new(), |revision| format!(" of revision {revision}"));
        eprintln!(
            "a value{revision} is not UTF-8: \u{fffd} replaces the invalid bytes; `caucus kv get KEY` \
             returns the raw value"
        );
        Ok(message)
    }
}

impl Message {
    /// Parses a line. Returns `None` if it is not a Caucus message.
    pub(crate) fn of(line: &str) -> Option<Message> {
        let text: Box<RawValue> = serde_json::from_str(line).ok()?;
        let event = serde_json::from_str(field(&fields(&text), "event")?.get()).ok()?;
        Some(Message { event, text })
    }

    /// Returns a numeric field.
    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        serde_json::from_str(field(&fields(&self.text), name)?.get()).ok()
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Starts a fake node that responds to one request with these bytes and closes the connection.
    async fn node(body: &'static [u8]) -> Endpoints {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        tokio::spawn(async move {
            let (mut stream, _) = listener.accept().await.unwrap();
            _ = stream.read(&mut [0; 4096]).await.unwrap();
            let head = b"HTTP/1.1 200 OK\r\ncaucus-revision: 5\r\nconnection: close\r\n\r\n";
            stream.write_all(head).await.unwrap();
            stream.write_all(body).await.unwrap();
        });
        Endpoints::new(&[url], Duration::from_secs(10)).unwrap()
    }

    #[tokio::test]
    async fn stream_continues_after_invalid_utf8() {
        let sent = b"{\"event\":\"changes\",\"revision\":6,\"changes\":[{\"value\":{\n\"v\": 1.10\r\n}}]}\n\
                     {\"event\":\"alive\"}\n\
                     {\"event\":\"changes\",\"revision\":7,\"changes\":[{\"value\":\"Z\xfcrich\"}]}\n\
                     {\"event\":\"changes\",\"revision\":8,\"changes\":[]}\n";
        let endpoints = node(sent).await;
        let mut messages = MessageStream::open(&endpoints, "/v1/watch", None)
            .await
            .unwrap();
        assert_eq!(messages.lines.revision(), Some(5));
        let mut revisions = Vec::new();
        while let Some(message) = messages.next().await.unwrap() {
            assert_eq!(message.event, "changes");
            revisions.push(message.number("revision").unwrap());
        }
        assert_eq!(revisions, [6, 7, 8]);
    }

    #[tokio::test]
    async fn end_message_and_foreign_response_are_errors() {
        let sent = b"{\"event\":\"end\",\"code\":\"compacted\",\"retryable\":false}\n";
        let mut ended = MessageStream::open(&node(sent).await, "/", None)
            .await
            .unwrap();
        assert_eq!(ended.next().await.unwrap_err().code(), Some("compacted"));
        let mut page = MessageStream::open(&node(b"<html>\n").await, "/", None).await;
        let error = page.as_mut().unwrap().next().await.unwrap_err();
        assert!(error.is_retryable(), "{error}");
    }
}
