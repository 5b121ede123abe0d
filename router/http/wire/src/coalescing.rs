//! Coalesces the small writes of a connection into one system call.
//!
//! The HTTP/2 library writes each frame immediately, so many small responses would cost one system call each. This
//! wrapper buffers them until the connection flushes. On a busy HTTP/2 connection a flush also yields once, so that other
//! ready tasks can add their responses to the same packet.
//!
//! `h2` queues a response for every request, even if the client reads nothing. An unauthenticated HTTP/2 client is
//! therefore not read while its socket is full.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use caucus_access::ConnectionBudget;
use caucus_node_client::Batching;
use caucus_tls::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::{Sleep, sleep};

use super::repair::RepairingReader;

/// The buffer size. Larger writes bypass the buffer.
const BUFFER_BYTES: usize = 32 << 10;

/// The time for which a socket may stay full. The kernel reports room only after the client has read a large part of the
/// send buffer, which takes a slow client many minutes.
const WRITE_TIMEOUT: Duration = Duration::from_secs(3600);

/// The stream of an HTTP server's connection. It coalesces writes, and repairs the HTTP/2 headers that it reads.
pub struct CoalescingStream {
    stream: Stream,
    reader: RepairingReader,
    budget: ConnectionBudget,
    /// Set while the socket is full, so that other writes need no timer.
    write_deadline: Option<Pin<Box<Sleep>>>,
    buffer: Vec<u8>,
    /// The number of buffered bytes that are already written.
    written: usize,
    /// The length of the buffer when this flush yielded to other tasks, which may have responses for the same connection.
    yielded_at: Option<usize>,
    batching: Batching,
}

impl CoalescingStream {
    /// Wraps an accepted connection.
    pub fn new(stream: Stream, budget: ConnectionBudget) -> CoalescingStream {
        CoalescingStream {
            stream,
            reader: RepairingReader::default(),
            budget,
            write_deadline: None,
            buffer: Vec::new(),
            written: 0,
            yielded_at: None,
            batching: Batching::default(),
        }
    }

    /// Records whether a write found the socket full, and resumes paused reads. Fails if the socket stays full.
    fn track<T>(
        &mut self,
        written: Poll<io::Result<T>>,
        context: &mut Context<'_>,
    ) -> Poll<io::Result<T>> {
        if self.is_paused() && written.is_ready() {
            context.waker().wake_by_ref();
        }
        if written.is_ready() {
            self.write_deadline = None;
            return written;
        }
        let deadline = self
            .write_deadline
            .get_or_insert_with(|| Box::pin(sleep(WRITE_TIMEOUT)));
        ready!(deadline.as_mut().poll(context));
        let why = "the client has stopped reading";
        Poll::Ready(Err(io::Error::new(io::ErrorKind::TimedOut, why)))
    }

    fn is_paused(&self) -> bool {
        self.write_deadline.is_some() && self.reader.is_http2() && !self.budget.is_trusted()
    }

    fn drain(&mut self, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        while self.written < self.buffer.len() {
            let rest = &self.buffer[self.written..];
            let written = Pin::new(&mut self.stream).poll_write(context, rest);
            let count = ready!(self.track(written, context))?;
            if count == 0 {
                return Poll::Ready(Err(io::ErrorKind::WriteZero.into()));
            }
            self.written += count;
        }
        if !self.buffer.is_empty() {
            let has_grown = self.yielded_at.is_some_and(|at| at < self.buffer.len());
            self.batching.record(1 + usize::from(has_grown));
        }
        self.buffer.clear();
        self.written = 0;
        self.yielded_at = None;
        Poll::Ready(Ok(()))
    }
}

impl AsyncRead for CoalescingStream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // The pending write wakes this task.
        if self.is_paused() {
            return Poll::Pending;
        }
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
            let written = Pin::new(&mut self.stream).poll_write(context, bytes);
            return self.track(written, context);
        }
        self.buffer.extend_from_slice(bytes);
        Poll::Ready(Ok(bytes.len()))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        let waits = self.written == 0 && !self.buffer.is_empty() && self.yielded_at.is_none();
        if waits && self.reader.is_http2() && self.batching.should_yield() {
            self.yielded_at = Some(self.buffer.len());
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        ready!(self.drain(context))?;
        let flushed = Pin::new(&mut self.stream).poll_flush(context);
        self.track(flushed, context)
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
    use tokio::time::timeout;

    #[tokio::test(start_paused = true)]
    async fn a_write_fails_if_the_client_never_reads() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let stream = TcpStream::connect(listener.local_addr().unwrap())
            .await
            .unwrap();
        let _client = listener.accept().await.unwrap();
        let mut stream = CoalescingStream::new(Stream::Plain(stream), Default::default());
        let bytes = vec![0; BUFFER_BYTES];
        let error = loop {
            let written = timeout(2 * WRITE_TIMEOUT, stream.write(&bytes)).await;
            match written.expect("the write has a deadline") {
                Ok(count) => assert!(count > 0 && stream.write_deadline.is_none()),
                Err(error) => break error,
            }
        };
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
    }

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
            let mut gathering = CoalescingStream::new(Stream::Plain(stream), Default::default());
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
