//! The step from a provisional connection to an established one.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use caucus_accounts::{ANONYMOUS, ClusterPrivilege};
use caucus_router::{Error, Reason};
use caucus_sync::atomic::{AtomicBool, Ordering};
use tokio::time::{Instant, timeout};

use super::ClientConnections;
use super::ledger::{ConnectionOwner, ConnectionRefusal};
use crate::limits::CountedUserConnection;
use crate::metrics::LIMITS_REFUSALS_TOTAL;
use crate::{Accessor, Principal, not_applied};

/// The minimum wait before a refusal. A client may have just closed the connection that it replaces.
pub(super) const REFUSAL_DELAY: Duration = Duration::from_millis(250);

/// A protocol server's handle to the limits of one connection. The default has no limits.
#[derive(Debug, Clone, Default)]
pub struct ConnectionSlot(Option<Arc<SharedConnectionSlot>>);

#[derive(Debug)]
struct SharedConnectionSlot {
    connections: ClientConnections,
    id: u64,
    /// A hint that saves the requests of an established connection from taking the ledger's lock.
    is_established: AtomicBool,
    counted: OnceLock<CountedUserConnection>,
}

impl ConnectionSlot {
    pub(super) fn new(connections: ClientConnections, id: u64) -> ConnectionSlot {
        ConnectionSlot(Some(Arc::new(SharedConnectionSlot {
            connections,
            id,
            is_established: AtomicBool::new(false),
            counted: OnceLock::new(),
        })))
    }

    #[inline]
    fn provisional(&self) -> Option<&SharedConnectionSlot> {
        let slot = self.0.as_deref();
        slot.filter(|slot| !slot.is_established.load(Ordering::Relaxed))
    }

    /// Whether the connection can still be evicted.
    #[inline]
    pub fn is_provisional(&self) -> bool {
        self.provisional().is_some()
    }

    /// Records whether a request is in progress, which extends the grace period of a provisional connection.
    #[inline]
    pub fn set_busy(&self, is_busy: bool) {
        if let Some(slot) = self.provisional() {
            slot.connections.ledger().set_busy(slot.id, is_busy);
        }
    }

    /// Establishes the connection if the limits allow that now, for a request that is served in either case.
    pub fn establish_if_possible(&self, client: &Accessor) {
        if owner_of(client).is_some_and(|owner| self.try_establish(&owner).is_ok()) {
            self.count_for(client);
        }
    }

    fn count_for(&self, client: &Accessor) {
        if let (Some(slot), Some(usage)) = (&self.0, &client.caller.usage) {
            slot.counted
                .get_or_init(|| CountedUserConnection::new(usage));
        }
    }

    /// Establishes the connection, and waits up to `wait_max` at a full port. While authentication is enabled, the
    /// connection of an anonymous client stays provisional without an error.
    ///
    /// # Errors
    ///
    /// The user, the address or the port is at its limit.
    pub async fn establish(&self, client: &Accessor, wait_max: Duration) -> Result<(), Error> {
        let Some((slot, owner)) = self.provisional().zip(owner_of(client)) else {
            return Ok(());
        };
        let Err(refusal) = self.wait_for_room(&owner, wait_max).await else {
            self.count_for(client);
            return Ok(());
        };
        let (error, log) = (refused(refusal, &owner), &slot.connections.0.refusal_log);
        client.log_refusal(
            log,
            "connection limit",
            client.user_name(),
            &error.to_string(),
        );
        Err(error)
    }

    pub(super) fn try_establish(&self, owner: &ConnectionOwner) -> Result<(), ConnectionRefusal> {
        if let Some(slot) = self.provisional() {
            slot.connections.ledger().establish(slot.id, owner)?;
            slot.is_established.store(true, Ordering::Relaxed);
        }
        Ok(())
    }

    pub(super) async fn wait_for_room(
        &self,
        owner: &ConnectionOwner,
        wait_max: Duration,
    ) -> Result<(), ConnectionRefusal> {
        let started = Instant::now();
        while let Some(slot) = self.provisional() {
            let released = slot.connections.0.released.notified();
            let Err(refusal) = self.try_establish(owner) else {
                break;
            };
            // At a crowded port, a long wait would keep probes in the backlog.
            let may_wait =
                matches!(refusal, ConnectionRefusal::Port { is_crowded, .. } if !is_crowded);
            let waited = started.elapsed();
            if waited >= REFUSAL_DELAY && (!may_wait || waited >= wait_max) {
                return Err(refusal);
            }
            _ = timeout(REFUSAL_DELAY, released).await;
        }
        Ok(())
    }
}

/// Returns `None` for a client that acts as no user while authentication is enabled.
fn owner_of(client: &Accessor) -> Option<ConnectionOwner> {
    if !client.is_auth_enabled() {
        return Some(ConnectionOwner::default());
    }
    let known = client.shared.auth_cache.now();
    let (name, permissions) = match client.principal() {
        Principal::User { name, .. } => (name.clone(), known.as_ref()?.permissions_of(name)?),
        Principal::AnonymousUser => (
            ANONYMOUS.into(),
            known.as_ref()?.anonymous_permissions().clone(),
        ),
        _ => return None,
    };
    Some(ConnectionOwner {
        user: Some(name),
        connections_max: permissions.limits().connections,
        is_administrator: permissions.has(ClusterPrivilege::Rebalance),
    })
}

/// Counts a refusal, and returns its error.
fn refused(refusal: ConnectionRefusal, owner: &ConnectionOwner) -> Error {
    let (limit, reason) = match refusal {
        ConnectionRefusal::Closed => {
            return not_applied(Reason::Unavailable("the connection has closed".to_owned()));
        }
        ConnectionRefusal::User => {
            let (name, max) = (owner.user.as_deref().unwrap_or(""), owner.connections_max);
            let why = format!("the user `{name}` is limited to {max} connections per node");
            ("connections", Reason::Limited(why))
        }
        ConnectionRefusal::Address(max) => {
            let why = format!("a client address is limited to {max} connections per port");
            ("address_connections", Reason::Limited(why))
        }
        ConnectionRefusal::Port { kind, .. } => {
            let port = kind.name();
            let why = format!("this node has reached `{port}.connections_max`; use another node");
            ("port_connections", Reason::Unavailable(why))
        }
    };
    metrics::counter!(LIMITS_REFUSALS_TOTAL, "limit" => limit).increment(1);
    not_applied(reason)
}
