//! An in-memory network that counts the bytes between nodes.

use std::collections::BTreeMap;
use std::io;
use std::pin::Pin;
use std::sync::Mutex;
use std::task::{Context, Poll};

use caucus_peer::{Listener, Net, Socket};
use futures::future::{BoxFuture, pending, ready};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf, duplex};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

use crate::work::WorkCounter;

#[derive(Default)]
pub(crate) struct CountingNetwork(Mutex<BTreeMap<String, UnboundedSender<Box<dyn Socket>>>>);

struct PeerBacklog(UnboundedReceiver<Box<dyn Socket>>);

struct CountingSocket(DuplexStream);

impl CountingNetwork {
    pub(crate) fn listen(&self, address: &str) -> Box<dyn Listener> {
        let (sender, receiver) = unbounded_channel();
        self.0.lock().unwrap().insert(address.to_owned(), sender);
        Box::new(PeerBacklog(receiver))
    }
}

impl Net for CountingNetwork {
    fn connect(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let (near, far) = duplex(1 << 20);
        let [near, far] = [near, far].map(|it| Box::new(CountingSocket(it)) as Box<dyn Socket>);
        let sent = self.0.lock().unwrap()[&address].send(far);
        Box::pin(ready(
            sent.map(|()| near)
                .map_err(|_| io::ErrorKind::ConnectionRefused.into()),
        ))
    }
}

impl Listener for PeerBacklog {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Socket>, String)>> {
        Box::pin(async move {
            match self.0.recv().await {
                Some(socket) => Ok((socket, "peer".to_owned())),
                None => pending().await,
            }
        })
    }
}

impl AsyncRead for CountingSocket {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_read(context, buffer)
    }
}

impl AsyncWrite for CountingSocket {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        let written = Pin::new(&mut self.0).poll_write(context, bytes);
        written.map(|result| result.inspect(|count| WorkCounter::Peer.add(*count)))
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.0).poll_shutdown(context)
    }
}
