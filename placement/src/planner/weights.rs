//! The weight of each vnode: one third each for its arc length, its bytes and its requests.

use std::collections::BTreeMap;

use caucus_ring::{GroupId, Ring, Vnode, VnodeSet};

use super::CopyCosts;
use crate::catalog::Catalog;

/// The approximate total weight of all vnodes.
const WHOLE: u128 = 1 << 40;
/// The cost of a write relative to a read. A write goes through the log of every replica.
pub const WRITE_COST: f64 = 4.0;
/// Below this average size per group, bytes are ignored because they do not justify a move.
const GROUP_BYTES_MIN: u128 = 64 << 20;
/// Below this average request cost per group, in thousandths of a read per second, requests are ignored.
pub const GROUP_COST_MIN: u128 = 1_000_000;

/// The maximum number of vnodes per move, because they are frozen together.
const MOVE_VNODES_MAX: usize = 128;
/// The maximum number of bytes per move, because an interrupted move starts over.
const MOVE_BYTES_MAX: u64 = 64 << 20;

/// A vnode's load, as measured by the leader of its group.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct VnodeLoad {
    /// The approximate size on disk, including history.
    pub bytes: u64,
    /// Reads per second.
    pub reads: f64,
    /// Writes per second.
    pub writes: f64,
}

impl VnodeLoad {
    /// Returns the request cost per second, in thousandths of a read.
    pub fn cost(&self) -> u64 {
        (1000.0 * (self.reads + WRITE_COST * self.writes)) as u64
    }
}

impl std::iter::Sum for VnodeLoad {
    fn sum<I: Iterator<Item = VnodeLoad>>(loads: I) -> VnodeLoad {
        loads.fold(VnodeLoad::default(), |sum, load| VnodeLoad {
            bytes: sum.bytes.saturating_add(load.bytes),
            reads: sum.reads + load.reads,
            writes: sum.writes + load.writes,
        })
    }
}

/// The weights of all vnodes of a ring.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Weights {
    /// The weights, indexed by vnode.
    vnodes: Vec<u64>,
    /// The sizes on disk, indexed by vnode.
    bytes: Vec<u64>,
    /// The weight of each group's parts of split vnodes, which vnode moves cannot balance.
    ranges: BTreeMap<GroupId, u64>,
    /// The group and the size of each of those parts.
    range_bytes: Vec<(GroupId, u64)>,
    /// The vnodes that stay in their groups, and are not split, because their transactions would otherwise span groups.
    pub(crate) colocated: VnodeSet,
    /// Converts the sizes into the cost of their copies, for estimates.
    pub(crate) costs: CopyCosts,
}

/// Returns the weight of everything that each group owns.
pub fn group_weights(catalog: &Catalog, weights: &Weights) -> BTreeMap<GroupId, u64> {
    let mut groups = weights.ranges.clone();
    for (vnode, owner) in (0..=u16::MAX).map(Vnode).zip(catalog.owners()) {
        *groups.entry(*owner).or_default() += weights.of(vnode);
    }
    groups
}

impl Weights {
    /// Computes the weights for a ring shared by `groups` groups. Bytes and requests count only above their minimum
    /// thresholds. `ranges` has the load of the parts of split vnodes.
    pub fn new(
        ring: &Ring,
        loads: &BTreeMap<Vnode, VnodeLoad>,
        ranges: &[(GroupId, VnodeLoad)],
        groups: usize,
    ) -> Weights {
        let of = |what: fn(&VnodeLoad) -> u64| {
            let vnodes = ring.iter().map(|vnode| loads.get(&vnode).map_or(0, what));
            vnodes
                .chain(ranges.iter().map(|(_, load)| what(load)))
                .collect()
        };
        let (bytes, cost): (Vec<u64>, Vec<u64>) = (of(|load| load.bytes), of(VnodeLoad::cost));
        let total = |values: &[u64]| values.iter().map(|value| u128::from(*value)).sum::<u128>();
        let enough = [(&bytes, GROUP_BYTES_MIN), (&cost, GROUP_COST_MIN)];
        let enough = enough
            .into_iter()
            .filter(|(values, least)| total(values) >= least * groups.max(1) as u128);
        let mut parts: Vec<&[u64]> = vec![ring.arcs()];
        parts.extend(enough.map(|(values, _)| values.as_slice()));
        let mut vnodes = vec![0; bytes.len()];
        for part in &parts {
            let all = total(part).max(1) * parts.len() as u128;
            for (weight, value) in vnodes.iter_mut().zip(*part) {
                *weight += (u128::from(*value) * WHOLE / all) as u64;
            }
        }
        let mut by_group = BTreeMap::new();
        for ((group, _), weight) in ranges.iter().zip(vnodes.split_off(ring.arcs().len())) {
            *by_group.entry(*group).or_default() += weight;
        }
        Weights {
            vnodes,
            bytes,
            ranges: by_group,
            range_bytes: ranges.iter().map(|(id, it)| (*id, it.bytes)).collect(),
            colocated: VnodeSet::new(),
            costs: CopyCosts::default(),
        }
    }

    /// Returns the weight of a group's parts of split vnodes.
    pub(super) fn of_ranges(&self, group: GroupId) -> u64 {
        self.ranges.get(&group).copied().unwrap_or(0)
    }

    /// Returns the weight of a vnode.
    pub fn of(&self, vnode: Vnode) -> u64 {
        let weight = self.vnodes.get(usize::from(vnode.0));
        weight.copied().unwrap_or(0)
    }

    /// Returns the size of vnodes, without those that are split.
    pub(crate) fn bytes_of(&self, vnodes: impl Iterator<Item = Vnode>) -> u64 {
        let sizes = vnodes.filter_map(|vnode| self.bytes.get(usize::from(vnode.0)));
        sizes.sum()
    }

    /// Returns the size of everything that a group owns.
    pub(crate) fn group_bytes(&self, catalog: &Catalog, group: GroupId) -> u64 {
        let owners = catalog.owners().iter().copied();
        let vnodes = owners.zip(self.bytes.iter().copied());
        let parts = vnodes.chain(self.range_bytes.iter().copied());
        parts.filter(|it| it.0 == group).map(|it| it.1).sum()
    }

    /// Returns as many of the leading vnodes as fit into one move.
    pub(crate) fn first(&self, vnodes: impl Iterator<Item = Vnode>) -> VnodeSet {
        let mut room = MOVE_BYTES_MAX;
        let vnodes = vnodes.take(MOVE_VNODES_MAX).enumerate();
        let fits = vnodes.take_while(|(number, vnode)| {
            let bytes = self.bytes.get(usize::from(vnode.0)).copied().unwrap_or(0);
            let fits = *number == 0 || bytes <= room;
            room = room.saturating_sub(bytes);
            fits
        });
        fits.map(|(_, vnode)| vnode).collect()
    }
}
