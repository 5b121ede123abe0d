//! The shape of a seed's cluster, and the faults of its machines.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use caucus_ring::{ClusterMap, Group, NodeId};

use crate::host::{Host, Program};
use crate::plan::SimPlan;
use crate::wire::{HostId, LinkConditions};
use crate::world::{SimWorld, settings};

/// The length of a step, in ms.
const STEP: u64 = 10;
/// The machines that can join later. They use no CPU time until then.
const SPARE_MACHINES: usize = 16;
pub(super) const FACTOR_MAX: usize = 7;

#[derive(Debug)]
pub(super) struct ClusterShape {
    pub(super) nodes: usize,
    voters: usize,
    factor: usize,
    groups: u32,
    zones: usize,
    is_auto: bool,
    /// The cluster-wide limit on membership changes. The limits per node apply in any case.
    replica_changes: Option<usize>,
    /// Whether a silent node is declared dead within an episode.
    has_short_timeouts: bool,
    has_recovery: bool,
}

pub(super) fn pick<T: Clone>(random: &mut fastrand::Rng, items: &[T]) -> T {
    items[random.usize(..items.len())].clone()
}

impl ClusterShape {
    pub(super) fn draw(random: &mut fastrand::Rng) -> ClusterShape {
        let nodes: usize = pick(random, &[1, 2, 3, 3, 4, 5, 5, 6, 7, 8, 8, 9]);
        let any = random.usize(1..=nodes.min(FACTOR_MAX));
        let extreme = if nodes >= FACTOR_MAX { FACTOR_MAX } else { 3 };
        ClusterShape {
            nodes,
            voters: (nodes.min(pick(random, &[1, 3, 3, 3, 5, 7])) - 1) | 1,
            factor: nodes.min(pick(random, &[any, 3, extreme])),
            // A group has one move at a time, so concurrent moves need more groups.
            groups: match random.u32(1..=3) {
                3 if nodes >= 5 => 6,
                groups => groups,
            },
            zones: random.usize(0..=4),
            is_auto: random.bool(),
            replica_changes: pick(random, &[Some(1), None, None, None]),
            has_short_timeouts: random.u8(..3) == 0,
            has_recovery: false,
        }
    }

    /// Draws a small cluster that keeps its quorums while one node is down.
    pub(super) fn draw_for_recovery(random: &mut fastrand::Rng) -> ClusterShape {
        let nodes: usize = pick(random, &[3, 3, 3, 3, 4, 4, 5]);
        ClusterShape {
            nodes,
            voters: pick(random, &[3, (nodes - 1) | 1]),
            factor: pick(random, &[3, 3, nodes]),
            groups: pick(random, &[1, 2, 2, 2, 3]),
            is_auto: random.u8(..4) == 0,
            has_recovery: true,
            ..ClusterShape::draw(random)
        }
    }

    pub(super) fn plan(&self, seed: u64) -> SimPlan {
        SimPlan {
            nodes: self.nodes + SPARE_MACHINES,
            voters: self.voters,
            groups: self.groups,
            fronts: 1 + usize::from(self.has_recovery),
            step: STEP,
            link_conditions: LinkConditions {
                delay_min: STEP,
                delay_max: STEP,
                loss: 0,
            },
            sync_max: STEP,
            rates: Vec::new(),
            kinds: Vec::new(),
            ..SimPlan::basic(seed, 0)
        }
    }

    /// Starts a host for the first time. The earlier hosts are its seeds, because the first voters may have left.
    pub(super) fn install(&self, world: &mut SimWorld, id: HostId) {
        self.install_with_seeds(world, id, &Vec::from_iter(0..id));
    }

    pub(super) fn install_with_seeds(&self, world: &mut SimWorld, id: HostId, seeds: &[HostId]) {
        let mut settings = settings(&world.plan, id);
        settings.roles.router = true;
        settings.bootstrap.replication = self.factor as u32;
        settings.bootstrap.initial_nodes = self.nodes as u32;
        settings.limits.is_auto = self.is_auto;
        settings.limits.replica_changes = self.replica_changes.unwrap_or(usize::MAX);
        if let Some(zone) = id.checked_rem(self.zones) {
            settings.zone = format!("zone-{zone}");
        }
        if self.has_short_timeouts {
            settings.liveness.suspect_after = Duration::from_secs(5);
            settings.liveness.dead_after = Duration::from_secs(10);
        }
        if world.now > 0 {
            settings.seeds = seeds.iter().map(|it| world.hosts[*it].address()).collect();
        }
        let program: Program = Arc::new(|_| ());
        let numbers = (STEP, 1000, world.plan.seed ^ id as u64);
        world.hosts[id] = Host::new(id, world.wire.clone(), settings, program, numbers);
        world.hosts[id].starts_without_quorum = self.has_recovery;
        world.hosts[id].boot();
    }
}

/// The true state of a machine. Its index is that of its host.
#[derive(Debug, Default)]
pub(super) struct SimMachine {
    /// `None` until the node has registered.
    pub(super) node: Option<NodeId>,
    pub(super) down_since: Option<u64>,
    /// Whether the free space is below the reserve.
    pub(super) is_full: bool,
    /// Whether the reserve is used up too, so that no replica fits.
    pub(super) is_out_of_space: bool,
    /// Whether the operator has given the machine up, and never starts it again.
    pub(super) is_lost: bool,
}

impl SimMachine {
    pub(super) fn has_fault(&self) -> bool {
        self.is_full || self.down_since.is_some()
    }
}

pub(super) fn host_of(machines: &[SimMachine], node: NodeId) -> Option<HostId> {
    machines.iter().position(|it| it.node == Some(node))
}

pub(super) fn all_groups(map: &ClusterMap) -> impl Iterator<Item = &Group> {
    std::iter::once(map.placement()).chain(map.groups())
}

/// Whether a majority of a group's voters runs, both before and after its current membership change.
pub(super) fn has_live_majority(machines: &[SimMachine], map: &ClusterMap, group: &Group) -> bool {
    let voters = group.replicas.iter().filter(|it| it.role.votes());
    let mut sets = vec![voters.map(|it| it.id.0).collect::<BTreeSet<u64>>()];
    sets.extend(
        map.pending()
            .replicas
            .get(&group.id)
            .map(|it| it.voters(group)),
    );
    sets.iter().all(|voters| {
        let replicas = group.replicas.iter().filter(|it| voters.contains(&it.id.0));
        let hosts = replicas.filter_map(|it| host_of(machines, it.node));
        2 * hosts
            .filter(|it| machines[*it].down_since.is_none())
            .count()
            > voters.len()
    })
}
