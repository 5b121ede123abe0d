//! Limits on what a user holds: watches, leases and latches.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use caucus_router::{Error, LeaseError};
use caucus_sync::atomic::Ordering;
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::admission::CostQueue;
use super::usage::{UserLimit, UserUsage};
use crate::Accessor;

/// The interval at which a user's leases are checked for expiry while the user is at the limit.
const LEASE_RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The maximum number of latches that one user requests through one node, which is 1/32 of a leader's table.
const USER_LATCHES_MAX: usize = 2048;

/// Counts one open watch against its user's limit until dropped.
pub struct WatchPermit(Arc<UserUsage>);

impl Drop for WatchPermit {
    fn drop(&mut self) {
        self.0.state().counters.watches -= 1;
    }
}

/// Adds a connection to its user's counters until dropped.
#[derive(Debug)]
pub(crate) struct CountedUserConnection(Arc<UserUsage>);

impl CountedUserConnection {
    pub(crate) fn new(usage: &Arc<UserUsage>) -> CountedUserConnection {
        usage.state().counters.connections += 1;
        CountedUserConnection(usage.clone())
    }
}

impl Drop for CountedUserConnection {
    fn drop(&mut self) {
        self.0.state().counters.connections -= 1;
    }
}

/// The leases that count against a user's limit.
#[derive(Debug, Default)]
pub(super) struct CountedLeases {
    ids: HashSet<u64>,
    /// The number of grants in progress.
    pending: usize,
    /// The number of grants with an unknown outcome, which count until the next check.
    unknown: usize,
    checked_at: Option<Instant>,
}

impl CountedLeases {
    pub(super) fn count(&self) -> usize {
        self.ids.len() + self.pending + self.unknown
    }
}

/// The place of one grant under the lease limit. A drop without [`finish`](Self::finish) means an unknown outcome.
#[derive(Default)]
pub struct LeaseSlot(Option<Arc<UserUsage>>);

impl LeaseSlot {
    /// Records the granted lease, or that none was granted.
    pub fn finish(mut self, granted: Option<u64>) {
        let Some(usage) = self.0.take() else {
            return;
        };
        let mut state = usage.state();
        state.leases.pending -= 1;
        state.counters.lease_grants += u64::from(granted.is_some());
        if state.limits.leases > 0 {
            state.leases.ids.extend(granted);
        }
    }
}

impl Drop for LeaseSlot {
    fn drop(&mut self) {
        if let Some(usage) = &self.0 {
            let mut state = usage.state();
            let is_limited = state.limits.leases > 0;
            state.leases.pending -= 1;
            state.leases.unknown += usize::from(is_limited);
        }
    }
}

/// Counts latches against their user's share until dropped. Their request does not wait at a cost limit meanwhile.
pub(crate) struct LatchShare(Accessor, usize);

impl Drop for LatchShare {
    fn drop(&mut self) {
        if let Some(usage) = &self.0.caller.usage {
            usage.state().latches -= self.1;
        }
        if let Some(request) = &self.0.request {
            request.latches.fetch_sub(self.1, Ordering::Relaxed);
        }
    }
}

impl Accessor {
    /// Counts a user's watch until the permit is dropped. Restored ZooKeeper watches may reach twice the limit, because
    /// the old connection can still hold its permits, and a client cannot handle a refusal.
    pub fn acquire_watch_permit(&self, is_restored: bool) -> Result<Option<WatchPermit>, Error> {
        let Some((usage, mut state)) = self.user_state() else {
            return Ok(None);
        };
        let max = u64::from(state.limits.watches) * (1 + u64::from(is_restored));
        if max > 0 && state.counters.watches >= max {
            return Err(usage.refuse(&mut state, UserLimit::Watches, false));
        }
        state.counters.watches += 1;
        Ok(Some(WatchPermit(usage.clone())))
    }

    /// Returns `None` if the user has used up its share of latches, or would hold them while it waits at a cost limit.
    pub(crate) fn acquire_latch_share(&self, count: usize) -> Option<LatchShare> {
        if let Some((_, mut state)) = self.user_state() {
            let is_open =
                CostQueue::Scans.is_open(&mut state) && CostQueue::Bytes.is_open(&mut state);
            if !is_open || (state.has_shares && state.latches + count > USER_LATCHES_MAX) {
                return None;
            }
            state.latches += count;
        }
        if let Some(request) = &self.request {
            request.latches.fetch_add(count, Ordering::Relaxed);
        }
        Some(LatchShare(self.clone(), count))
    }

    /// Reserves a place under the lease limit before a grant. The retry of a counted `id` always receives one.
    pub async fn reserve_lease(
        &self,
        id: Option<u64>,
        deadline: Instant,
    ) -> Result<LeaseSlot, Error> {
        let Some(usage) = &self.caller.usage else {
            return Ok(LeaseSlot::default());
        };
        let reserve = || {
            let mut state = usage.current(&self.shared);
            let max = state.limits.leases as usize;
            let is_counted = id.is_some_and(|id| state.leases.ids.contains(&id));
            let has_room = max == 0 || is_counted || state.leases.count() < max;
            state.leases.pending += usize::from(has_room);
            has_room
        };
        if !reserve() {
            self.recheck_leases(usage, deadline).await?;
            if !reserve() {
                return Err(usage.refuse(&mut usage.state(), UserLimit::Leases, true));
            }
        }
        Ok(LeaseSlot(Some(usage.clone())))
    }

    /// Frees the place of a lease that the user has ended.
    pub fn uncount_lease(&self, id: u64) {
        if let Some(usage) = &self.caller.usage {
            usage.state().leases.ids.remove(&id);
        }
    }

    /// Drops ended leases and resolves unknown outcomes. The listing judges only the grants that ended before it began.
    fn recheck_leases<'a>(
        &'a self,
        usage: &'a UserUsage,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<(), Error>> {
        Box::pin(async move {
            let (mut ended, unknown) = {
                let (mut state, now) = (usage.state(), Instant::now());
                let held = &mut state.leases;
                if held
                    .checked_at
                    .is_some_and(|at| now <= at + LEASE_RECHECK_INTERVAL)
                {
                    return Ok(());
                }
                held.checked_at = Some(now);
                (held.ids.clone(), held.unknown)
            };
            let mut others = match self.shared.router.leases(deadline).await {
                Ok(alive) => alive,
                Err(LeaseError::Store(error)) => return Err(crate::not_applied(error.reason)),
                Err(LeaseError::NotFound | LeaseError::Exists) => return Ok(()),
            };
            others.retain(|lease| !ended.remove(&lease.id) && self.owns(lease));
            let mut state = usage.state();
            let held = &mut state.leases;
            others.retain(|lease| !held.ids.contains(&lease.id));
            held.ids.retain(|id| !ended.contains(id));
            held.ids
                .extend(others.iter().take(unknown).map(|lease| lease.id));
            held.unknown = held.unknown.saturating_sub(unknown);
            Ok(())
        })
    }
}
