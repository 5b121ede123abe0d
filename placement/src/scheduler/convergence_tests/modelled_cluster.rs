//! A model of a cluster under load. The catalog, the trackers and the scheduler are real; the reports are computed.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use caucus_api::placement::{
    Contention, DirectorySamples, GroupSamples, KeySample, Load, VnodeLoad,
};
use caucus_ring::{ClusterMap, GroupId, NodeId};

use crate::catalog::{Catalog, ChangeId, Command, MoveStep};
use crate::controller::next_change;
use crate::planner::{self, PlannerLimits, scaling_tests};
use crate::scheduler::{Decision, Health};
use crate::work::LoadTracker;

pub(super) const STEP: Duration = Duration::from_secs(15);
pub(super) const NODES: u32 = 5;
const KEYS: u32 = 16;
/// The cost of a write in a contended cross-group transaction, relative to another write (`tests/bench/run contention`).
const CROSSING_COST: f32 = 10.0;

/// A steady load, spread evenly over the keys of its directories.
#[derive(Clone, Copy, Debug)]
pub(super) enum Workload {
    /// Writes of single keys.
    Hot { directory: u32, per_s: u32 },
    /// Transactions that write a key in each of two directories, and contend if they span groups.
    Pair { directories: [u32; 2], per_s: u32 },
}

pub(super) fn key(directory: u32, number: u32) -> String {
    format!("/d/{directory}/{number:02}")
}

impl Workload {
    /// Returns the keys of each kind of request, with its rate.
    pub(super) fn requests(self) -> impl Iterator<Item = (Vec<String>, f32)> {
        (0..KEYS).map(move |number| {
            let (keys, per_s) = match self {
                Workload::Hot { directory, per_s } => (vec![key(directory, number)], per_s),
                Workload::Pair {
                    directories: [a, b],
                    per_s,
                } => (vec![key(a, number), key(b, (7 * number + 3) % KEYS)], per_s),
            };
            (keys, per_s as f32 / KEYS as f32)
        })
    }
}

pub(super) struct ModelledCluster {
    pub(super) catalog: Catalog,
    pub(super) workloads: Vec<Workload>,
    pub(super) dead: BTreeSet<NodeId>,
    pub(super) decisions: Vec<Decision>,
    pub(super) leaders: BTreeMap<GroupId, NodeId>,
    pub(super) tracker: LoadTracker,
    pub(super) limits: PlannerLimits,
    pub(super) now: Duration,
}

impl ModelledCluster {
    pub(super) fn new() -> ModelledCluster {
        ModelledCluster::of(scaling_tests::cluster_of(128, NODES, 4))
    }

    pub(super) fn of(catalog: Catalog) -> ModelledCluster {
        ModelledCluster {
            catalog,
            workloads: Vec::new(),
            dead: BTreeSet::new(),
            decisions: Vec::new(),
            leaders: BTreeMap::new(),
            tracker: LoadTracker::default(),
            limits: PlannerLimits::default(),
            now: Duration::ZERO,
        }
    }

    pub(super) fn map(&self) -> ClusterMap {
        self.catalog.cluster_map().unwrap()
    }

    /// Elects another placement leader, which knows nothing but the catalog.
    pub(super) fn forget(&mut self) {
        self.tracker = LoadTracker::default();
    }

    /// Changes the load, and holds the scheduler until the samples of the earlier load have expired.
    pub(super) fn shift(&mut self, workloads: Vec<Workload>) {
        self.workloads = workloads;
        self.catalog.apply(Command::Pause(true)).response.unwrap();
        (0..4).for_each(|_| _ = self.step());
        self.catalog.apply(Command::Pause(false)).response.unwrap();
    }

    /// Returns the cost of the busiest group, and the rate of cross-group transactions.
    pub(super) fn cost(&self) -> (f32, f32) {
        let (map, mut costs, mut crossing) = (self.map(), BTreeMap::new(), 0.0);
        for (keys, per_s) in self.workloads.iter().flat_map(|it| it.requests()) {
            let groups = Vec::from_iter(keys.iter().map(|key| map.locate(key.as_bytes()).1));
            let crosses = groups.first() != groups.last();
            crossing += if crosses { per_s } else { 0.0 };
            for group in groups {
                *costs.entry(group).or_insert(0.0) += if crosses {
                    CROSSING_COST * per_s
                } else {
                    per_s
                };
            }
        }
        (costs.into_values().fold(0.0, f32::max), crossing)
    }

    /// Completes the running changes, and runs one round of the controller. Returns whether it has changed anything.
    pub(super) fn step(&mut self) -> bool {
        self.now += STEP;
        self.complete_changes();
        let (live, map) = (&planner::tests::all(&self.catalog) - &self.dead, self.map());
        self.elect(&live);
        self.report(&map);
        let health = self.health(&live, &map);
        let has_command = self.round(&health);
        self.transfer_leaders(&live) || has_command
    }

    /// Replaces each leader that is down or has left its group with the group's first live voter.
    pub(super) fn elect(&mut self, live: &BTreeSet<NodeId>) {
        let before = std::mem::take(&mut self.leaders);
        for group in self.catalog.groups() {
            let voters = group.replicas.iter().filter(|it| it.role.votes());
            let able = voters.map(|it| it.node).filter(|it| live.contains(it));
            let leader = able.min_by_key(|it| before.get(&group.id) != Some(it));
            self.leaders.insert(group.id, leader.unwrap());
        }
    }

