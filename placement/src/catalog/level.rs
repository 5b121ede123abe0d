//! The format level of the cluster.

use caucus_ring::FormatLevel;

use super::change::{Change, Verdict};
use super::state::Cluster;
use super::{Answer, Refusal};

/// Whoever proposes it has seen that all nodes can do `to`: the catalog can't, as a replica of an older release would drop
/// what nodes say of it.
pub(super) fn raise(cluster: &mut Cluster, to: u32) -> Verdict {
    // A replica that can't do it doesn't even know this command; it stops there.
    if to > FormatLevel::LATEST.number() {
        return Err(Refusal::Level {
            needed: to,
            level: FormatLevel::LATEST.number(),
        });
    }
    let level = &mut cluster.under_way.level;
    let change = Change::of_map(to > *level);
    *level = to.max(*level);
    Ok((Answer::Done, change))
}

/// Refuses a node whose release doesn't reach the cluster's level.
pub(super) fn needed(cluster: &Cluster, can: u32) -> Result<(), Refusal> {
    let level = cluster.under_way.level;
    match can >= level {
        true => Ok(()),
        false => Err(Refusal::OlderRelease { level, can }),
    }
}

/// Refuses what came with a later level.
pub(super) fn needs(cluster: &Cluster, needed: FormatLevel) -> Result<(), Refusal> {
    let (needed, level) = (needed.number(), cluster.under_way.level);
    match level >= needed {
        true => Ok(()),
        false => Err(Refusal::Level { needed, level }),
    }
}
