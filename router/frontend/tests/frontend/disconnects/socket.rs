//! A loopback connection. The client blocks the thread, so simulated time does not pass while bytes are in transit.

use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::time::Duration;

use caucus_access::Peer;
use caucus_cancellation::SETTLE;
use caucus_tls::Stream;
use tokio::time::sleep;

pub(crate) use crate::assembly::peer;

pub(super) struct BlockingSocket {
    client: TcpStream,
    /// A second handle of the server's socket.
    server: TcpStream,
}

impl BlockingSocket {
    /// Returns both sides of a new connection.
    pub(super) fn connect() -> io::Result<(BlockingSocket, Stream, Peer)> {
        let listener = TcpListener::bind("127.0.0.1:0")?;
        let client = TcpStream::connect(listener.local_addr()?)?;
        client.set_nodelay(true)?;
        client.set_read_timeout(Some(Duration::from_secs(30)))?;
        let (server, address) = listener.accept()?;
        server.set_nonblocking(true)?;
        let stream = Stream::Plain(tokio::net::TcpStream::from_std(server.try_clone()?)?);
        Ok((BlockingSocket { client, server }, stream, peer(address)))
    }

    /// Returns once the server can read all bytes without waiting.
    pub(super) async fn send(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.client.write_all(bytes)?;
        let mut arrived = vec![0; bytes.len()];
        loop {
            match self.server.peek(&mut arrived) {
                Ok(count) if count == bytes.len() => break,
                Err(error) if error.kind() != ErrorKind::WouldBlock => return Err(error),
                Ok(_) | Err(_) => std::thread::yield_now(),
            }
        }
        // The runtime polls its sockets meanwhile.
        sleep(SETTLE).await;
        Ok(())
    }

    /// Returns all output of the server, which must have dropped its side.
    pub(super) fn received(mut self) -> io::Result<Vec<u8>> {
        drop(self.server);
        let mut bytes = Vec::new();
        self.client.read_to_end(&mut bytes)?;
        Ok(bytes)
    }
}
