//! Reads the messages of a stream verbatim. A message with invalid UTF-8 does not end the stream: it is decoded
//! lossily, with a warning.

use std::sync::Arc;

use caucus_http_types::problem::MessageHead;
use caucus_sdk::ResumingStream;
use serde_json::value::RawValue;

use crate::endpoints::Cluster;
use crate::fatal::Fatal;
use crate::output::OutputFormat;
use crate::stdout::has_reader;

/// Prints the messages of a stream, with failover between nodes, until the reader exits or a non-retryable error occurs.
/// With `resumes`, a new connection continues after the revision of the last message.
pub(crate) async fn follow(
    cluster: &Cluster,
    path: &str,
    resumes: bool,
    output: OutputFormat,
) -> Result<(), Fatal> {
    let endpoints = Arc::new(cluster.connect()?);
    let mut stream =
        ResumingStream::new(endpoints, path.to_owned(), false).with_heartbeat_positions();
    loop {
        let message = Message::read(&stream.next_line().await?)?;
        if !has_reader(output.print_message(&message.text))? {
            return Ok(());
        }
        if let Some(revision) = message.revision.filter(|_| resumes) {
            stream.resume_after(revision);
        }
    }
}

/// One message.
#[derive(Debug)]
pub(crate) struct Message {
    /// The name of the event.
    pub(crate) event: String,
    /// The revision, if the message has one.
    pub(crate) revision: Option<u64>,
    /// The complete message.
    pub(crate) text: Box<RawValue>,
}

impl Message {
    pub(crate) fn read(line: &[u8]) -> Result<Message, Fatal> {
        if let Some(message) = std::str::from_utf8(line).ok().and_then(Message::of) {
            return Ok(message);
        }
        let shown = Message::of(&String::from_utf8_lossy(line));
        let message = shown.ok_or_else(|| Fatal::failed("the response is not a message stream"))?;
        let revision = message.revision;
        let revision =
            revision.map_or(String::new(), |revision| format!(" of revision {revision}"));
        crate::notice!(
            "a value{revision} is not UTF-8: \u{fffd} replaces the invalid bytes; `caucus kv get KEY` \
             returns the raw value"
        );
        Ok(message)
    }

    /// Parses a line. Returns `None` if it is not a Caucus message.
    pub(crate) fn of(line: &str) -> Option<Message> {
        let text: Box<RawValue> = serde_json::from_str(line).ok()?;
        let MessageHead {
            event, revision, ..
        } = serde_json::from_str(line).ok()?;
        Some(Message {
            event,
            revision,
            text,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_utf8_is_decoded_lossily() {
        let line =
            b"{\"event\":\"changes\",\"revision\":7,\"changes\":[{\"value\":\"Z\xfcrich\"}]}";
        let message = Message::read(line).unwrap();
        assert_eq!(message.revision, Some(7));
        assert!(message.text.get().contains("Z\u{fffd}rich"));
    }
}
