//! The format level of the cluster.

use caucus_ring::FormatLevel;

use super::change::{Change, HandlerResult};
use super::state::CatalogCluster;
use super::{CommandOutput, Refusal, scaling};

/// Raises the format level. The proposer must ensure that no running node lacks support for `to`. The catalog cannot check
/// this, because it does not store the levels that nodes report.
pub(super) fn raise(cluster: &mut CatalogCluster, to: u32) -> HandlerResult {
    if to > FormatLevel::LATEST.number() {
        return Err(Refusal::Level {
            needed: to,
            level: FormatLevel::LATEST.number(),
        });
    }
    if to <= cluster.pending.level {
        return Ok((CommandOutput::Done, Change::Nothing));
    }
    let before = cluster.replay_rules();
    cluster.pending.level = to;
    let after = cluster.replay_rules();
    // The operator of an upgraded cluster must opt in: its clients may rely on directories in one group, and holds need more
    // disk space.
    if cluster.groups.is_empty() {
        cluster.splits.is_auto |= after.has_splits() && !before.has_splits();
        cluster.holds.is_enabled |= after.has_holds() && !before.has_holds();
    }
    if cluster.group_ratio.is_none() {
        scaling::record_ratio(cluster);
    }
    Ok((CommandOutput::Done, Change::Map))
}
