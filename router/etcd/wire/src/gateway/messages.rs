//! Incrementally parses the JSON messages of a request body.
//!
//! ```text
//!  body ─▶ buffer, up to a limit ─▶ find the end of the first value ─▶ message
//! ```
//!
//! The body is read only as far as the next message requires, and no byte is scanned twice before its value is
//! complete.

use axum::body::Body;
use bytes::{Bytes, BytesMut};
use futures::channel::oneshot;
use http_body_util::BodyExt as _;
use prost::Message;
use serde::de::DeserializeOwned;
use tonic::Status;

use super::{MAX_BODY_BYTES, MAX_MESSAGE_BYTES};
use crate::json;

/// The reason why a message could not be read. Either error ends the stream.
#[derive(Debug)]
pub(super) enum JsonMessageError {
    /// The text is not JSON, or does not match the message type.
    Malformed(String),
    /// The message exceeds the size limit, or the budget of its connection.
    TooLarge(Status),
}

/// Returns gRPC's error for an oversized message. The length is unknown if the message was not read in full.
pub(super) fn too_large(length: Option<usize>) -> Status {
    let length = length.map_or_else(|| "max".to_owned(), |length| format!("{length} vs."));
    let text = format!("grpc: received message larger than max ({length} {MAX_MESSAGE_BYTES})");
    Status::resource_exhausted(text)
}

/// Returns the status with which the server has ended a request body, if that is the cause of the error.
pub(super) fn refusal(error: &(dyn std::error::Error + 'static)) -> Option<Status> {
    let mut causes = std::iter::successors(Some(error), |error| error.source());
    causes.find_map(|cause| cause.downcast_ref::<Status>().cloned())
}

/// A body with several messages: concatenated, or with white space between them.
pub(super) struct JsonMessageReader {
    body: Body,
    buffer: BytesMut,
    value: Value,
    ended: bool,
    /// Signalled if the body ends with an error.
    gone: Option<oneshot::Sender<()>>,
}

impl JsonMessageReader {
    /// `gone` is signalled if the body ends with an error, as it does when the client disconnects.
    pub(super) fn new(body: Body, gone: oneshot::Sender<()>) -> Self {
        Self {
            gone: Some(gone),
            body,
            buffer: BytesMut::new(),
            value: Value::default(),
            ended: false,
        }
    }

    /// Returns the next message as soon as it is complete, or `None` at the end of the body or after a disconnect. This
    /// method is cancel safe.
    pub(super) async fn next<I>(&mut self) -> Option<Result<I, JsonMessageError>>
    where
        I: Message + DeserializeOwned + Default,
    {
        let text = match self.text().await? {
            Ok(text) => text,
            Err(unread) => return Some(Err(unread)),
        };
        let message = json::parse::<I>(&text).map_err(JsonMessageError::Malformed);
        Some(message.and_then(|message| {
            let length = message.encoded_len();
            if length > MAX_MESSAGE_BYTES {
                return Err(JsonMessageError::TooLarge(too_large(Some(length))));
            }
            Ok(message)
        }))
    }

    async fn text(&mut self) -> Option<Result<Bytes, JsonMessageError>> {
        loop {
            if let Some(length) = self.value.end(&mut self.buffer) {
                self.value = Value::default();
                return Some(Ok(self.buffer.split_to(length).freeze()));
            }
            if self.buffer.len() > MAX_BODY_BYTES {
                return Some(Err(JsonMessageError::TooLarge(too_large(None))));
            }
            if self.ended {
                // The rest is truncated, or is a bare literal that only the end of the body terminates.
                let rest = self.buffer.split();
                return (!rest.is_empty()).then(|| Ok(rest.freeze()));
            }
            match self.body.frame().await {
                Some(Ok(frame)) => {
                    if let Ok(data) = frame.into_data() {
                        self.buffer.extend_from_slice(&data);
                    }
                }
                Some(Err(error)) => {
                    if let Some(status) = refusal(&error) {
                        return Some(Err(JsonMessageError::TooLarge(status)));
                    }
                    self.buffer.clear();
                    self.ended = true;
                    _ = self.gone.take().map(|gone| gone.send(()));
                }
                None => self.ended = true,
            }
        }
    }
}

/// The scanner state for the JSON value in the buffer. The scanner only finds the value's end and leaves validation to
/// the parser.
#[derive(Default)]
struct Value {
    seen: usize,
    depth: usize,
    in_text: bool,
    escaped: bool,
}

impl Value {
    /// Discards leading white space and returns the length of the first value, or `None` if more input is needed.
    fn end(&mut self, buffer: &mut BytesMut) -> Option<usize> {
        if self.seen == 0 {
            let blank = buffer.iter().take_while(|byte| byte.is_ascii_whitespace());
            let blank = blank.count();
            drop(buffer.split_to(blank));
        }
        while let Some(&byte) = buffer.get(self.seen) {
            let is_bare = self.depth == 0 && !self.in_text;
            if is_bare && self.seen > 0 && !is_word(byte) {
                return Some(self.seen);
            }
            self.seen += 1;
            if self.is_over_after(byte) {
                return Some(self.seen);
            }
        }
        None
    }

    fn is_over_after(&mut self, byte: u8) -> bool {
        if self.in_text {
            if self.escaped {
                self.escaped = false;
            } else if byte == b'\\' {
                self.escaped = true;
            } else if byte == b'"' {
                self.in_text = false;
                return self.depth == 0;
            }
            return false;
        }
        match byte {
            b'"' => self.in_text = true,
            b'{' | b'[' => self.depth += 1,
            b'}' | b']' => {
                self.depth = self.depth.saturating_sub(1);
                return self.depth == 0;
            }
            // No JSON value starts with this byte, so there is no need to wait for more input.
            other => return self.depth == 0 && self.seen == 1 && !starts_word(other),
        }
        false
    }
}

fn starts_word(byte: u8) -> bool {
    matches!(byte, b'-' | b'0'..=b'9' | b't' | b'f' | b'n')
}

/// Whether a byte can appear in a number, `true`, `false` or `null`.
fn is_word(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'+' | b'.')
}
