//! The service registry: instances with their addresses and health.
//!
//! ```text
//!  /@service/name/e/id    an instance's extended options and its maintenance, under its lease; absent by default
//!  /@service/name/i/id    the instance, under a lease of its TTL plus the time that it may stay critical
//!  /@service/name/h/id    its health, under a lease of its TTL; without this key the instance is critical
//!  /@service/name/w/id    why it is critical, under the instance's lease; without this key its heartbeats stopped
//! ```
//!
//! An instance sends heartbeats, or a node checks it ([`check`]); both renew the two leases. Without renewal, the
//! health key expires first and the instance is listed as critical. If it stays critical for too long, the instance
//! expires too. No other monitor is needed.
//!
//! The key `e/` sorts first, so that a scan knows the options when it reaches the instance.

pub mod check;
pub mod discovery;
mod health;
mod index;
mod instance;
mod networks;
mod options;
pub mod probe;
mod records;
mod register;
mod registry;
mod show;

pub use self::health::{heartbeat, set_maintenance};
pub use self::instance::{Health, Instance, InstanceCheck, Probe, Status};
pub use self::networks::Network;
pub use self::options::{ExtendedProbe, InstanceOptions, Maintenance};
pub use self::register::{deregister, register};
pub use self::registry::{InstanceUpdate, RegistryChange, RegistryScan, RegistryWatch, key_range};
pub use self::show::{Registered, ServiceChange, ServiceWatch, show, show_instance};

use bytes::Bytes;

use super::key_in;

/// The `kind` segment of the recipe's directory.
const KIND: &str = "service";

/// The error of a service registry operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The store request failed.
    #[error(transparent)]
    Store(#[from] caucus_router::Error),
    /// The instance does not exist.
    #[error("there is no such instance")]
    NotFound,
    /// The request names a registration, and the one with this revision holds the ID.
    #[error("the instance belongs to the registration with revision {0}")]
    Superseded(u64),
    /// Concurrent updates of the instance conflicted repeatedly.
    #[error("the instance is being modified concurrently")]
    Contended,
}

impl From<caucus_router::LeaseError> for Error {
    fn from(error: caucus_router::LeaseError) -> Error {
        match error {
            caucus_router::LeaseError::Store(error) => Error::Store(error),
            caucus_router::LeaseError::NotFound | caucus_router::LeaseError::Exists => {
                Error::NotFound
            }
        }
    }
}

fn instance_key(service: &str, id: &str) -> Bytes {
    key_in(KIND, service, &["i/", id])
}
