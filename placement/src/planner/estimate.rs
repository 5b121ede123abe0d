//! Estimates the size and the duration of a plan.

use caucus_api::placement::PlanEstimate;
use caucus_ring::PlannedMove;

use super::{PlannerLimits, Weights};
use crate::catalog::{Catalog, ChangeReplicas, PlanSteps};

/// The highest copy rate that an estimate assumes, whatever the settings allow.
pub(super) const BYTES_PER_SECOND_MAX: u64 = 128 << 20;

/// Assumes that the steps run one at a time at the rate limits, and that each takes one more second.
pub(crate) fn estimate(
    catalog: &Catalog,
    steps: &PlanSteps,
    weights: &Weights,
    range_bytes: u64,
    limits: PlannerLimits,
) -> PlanEstimate {
    let of_move = |it: &PlannedMove| weights.bytes_of(it.vnodes.iter());
    let of_replica = |it: &ChangeReplicas| match it.to {
        Some(_) => weights.group_bytes(catalog, it.group),
        None => 0,
    };
    let move_bytes = Vec::from_iter(steps.moves.iter().map(of_move));
    let replica_bytes = Vec::from_iter(steps.replicas.iter().map(of_replica));
    let ranges = u64::from(steps.has_range_moves);
    let moved = move_bytes.iter().sum::<u64>() + ranges * range_bytes;
    let copied: u64 = replica_bytes.iter().sum();
    let groups = steps.new_groups.len() + steps.removed_groups.len();
    let count = (move_bytes.len() + replica_bytes.len() + groups) as u64 + ranges;
    let seconds = |bytes: u64, rate: u64| match rate {
        1..=BYTES_PER_SECOND_MAX => bytes / rate,
        _ => bytes / BYTES_PER_SECOND_MAX,
    };
    PlanEstimate {
        move_bytes,
        replica_bytes,
        bytes: moved + copied,
        seconds: count
            + seconds(moved, limits.move_bytes_per_second)
            + seconds(copied, limits.snapshot_bytes_per_second),
    }
}
