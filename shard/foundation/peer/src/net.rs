//! The source of sockets: the operating system, or a simulated network.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::{FuturesUnordered, StreamExt as _};
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

use crate::resolver::PeerResolver;

/// A connected byte stream.
pub trait Socket: AsyncRead + AsyncWrite + Send + Unpin + 'static {}
impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Socket for T {}

/// Opens connections. The simulator injects its own implementation.
pub trait Net: Send + Sync + 'static {
    /// Connects to `addr` (`host:port`).
    fn connect(&self, addr: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>>;
}

/// The operating system's TCP stack.
#[derive(Debug, Clone, Default)]
pub struct TcpNet {
    /// The local address of outgoing sockets (with an ephemeral port), so that firewall rules can distinguish nodes on
    /// one machine.
    bind: Option<IpAddr>,
    resolver: PeerResolver,
}

impl TcpNet {
    /// Creates a network whose outgoing sockets have this local address, if one is given.
    pub fn new(bind: Option<IpAddr>) -> TcpNet {
        let resolver = PeerResolver::default();
        TcpNet { bind, resolver }
    }

    async fn dial(bind: Option<IpAddr>, target: SocketAddr) -> io::Result<TcpStream> {
        let socket = match target {
            SocketAddr::V4(_) => TcpSocket::new_v4()?,
            SocketAddr::V6(_) => TcpSocket::new_v6()?,
        };
        if let Some(ip) = bind.filter(|ip| ip.is_ipv4() == target.is_ipv4()) {
            socket.bind(SocketAddr::new(ip, 0))?;
        }
        let stream = socket.connect(target).await?;
        set_up(&stream)?;
        Ok(stream)
    }
}

/// The time after which the next address of a name is tried as well.
const NEXT_ADDRESS_AFTER: Duration = Duration::from_millis(200);

/// Returns the first connection, or the last error. Each attempt starts when an earlier one fails or is slow.
async fn first_connection<T, F: Future<Output = io::Result<T>>>(attempts: Vec<F>) -> io::Result<T> {
    let mut last = io::Error::new(io::ErrorKind::NotFound, "the name resolves to no address");
    let (mut waiting, mut running) = (attempts.into_iter(), FuturesUnordered::<F>::new());
    loop {
        running.extend(waiting.next());
        match timeout(NEXT_ADDRESS_AFTER, running.next()).await {
            Ok(Some(Ok(connection))) => return Ok(connection),
            Ok(Some(Err(error))) => last = error,
            Ok(None) => return Err(last),
            // The slow attempts continue.
            Err(_) => {}
        }
    }
}

impl Net for TcpNet {
    fn connect(&self, addr: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let net = self.clone();
        Box::pin(async move {
            let mut attempts = Vec::new();
            for target in net.resolver.resolve(&addr).await? {
                attempts.push(TcpNet::dial(net.bind, target));
            }
            let stream = first_connection(attempts).await?;
            Ok(Box::new(stream) as Box<dyn Socket>)
        })
    }
}

/// A peer that acknowledges nothing for this long is considered dead. Otherwise TCP's retransmission backoff grows to
/// two minutes, and the connection stalls that long after the peer returns.
const DEAD_PEER_TIMEOUT: Duration = Duration::from_secs(5);

/// Configures a connection for a link: disables Nagle's algorithm and enables dead-peer detection.
pub fn set_up(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    // Keepalives let a side that only receives detect a dead peer too.
    sockopt::set_socket_keepalive(stream, true)?;
    #[cfg(target_os = "linux")]
    {
        sockopt::set_tcp_keepidle(stream, DEAD_PEER_TIMEOUT)?;
        sockopt::set_tcp_keepintvl(stream, DEAD_PEER_TIMEOUT)?;
        sockopt::set_tcp_user_timeout(stream, DEAD_PEER_TIMEOUT.as_millis() as u32)?;
    }
    Ok(())
}

/// Accepts connections. The simulator injects its own implementation.
pub trait Listener: Send + 'static {
    /// Returns the next connection and its remote address for logging.
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Socket>, String)>>;
}

impl Listener for TcpListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Socket>, String)>> {
        Box::pin(async move {
            let (stream, from) = TcpListener::accept(self).await?;
            set_up(&stream)?;
            Ok((Box::new(stream) as Box<dyn Socket>, from.to_string()))
        })
    }
}

impl Listener for Box<dyn Listener> {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Socket>, String)>> {
        (**self).accept()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Yields its delay in milliseconds after that delay. An attempt without a delay fails.
    async fn attempt(delay_ms: u64) -> io::Result<u64> {
        tokio::time::sleep(Duration::from_millis(delay_ms)).await;
        match delay_ms {
            0 => Err(io::ErrorKind::Unsupported.into()),
            _ => Ok(delay_ms),
        }
    }

    #[tokio::test]
    async fn a_connection_tries_every_address_of_an_earlier_lookup() {
        let listeners = [(); 2].map(|()| {
            let socket = TcpSocket::new_v4().unwrap();
            socket.bind(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
            socket.listen(1).unwrap()
        });
        let [silent, live] = listeners.each_ref().map(|it| it.local_addr().unwrap());
        // A listener with a full backlog drops further connection requests.
        let _backlog = [silent; 2].map(|it| std::net::TcpStream::connect(it).unwrap());
        let net = TcpNet::default();
        // The name has no port, so a new lookup would fail without asking a name server.
        net.resolver.remember("peer", vec![silent, live]);
        let limit = Duration::from_secs(20);
        let connected = timeout(limit, net.connect("peer".to_owned())).await;
        let _socket = connected.unwrap().unwrap();
        let accepted = timeout(limit, TcpListener::accept(&listeners[1])).await;
        accepted.unwrap().unwrap();
    }

    #[tokio::test(start_paused = true)]
    async fn an_unusable_address_does_not_hide_the_next_one() {
        for (delays, expected) in [
            ([60_000, 0, 1], Some(1)),
            ([100, 1, 1], Some(100)),
            ([900, 0, 0], Some(900)),
            ([0, 0, 0], None),
        ] {
            let connected = first_connection(Vec::from(delays.map(attempt))).await;
            assert_eq!(connected.ok(), expected);
        }
    }
}
