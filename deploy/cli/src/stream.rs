//! Messages of a stream, as they were written. One that can't be read doesn't end it: what shows of it is shown, and it
//! is said.

use caucus_sdk::Lines;
use serde_json::value::RawValue;

use crate::endpoints::{Endpoints, Error};
use crate::json::{Shape, field};

/// A stream at one node.
#[derive(Debug)]
pub(crate) struct Messages {
    lines: Lines,
    endpoint: String,
}

/// One message.
#[derive(Debug)]
pub(crate) struct Message {
    /// The name of the event.
    pub(crate) event: String,
    /// All of it.
    pub(crate) text: Box<RawValue>,
}

impl Messages {
    /// Opens it at the endpoint in use, behind the last message that was seen.
    pub(crate) async fn open(
        endpoints: &Endpoints,
        path: &str,
        last: Option<u64>,
    ) -> Result<Messages, Error> {
        Ok(Messages {
            endpoint: endpoints.base(endpoints.in_use()).to_owned(),
            lines: Lines::open(endpoints, path, last).await?,
        })
    }

    /// The revision after which changes are told, if it is a watch.
    pub(crate) fn revision(&self) -> Option<u64> {
        self.lines.revision()
    }

    /// The next message that says something; `None`: the connection has ended. The stream's own end is an error, as it
    /// says why.
    pub(crate) async fn next(&mut self) -> Result<Option<Message>, Error> {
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
        // Of nodes that take text for JSON without looking into it.
        let shown = Message::of(&String::from_utf8_lossy(line));
        let message = shown.ok_or_else(|| Error::NoAnswer {
            endpoint: self.endpoint.clone(),
            reason: "this is no stream of messages".to_owned(),
            unsent: false,
        })?;
        let revision = message.number("revision");
        let revision =
            revision.map_or(String::new(), |revision| format!(" of revision {revision}"));
        eprintln!(
            "a value{revision} is not UTF-8: \u{fffd} stands for what can't be shown; `caucus kv get KEY` has the bytes"
        );
        Ok(message)
    }
}

impl Message {
    /// Reads a line; none if it isn't one of Caucus.
    pub(crate) fn of(line: &str) -> Option<Message> {
        let text: Box<RawValue> = serde_json::from_str(line).ok()?;
        let Shape::Object(fields) = Shape::of(&text) else {
            return None;
        };
        let event = serde_json::from_str(field(&fields, "event")?.get()).ok()?;
        drop(fields);
        Some(Message { event, text })
    }

    /// A field with a number.
    pub(crate) fn number(&self, name: &str) -> Option<u64> {
        match Shape::of(&self.text) {
            Shape::Object(fields) => serde_json::from_str(field(&fields, name)?.get()).ok(),
            Shape::Array(_) | Shape::Text(_) | Shape::Plain(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    /// Answers one request with these bytes, and closes.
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
    async fn a_stream_goes_on_behind_what_cannot_be_read() {
        let sent = b"{\"event\":\"changes\",\"revision\":6,\"changes\":[{\"value\":{\n\"v\": 1.10\r\n}}]}\n\
                     {\"event\":\"alive\"}\n\
                     {\"event\":\"changes\",\"revision\":7,\"changes\":[{\"value\":\"Z\xfcrich\"}]}\n\
                     {\"event\":\"changes\",\"revision\":8,\"changes\":[]}\n";
        let endpoints = node(sent).await;
        let mut messages = Messages::open(&endpoints, "/v1/watch", None).await.unwrap();
        assert_eq!(messages.revision(), Some(5));
        let mut revisions = Vec::new();
        while let Some(message) = messages.next().await.unwrap() {
            assert_eq!(message.event, "changes");
            revisions.push(message.number("revision").unwrap());
        }
        assert_eq!(revisions, [6, 7, 8]);
    }

    #[tokio::test]
    async fn the_end_says_why_and_strangers_are_left() {
        let sent = b"{\"event\":\"end\",\"code\":\"compacted\",\"retryable\":false}\n";
        let mut ended = Messages::open(&node(sent).await, "/", None).await.unwrap();
        assert_eq!(ended.next().await.unwrap_err().code(), Some("compacted"));
        let mut page = Messages::open(&node(b"<html>\n").await, "/", None).await;
        let error = page.as_mut().unwrap().next().await.unwrap_err();
        assert!(error.is_retryable(), "{error}");
    }
}
