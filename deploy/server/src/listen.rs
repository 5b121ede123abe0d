//! Binding the node's ports.

use std::io;
use std::net::SocketAddr;

use tokio::net::{TcpListener, UdpSocket};

/// An error in binding a port.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// The address is already in use.
    #[error("{field}: {address} is in use by another process")]
    InUse {
        /// The configuration field that specifies the address.
        field: &'static str,
        /// The address.
        address: SocketAddr,
    },
    /// Any other I/O error.
    #[error("{field}: cannot listen on {address}: {cause}")]
    System {
        /// The configuration field that specifies the address.
        field: &'static str,
        /// The address.
        address: SocketAddr,
        /// The underlying I/O error.
        cause: io::Error,
    },
}

impl Error {
    fn new(field: &'static str, address: SocketAddr, cause: io::Error) -> Error {
        match cause.kind() {
            io::ErrorKind::AddrInUse => Error::InUse { field, address },
            _ => Error::System {
                field,
                address,
                cause,
            },
        }
    }

    /// Whether the operator has to change something before another start can succeed.
    pub(crate) fn is_setup(&self) -> bool {
        match self {
            Error::InUse { .. } => true,
            // The network may assign the address later, for example during a boot.
            Error::System { cause, .. } => cause.kind() != io::ErrorKind::AddrNotAvailable,
        }
    }
}

/// Listens on `address`, which comes from the configuration field `field`.
pub(crate) async fn listen(field: &'static str, address: SocketAddr) -> Result<TcpListener, Error> {
    let bound = TcpListener::bind(address).await;
    bound.map_err(|cause| Error::new(field, address, cause))
}

/// Like [`listen`], for UDP.
pub(crate) async fn listen_udp(
    field: &'static str,
    address: SocketAddr,
) -> Result<UdpSocket, Error> {
    let bound = UdpSocket::bind(address).await;
    bound.map_err(|cause| Error::new(field, address, cause))
}
