//! What goes over a connection: messages, each behind its length.

use std::io;

use bytes::{Buf, Bytes, BytesMut};
use caucus_tls::Stream;
use caucus_zookeeper::jute::Malformed;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// What is read at a time, at least.
const READ_BYTES: usize = 4096;

/// A connection with what has arrived, and what is to be sent.
pub(super) struct Wire {
    pub(super) stream: Stream,
    pub(super) arrived: BytesMut,
    pub(super) out: Vec<u8>,
    /// The longest message that is taken.
    pub(super) frame_bytes_max: usize,
}

impl Wire {
    /// Reads what comes; `false`: nothing more will. Can be cancelled without loss.
    pub(super) async fn read(&mut self) -> io::Result<bool> {
        // As much as comes, and not as much as a length promises.
        self.arrived.reserve(READ_BYTES);
        Ok(self.stream.read_buf(&mut self.arrived).await? > 0)
    }

    /// The next message, if all of it is there.
    pub(super) fn take(&mut self) -> Result<Option<Bytes>, Malformed> {
        let Some(mut length) = self.arrived.get(..4) else {
            return Ok(None);
        };
        let length = usize::try_from(length.get_i32()).map_err(|_| Malformed)?;
        if length > self.frame_bytes_max {
            return Err(Malformed);
        }
        if self.arrived.len() < 4 + length {
            return Ok(None);
        }
        self.arrived.advance(4);
        Ok(Some(self.arrived.split_to(length).freeze()))
    }

    /// Sends what was written.
    pub(super) async fn flush(&mut self) -> io::Result<()> {
        if self.out.is_empty() {
            return Ok(());
        }
        self.stream.write_all(&self.out).await?;
        self.stream.flush().await?;
        self.out.clear();
        self.out.shrink_to(READ_BYTES);
        Ok(())
    }

    /// Says that nothing more comes.
    pub(super) async fn end(&mut self) {
        // The other end may have gone first.
        _ = self.stream.shutdown().await;
    }
}
