//! Taking the node's two ports.

use std::io;
use std::net::SocketAddr;

use tokio::net::TcpListener;

/// A port that can't be had.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// Somebody listens there already.
    #[error("{field}: {address} is in use by another process")]
    InUse {
        /// The field of the configuration that names it.
        field: &'static str,
        /// The address.
        address: SocketAddr,
    },
    /// The system refused.
    #[error("{field}: cannot listen on {address}: {cause}")]
    System {
        /// The field of the configuration that names it.
        field: &'static str,
        /// The address.
        address: SocketAddr,
        /// The system's error.
        cause: io::Error,
    },
}

impl Error {
    /// Whether the operator has to change something before another start can succeed.
    pub(crate) fn is_setup(&self) -> bool {
        match self {
            Error::InUse { .. } => true,
            // The network may assign the address later, for example during a boot.
            Error::System { cause, .. } => cause.kind() != io::ErrorKind::AddrNotAvailable,
        }
    }
}

/// Listens on the address that `field` of the configuration gives.
pub(crate) async fn listen(field: &'static str, address: SocketAddr) -> Result<TcpListener, Error> {
    match TcpListener::bind(address).await {
        Ok(listener) => Ok(listener),
        Err(error) if error.kind() == io::ErrorKind::AddrInUse => {
            Err(Error::InUse { field, address })
        }
        Err(cause) => Err(Error::System {
            field,
            address,
            cause,
        }),
    }
}
