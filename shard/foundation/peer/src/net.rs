//! The source of sockets: the operating system, or a simulated network.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::BoxFuture;
use rustix::net::sockopt;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpSocket, TcpStream};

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

    async fn dial(&self, addr: String) -> io::Result<TcpStream> {
        let mut last = io::Error::new(
            io::ErrorKind::NotFound,
            format!("`{addr}` resolves to no address"),
        );
        for target in self.resolver.resolve(&addr).await? {
            let socket = match target {
                SocketAddr::V4(_) => TcpSocket::new_v4()?,
                SocketAddr::V6(_) => TcpSocket::new_v6()?,
            };
            if let Some(ip) = self.bind.filter(|ip| ip.is_ipv4() == target.is_ipv4()) {
                socket.bind(SocketAddr::new(ip, 0))?;
            }
            match socket.connect(target).await {
                Ok(stream) => {
                    set_up(&stream)?;
                    return Ok(stream);
                }
                Err(error) => last = error,
            }
        }
        Err(last)
    }
}

impl Net for TcpNet {
    fn connect(&self, addr: String) -> BoxFuture<'static, io::Result<Box<dyn Socket>>> {
        let net = self.clone();
        Box::pin(async move {
            let stream = net.dial(addr).await?;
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
