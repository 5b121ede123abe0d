//! A modelled cluster in three zones, in which commands, copies and reports take time.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;
use std::time::Duration;

use caucus_api::placement::{Load, VnodeLoad};
use caucus_ring::{ClusterId, FormatLevel, NodeId, Replica, ReplicaId, ReplicaRole, Ring, Roles};

use super::copies::{ModelledCopies, retire_groups};
use super::modelled_cluster::ModelledCluster;
use crate::catalog::{Catalog, ClusterSettings, Command, InitCluster, RegisterNode, StorageUuid};
use crate::liveness;
use crate::planner::{self, PlannerLimits};
use crate::scheduler::{Decision, Health, Policy};

pub(super) const ZONES: u32 = 3;
/// The time in which the controller plans and commits one command. It is also the resolution of the model.
const COMMAND_TIME: Duration = Duration::from_millis(50);
const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// An idle cluster reports less often, to save CPU time. A timer can therefore expire late by this part of its length.
const IDLE_PART: u32 = 20;
/// An operation has ended if nothing follows for this long.
const QUIET: Duration = Duration::from_secs(10);
const OPERATION_MAX: Duration = Duration::from_secs(12 * 3600);
const WRITES_PER_S: f32 = 100_000.0;

#[derive(Clone, Copy)]
pub(super) struct Scenario {
    pub(super) vnodes: u32,
    /// The size of the data, without replication.
    pub(super) bytes: u64,
    /// Whether writes follow Zipf's law over the vnodes, and every 16th vnode is four times as dense. Otherwise the data is
    /// even and idle.
    pub(super) is_skewed: bool,
    pub(super) liveness: liveness::Options,
    pub(super) limits: PlannerLimits,
}

impl Scenario {
    fn load(&self) -> Load {
        let ring = Ring::shared(self.vnodes).unwrap();
        let density = |at: usize| {
            if self.is_skewed && at % 16 == 5 {
                4.0
            } else {
                1.0
            }
        };
        let arcs = ring.arcs().iter().enumerate();
        let sizes = Vec::from_iter(arcs.map(|(at, arc)| *arc as f64 * density(at)));
        let total: f64 = sizes.iter().sum();
        let harmonic: f32 = (1..=self.vnodes).map(|rank| 1.0 / rank as f32).sum();
        let writes = f32::from(u8::from(self.is_skewed)) * WRITES_PER_S / harmonic;
        let vnodes = (0_u32..).zip(sizes).map(|(vnode, size)| VnodeLoad {
            vnode,
            bytes: (self.bytes as f64 * size / total) as u64,
            writes: writes / (vnode + 1) as f32,
            ..VnodeLoad::default()
        });
        Load {
            vnodes: vnodes.collect(),
            ..Load::default()
        }
    }
}

/// Returns a new cluster with two groups per node.
pub(super) fn zoned_catalog(vnodes: u32, nodes: u32, replication: u32) -> Catalog {
    let voters = (1..=replication).map(|id| Replica {
        id: ReplicaId(id.into()),
        node: NodeId(id),
        role: ReplicaRole::Voter,
    });
    let init = InitCluster {
        settings: ClusterSettings {
            cluster_id: ClusterId([1; 16]),
            vnodes,
            groups_wanted: 2 * nodes,
            replication,
            created_at_ms: 0,
        },
        placement: voters.collect(),
        rules: Vec::new(),
    };
    let mut catalog = Catalog::new();
    let level = Command::RaiseLevel(FormatLevel::LATEST.number());
    let nodes = (1..=nodes).map(registration);
    for command in [Command::InitCluster(init)]
        .into_iter()
        .chain(nodes)
        .chain([level])
    {
        catalog.apply(command).response.unwrap();
    }
    let groups = planner::initial(&catalog, &planner::tests::all(&catalog)).unwrap();
    let starts = Vec::from_iter(groups.iter().map(|it| Command::ActivateGroup(it.id)));
    for command in [Command::CreateGroups(groups)].into_iter().chain(starts) {
        catalog.apply(command).response.unwrap();
    }
    catalog
}

fn registration(id: u32) -> Command {
    Command::RegisterNode(RegisterNode {
        id: NodeId(id),
        storage: StorageUuid(u128::from(id).to_be_bytes()),
        peer_address: format!("peer:{id}"),
        client_address: format!("client:{id}"),
        zone: format!("zone-{}", id % ZONES),
        roles: Roles::ALL,
        level: FormatLevel::LATEST.number(),
    })
}

pub(super) struct TimedCluster {
    pub(super) model: ModelledCluster,
    pub(super) copies: ModelledCopies,
    /// The time of the last change of the catalog.
    pub(super) changed_at: Duration,
    liveness: liveness::Options,
    /// The nodes that are down, each with the time of its failure.
    down: BTreeMap<NodeId, Duration>,
    /// The result of the last reports.
    pub(super) health: Health,
    next_report: Duration,
    is_round_due: bool,
    transferred_at: Duration,
    /// The time of the last event of any kind.
    active_at: Duration,
}

