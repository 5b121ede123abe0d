//! The format level of the cluster.

use caucus_ring::FormatLevel;

use super::change::{Change, HandlerResult};
use super::state::CatalogCluster;
use super::{CommandOutput, Refusal, scaling};

/// Raises the format level. The proposer must have verified that all nodes support `to`. The catalog cannot check this,
/// because a replica on an older release would drop the levels that nodes report.
pub(super) fn raise(cluster: &mut CatalogCluster, to: u32) -> HandlerResult {
    // A replica on a release without format levels cannot decode this command, and stops at it.
    if to > FormatLevel::LATEST.number() {
        return Err(Refusal::Level {
            needed: to,
            level: FormatLevel::LATEST.number(),
        });
    }
    // The clients of an upgraded cluster may rely on directories in one group, so its operator must opt in.
    let is_new = cluster.groups.is_empty() && !cluster.pending.supports(FormatLevel::Splits);
    cluster.splits.is_auto |= is_new && to >= FormatLevel::Splits.number();
    // Holds need more disk space, so the operator of an upgraded cluster must opt in too.
    let is_new =
        cluster.groups.is_empty() && !cluster.pending.supports(FormatLevel::HoldsAndFollowing);
    cluster.holds.is_enabled |= is_new && to >= FormatLevel::HoldsAndFollowing.number();
    let level = &mut cluster.pending.level;
    let change = Change::of_map(to > *level);
    *level = to.max(*level);
    if change == Change::Map && cluster.group_ratio.is_none() {
        scaling::record_ratio(cluster);
    }
    Ok((CommandOutput::Done, change))
}

/// Accepts time marks from format level 8 on. They are stored outside the catalog.
pub(super) fn admit_times(cluster: &mut CatalogCluster) -> HandlerResult {
    needs(cluster, FormatLevel::Recovery)?;
    Ok((CommandOutput::Done, Change::Nothing))
}

/// Rejects a command that needs a higher level than the cluster's.
pub(super) fn needs(cluster: &CatalogCluster, needed: FormatLevel) -> Result<(), Refusal> {
    let (needed, level) = (needed.number(), cluster.pending.level);
    match level >= needed {
        true => Ok(()),
        false => Err(Refusal::Level { needed, level }),
    }
}
