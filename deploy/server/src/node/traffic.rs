//! Metrics of the traffic between nodes.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll};

use caucus_peer::{Listener, Net, Socket};
use futures::future::BoxFuture;
use metrics::{Counter, counter, histogram};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::time::Instant;

caucus_metrics::table! {
    /// Bytes sent to other nodes
    SENT = describe_counter "caucus_peer_sent_bytes_total" in Bytes;
    /// Bytes received from other nodes
    RECEIVED = describe_counter "caucus_peer_received_bytes_total" in Bytes;
    /// Time to connect to another node, by result
    CONNECT = describe_histogram "caucus_peer_connect_seconds" in Seconds by "result";
}

/// A network, listener or socket whose bytes are counted.
pub(super) struct ByteCounting<T> {
    inner: T,
    sent: Counter,
    received: Counter,
}

impl<T> ByteCounting<T> {
    pub(super) fn new(inner: T) -> ByteCounting<T> {
        ByteCounting {
            inner,
            sent: counter!(SENT),
            received: counter!(RECEIVED),
        }
    }
}

impl<T: Net> Net for ByteCounting<T> {
    fn connect(&self, addr: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let connected = self.inner.connect(addr);
        Box::pin(async move {
            let begun = Instant::now();
            let connected = connected.await;
            let result = if connected.is_ok() { "done" } else { "failed" };
            histogram!(CONNECT, "result" => result).record(begun.elapsed().as_secs_f64());
            Ok(Box::new(ByteCounting::new(connected?)) as Box<dyn Socket>)
        })
    }
}

impl<T: Listener> Listener for ByteCounting<T> {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Socket>, String)>> {
        let accepted = self.inner.accept();
        Box::pin(async move {
            let (socket, from) = accepted.await?;
            Ok((Box::new(ByteCounting::new(socket)) as Box<dyn Socket>, from))
        })
    }
}

impl<T: AsyncRead + Unpin> AsyncRead for ByteCounting<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let before = buffer.filled().len();
        let read = Pin::new(&mut self.inner).poll_read(context, buffer);
        let bytes = buffer.filled().len() - before;
        if bytes > 0 {
            self.received.increment(bytes as u64);
        }
        read
    }
}

impl<T: AsyncWrite + Unpin> ByteCounting<T> {
    fn written(&self, written: Poll<io::Result<usize>>) -> Poll<io::Result<usize>> {
        if let Poll::Ready(Ok(bytes)) = &written {
            self.sent.increment(*bytes as u64);
        }
        written
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for ByteCounting<T> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write(context, bytes);
        self.written(written)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.inner).poll_write_vectored(context, parts);
        self.written(written)
    }

    fn is_write_vectored(&self) -> bool {
        self.inner.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(context)
    }
}
