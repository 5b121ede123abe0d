//! Consistency checks: the voters of a group hash their stored data at the same log index (shard/protocols/log.md).
//!
//! ```text
//!   leader's node   CAPTURE at index I ─▶ HASH … ─▶ compare ─▶ (again, if they differ) ─▶ CONCLUDE
//!   each voter      engine snapshot       steps at a limited rate                         store the result; quarantine
//! ```
//!
//! A check writes no log entry, and any step may be lost: a snapshot without requests expires, and the next leader
//! starts over.

mod coordinator;
mod history;
mod participant;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_api::placement::consistency_request::Step;
use caucus_api::placement::{ConsistencyCheck, ConsistencyRequest, ConsistencyResponse};
use caucus_node_client::Maps;
use caucus_raft::Group;
use caucus_shard::Shard;
use caucus_sync::Mutex;
use tokio::sync::Notify;
use tokio::time::{Instant, timeout};

use self::history::CheckHistory;
use self::participant::DigestJob;
use crate::context::NodeContext;

caucus_metrics::table! {
    /// Consistency checks that this node has coordinated, by result
    CHECKS = describe_counter "caucus_consistency_checks_total" in Count by "result";
    /// Bytes that this node has read for consistency checks
    HASHED = describe_counter "caucus_consistency_hashed_bytes_total" in Bytes;
}

/// The maximum interval at which the node looks for due checks and expired snapshots.
const TICK_MAX: Duration = Duration::from_secs(30);

/// The schedule and the rate limit of consistency checks. The default runs checks only on demand, without a limit.
#[derive(Debug, Clone, Copy, Default)]
pub struct ConsistencyOptions {
    /// The time between two checks of a group; zero disables periodic checks.
    pub interval: Duration,
    /// The rate at which the node reads, for all groups together; 0 means no limit.
    pub bytes_per_second: u64,
}

/// Coordinates the checks of the groups that this node leads, and takes part in those of all its replicas.
pub(crate) struct Checker {
    context: Arc<NodeContext>,
    shard: Option<Shard>,
    maps: Maps,
    history: Mutex<CheckHistory>,
    /// The groups that wait for a check or are being checked, which this node coordinates one at a time.
    queued: Mutex<BTreeSet<u32>>,
    wake: Notify,
    /// At most one for each group.
    jobs: Mutex<BTreeMap<u32, DigestJob>>,
    /// Held for each step and the pause after it, so that all jobs share the rate limit.
    pacer: tokio::sync::Mutex<()>,
}

impl Checker {
    pub(crate) fn new(context: Arc<NodeContext>, shard: Option<Shard>, maps: Maps) -> Arc<Checker> {
        Arc::new(Checker {
            history: Mutex::new(CheckHistory::load(context.engine.as_ref())),
            context,
            shard,
            maps,
            queued: Mutex::default(),
            wake: Notify::new(),
            jobs: Mutex::default(),
            pacer: tokio::sync::Mutex::default(),
        })
    }

    /// Returns the unresolved mismatches, for the node's report.
    pub(crate) fn mismatches(&self) -> Vec<ConsistencyCheck> {
        lock(&self.history).mismatches.clone()
    }

    /// Serves a request of a router or of a coordinating node.
    pub(crate) async fn handle(&self, request: ConsistencyRequest) -> ConsistencyResponse {
        let step = request.step();
        match (
            step,
            self.context.host.group(request.group, request.replica),
        ) {
            (Step::Status | Step::Start, _) => self.status(request.group, step == Step::Start),
            (Step::Capture, Some(replica)) => self.capture(&replica, request.index).await,
            (Step::Hash, Some(replica)) => self.hash(&replica, request.index).await,
            (Step::Conclude, Some(replica)) => self.conclude(&replica, request).await,
            (Step::Capture | Step::Hash | Step::Conclude, None) => ConsistencyResponse::default(),
        }
    }

    fn status(&self, group: u32, start: bool) -> ConsistencyResponse {
        let mut queued = lock(&self.queued);
        if start && self.led(group).is_some() {
            queued.insert(group);
            self.wake.notify_one();
        }
        ConsistencyResponse {
            is_checking: queued.contains(&group),
            last: lock(&self.history).last(group).cloned(),
            ..ConsistencyResponse::default()
        }
    }

    /// Ends a check that this node has coordinated. No request sees the result of a check that still counts as running.
    fn finish(&self, check: &ConsistencyCheck) {
        let mut queued = lock(&self.queued);
        self.remember(check);
        queued.remove(&check.group);
    }

    /// Returns the local replica of a group if it is the leader.
    fn led(&self, group: u32) -> Option<Group> {
        let mut replicas = self.context.host.groups().into_iter();
        replicas.find(|replica| replica.id() == group && replica.leadership().here)
    }

    /// Runs the requested and the due checks. Never completes.
    pub(crate) async fn run(self: Arc<Self>) {
        let expiry = async {
            loop {
                self.protect_disputed().await;
                tokio::time::sleep(TICK_MAX).await;
                lock(&self.jobs).retain(|_, job| !job.has_expired());
            }
        };
        tokio::join!(self.run_checks(), expiry);
    }

    async fn run_checks(&self) {
        let (interval, started) = (self.context.settings.consistency.interval, Instant::now());
        let tick = match interval.is_zero() {
            true => Duration::MAX,
            false => interval.min(TICK_MAX),
        };
        loop {
            _ = timeout(tick, self.wake.notified()).await;
            loop {
                let requested = lock(&self.queued).first().copied();
                let Some(group) = requested.or_else(|| self.due(started.elapsed())) else {
                    break;
                };
                lock(&self.queued).insert(group);
                match self.led(group) {
                    Some(leader) => self.check(&leader).await,
                    None => _ = lock(&self.queued).remove(&group),
                }
            }
        }
    }

    /// Returns the group whose periodic check is the most overdue among those that this node leads.
    fn due(&self, uptime: Duration) -> Option<u32> {
        let settings = &self.context.settings;
        let (interval, now_ms) = (settings.consistency.interval, (settings.router.unix_ms)());
        let (replicas, history) = (self.context.host.groups(), lock(&self.history));
        let led = replicas.iter().filter(|it| it.leadership().here);
        let due =
            led.filter(|it| !interval.is_zero() && history.is_due(it, interval, now_ms, uptime));
        due.map(Group::id)
            .min_by_key(|group| history.last(*group).map(|last| last.time_ms))
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().expect("the mutex is not poisoned")
}
