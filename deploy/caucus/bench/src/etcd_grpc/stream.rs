//! The two directions of a streaming gRPC call.

use bytes::{Bytes, BytesMut};
use h2::{RecvStream, SendStream};
use prost::Message;

use super::line::{PREFIX_BYTES, framed, length_of, succeeded};
use crate::error::RequestFailure;

/// The requests of a call.
pub(crate) struct Outgoing(pub(super) SendStream<Bytes>);

impl Outgoing {
    pub(crate) fn send(&mut self, message: &impl Message) -> Result<(), RequestFailure> {
        Ok(self.0.send_data(framed(message), false)?)
    }
}

/// The responses of a call.
pub(crate) struct Incoming {
    body: RecvStream,
    buffer: BytesMut,
}

impl Incoming {
    pub(super) fn new(body: RecvStream) -> Incoming {
        let buffer = BytesMut::new();
        Incoming { body, buffer }
    }

    /// Returns the next message. The end of the stream is a failure.
    pub(crate) async fn next<A: Message + Default>(&mut self) -> Result<A, RequestFailure> {
        while self.buffer.len() < length_of(&self.buffer).max(PREFIX_BYTES) {
            let Some(piece) = self.body.data().await else {
                let trailers = self.body.trailers().await?;
                succeeded(&trailers.unwrap_or_default())?;
                return Err(RequestFailure::Refused(
                    "the server ended the stream".to_owned(),
                ));
            };
            let piece = piece?;
            self.body.flow_control().release_capacity(piece.len())?;
            self.buffer.extend_from_slice(&piece);
        }
        let message = self.buffer.split_to(length_of(&self.buffer)).freeze();
        let message = A::decode(message.slice(PREFIX_BYTES..));
        message.map_err(|error| RequestFailure::Refused(error.to_string()))
    }
}
