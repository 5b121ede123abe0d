//! Reads the messages of a gRPC response. They stay encoded, so that the transport is compiled only once.

use bytes::{Buf as _, Bytes, BytesMut};
use caucus_api::buffers::take_message;
use caucus_etcd_wire::codec::PREFIX_BYTES;
use caucus_tls::root_cause;
use http::{HeaderMap, Response};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use prost::Message;
use tonic::{Code, Status};

/// The maximum size of a message from etcd.
const MESSAGE_BYTES_MAX: usize = 128 << 20;
/// The error for a larger message.
pub(super) const TOO_LARGE: &str = "a response of etcd exceeds 128 MiB";

/// The body of a gRPC response.
pub(super) struct MessageStream {
    body: Incoming,
    splitter: MessageSplitter,
    has_ended: bool,
}

impl MessageStream {
    /// Fails if the headers already contain an error.
    pub(super) fn new(response: Response<Incoming>, url: &str) -> Result<MessageStream, Status> {
        let (head, body) = response.into_parts();
        let has_ended = has_succeeded(&head.headers)?;
        let kind = head.headers.get(http::header::CONTENT_TYPE);
        if !kind.is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc")) {
            let why = format!("{url} responds with HTTP {} instead of gRPC", head.status);
            return Err(match head.status.is_server_error() {
                true => Status::unavailable(why),
                false => Status::unimplemented(why),
            });
        }
        Ok(MessageStream {
            body,
            splitter: MessageSplitter::default(),
            has_ended,
        })
    }

    /// Returns the next message, or `None` after a successful end. Cancellation loses nothing.
    pub(super) async fn next(&mut self) -> Result<Option<Bytes>, Status> {
        let broken =
            |why: String| Status::unavailable(format!("the connection to etcd has failed: {why}"));
        while !self.has_ended {
            if let Some(message) = self.splitter.pop()? {
                return Ok(Some(message));
            }
            let frame = self.body.frame().await;
            let frame = frame.ok_or_else(|| broken("the response has no status".to_owned()))?;
            let frame = frame.map_err(|error| broken(root_cause(&error)))?;
            if let Some(data) = frame.data_ref() {
                self.splitter.0.extend_from_slice(data);
            } else if let Some(trailers) = frame.trailers_ref() {
                self.has_ended = has_succeeded(trailers)?;
            }
        }
        Ok(None)
    }
}

/// Whether the headers end a call successfully. An error keeps only its code and its text.
fn has_succeeded(headers: &HeaderMap) -> Result<bool, Status> {
    match Status::from_header_map(headers) {
        None => Ok(false),
        Some(status) if status.code() == Code::Ok => Ok(true),
        Some(status) => Err(Status::new(status.code(), status.message())),
    }
}

/// Decodes a message, whose byte strings share its buffer.
pub(super) fn decode<R: Message + Default>(message: Bytes) -> Result<R, Status> {
    R::decode(message)
        .map_err(|error| Status::internal(format!("a response of etcd is invalid: {error}")))
}

/// The received bytes that do not yet form a message.
#[derive(Default)]
struct MessageSplitter(BytesMut);

impl MessageSplitter {
    fn pop(&mut self) -> Result<Option<Bytes>, Status> {
        let Some(&[compressed, a, b, c, d]) = self.0.first_chunk::<PREFIX_BYTES>() else {
            return Ok(None);
        };
        let length = u32::from_be_bytes([a, b, c, d]) as usize;
        if compressed != 0 {
            return Err(Status::internal("a response of etcd is compressed"));
        }
        if length > MESSAGE_BYTES_MAX {
            return Err(Status::resource_exhausted(TOO_LARGE));
        }
        let missing = (PREFIX_BYTES + length).saturating_sub(self.0.len());
        if missing > 0 {
            self.0.reserve(missing);
            return Ok(None);
        }
        self.0.advance(PREFIX_BYTES);
        Ok(Some(take_message(&mut self.0, length)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_are_independent_of_frame_boundaries() {
        let wire = b"\0\0\0\0\x02ab\0\0\0\0\0\0\0\0\0\x01c";
        for size in 1..=wire.len() {
            let (mut splitter, mut messages) = (MessageSplitter::default(), Vec::new());
            for frame in wire.chunks(size) {
                splitter.0.extend_from_slice(frame);
                messages.extend(std::iter::from_fn(|| splitter.pop().unwrap()));
            }
            assert_eq!(messages, ["ab", "", "c"]);
            assert!(messages[2].is_unique(), "a message pins the read buffer");
        }
    }

    #[test]
    fn oversized_message_is_rejected_by_its_prefix() {
        let mut splitter = MessageSplitter(BytesMut::from(&b"\0\x08\0\0\x01"[..]));
        assert_eq!(splitter.pop().unwrap_err().message(), TOO_LARGE);
    }
}
