//! Lease TTLs and expiry on the leader of the lease's home group.
//!
//! ```text
//!  keepalive ─▶ extend in memory (after a checkpoint: also RENEW, through the log) ─▶ confirm leadership ─▶ respond
//!  timer ─┬─▶ half of the recorded TTL has passed ─▶ CHECKPOINT
//!         └─▶ expired ─▶ remove the keys, then the lease
//! ```
//!
//! Invariant 9 of docs/use/guarantees.md: a lease lives for at least its TTL after the last acknowledged keepalive. The TTL is
//! measured on this process's monotonic clock, from the keepalive's *arrival*. A new leader gives every lease its full
//! TTL, or the remaining TTL of its last checkpoint, so a keepalive after a checkpoint must be logged before it is
//! acknowledged. At most one checkpoint, renewal or revocation per lease is in flight, and each is proposed in the term
//! whose clock triggered it (shard/protocols/leases.md). An old leader therefore cannot expire a lease that a new leader has
//! renewed.
//!
//! Expiry requires a leader and a quorum. A leader that cannot receive or confirm keepalives suspends its
//! timers, and afterwards gives the clients time to renew. A frozen vnode refuses keepalives, so its timers pause.

mod calls;
mod ending;
mod expired;
mod expiry;
mod orphans;
mod outages;
mod revocation;

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_api::shard::{Lease, LeaseStep, Operation, Txn};
use caucus_api::txn::lease_step;
use caucus_api::{Failure, LeaseStepKind, TxnOp};
use caucus_planted as planted;
use caucus_raft::Leadership;
use caucus_state::Scope;
use caucus_sync::atomic::{AtomicUsize, Ordering};
use caucus_sync::{Mutex, watch};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep_until, timeout};

pub(crate) use self::ending::EndCause;
use self::expiry::{Due, ExpiryQueue};
use crate::replica::LocalReplica;
use crate::txn::TxnCoordinator;

/// The maximum number of concurrent expiry batches per group. The limit lets other writes through.
const ENDINGS_MAX: usize = 1;
/// The maximum number of leases per group that are revoked individually at a time. A slow attempt counts only for its
/// first two seconds.
const SINGLE_ENDINGS_MAX: usize = 64;
/// The maximum number of concurrent checkpoints per group.
const CHECKPOINTS_MAX: usize = 256;
/// The maximum number of concurrent keepalives and lookups, and that of other requests from routers.
pub(crate) const CALLS_MAX: usize = 16_384;
/// The delay before a retry.
const RETRY_DELAY: Duration = Duration::from_millis(200);
/// The timeout of one step through the log.
const STEP_WAIT: Duration = Duration::from_secs(10);
/// The maximum time for which the loop sleeps.
const IDLE: Duration = Duration::from_secs(3600);

/// The leases of one group.
pub(crate) struct Lessor {
    replica: Arc<LocalReplica>,
    txns: TxnCoordinator,
    /// The number of leases while this replica leads, and otherwise 0.
    counted: AtomicUsize,
    expiry: Mutex<Option<ExpiryQueue>>,
    /// Changes whenever an in-flight operation on a lease finishes.
    settled: watch::Sender<u64>,
    expired: Mutex<expired::ExpiredLeases>,
    batch_permits: Semaphore,
    single_permits: Semaphore,
    outages: Arc<outages::OutageProbes>,
    checkpoints: Semaphore,
    calls: Arc<Semaphore>,
    keepalives: Arc<Semaphore>,
    /// Held by the next listing of all leases while it yields to other tasks.
    listing: tokio::sync::Mutex<()>,
}

impl Lessor {
    pub(crate) fn new(replica: Arc<LocalReplica>, txns: TxnCoordinator) -> Arc<Lessor> {
        Arc::new(Lessor {
            counted: AtomicUsize::new(0),
            replica,
            txns,
            expiry: Mutex::default(),
            settled: watch::channel(0).0,
            expired: Mutex::default(),
            batch_permits: Semaphore::new(ENDINGS_MAX),
            single_permits: Semaphore::new(SINGLE_ENDINGS_MAX),
            outages: Arc::default(),
            checkpoints: Semaphore::new(CHECKPOINTS_MAX),
            calls: Arc::new(Semaphore::new(CALLS_MAX)),
            keepalives: Arc::new(Semaphore::new(CALLS_MAX)),
            listing: tokio::sync::Mutex::default(),
        })
    }

