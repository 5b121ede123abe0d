//! Per-node limits on a user's requests, watches and leases.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use caucus_accounts::UserLimits;
use caucus_router::{Error, LeaseError, Outcome, Reason};
use caucus_sync::Mutex;
use tokio::time::{Instant, sleep};

use super::Principal;
use crate::Frontend;
use crate::metrics::LIMITS_REFUSALS_TOTAL;

/// The burst allowance of an idle user, as a duration at the allowed rate.
const BURST: Duration = Duration::from_secs(1);
/// The interval at which a user's leases are checked for expiry while the user is at the limit.
const LEASE_RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Per-user usage on this node.
#[derive(Default)]
pub(crate) struct UsageTracker {
    users: Mutex<HashMap<Arc<str>, UserUsage>>,
}

/// One user's usage.
#[derive(Default)]
struct UserUsage {
    /// The time at which all admitted requests would finish at the allowed rate.
    due: Option<Instant>,
    /// The strong count is the number of open watches plus one.
    watches: Arc<()>,
    leases: HashSet<u64>,
    /// The last time that expired leases were removed from `leases`.
    looked: Option<Instant>,
}

/// Counts one open watch against its user's limit until dropped.
pub(super) struct WatchPermit {
    _one: Arc<()>,
}

/// Counts a refusal under the label `limit`, and returns its error.
pub(crate) fn limited(limit: &'static str, is_write: bool, why: String) -> Error {
    metrics::counter!(LIMITS_REFUSALS_TOTAL, "limit" => limit).increment(1);
    Error {
        reason: Reason::Limited(why),
        outcome: match is_write {
            true => Outcome::NotApplied,
            false => Outcome::Read,
        },
    }
}

impl Frontend {
    /// Returns the principal's name and limits, if it has any limits.
    fn limits(&self) -> Option<(&Arc<str>, UserLimits)> {
        let Principal::User {
            name, permissions, ..
        } = self.principal()
        else {
            return None;
        };
        let limits = permissions.as_ref()?.1.limits();
        (limits != UserLimits::default()).then_some((name, limits))
    }

    /// Counts a request against the principal's rate limit.
    pub(super) fn spend(&self, is_write: bool) -> Result<(), Error> {
        self.reserve_request(is_write, Duration::ZERO).map(drop)
    }

    /// Counts a read that its client cannot retry, and delays it to keep the principal's rate. Fails if other delayed reads
    /// have used up the next second too.
    pub async fn wait_for_rate_limit(&self) -> Result<(), Error> {
        let delay = self.reserve_request(false, BURST)?;
        if !delay.is_zero() {
            sleep(delay).await;
        }
        Ok(())
    }

    /// Counts a request, and returns the delay after which the rate limit admits it.
    #[inline]
    fn reserve_request(&self, is_write: bool, delay_max: Duration) -> Result<Duration, Error> {
        let Some((name, limits)) = self.limits().filter(|(_, limits)| limits.requests > 0) else {
            return Ok(Duration::ZERO);
        };
        let now = Instant::now();
        let mut users = self.shared.account.users();
        let usage = users.entry(name.clone()).or_default();
        let due = usage.due.map_or(now, |due| due.max(now));
        let delay = due.saturating_duration_since(now + BURST);
        if delay > delay_max {
            let why = format!(
                "the user `{name}` is limited to {} requests per second per node",
                limits.requests
            );
            return Err(limited("requests", is_write, why));
        }
        usage.due = Some(due + Duration::from_secs(1) / limits.requests);
        Ok(delay)
    }

    /// Counts a watch against the principal's limit until the ticket is dropped.
    pub(super) fn acquire_watch_permit(&self) -> Result<Option<WatchPermit>, Error> {
        let Some((name, limits)) = self.limits().filter(|(_, limits)| limits.watches > 0) else {
            return Ok(None);
        };
        let mut users = self.shared.account.users();
        let usage = users.entry(name.clone()).or_default();
        if Arc::strong_count(&usage.watches) > limits.watches as usize {
            let why = format!(
                "the user `{name}` is limited to {} watches per node",
                limits.watches
            );
            return Err(limited("watches", false, why));
        }
        let one = usage.watches.clone();
        Ok(Some(WatchPermit { _one: one }))
    }

    /// Fails if the principal has reached its lease limit.
    pub(super) async fn check_lease_limit(&self, deadline: Instant) -> Result<(), LeaseError> {
        let Some((name, limits)) = self.limits().filter(|(_, limits)| limits.leases > 0) else {
            return Ok(());
        };
        let max = limits.leases as usize;
        let now = Instant::now();
        let is_looking = {
            let mut users = self.shared.account.users();
            let usage = users.entry(name.clone()).or_default();
            if usage.leases.len() < max {
                return Ok(());
            }
            let is_due = usage
                .looked
                .is_none_or(|looked| now > looked + LEASE_RECHECK_INTERVAL);
            if is_due {
                usage.looked = Some(now);
            }
            is_due
        };
        if is_looking {
            let alive = self.shared.router.leases(deadline).await?;
            let alive: HashSet<u64> = alive.iter().map(|lease| lease.id).collect();
            let mut users = self.shared.account.users();
            let usage = users.entry(name.clone()).or_default();
            usage.leases.retain(|lease| alive.contains(lease));
            if usage.leases.len() < max {
                return Ok(());
            }
        }
        // The Rust client's `is_lasting_limit` matches this text.
        let why = format!("the user `{name}` is limited to {max} leases per node");
        Err(limited("leases", true, why).into())
    }

    /// Counts a granted lease against the principal's limit.
    pub(super) fn count_lease(&self, id: u64) {
        if let Some((name, _)) = self.limits().filter(|(_, limits)| limits.leases > 0) {
            let mut users = self.shared.account.users();
            let usage = users.entry(name.clone()).or_default();
            usage.leases.insert(id);
        }
    }
}

impl UsageTracker {
    fn users(&self) -> std::sync::MutexGuard<'_, HashMap<Arc<str>, UserUsage>> {
        self.users.lock().expect("the mutex is not poisoned")
    }
}
