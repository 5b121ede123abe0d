//! Limits the sessions of connections that are not signed in. The protocol establishes a session before its client can
//! authenticate (router/protocols/zookeeper-connections.md).

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use caucus_access::{Accessor, AuthAction};
use caucus_metrics::BackgroundTask;
use caucus_router::LeaseError;
use caucus_sync::Mutex;
use tokio::time::Instant;

use super::tree::ZnodeTree;

/// The maximum number of recorded early renewals. Beyond it, a resumed session is renewed only after its client signs in.
const EARLY_RENEWALS_MAX: usize = 16_384;
/// The time after a session's last resumption from which its record makes room for others.
const EARLY_RENEWAL_AGE: Duration = Duration::from_secs(3600);

/// Whether a connection may keep a session: it has a user, which can be `anonymous`, or authentication is disabled. A node
/// without accounts cannot tell, and lets no session expire for that reason.
pub(super) fn is_signed_in(accessor: &Accessor) -> bool {
    !matches!(accessor.judge(&AuthAction::SignedIn), Some(Err(_)))
}

/// The sessions that this node has renewed at a resumption, and whose clients have not signed in here since.
#[derive(Default)]
pub(super) struct EarlyRenewals(Mutex<HashMap<u64, Instant>>);

impl EarlyRenewals {
    /// Records a resumption before a sign-in, and returns whether it may renew the session.
    pub(super) fn admit(&self, session: u64, now: Instant) -> bool {
        let mut resumed = self.0.lock().expect("the mutex is not poisoned");
        if let Some(last) = resumed.get_mut(&session) {
            *last = now;
            return false;
        }
        if resumed.len() >= EARLY_RENEWALS_MAX {
            resumed.retain(|_, last| now < *last + EARLY_RENEWAL_AGE);
        }
        let has_room = resumed.len() < EARLY_RENEWALS_MAX;
        if has_room {
            resumed.insert(session, now);
        }
        has_room
    }

    /// Allows another early renewal, because the session's client has signed in.
    pub(super) fn reset(&self, session: u64) {
        let mut resumed = self.0.lock().expect("the mutex is not poisoned");
        resumed.remove(&session);
    }
}

/// Ends a new session when its connection is dropped, which includes an eviction, unless the client has signed in.
pub(super) struct UnclaimedSession {
    pub(super) tree: Arc<ZnodeTree>,
    /// The session to end, if there is one.
    pub(super) id: Option<u64>,
}

impl Drop for UnclaimedSession {
    fn drop(&mut self) {
        let Some(id) = self.id else {
            return;
        };
        let system = self.tree.accessor.as_system();
        tokio::spawn(async move {
            // After a failure, the lease expires.
            if let Err(LeaseError::Store(error)) = revoke_if_empty(&system, id).await {
                BackgroundTask::Cleanup.retries(error);
            }
        });
    }
}

/// Revokes a session without znodes. The client of any other session has signed in on another connection.
async fn revoke_if_empty(system: &Accessor, id: u64) -> Result<(), LeaseError> {
    let deadline = Instant::now() + system.options().timeout;
    let lease = system.lease(id, deadline).await?;
    if system.lease_keys(&lease, deadline).await?.is_empty() {
        system.revoke(id, deadline).await?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_session_has_one_early_renewal_per_sign_in_and_the_records_are_bounded() {
        let (renewals, now) = (EarlyRenewals::default(), Instant::now());
        assert!(renewals.admit(0, now));
        assert!(!renewals.admit(0, now));
        renewals.reset(0);
        assert!((0..EARLY_RENEWALS_MAX as u64).all(|id| renewals.admit(id, now)));
        assert!(!renewals.admit(u64::MAX, now));
        let later = now + EARLY_RENEWAL_AGE;
        assert!(!renewals.admit(0, later));
        assert!(renewals.admit(u64::MAX, later));
        assert!(!renewals.admit(0, later));
    }
}
