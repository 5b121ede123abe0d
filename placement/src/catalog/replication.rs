//! Changes of the replication factor.
//!
//! The planner adds replicas to every group that has too few. It removes replicas only from the groups that are marked here, so
//! a replica that an operator has added stays.

use std::collections::BTreeSet;

use caucus_ring::GroupId;

use super::change::{Change, HandlerResult};
use super::state::CatalogCluster;
use super::{CommandOutput, REPLICAS_PER_GROUP_MAX, Refusal};

pub(super) fn set(cluster: &mut CatalogCluster, factor: u32) -> HandlerResult {
    if !(1..=REPLICAS_PER_GROUP_MAX).contains(&factor) {
        return Err(Refusal::Factor(factor));
    }
    let before = cluster.settings.replication;
    if factor == before {
        return Ok((CommandOutput::Done, Change::Nothing));
    }
    let nodes = cluster.eligible_nodes(GroupId(1));
    if factor > before && factor as usize > nodes {
        return Err(Refusal::TooFewForFactor { factor, nodes });
    }
    let placement_before = cluster.replicas_wanted(GroupId::PLACEMENT);
    cluster.settings.replication = factor;
    cluster.pending.resizing.extend(cluster.groups.keys());
    if cluster.replicas_wanted(GroupId::PLACEMENT) != placement_before {
        cluster.pending.resizing.insert(GroupId::PLACEMENT);
    }
    Ok((CommandOutput::Done, Change::Map))
}

/// Unmarks the groups that have reached their size, or no longer exist.
pub(super) fn settle(cluster: &mut CatalogCluster) {
    let is_resizing = |id: &GroupId| {
        let is_off = |size| size != cluster.replicas_wanted(*id);
        let size = cluster.group(*id).map(|group| group.replicas.len());
        size.is_some_and(is_off) || cluster.pending.replicas.contains_key(id)
    };
    let marked = cluster.pending.resizing.iter().copied();
    cluster.pending.resizing = BTreeSet::from_iter(marked.filter(is_resizing));
}