    pub(super) fn health(&mut self, live: &BTreeSet<NodeId>, map: &ClusterMap) -> Health {
        let mut health = Health {
            usable: live.clone(),
            dead: self.dead.clone(),
            can_lead: live.clone(),
            leaders: self.leaders.clone(),
            ..Health::default()
        };
        self.tracker
            .add_load(&mut health, (&self.catalog, map), self.limits, self.now);
        health
    }

    /// Runs one round of the controller, and returns whether it has applied a command.
    pub(super) fn round(&mut self, health: &Health) -> bool {
        let (command, decisions) = next_change(&self.catalog, health, self.limits);
        let applied = command.map(|command| self.catalog.apply(command).response.unwrap());
        self.tracker.record(&self.catalog, health, &decisions);
        self.decisions = decisions;
        applied.is_some()
    }

    /// Performs the admitted leadership transfers that are still possible, and returns whether there were any.
    pub(super) fn transfer_leaders(&mut self, live: &BTreeSet<NodeId>) -> bool {
        let mut has_transferred = false;
        for node in live {
            if let Some(advice) = self.tracker.advice(*node)
                && self.leaders.get(&GroupId(advice.group)) == Some(node)
                && live.contains(&NodeId(advice.to))
            {
                self.leaders
                    .insert(GroupId(advice.group), NodeId(advice.to));
                has_transferred = true;
            }
        }
        has_transferred
    }

    fn complete_changes(&mut self) {
        let pending = self.catalog.pending();
        let replicas = pending.replicas.into_iter();
        let replicas = replicas.map(|(group, it)| {
            Command::EndReplicas(ChangeId {
                group,
                number: it.number,
            })
        });
        let steps =
            |number| [MoveStep::Flip, MoveStep::End].map(|step| Command::StepMove(number, step));
        for command in replicas.chain(pending.moves.into_keys().flat_map(steps)) {
            self.catalog.apply(command).response.unwrap();
        }
    }

    /// Returns the samples by group and directory, and the lock conflicts.
    fn sample(
        &self,
        map: &ClusterMap,
    ) -> (
        BTreeMap<(GroupId, String), DirectorySamples>,
        Vec<Contention>,
    ) {
        let mut directories = BTreeMap::<_, DirectorySamples>::new();
        let mut contention = Vec::new();
        let requests = Vec::from_iter(self.workloads.iter().flat_map(|it| it.requests()));
        for (keys, weight) in &requests {
            let places = Vec::from_iter(keys.iter().map(|key| map.locate(key.as_bytes())));
            let crosses = places[0].1 != places[places.len() - 1].1;
            if crosses {
                let vnodes = places.iter().map(|(vnode, _)| vnode.0.into()).collect();
                // Each of the two reports covers half of the window.
                let (conflicts, wait_ms) = ((1.5 * weight) as u32, 5000);
                contention.push(Contention {
                    vnodes,
                    conflicts,
                    wait_ms,
                });
            }
            for ((key, other), (_, group)) in keys.iter().zip(keys.iter().rev()).zip(places) {
                let sample = |last: &str| KeySample {
                    key: key.clone().into(),
                    last: last.to_owned().into(),
                    weight: *weight,
                };
                let samples = directories
                    .entry((group, key[..key.len() - 2].to_owned()))
                    .or_default();
                samples.writes.push(sample(""));
                samples
                    .transactions
                    .extend((key != other).then(|| sample(other)));
            }
        }
        (directories, contention)
    }

    fn report(&mut self, map: &ClusterMap) {
        let (directories, contention) = self.sample(map);
        for at in [self.now - Duration::from_secs(2), self.now] {
            self.tracker.colocation.record(&contention, at);
        }
        let mut loads = BTreeMap::<NodeId, Load>::from_iter(
            (1..=NODES).map(|node| (NodeId(node), Load::default())),
        );
        for (group, leader) in &self.leaders {
            let load = loads.get_mut(leader).unwrap();
            let (mut samples, mut vnodes) = (
                GroupSamples {
                    group: group.0,
                    bytes: Some(0),
                    ..GroupSamples::default()
                },
                BTreeMap::new(),
            );
            for ((_, prefix), sampled) in directories.iter().filter(|((of, _), _)| of == group) {
                let writes: f32 = sampled.writes.iter().map(|it| it.weight).sum();
                *vnodes.entry(map.vnode(prefix.as_bytes())).or_insert(0.0) += writes;
                samples.writes += writes;
                samples.directories.push(DirectorySamples {
                    prefix: prefix.clone().into(),
                    ..sampled.clone()
                });
            }
            load.vnodes
                .extend(vnodes.into_iter().map(|(vnode, writes)| VnodeLoad {
                    vnode: vnode.0.into(),
                    group: if map.splits().is_split(vnode) {
                        group.0
                    } else {
                        0
                    },
                    writes,
                    ..VnodeLoad::default()
                }));
            load.samples.push(samples);
        }
        for (node, load) in loads.iter().filter(|(node, _)| !self.dead.contains(node)) {
            self.tracker.take(*node, load, self.now);
            self.tracker
                .splits
                .take(&self.catalog, &load.samples, self.now);
        }
    }
}
