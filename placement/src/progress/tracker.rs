//! The time that unfinished work has spent in its state. It lives in the placement leader's memory; the caller passes the time.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use caucus_api::placement::BlockedWork;
use caucus_planted as planted;
use caucus_ring::NodeId;
use caucus_sync::Backoff;

use super::inventory::{WorkState, unfinished};
use crate::catalog::Catalog;
use crate::planner::{Blocker, PlannerLimits};
use crate::scheduler::{Decision, Health};

/// The maximum number of causes in the status.
const REPORTED_MAX: usize = 20;
/// A rollback frees the space of its replica, so without a backoff the same node would be chosen again at once.
const OVERFLOW_BACKOFF: Backoff = Backoff::new(Duration::from_secs(10), Duration::from_secs(600));
/// The slowest copy that counts as proceeding, unless a rate limit explains it.
const COPY_BYTES_PER_SECOND_MIN: u64 = 1 << 20;
/// Sizes are those on disk, and rate limits apply to uncompressed data.
const COMPRESSION_RATIO_MAX: u64 = 10;

/// Returns the time in a state after which the status reports the work.
fn time_limit(state: WorkState, copy_time: Duration) -> Duration {
    match state {
        WorkState::Blocked | WorkState::Paused => Duration::from_secs(2),
        WorkState::Due => Duration::from_secs(60),
        WorkState::Copying => Duration::from_secs(1800).saturating_add(copy_time),
        WorkState::Queued => Duration::MAX,
    }
}

/// Returns the time that the running copies may need together, because they share nodes and rate limits.
fn copy_time(catalog: &Catalog, health: &Health, limits: PlannerLimits) -> Duration {
    let pending = catalog.pending();
    let joins = pending.replicas.iter().filter(|it| it.1.joins.is_some());
    let joins = joins.map(|(group, _)| (*group, limits.snapshot_bytes_per_second));
    // A single vnode can hold most of its group's data.
    let moves = pending
        .moves
        .values()
        .map(|it| (it.from, limits.move_bytes_per_second));
    let seconds = joins.chain(moves).map(|(group, limit)| {
        let rate = match limit {
            0 => COPY_BYTES_PER_SECOND_MIN,
            _ => (limit / COMPRESSION_RATIO_MAX).clamp(1, COPY_BYTES_PER_SECOND_MIN),
        };
        health.weights.group_bytes(catalog, group) / rate
    });
    Duration::from_secs(seconds.fold(0, u64::saturating_add))
}

/// A planted bug hides work only in its own situation, so that unrelated work cannot expose it.
fn is_hidden_by_planted_bug(catalog: &Catalog) -> bool {
    if planted::is(planted::REPAIR_EXCEEDS_REPLICA_LIMIT) {
        let (draining, placement) = (catalog.pending().draining, catalog.placement());
        let groups = placement.iter().chain(catalog.groups());
        let largest = groups.filter(|it| it.replicas.len() == 7);
        let mut replicas = largest.flat_map(|it| &it.replicas);
        return replicas.any(|it| draining.contains(&it.node));
    }
    planted::is(planted::GROUP_ON_DEAD_NODES) && catalog.groups().any(|it| !it.state.can_serve())
}

/// The last time that a node's disk was full while the node received a replica.
#[derive(Debug, Default)]
struct DiskOverflow {
    change: u64,
    at: Duration,
    backoff: Duration,
    count: u32,
}

#[derive(Debug, Default)]
pub(crate) struct WorkTracker {
    since: BTreeMap<(WorkState, String), Duration>,
    blocked: Vec<BlockedWork>,
    overflows: BTreeMap<NodeId, DiskOverflow>,
}

impl WorkTracker {
    /// Records a round of the controller.
    pub(crate) fn record(
        &mut self,
        catalog: &Catalog,
        health: &Health,
        decisions: &[Decision],
        limits: PlannerLimits,
        now: Duration,
    ) {
        self.record_overflows(catalog, health, now);
        let before = std::mem::take(&mut self.since);
        self.blocked.clear();
        if is_hidden_by_planted_bug(catalog) {
            return;
        }
        let copy_time = copy_time(catalog, health, limits);
        let mut all = unfinished(catalog, health, decisions);
        all.sort_by_key(|(state, _)| *state);
        for (state, Blocker { what, why, remedy }) in all {
            let key = (state, what.clone());
            let since = before.get(&key).copied().unwrap_or(now);
            self.since.insert(key, since);
            // One cause often blocks many groups. `rebalance explain` lists them all.
            let is_new = self
                .blocked
                .iter()
                .all(|it| it.why != why || it.remedy != remedy);
            if is_new
                && now.saturating_sub(since) >= time_limit(state, copy_time)
                && self.blocked.len() < REPORTED_MAX
            {
                let is_paused = state == WorkState::Paused;
                self.blocked.push(BlockedWork {
                    what,
                    why,
                    remedy,
                    is_paused,
                });
            }
        }
    }

    fn record_overflows(&mut self, catalog: &Catalog, health: &Health, now: Duration) {
        self.overflows.retain(|id, _| catalog.node(*id).is_some());
        let (changes, placement) = (catalog.pending().replicas, catalog.placement());
        for group in placement.iter().chain(catalog.groups()) {
            if let Some(change) = changes.get(&group.id)
                && let Some(node) = health.overflowing(catalog, group, change)
            {
                let last = self.overflows.entry(node).or_default();
                // The rebuilds of a full node's replicas overflow together, and count as one attempt.
                if change.number > last.change && now >= last.at + last.backoff {
                    last.backoff = OVERFLOW_BACKOFF.ceiling(last.count);
                    (last.count, last.at) = (last.count + 1, now);
                }
                last.change = last.change.max(change.number);
            }
        }
    }

    /// Returns the work that the status reports.
    pub(crate) fn blocked(&self) -> &[BlockedWork] {
        &self.blocked
    }

    /// Returns the nodes whose backoff is running.
    pub(crate) fn overflowed(&self, now: Duration) -> BTreeSet<NodeId> {
        let recent = self
            .overflows
            .iter()
            .filter(|(_, it)| now < it.at + it.backoff);
        recent.map(|(node, _)| *node).collect()
    }
}