    /// Runs for the lifetime of the replica, and is active while the replica leads.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut leadership = self.replica.group.watch_leadership();
        loop {
            let now = *leadership.borrow_and_update();
            if now.here {
                self.lead(now.term, &mut leadership).await;
                self.replica.published.leases().stop_tracking();
                *self.lock() = None;
                self.count(0);
                self.settle();
                // The replica may already be the leader of a later term.
                if *leadership.borrow() != now {
                    continue;
                }
            }
            if leadership.changed().await.is_err() {
                return;
            }
        }
    }

    /// Tracks the TTLs of all leases while this replica leads in `term`.
    async fn lead(self: &Arc<Self>, term: u64, leadership: &mut watch::Receiver<Leadership>) {
        let still = |now: &Leadership| now.here && now.term == term;
        // Only a confirmed leader has applied everything that earlier leaders committed.
        while self.replica.group.confirm().await.is_err() {
            if !still(&leadership.borrow_and_update()) {
                return;
            }
            _ = timeout(RETRY_DELAY, leadership.changed()).await;
        }
        let (leases, mut was_suspended) = (self.replica.published.leases(), None);
        let mut settled = self.settled.subscribe();
        let mut stalled = self.replica.group.watch_unresponsive();
        let mut last_scope: Option<Arc<Scope>> = None;
        loop {
            settled.borrow_and_update();
            // The TTLs start with the leadership, and again when the cluster stops following another store.
            let is_suspended = self.replica.published.view().is_following;
            if was_suspended.replace(is_suspended) != Some(is_suspended) {
                let mut expiry = self.lock();
                *expiry = Some(ExpiryQueue::new(
                    term,
                    leases.start_tracking(),
                    Instant::now(),
                ));
                last_scope = None;
            }
            let scope = self.replica.published.view().scope.clone();
            let last = last_scope.replace(scope.clone());
            if last.is_none_or(|last| !Arc::ptr_eq(&last, &scope)) {
                let is_frozen = |id: u64| !is_served(&scope, id);
                self.with(term, |expiry| expiry.set_frozen(is_frozen, Instant::now()));
            }
            let is_stalled =
                *stalled.borrow_and_update() && !planted::is(planted::LEASE_EXPIRED_BY_STALL);
            let next = self
                .act(term, is_stalled || is_suspended)
                .unwrap_or_else(|| Instant::now() + IDLE);
            tokio::select! {
                changed = leadership.changed() => {
                    if changed.is_err() || !still(&leadership.borrow_and_update()) {
                        return;
                    }
                }
                () = leases.changed() => {}
                // A lease whose operation has finished may be due again.
                _ = settled.changed() => {}
                _ = stalled.changed() => {}
                () = sleep_until(next) => {}
            }
        }
    }

    /// Starts all due checkpoints and expirations, and returns the next due time.
    fn act(self: &Arc<Self>, term: u64, is_stalled: bool) -> Option<Instant> {
        let mut guard = self.lock();
        let expiry = guard.as_mut()?;
        let now = apply_updates(expiry, || self.replica.published.leases().updates());
        expiry.set_stalled(is_stalled, now);
        let mut over = Vec::new();
        while let Some((id, due)) = expiry.next_due(now) {
            match due {
                Due::Checkpoint { grant, rest } => {
                    let this = self.clone();
                    tokio::spawn(async move { this.checkpoint(term, id, grant, rest).await });
                }
                Due::End { grant } => over.push((id, grant)),
            }
        }
        self.end_soon(term, over);
        self.count(expiry.len());
        expiry.next_at()
    }

    /// Records the remaining TTL of a lease.
    async fn checkpoint(&self, term: u64, id: u64, grant: u64, rest: Duration) {
        let Ok(_permit) = self.checkpoints.acquire().await else {
            return;
        };
        let rest_ms = (rest.as_millis() as u64).max(1);
        let step = LeaseStep {
            rest_ms,
            grant,
            ..lease_step(LeaseStepKind::Checkpoint, id)
        };
        let deadline = Instant::now() + STEP_WAIT;
        let done = self
            .txns
            .run_local_txn(all(vec![TxnOp::Lease(step).into()]), term, deadline)
            .await;
        let recorded = done
            .inspect_err(|failure| self.report_failure(&[(id, grant)], failure))
            .is_ok_and(|done| done.problem.is_none())
            .then_some(rest);
        self.with(term, |expiry| expiry.checkpointed(id, grant, recorded));
        self.settle();
    }

    fn lock(&self) -> MutexGuard<'_, Option<ExpiryQueue>> {
        self.expiry.lock().expect("the mutex is not poisoned")
    }

    /// Runs `work` on the expiry queue of `term`, updated with all applied changes. Returns `None` if the term has
    /// ended.
    fn with<T>(&self, term: u64, work: impl FnOnce(&mut ExpiryQueue) -> T) -> Option<T> {
        let mut guard = self.lock();
        let expiry = guard.as_mut().filter(|expiry| expiry.term == term)?;
        apply_updates(expiry, || self.replica.published.leases().updates());
        Some(work(expiry))
    }

    fn count(&self, leases: usize) {
        self.counted.store(leases, Ordering::Relaxed);
    }

    /// Returns the number of leases that this replica times as the leader.
    pub(crate) fn counted(&self) -> usize {
        self.counted.load(Ordering::Relaxed)
    }

    fn settle(&self) {
        self.settled.send_modify(|turn| *turn += 1);
    }
}

/// Applies the pending lease changes, and returns the current time. The clock is read second, so that no TTL starts before
/// its grant.
fn apply_updates(
    expiry: &mut ExpiryQueue,
    take: impl FnOnce() -> Vec<(u64, Option<Lease>)>,
) -> Instant {
    let updates = take();
    let now = Instant::now();
    expiry.apply_changes(updates, now);
    now
}

/// Whether a group accepts the requests of a lease.
fn is_served(scope: &Scope, id: u64) -> bool {
    let routing = scope.routing.as_ref();
    routing.is_some_and(|routing| scope.owned.has_leases(routing.ring.lease_vnode(id)))
}

fn step(kind: LeaseStepKind, id: u64, grant: u64) -> Operation {
    let step = lease_step(kind, id);
    TxnOp::Lease(LeaseStep { grant, ..step }).into()
}

/// Builds an unconditional transaction.
fn all(then: Vec<Operation>) -> Txn {
    Txn {
        then,
        ..Txn::default()
    }
}

/// Returns the failure that makes the caller look up the leader again.
fn over() -> Failure {
    Failure::NotLeader { leader: None }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_lease_granted_during_a_pause_gets_its_full_ttl() {
        let (begun, pause) = (Instant::now(), Duration::from_secs(2));
        let mut expiry = ExpiryQueue::new(1, Vec::new(), begun);
        apply_updates(&mut expiry, || {
            // The first poll moves the clock.
            _ = tokio::time::advance(pause).now_or_never();
            let lease = Lease {
                ttl_s: 1,
                ..Lease::default()
            };
            vec![(7, Some(lease))]
        });
        assert!(expiry.next_at() >= Some(begun + pause + Duration::from_secs(1)));
    }
}
