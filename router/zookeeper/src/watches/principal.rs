//! The permissions and the limits that apply to a connection's watches.

use std::sync::Arc;

use caucus_access::{AuthAction, ConnectionBudget, Frontend, WatchPermit};
use caucus_accounts::Access;
use caucus_router::{Denial, Error};

/// A place under a user's watch limit. A connection's watches of one kind on one path share it.
pub(super) type ZkWatchPermit = Option<Arc<WatchPermit>>;

/// The principal of a connection, as far as its watches depend on it.
pub(crate) trait ZkWatchPrincipal: Send + Sync + 'static {
    /// Whether the principal has read permission on a key.
    fn may_read(&self, key: &[u8]) -> bool;

    /// Whether the user was deleted or has changed its password since the connection authenticated.
    fn is_revoked(&self) -> bool {
        false
    }

    /// Raises the limits of a connection if the principal is trusted.
    fn raise_limits(&self, budget: &ConnectionBudget);

    /// Counts a watch against the user's limit.
    fn permit(&self, _is_restored: bool) -> Result<ZkWatchPermit, Error> {
        Ok(None)
    }

    /// Counts an event against the user's byte limit, which delays only later requests.
    fn charge_event(&self, _bytes: usize) {}
}

impl ZkWatchPrincipal for Frontend {
    fn may_read(&self, key: &[u8]) -> bool {
        !matches!(
            self.judge(&AuthAction::Key(Access::Read, key)),
            Some(Err(_))
        )
    }

    fn is_revoked(&self) -> bool {
        self.judge(&AuthAction::SignedIn) == Some(Err(Denial::BadToken))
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