impl TimedCluster {
    /// Returns a cluster whose groups have balanced the load.
    pub(super) fn new(scenario: Scenario, nodes: u32) -> TimedCluster {
        let mut model = ModelledCluster::of(zoned_catalog(scenario.vnodes, nodes, 3));
        let (load, mut copies) = (scenario.load(), ModelledCopies::default());
        copies.vnode_bytes = load.vnodes.iter().map(|it| it.bytes).collect();
        // The load is steady, so one report describes it for the whole run.
        model.tracker.take(NodeId(1), &load, model.now);
        model.limits = scenario.limits;
        let health = model.health(&planner::tests::all(&model.catalog), &model.map());
        let moves = planner::balance(&model.catalog, &health.weights);
        model.catalog = model.catalog.with_completed_moves(&moves);
        TimedCluster {
            model,
            copies,
            changed_at: Duration::ZERO,
            liveness: scenario.liveness,
            down: BTreeMap::new(),
            health,
            next_report: Duration::ZERO,
            is_round_due: false,
            transferred_at: Duration::ZERO,
            active_at: Duration::ZERO,
        }
    }

    pub(super) fn apply(&mut self, command: Command) {
        self.model.catalog.apply(command).response.unwrap();
        self.interrupt();
    }

    pub(super) fn join(&mut self, nodes: RangeInclusive<u32>) {
        nodes.for_each(|id| self.apply(registration(id)));
    }

    pub(super) fn stop(&mut self, nodes: &[NodeId]) {
        self.down
            .extend(nodes.iter().map(|it| (*it, self.model.now)));
        self.interrupt();
    }

    /// Starts all nodes that are down.
    pub(super) fn start(&mut self) {
        self.down.clear();
        self.interrupt();
    }

    /// Makes the nodes report now, and ends the long intervals of an idle cluster.
    pub(super) fn interrupt(&mut self) {
        (self.next_report, self.active_at) = (self.model.now, self.model.now);
    }

    pub(super) fn run_for(&mut self, time: Duration) {
        let end = self.model.now + time;
        self.run_until(|it| it.model.now >= end);
    }

    /// Runs until the catalog meets a condition and has stopped changing.
    pub(super) fn settle(&mut self, is_done: impl Fn(&Catalog) -> bool) {
        let start = self.model.now;
        self.run_until(|it| {
            it.copies.is_idle()
                && it.model.now >= it.changed_at.max(start) + QUIET
                && it.model.now >= it.next_report
                && is_done(&it.model.catalog)
        });
    }

    /// Runs until the scheduler wants no further leadership transfer, and returns the time until the last one.
    pub(super) fn settle_leaders(&mut self) -> Duration {
        let start = self.model.now;
        let is_transfer = |it: &Decision| it.proposal.policy == Policy::Leaders;
        self.run_until(|it| {
            it.model.now >= it.transferred_at.max(start) + QUIET
                && !it.model.decisions.iter().any(is_transfer)
        });
        self.transferred_at.saturating_sub(start)
    }

    fn run_until(&mut self, is_done: impl Fn(&TimedCluster) -> bool) {
        let end = self.model.now + OPERATION_MAX;
        while !is_done(self) {
            assert!(self.model.now < end, "no end: {:?}", self.model.decisions);
            self.step();
        }
    }

    /// The controller runs a round after each change of the catalog and once per report, and commits one command per round.
    fn step(&mut self) {
        let now = self.model.now;
        if now >= self.next_report {
            self.report();
            self.is_round_due = true;
        }
        let has_completed = self.copies.advance(&mut self.model, COMMAND_TIME);
        let has_command = self.is_round_due && self.model.round(&self.health);
        self.model.now += COMMAND_TIME;
        self.is_round_due = has_command || has_completed;
        if self.is_round_due {
            retire_groups(&mut self.model.catalog);
            self.copies.follow(&self.model.catalog);
            (self.changed_at, self.active_at) = (self.model.now, self.model.now);
            self.next_report = self.next_report.min(now + REPORT_INTERVAL);
        }
    }

    /// Updates the health. The nodes receive their transfers in the responses, so only the next reports show the new leaders.
    fn report(&mut self) {
        let (now, catalog) = (self.model.now, &self.model.catalog);
        let down_for = |time: Duration| -> BTreeSet<NodeId> {
            let down = self.down.iter().filter(|it| now >= *it.1 + time);
            down.map(|it| *it.0).collect()
        };
        let (all, silent) = (planner::tests::all(catalog), down_for(Duration::ZERO));
        let (live, placement) = (&all - &silent, catalog.placement().unwrap());
        let voters = placement.replicas.iter().filter(|it| it.role.votes());
        let able = voters.map(|it| it.node).filter(|it| live.contains(it));
        let oracle = able.min_by_key(|it| Some(*it) != self.health.oracle);
        self.model.dead = down_for(self.liveness.dead_after);
        self.model.elect(&live);
        let leaders = self.model.leaders.clone();
        if self.model.transfer_leaders(&live) {
            (self.transferred_at, self.active_at) = (now, now);
        }
        self.health = Health {
            leaders,
            usable: &all - &down_for(self.liveness.suspect_after),
            silent,
            reporting: live.clone(),
            led_for: now,
            oracle,
            ..self.model.health(&live, &self.model.map())
        };
        self.next_report = now + REPORT_INTERVAL.max((now - self.active_at) / IDLE_PART);
    }
}
