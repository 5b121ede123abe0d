//! Estimates the size and the duration of a plan.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_api::placement::{CopyRatios, PlanEstimate};
use caucus_ring::{GroupId, PlannedMove};

use super::{PlannerLimits, Weights};
use crate::catalog::{Catalog, ChangeReplicas, PlanSteps};

/// The highest copy rate that an estimate assumes before a copy was observed, whatever the settings allow.
pub(super) const BYTES_PER_SECOND_MAX: u64 = 128 << 20;
/// The duration of a smaller copy is mostly fixed cost, and says little about the rate.
const OBSERVED_BYTES_MIN: u64 = 16 << 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum CopyKind {
    /// A move of vnodes or key ranges.
    Move,
    Replica,
}

/// The measurements that convert a size on disk into the bytes and the duration of a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CopyCosts {
    /// The bytes that a copy sends for 100 bytes on disk.
    percents: BTreeMap<(GroupId, CopyKind), u32>,
    /// The bytes and the duration of the completed copies. Each copy halves the weight of the earlier ones.
    observed: BTreeMap<CopyKind, (u64, Duration)>,
}

impl CopyCosts {
    pub(crate) fn record_ratios(&mut self, catalog: &Catalog, reported: &[CopyRatios]) {
        let percents = &mut self.percents;
        for ratios in reported {
            let group = GroupId(ratios.group);
            percents.insert((group, CopyKind::Move), ratios.move_percent);
            percents.insert((group, CopyKind::Replica), ratios.snapshot_percent);
        }
        if !reported.is_empty() {
            percents.retain(|key, _| catalog.group(key.0).is_some());
        }
    }

    pub(crate) fn record_copy(&mut self, kind: CopyKind, bytes: u64, took: Duration) {
        if bytes >= OBSERVED_BYTES_MIN && !took.is_zero() {
            let sums = self.observed.entry(kind).or_default();
            *sums = (sums.0 / 2 + bytes, sums.1 / 2 + took);
        }
    }

    /// Returns the bytes that a copy sends for `stored` bytes of a group. They are equal until the group reports its ratios.
    pub(crate) fn bytes(&self, kind: CopyKind, group: GroupId, stored: u64) -> u64 {
        let percent = self.percents.get(&(group, kind)).copied().unwrap_or(100);
        stored.saturating_mul(u64::from(percent)) / 100
    }

    /// Returns the duration of sequential copies. A `limit` of 0 is no limit.
    fn seconds(&self, kind: CopyKind, bytes: u64, limit: u64) -> u64 {
        let observed = self.observed.get(&kind);
        let observed = observed.map(|it| (it.0 as f64 / it.1.as_secs_f64()) as u64);
        let rate = observed.unwrap_or(BYTES_PER_SECOND_MAX).max(1);
        bytes / if limit == 0 { rate } else { rate.min(limit) }
    }
}

/// Assumes that only vnode moves overlap, and that each step takes one more second. `range_bytes` is what the range moves send.
pub(crate) fn estimate(
    catalog: &Catalog,
    steps: &PlanSteps,
    weights: &Weights,
    range_bytes: u64,
    limits: PlannerLimits,
) -> PlanEstimate {
    let costs = &weights.costs;
    let of_move =
        |it: &PlannedMove| costs.bytes(CopyKind::Move, it.from, weights.bytes_of(it.vnodes.iter()));
    let of_replica = |it: &ChangeReplicas| {
        let stored = it.to.map_or(0, |_| weights.group_bytes(catalog, it.group));
        costs.bytes(CopyKind::Replica, it.group, stored)
    };
    let move_bytes = Vec::from_iter(steps.moves.iter().map(of_move));
    let replica_bytes = Vec::from_iter(steps.replicas.iter().map(of_replica));
    let ranges = u64::from(steps.has_range_moves);
    let range_bytes = ranges * range_bytes;
    let moved: u64 = move_bytes.iter().sum();
    let copied: u64 = replica_bytes.iter().sum();
    let groups = steps.new_groups.len() + steps.removed_groups.len();
    let count = (move_bytes.len() + replica_bytes.len() + groups) as u64 + ranges;
    // A group takes part in one move at a time.
    let busiest = busiest_group_bytes(&steps.moves, &move_bytes);
    let sequential = busiest.max(moved / limits.moves.max(1) as u64) + range_bytes;
    PlanEstimate {
        move_bytes,
        replica_bytes,
        bytes: moved + range_bytes + copied,
        seconds: count
            + costs.seconds(CopyKind::Move, sequential, limits.move_bytes_per_second)
            + costs.seconds(CopyKind::Replica, copied, limits.snapshot_bytes_per_second),
    }
}

/// Returns the most bytes that one group sends and receives.
fn busiest_group_bytes(moves: &[PlannedMove], sizes: &[u64]) -> u64 {
    let mut by_group = BTreeMap::<GroupId, u64>::new();
    for (step, bytes) in moves.iter().zip(sizes) {
        *by_group.entry(step.from).or_default() += *bytes;
        *by_group.entry(step.to).or_default() += *bytes;
    }
    by_group.into_values().max().unwrap_or(0)
}
