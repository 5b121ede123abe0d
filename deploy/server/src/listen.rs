//! Binding the node's ports.

use std::io;
use std::net::SocketAddr;

use tokio::net::{TcpListener, UdpSocket};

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
    let bound = TcpListener::bind(address).await;
    bound.map_err(|cause| Error::new(field, address, cause))
}

/// Like [`listen`], for UDP.
pub(crate) async fn listen_udp(field: &str, address: SocketAddr) -> Result<UdpSocket, Error> {
    let bound = UdpSocket::bind(address).await;
    bound.map_err(|cause| Error::new(field, address, cause))
}
