//! Binding the node's ports.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use rustix::io::Errno;
use tokio::net::{TcpListener, TcpSocket, UdpSocket};
use tokio::time::{Instant, sleep};

/// The time for which an address in use is retried. Its holder may be an exiting process or a short outgoing connection, and a
/// supervisor does not restart the node after this error.
const IN_USE_WAIT: Duration = Duration::from_secs(5);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The kernel lowers this backlog to its maximum, `net.core.somaxconn`. Tokio's default of 128 overflows when a fleet reconnects.
const BACKLOG: u32 = i32::MAX.unsigned_abs();

/// An error in binding a port.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Error {
    message: String,
    /// Whether the operator has to change something before another start can succeed.
    pub(crate) is_setup: bool,
}

impl Error {
    fn new(field: &str, address: SocketAddr, cause: io::Error) -> Error {
        let message = match cause.kind() {
            io::ErrorKind::AddrInUse => format!("{field}: {address} is in use by another process"),
            _ => format!("{field}: cannot listen on {address}: {cause}"),
        };
        // The network may assign the address later, for example during a boot.
        let is_setup = cause.kind() != io::ErrorKind::AddrNotAvailable;
        Error { message, is_setup }
    }
}

/// Listens on `address`, which comes from the configuration field `field`.
pub(crate) async fn listen(field: &str, address: SocketAddr) -> Result<TcpListener, Error> {
    bind(field, address, open_listener).await
}

async fn open_listener(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = match address {
        SocketAddr::V4(_) => TcpSocket::new_v4()?,
        SocketAddr::V6(_) => TcpSocket::new_v6()?,
    };
    // A restarted node must bind its port while its old connections are in `TIME_WAIT`.
    socket.set_reuseaddr(true)?;
    socket.bind(address)?;
    socket.listen(BACKLOG)
}

/// Like [`listen`], for UDP.
pub(crate) async fn listen_udp(field: &str, address: SocketAddr) -> Result<UdpSocket, Error> {
    bind(field, address, UdpSocket::bind).await
}

/// Fails immediately if another process listens on `address`.
pub(crate) fn check_free(field: &str, address: SocketAddr) -> Result<(), Error> {
    match std::net::TcpListener::bind(address) {
        Err(cause) if cause.kind() == io::ErrorKind::AddrInUse => {
            Err(Error::new(field, address, cause))
        }
        Ok(_) | Err(_) => Ok(()),
    }
}

/// By Linux's default, `[::]` accepts both IPv6 and IPv4. On a kernel without IPv6, it therefore means `0.0.0.0`.
async fn bind<T, F: Future<Output = io::Result<T>>>(
    field: &str,
    mut address: SocketAddr,
    open: impl Fn(SocketAddr) -> F,
) -> Result<T, Error> {
    let deadline = Instant::now() + IN_USE_WAIT;
    loop {
        let cause = match open(address).await {
            Ok(socket) => return Ok(socket),
            Err(cause) => cause,
        };
        match Errno::from_io_error(&cause) {
            Some(Errno::ADDRINUSE) if Instant::now() < deadline => sleep(RETRY_INTERVAL).await,
            Some(Errno::AFNOSUPPORT) if address.ip() == Ipv6Addr::UNSPECIFIED => {
                tracing::info!(field, "the kernel has no IPv6; listening on IPv4 only");
                address.set_ip(Ipv4Addr::UNSPECIFIED.into());
            }
            _ => return Err(Error::new(field, address, cause)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn an_address_in_use_is_retried_for_a_bounded_time() {
        let holder = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = holder.local_addr().unwrap();
        let begun = Instant::now();
        let error = listen("listen.peer", address).await.unwrap_err();
        assert_eq!(begun.elapsed().as_secs(), IN_USE_WAIT.as_secs());
        let expected = format!("listen.peer: {address} is in use by another process");
        assert_eq!((error.to_string(), error.is_setup), (expected, true));

        let release = async {
            sleep(IN_USE_WAIT / 2).await;
            drop(holder);
        };
        let (bound, ()) = tokio::join!(listen("listen.peer", address), release);
        assert_eq!(bound.unwrap().local_addr().unwrap(), address);
    }

    #[cfg(target_os = "linux")]
    #[tokio::test]
    async fn the_backlog_holds_a_burst_of_connections() {
        let kernel_max = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
        let burst = kernel_max.trim().parse::<usize>().unwrap().min(300);
        let listener = listen("listen.client", "127.0.0.1:0".parse().unwrap()).await;
        let listener = listener.unwrap();
        let address = listener.local_addr().unwrap();
        // Nothing accepts, so a connection beyond the backlog times out.
        let connect = || std::net::TcpStream::connect_timeout(&address, IN_USE_WAIT).ok();
        let connections: Vec<_> = std::iter::from_fn(connect).take(burst).collect();
        assert_eq!(connections.len(), burst);
    }

    #[tokio::test]
    async fn only_the_ipv6_wildcard_falls_back_to_ipv4() {
        let without_ipv6 = |address: SocketAddr| async move {
            match address.is_ipv6() {
                true => Err(io::Error::from(Errno::AFNOSUPPORT)),
                false => Ok(address.to_string()),
            }
        };
        let wildcard = bind("listen.peer", "[::]:7401".parse().unwrap(), without_ipv6).await;
        assert_eq!(wildcard.unwrap(), "0.0.0.0:7401");
        let loopback = bind("listen.peer", "[::1]:7401".parse().unwrap(), without_ipv6).await;
        assert!(loopback.unwrap_err().is_setup);
    }
}
