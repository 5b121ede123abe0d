//! The permissions and the limits that apply to a connection's watches.

use std::sync::Arc;

use caucus_access::{Accessor, AuthAction, ConnectionBudget, WatchPermit};
use caucus_accounts::Access;
use caucus_router::{Denial, Error};

/// A place under a user's watch limit. A connection's watches of one kind on one path share it.
pub(super) type ZkWatchPermit = Option<Arc<WatchPermit>>;

/// The principal of a connection, as far as its watches depend on it.
pub(crate) trait ZkWatchPrincipal: Send + Sync + 'static {
    /// Checks the read permission on a key. Returns `None` if the node has not loaded the accounts yet.
    fn check_read(&self, key: &[u8]) -> Option<Result<(), Denial>>;

    /// Raises the limits of a connection if the principal is trusted.
    fn raise_limits(&self, budget: &ConnectionBudget);

    /// Counts a watch against the user's limit.
    fn permit(&self, _is_restored: bool) -> Result<ZkWatchPermit, Error> {
        Ok(None)
    }

    /// Counts an event against the user's byte limit, which delays only later requests.
    fn charge_event(&self, _bytes: usize) {}
}

impl ZkWatchPrincipal for Accessor {
    fn check_read(&self, key: &[u8]) -> Option<Result<(), Denial>> {
        self.judge(&AuthAction::Key(Access::Read, key))
    }

    fn raise_limits(&self, budget: &ConnectionBudget) {
        budget.identify(self);
    }

    fn permit(&self, is_restored: bool) -> Result<ZkWatchPermit, Error> {
        Ok(self.acquire_watch_permit(is_restored)?.map(Arc::new))
    }

    fn charge_event(&self, bytes: usize) {
        self.charge_bytes(|| bytes);
    }
}
