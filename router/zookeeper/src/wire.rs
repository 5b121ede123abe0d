//! The framing of a connection: length-prefixed messages.

use std::future::poll_fn;
use std::io;
use std::pin::{Pin, pin};
use std::task::{Context, Poll};
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use caucus_access::is_closed_by_client;
use caucus_api::buffers::take_message;
use caucus_tls::Stream;
use tokio::io::{AsyncReadExt as _, AsyncWrite as _, AsyncWriteExt as _};
use tokio::time::{Instant, timeout};

use super::failure::ZkFailure;

/// The minimum buffer space for a read.
const READ_BYTES: usize = 4096;
/// The longest time that closing a connection waits for the client.
const CLOSE_WAIT: Duration = Duration::from_secs(1);

/// The data that one call of [`ZkFraming::transfer`] has moved.
#[derive(Default)]
pub(super) struct ZkTransfer {
    pub(super) has_sent: bool,
    pub(super) has_received: bool,
}

/// A connection with its input and output buffers.
pub(super) struct ZkFraming {
    pub(super) stream: Stream,
    pub(super) arrived: BytesMut,
    pub(super) out: Vec<u8>,
    /// The maximum size of a received message.
    frame_bytes_max: usize,
    /// The number of bytes of `out` that the stream has accepted.
    sent: usize,
    /// The time since which the stream has accepted none of the waiting output.
    pub(super) blocked_since: Option<Instant>,
    /// Whether nothing more is read.
    pub(super) is_input_closed: bool,
    /// Whether the client has left, so that all output is discarded.
    is_output_closed: bool,
}

impl ZkFraming {
    pub(super) fn new(stream: Stream, frame_bytes_max: usize) -> ZkFraming {
        ZkFraming {
            stream,
            arrived: BytesMut::new(),
            out: Vec::new(),
            frame_bytes_max,
            sent: 0,
            blocked_since: None,
            is_input_closed: false,
            is_output_closed: false,
        }
    }

    /// Sends output and, with `reads`, receives input, until either direction makes progress or ends. A client that has left
    /// is no error. This method is cancel safe.
    pub(super) async fn transfer(&mut self, reads: bool) -> io::Result<ZkTransfer> {
        poll_fn(|context| self.poll_transfer(context, reads)).await
    }

    fn poll_transfer(
        &mut self,
        context: &mut Context<'_>,
        reads: bool,
    ) -> Poll<io::Result<ZkTransfer>> {
        let (mut moved, mut is_ready) = (ZkTransfer::default(), false);
        if !self.out.is_empty() {
            match self.poll_send(context) {
                Poll::Ready(Ok(())) => moved.has_sent = true,
                Poll::Ready(Err(error)) if is_closed_by_client(&error) => {
                    self.is_output_closed = true;
                    self.clear_output();
                }
                Poll::Ready(Err(error)) => return Poll::Ready(Err(error)),
                Poll::Pending => _ = self.blocked_since.get_or_insert_with(Instant::now),
            }
            is_ready = moved.has_sent || self.is_output_closed;
        }
        if reads && !self.is_input_closed {
            let read = pin!(self.read()).poll(context);
            is_ready |= read.is_ready();
            match read {
                Poll::Ready(Ok(true)) => moved.has_received = true,
                Poll::Ready(Err(error)) if !is_closed_by_client(&error) => {
                    return Poll::Ready(Err(error));
                }
                Poll::Ready(_) => self.is_input_closed = true,
                Poll::Pending => {}
            }
        }
        match is_ready {
            true => Poll::Ready(Ok(moved)),
            false => Poll::Pending,
        }
    }

    /// Sends a part of the output, and empties the buffer after the last part.
    fn poll_send(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.is_output_closed {
            return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
        }
        let (rest, mut progress) = (&self.out[self.sent..], Poll::Pending);
        if !rest.is_empty() {
            match std::task::ready!(Pin::new(&mut self.stream).poll_write(context, rest))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                written => self.sent += written,
            }
            self.blocked_since = None;
            progress = Poll::Ready(Ok(()));
        }
        if self.sent == self.out.len() && Pin::new(&mut self.stream).poll_flush(context)?.is_ready()
        {
            self.clear_output();
            progress = Poll::Ready(Ok(()));
        }
        progress
    }

    fn clear_output(&mut self) {
        self.out.clear();
        self.out.shrink_to(READ_BYTES);
        (self.sent, self.blocked_since) = (0, None);
    }

    /// Discards the input that has not been taken, and reads no more.
    pub(super) fn close_input(&mut self) {
        self.arrived.clear();
        self.is_input_closed = true;
    }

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
        while !self.out.is_empty() {
            poll_fn(|context| self.poll_send(context)).await?;
        }
        Ok(())
    }

    /// Shuts down the write side of the connection. A blocked connection is reset when it is dropped instead, because the
    /// kernel would continue to deliver responses, and their client would trust its session.
    pub(super) async fn end(&mut self) {
        // Either call fails if the peer has closed the connection already.
        match (&self.stream, self.blocked_since) {
            (Stream::Plain(socket), Some(_)) => _ = socket.set_zero_linger(),
            (Stream::Tls(tls), Some(_)) => _ = tls.get_ref().0.set_zero_linger(),
            (_, None) => _ = timeout(CLOSE_WAIT, self.stream.shutdown()).await,
        }
    }

    /// Discards input until the client closes too. Unread input causes a reset, which can destroy the last responses.
    pub(super) async fn linger(&mut self) {
        let discard = async {
            while matches!(self.read().await, Ok(true)) {
                self.arrived.clear();
            }
        };
        // A client need not close its side.
        _ = timeout(CLOSE_WAIT, discard).await;
    }
}
