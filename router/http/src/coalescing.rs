//! Coalesces the small writes of a connection into one system call.
//!
//! The HTTP/2 library writes each frame immediately, so many small responses would cost one system call each. This
//! wrapper buffers them until the connection flushes. On HTTP/2 a flush also yields once, so that other ready tasks can
//! add their responses to the same packet.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use caucus_tls::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::wire::Reader;

/// The buffer size. Larger writes bypass the buffer.
const BUFFER_BYTES: usize = 32 << 10;

/// A stream that coalesces writes.
pub(super) struct CoalescingStream {
    stream: Stream,
    reader: Reader,
    buffer: Vec<u8>,
    /// The number of buffered bytes that are already written.
    written: usize,
    /// Whether this flush has yielded to other tasks, which may have HTTP/2 responses for the same connection.
    yielded: bool,
}

impl CoalescingStream {
    pub(super) fn new(stream: Stream) -> CoalescingStream {
        CoalescingStream {
            stream,
            reader: Reader::new(),
            buffer: Vec::new(),
            written: 0,
            yielded: false,
        }
    }

    fn drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.buffer.len() {
            let rest = &self.buffer[self.written..];
            let count = ready!(Pin::new(&mut self.stream).poll_write(context, rest))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.written += count;
        }
        self.buffer.clear();
        self.written = 0;
        self.yielded = false;
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for CoalescingStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let CoalescingStream { stream, reader, .. } = self.get_mut();
        reader.poll_read(stream, context, bytes)
    }
}

impl AsyncWrite for CoalescingStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        if self.buffer.len() + bytes.len() > BUFFER_BYTES {
            ready!(self.drain(context))?;
        }
        if bytes.len() >= BUFFER_BYTES {
            return Pin::new(&mut self.stream).poll_write(context, bytes);
        }
        self.buffer.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let waits = self.written == 0 && !self.buffer.is_empty() && !self.yielded;
        if waits && self.reader.is_http2() {
            self.yielded = true;
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(self.drain(context))?;
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.drain(context))?;
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::{TcpListener, TcpStream};

    #[tokio::test]
    async fn everything_arrives_in_order() {
        // The second client uses HTTP/2, where a flush first yields to other writers.
        for sent in [&b"GET /"[..], b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let reading = tokio::spawn(async move {
                let (mut stream, _) = listener.accept().await.unwrap();
                stream.write_all(sent).await.unwrap();
                let mut all = Vec::new();
                stream.read_to_end(&mut all).await.unwrap();
                all
            });
            let stream = TcpStream::connect(address).await.unwrap();
            let mut gathering = CoalescingStream::new(Stream::Plain(stream));
            let mut received = vec![0; sent.len()];
            gathering.read_exact(&mut received).await.unwrap();
            assert_eq!(received, sent);
            let mut expected = Vec::new();
            for (turn, length) in [1, 300, BUFFER_BYTES - 10, 20, BUFFER_BYTES, 0, 7, 200_000]
                .into_iter()
                .enumerate()
            {
                let bytes = vec![turn as u8; length];
                gathering.write_all(&bytes).await.unwrap();
                if turn % 3 == 1 {
                    gathering.flush().await.unwrap();
                }
                expected.extend(bytes);
            }
            gathering.shutdown().await.unwrap();
            assert!(reading.await.unwrap() == expected);
        }
    }
}
