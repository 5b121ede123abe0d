//! The choice of the group from which each key range of each vnode is read.
//!
//! The replicas may have stopped at different steps of a move, and the catalog at yet another, so the choice depends
//! only on the data groups. Each vnode is cut into pieces at all range bounds that any replica or the map knows. All
//! keys of a piece then have the same holding in each group, and the same owner in the map.

use std::collections::{BTreeMap, BTreeSet};

use caucus_ring::{ClusterMap, Vnode, VnodeRanges, VnodeSet};
use caucus_state::VnodeHolding;

use crate::replay::ReplayedGroup;

/// A key range of one vnode. A vnode that was never split is a single piece.
pub(crate) struct VnodePiece {
    vnode: Vnode,
    start: Vec<u8>,
    /// Empty means unbounded.
    end: Vec<u8>,
    /// The group from which the piece is read; `None` if no copy survives.
    pub(crate) source: Option<(u32, VnodeHolding)>,
    /// The owner in the cluster map; `None` if the map is lost or has no owners.
    pub(crate) owner: Option<u32>,
}

/// The pieces of all vnodes, sorted by vnode and key.
pub(crate) struct KeySources(Vec<VnodePiece>);

impl KeySources {
    pub(crate) fn choose(
        groups: &BTreeMap<u32, ReplayedGroup>,
        vnodes: u32,
        map: Option<&ClusterMap>,
    ) -> KeySources {
        let map = map.filter(|map| map.has_owners());
        let (all, mut pieces) = (VnodeSet::full(vnodes), Vec::new());
        for vnode in all.iter() {
            let mut starts = piece_starts(groups, map, vnode).into_iter().peekable();
            while let Some(start) = starts.next() {
                pieces.push(VnodePiece {
                    vnode,
                    end: starts.peek().cloned().unwrap_or_default(),
                    source: source(groups, vnode, &start),
                    owner: map.map(|map| owner(map, vnode, &start)),
                    start,
                });
            }
        }
        KeySources(pieces)
    }

    /// Returns the source of a key, which must belong to `vnode`.
    pub(crate) fn of(&self, vnode: Vnode, key: &[u8]) -> Option<(u32, VnodeHolding)> {
        let is_passed = |piece: &VnodePiece| (piece.vnode, &piece.start[..]) <= (vnode, key);
        let piece = self.0[..self.0.partition_point(is_passed)].last()?;
        piece.source.filter(|_| piece.vnode == vnode)
    }

    pub(crate) fn pieces(&self) -> &[VnodePiece] {
        &self.0
    }

    /// Returns the keys that are read from a group.
    pub(crate) fn keys(&self, group: u32) -> VnodeRanges {
        let mut keys = VnodeRanges::new();
        for piece in &self.0 {
            if piece.source.is_some_and(|(id, _)| id == group) {
                keys.insert_range(piece.vnode, &piece.start, &piece.end);
            }
        }
        keys
    }

    /// Returns the keys of which no copy survives, by their owner in the map.
    pub(crate) fn lost(&self) -> BTreeMap<Option<u32>, VnodeRanges> {
        let mut lost = BTreeMap::<Option<u32>, VnodeRanges>::new();
        for piece in self.0.iter().filter(|piece| piece.source.is_none()) {
            let keys = lost.entry(piece.owner).or_default();
            keys.insert_range(piece.vnode, &piece.start, &piece.end);
        }
        lost
    }

    /// Returns the holdings of the pieces that are read from a group.
    pub(crate) fn holdings(&self, group: u32) -> impl Iterator<Item = VnodeHolding> + '_ {
        let sources = self.0.iter().filter_map(|piece| piece.source);
        sources.filter_map(move |(id, holding)| (id == group).then_some(holding))
    }
}

/// Returns the first key of each piece of a vnode, beginning with the empty key.
fn piece_starts(
    groups: &BTreeMap<u32, ReplayedGroup>,
    map: Option<&ClusterMap>,
    vnode: Vnode,
) -> BTreeSet<Vec<u8>> {
    let mut starts = BTreeSet::from([Vec::new()]);
    for group in groups.values() {
        starts.extend(group.state.range_starts(vnode).map(<[u8]>::to_vec));
    }
    for directory in map.into_iter().flat_map(|map| map.splits().in_vnode(vnode)) {
        starts.extend(directory.ranges.iter().map(|range| range.start.clone()));
        starts.insert(directory.end());
    }
    starts
}

fn owner(map: &ClusterMap, vnode: Vnode, key: &[u8]) -> u32 {
    let of_range = map.splits().owner(vnode, key);
    of_range.unwrap_or_else(|| map.owner(vnode)).0
}

fn source(
    groups: &BTreeMap<u32, ReplayedGroup>,
    vnode: Vnode,
    key: &[u8],
) -> Option<(u32, VnodeHolding)> {
    let (mut owner, mut arrival, mut left) = (None, None, 0);
    for (id, group) in groups {
        match group.state.holding(vnode, key) {
            // A group takes part in one move at a time, so a later owner has taken a later move.
            VnodeHolding::Owned | VnodeHolding::Frozen(_) => {
                owner = owner.max(Some((group.published.view().taken, *id)));
            }
            VnodeHolding::Arrived { number, .. } => arrival = arrival.max(Some((number, *id))),
            VnodeHolding::Left(number) => left = left.max(number),
            VnodeHolding::Nothing => {}
        }
    }
    // The copy of an aborted move is outdated if the piece has moved again.
    let (_, id) = owner.or(arrival.filter(|(number, _)| *number >= left))?;
    Some((id, groups[&id].state.holding(vnode, key)))
}
