//! The choice of the group from which each vnode is read.
//!
//! The replicas may have stopped at different steps of a move, and the catalog at yet another, so the choice depends
//! only on the data groups.

use std::collections::BTreeMap;

use caucus_ring::{Vnode, VnodeSet};
use caucus_state::VnodeHolding;

use crate::replay::RecoveredGroup;

/// The source of each vnode.
pub(crate) struct VnodeSources(Vec<Option<(u32, VnodeHolding)>>);

impl VnodeSources {
    pub(crate) fn choose(groups: &BTreeMap<u32, RecoveredGroup>, vnodes: u32) -> VnodeSources {
        let all = VnodeSet::full(vnodes);
        VnodeSources(all.iter().map(|vnode| source(groups, vnode)).collect())
    }

    pub(crate) fn of(&self, vnode: Vnode) -> Option<(u32, VnodeHolding)> {
        self.0.get(usize::from(vnode.0)).copied().flatten()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (Vnode, Option<(u32, VnodeHolding)>)> + '_ {
        (0..=u16::MAX).map(Vnode).zip(self.0.iter().copied())
    }

    /// Returns the vnodes that are read from a group, or with `None`, those of which no copy survives.
    pub(crate) fn vnodes(&self, group: Option<u32>) -> VnodeSet {
        let matching = self.iter();
        let matching = matching.filter(|(_, source)| source.map(|(id, _)| id) == group);
        matching.map(|(vnode, _)| vnode).collect()
    }

    /// Returns the holdings of the vnodes that are read from a group.
    pub(crate) fn holdings(&self, group: u32) -> impl Iterator<Item = VnodeHolding> + '_ {
        let sources = self.0.iter().flatten();
        sources.filter_map(move |(id, holding)| (*id == group).then_some(*holding))
    }
}

fn source(groups: &BTreeMap<u32, RecoveredGroup>, vnode: Vnode) -> Option<(u32, VnodeHolding)> {
    let (mut owner, mut arrival, mut left) = (None, None, 0);
    for (id, group) in groups {
        match group.state.holding(vnode) {
            // A group takes part in one move at a time, so a later owner has taken a later move.
            VnodeHolding::Owned | VnodeHolding::Frozen(_) => {
                owner = owner.max(Some((group.published.taken(), *id)));
            }
            VnodeHolding::Arrived { number, .. } => arrival = arrival.max(Some((number, *id))),
            VnodeHolding::Left(number) => left = left.max(number),
            VnodeHolding::Nothing => {}
        }
    }
    // The copy of an aborted move is outdated if the vnode has moved again.
    let (_, id) = owner.or(arrival.filter(|(number, _)| *number >= left))?;
    Some((id, groups[&id].state.holding(vnode)))
}
