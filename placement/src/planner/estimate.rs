//! Estimates the size and the duration of a plan.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use caucus_api::placement::{CopyRatios, PlanEstimate};
use caucus_ring::{Group, GroupId, NodeId, PlannedMove};

use super::{PlannerLimits, Weights};
use crate::catalog::{Catalog, ChangeReplicas, PlanSteps};

/// The highest copy rate that an estimate assumes before a copy was observed, whatever the settings allow.
pub(super) const BYTES_PER_SECOND_MAX: u64 = 128 << 20;
/// The duration of a smaller copy is mostly fixed cost, and says little about the rate.
const OBSERVED_BYTES_MIN: u64 = 16 << 20;
/// The fixed cost of each step of a plan.
const STEP_SECONDS: f64 = 1.0;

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

    /// Returns the bytes per second of one copy. A `limit` of 0 is no limit.
    fn rate(&self, kind: CopyKind, limit: u64) -> f64 {
        let observed = self.observed.get(&kind);
        let observed = observed.map(|it| (it.0 as f64 / it.1.as_secs_f64()) as u64);
        let rate = observed.unwrap_or(BYTES_PER_SECOND_MAX).max(1);
        (if limit == 0 { rate } else { rate.min(limit) }) as f64
    }
}

/// Something that only a limited number of copies can use at once.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum CopyResource {
    Cluster,
    Group(GroupId),
    /// A node's slots for the moves that it sends or stores, or for the replicas that it receives.
    Node(NodeId),
    /// A node's slots for the replicas that it sends.
    Sender(NodeId),
    /// The rate limit of a node.
    Bandwidth(NodeId),
}

/// The seconds for which the copies of one kind occupy each resource. The busiest resource decides their duration.
struct Occupancy {
    seconds: BTreeMap<CopyResource, f64>,
    /// The bytes per second of one copy.
    rate: f64,
    /// The bytes per second that the copies of one sender share, or 0 for no limit.
    rate_limit: u64,
}

impl Occupancy {
    fn new(costs: &CopyCosts, kind: CopyKind, rate_limit: u64) -> Occupancy {
        Occupancy {
            seconds: BTreeMap::new(),
            rate: costs.rate(kind, rate_limit),
            rate_limit,
        }
    }

    /// Adds a copy that takes one slot of each resource. Each resource comes with its number of slots.
    fn add(
        &mut self,
        bytes: u64,
        sender: Option<NodeId>,
        resources: impl Iterator<Item = (CopyResource, usize)>,
    ) {
        let seconds = STEP_SECONDS + bytes as f64 / self.rate;
        for (resource, slots) in resources {
            *self.seconds.entry(resource).or_default() += seconds / slots.max(1) as f64;
        }
        if let Some(node) = sender.filter(|_| self.rate_limit > 0) {
            let bandwidth = self
                .seconds
                .entry(CopyResource::Bandwidth(node))
                .or_default();
            *bandwidth += bytes as f64 / self.rate_limit as f64;
        }
    }

    fn duration(self) -> f64 {
        self.seconds.into_values().fold(0.0, f64::max)
    }
}

/// Assumes that the copies run as concurrently as the limits allow, and that the preferred leaders send them. Group changes,
/// replica copies, vnode moves and range moves do not overlap. `range_bytes` is what the range moves send.
pub(crate) fn estimate(
    catalog: &Catalog,
    steps: &PlanSteps,
    weights: &Weights,
    range_bytes: u64,
    limits: PlannerLimits,
) -> PlanEstimate {
    let costs = &weights.costs;
    let mut moves = Occupancy::new(costs, CopyKind::Move, limits.move_bytes_per_second);
    let mut replicas = Occupancy::new(costs, CopyKind::Replica, limits.snapshot_bytes_per_second);
    let members = members_by_group(catalog, steps);
    let nodes = |group: GroupId| members.get(&group).into_iter().flatten().copied();
    let add_move = |it: &PlannedMove| {
        let bytes = costs.bytes(CopyKind::Move, it.from, weights.bytes_of(it.vnodes.iter()));
        let sender = nodes(it.from).next();
        let used = BTreeSet::from_iter(nodes(it.to).chain(sender)).into_iter();
        let used = used.map(|node| (CopyResource::Node(node), limits.moves_per_node));
        let groups = [it.from, it.to].map(|group| (CopyResource::Group(group), 1));
        let cluster = [(CopyResource::Cluster, limits.moves)];
        moves.add(bytes, sender, used.chain(groups).chain(cluster));
        bytes
    };
    let move_bytes = Vec::from_iter(steps.moves.iter().map(add_move));
    let add_replica = |it: &ChangeReplicas| {
        let stored = it.to.map_or(0, |_| weights.group_bytes(catalog, it.group));
        let bytes = costs.bytes(CopyKind::Replica, it.group, stored);
        let sender = it.to.and(nodes(it.group).next());
        let used = [
            sender.map(CopyResource::Sender),
            it.to.or(it.from).map(CopyResource::Node),
        ];
        let used = used.into_iter().flatten();
        let used = used.map(|resource| (resource, limits.replica_changes_per_node));
        let shared = [
            (CopyResource::Group(it.group), 1),
            (CopyResource::Cluster, limits.replica_changes),
        ];
        replicas.add(bytes, sender, used.chain(shared));
        bytes
    };
    let replica_bytes = Vec::from_iter(steps.replicas.iter().map(add_replica));
    let range_bytes = u64::from(steps.has_range_moves) * range_bytes;
    let changes_groups = !steps.new_groups.is_empty() || !steps.removed_groups.is_empty();
    let other_steps = u8::from(changes_groups) + u8::from(steps.has_range_moves);
    let other_seconds = f64::from(other_steps) * STEP_SECONDS + range_bytes as f64 / moves.rate;
    PlanEstimate {
        bytes: move_bytes.iter().chain(&replica_bytes).sum::<u64>() + range_bytes,
        move_bytes,
        replica_bytes,
        seconds: (other_seconds + moves.duration() + replicas.duration()).round() as u64,
    }
}

/// Returns the nodes of the current and the planned groups, preferred leader first.
fn members_by_group(catalog: &Catalog, steps: &PlanSteps) -> BTreeMap<GroupId, Vec<NodeId>> {
    let nodes = |group: &Group| group.replicas.iter().map(|it| it.node).collect();
    let current = catalog.groups().map(|group| (group.id, nodes(group)));
    current.chain(steps.new_groups.iter().cloned()).collect()
}
