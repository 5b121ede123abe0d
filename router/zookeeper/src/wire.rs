//! The framing of a connection: length-prefixed messages.

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use caucus_api::buffers::take_message;
use caucus_tls::Stream;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use super::failure::ZkFailure;

/// The minimum buffer space for a read.
const READ_BYTES: usize = 4096;

/// A connection with its input and output buffers.
pub(super) struct ZkFraming {
    pub(super) stream: Stream,
    pub(super) arrived: BytesMut,
    pub(super) out: Vec<u8>,
    /// The maximum size of a received message.
    pub(super) frame_bytes_max: usize,
}

impl ZkFraming {
    /// Reads available data, and returns `false` at the end of the stream. This method is cancel safe.
    pub(super) async fn read(&mut self) -> io::Result<bool> {
        // Grow the buffer with the received data, not with the length that the client declares.
        self.arrived.reserve(READ_BYTES);
        Ok(self.stream.read_buf(&mut self.arrived).await? > 0)
    }

    /// Returns the next message, if it has arrived in full.
    pub(super) fn take(&mut self) -> Result<Option<Bytes>, ZkFailure> {
        let Some(mut length) = self.arrived.get(..4) else {
            return Ok(None);
        };
        let length = length.get_u32() as usize;
        if length > self.frame_bytes_max {
            return Err(ZkFailure::Disconnect(format!(
                "a message declares {length} bytes, but `zookeeper.frame_bytes_max` is {}",
                self.frame_bytes_max
            )));
        }
        if self.arrived.len() < 4 + length {
            return Ok(None);
        }
        self.arrived.advance(4);
        Ok(Some(take_message(&mut self.arrived, length)))
    }

    /// Sends the buffered output.
    pub(super) async fn flush(&mut self) -> io::Result<()> {
        self.stream.write_all(&self.out).await?;
        self.stream.flush().await?;
        self.out.clear();
        self.out.shrink_to(READ_BYTES);
        Ok(())
    }

    /// Shuts down the write side of the connection.
    pub(super) async fn end(&mut self) {
        // The peer may have closed the connection already.
        _ = self.stream.shutdown().await;
    }
}
