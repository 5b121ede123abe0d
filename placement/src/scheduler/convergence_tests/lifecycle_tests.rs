//! Measures growth, a lost node, a lost zone, a rolling restart and shrinking, for the same data in clusters of two sizes.
//!
//! The feature `full-size-model` selects the sizes of `docs/reference/benchmarks.md`. Without it, the test runs at a reduced
//! scale.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use caucus_ring::NodeId;

use super::timed_cluster::{Scenario, TimedCluster, ZONES, zoned_catalog};
use crate::catalog::{Catalog, Command, NodeChange};
use crate::liveness;
use crate::planner::{self, PlannerLimits};
use crate::scheduler::Policy;

const IS_FULL_SIZE: bool = cfg!(feature = "full-size-model");
const RESTART_DOWN: Duration = Duration::from_secs(2);
const RESTART_PAUSE: Duration = Duration::from_secs(1);
/// The model's results for 12 nodes at full size with the cluster-wide limits of release 0.5. No operation may take longer.
const SECONDS_OF_0_5: [(LifecycleStep, f64); 7] = [
    (LifecycleStep::Doubling, 2740.0),
    (LifecycleStep::NodeRepair, 552.0),
    (LifecycleStep::ZoneRepair, 1223.0),
    (LifecycleStep::ZoneReturn, 2490.0),
    (LifecycleStep::LeaderBalance, 810.0),
    (LifecycleStep::Drain, 1722.0),
    (LifecycleStep::GroupRemoval, 7669.0),
];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum LifecycleStep {
    Doubling,
    NodeRepair,
    ZoneRepair,
    ZoneReturn,
    LeaderBalance,
    Drain,
    GroupRemoval,
}

/// A cluster that undergoes the operations in their order, and their results.
struct Lifecycle {
    cluster: TimedCluster,
    scenario: Scenario,
    nodes: u32,
    seconds: BTreeMap<LifecycleStep, f64>,
    /// The bytes that growth has copied, relative to those that the new nodes store in the end.
    growth_overhead: f64,
}

impl Lifecycle {
    /// Grows a cluster from half its size to `nodes`.
    fn grown(scenario: Scenario, nodes: u32) -> Lifecycle {
        let mut it = Lifecycle {
            cluster: TimedCluster::new(scenario, nodes / 2),
            scenario,
            nodes,
            seconds: BTreeMap::new(),
            growth_overhead: 0.0,
        };
        it.cluster.settle_leaders();
        it.cluster.join(nodes / 2 + 1..=nodes);
        it.measure(LifecycleStep::Doubling, |catalog| {
            let owners = BTreeSet::from_iter(catalog.owners());
            owners.len() == 2 * nodes as usize && catalog.pending().planned.is_empty()
        });
        let (catalog, copies) = (&it.cluster.model.catalog, &it.cluster.copies);
        let stored = catalog.groups().map(|group| {
            let new = group.replicas.iter().filter(|it| it.node.0 > nodes / 2);
            new.count() as u64 * copies.group_bytes(catalog, group.id)
        });
        it.growth_overhead = copies.received_bytes as f64 / stored.sum::<u64>() as f64;
        println!(
            "{nodes} nodes, growth: {:.2} × the minimum",
            it.growth_overhead
        );
        it
    }

    fn measure(&mut self, operation: LifecycleStep, is_done: impl Fn(&Catalog) -> bool) {
        let start = self.cluster.model.now;
        self.measure_from(start, operation, is_done);
    }

    fn measure_from(
        &mut self,
        start: Duration,
        operation: LifecycleStep,
        is_done: impl Fn(&Catalog) -> bool,
    ) {
        self.cluster.copies.received_bytes = 0;
        self.cluster.settle(is_done);
        let seconds = self.cluster.changed_at.saturating_sub(start).as_secs_f64();
        let copied = self.cluster.copies.received_bytes as f64 / self.scenario.bytes as f64;
        self.seconds.insert(operation, seconds);
        println!(
            "{} nodes, {operation:?}: {seconds:.0} s, {copied:.2} × the data",
            self.nodes
        );
    }

    /// Measures from the time at which the nodes count as dead.
    fn lose(&mut self, operation: LifecycleStep, nodes: &[NodeId]) {
        self.cluster.stop(nodes);
        self.cluster.run_for(self.scenario.liveness.dead_after);
        self.cluster.interrupt();
        self.measure(operation, |catalog| {
            let mut replicas = catalog.groups().flat_map(|it| &it.replicas);
            replicas.all(|it| !nodes.contains(&it.node))
        });
    }

    /// Loses a node, and then the rest of its zone. The whole zone returns.
    fn lose_and_restore_zone(&mut self) {
        let zone = Vec::from_iter((ZONES..=self.nodes).step_by(ZONES as usize).map(NodeId));
        self.lose(LifecycleStep::NodeRepair, &zone[1..2]);
        self.lose(LifecycleStep::ZoneRepair, &zone);
        self.cluster.start();
        self.measure(LifecycleStep::ZoneReturn, is_spread_over_zones);
    }

    fn restart_each_node(&mut self) {
        self.cluster.settle_leaders();
        for node in (1..=self.nodes).map(NodeId) {
            self.cluster.run_for(RESTART_PAUSE);
            self.cluster.stop(&[node]);
            self.cluster.run_for(RESTART_DOWN);
            self.cluster.start();
        }
        let seconds = self.cluster.settle_leaders().as_secs_f64();
        self.seconds.insert(LifecycleStep::LeaderBalance, seconds);
        let leaders = &self.cluster.model.leaders;
        let led = |node| leaders.values().filter(|it| it.0 == node).count();
        // In a large cluster, the oracle is the whole share of its node.
        let others = (1..=self.nodes).filter(|it| Some(NodeId(*it)) != self.cluster.health.oracle);
        let counts = BTreeSet::from_iter(others.map(led));
        println!(
            "{} nodes, leaders: {seconds:.0} s, {counts:?} per node",
            self.nodes
        );
        assert!(counts.is_subset(&BTreeSet::from([1, 2, 3])), "{counts:?}");
    }

    fn shrink(&mut self) {
        let half = self.nodes / 2;
        for node in (half + 1..=self.nodes).map(NodeId) {
            self.cluster
                .apply(Command::ChangeNode(node, NodeChange::DrainAndRemove));
        }
        self.measure(LifecycleStep::Drain, |it| {
            it.nodes().count() == half as usize
        });
        self.measure_from(self.cluster.changed_at, LifecycleStep::GroupRemoval, |it| {
            it.groups().count() == 2 * half as usize
        });
        assert!(is_spread_over_zones(&self.cluster.model.catalog));
    }

    fn complete(scenario: Scenario, nodes: u32) -> Lifecycle {
        let mut it = Lifecycle::grown(scenario, nodes);
        it.lose_and_restore_zone();
        println!(
            "{} nodes, fatal pairs: {}",
            nodes,
            fatal_pairs(&it.cluster.model.catalog)
        );
        it.restart_each_node();
        it.shrink();
        it
    }
}

fn is_spread_over_zones(catalog: &Catalog) -> bool {
    let placement = catalog.placement();
    catalog.groups().chain(&placement).all(|group| {
        let members = planner::members(catalog, group);
        BTreeSet::from_iter(members.iter().map(|it| &it.zone)).len() == ZONES as usize
    })
}

/// Counts the pairs of nodes whose failure leaves a group without a quorum.
fn fatal_pairs(catalog: &Catalog) -> usize {
    let (placement, mut pairs) = (catalog.placement(), BTreeSet::new());
    for group in catalog.groups().chain(&placement) {
        let nodes = Vec::from_iter(group.replicas.iter().map(|it| it.node));
        if 2 * (nodes.len() - 2) <= nodes.len() {
            let all = nodes
                .iter()
                .flat_map(|a| nodes.iter().map(move |b| (*a, *b)));
            pairs.extend(all.filter(|(a, b)| a < b));
        }
    }
    pairs.len()
}

#[test]
fn rebalancing_gets_faster_with_more_nodes() {
    let (sizes, vnodes, gigabytes, speedup_min) = match IS_FULL_SIZE {
        true => ([12, 100], 4096, 300, 5.0),
        false => ([6, 18], 144, 20, 2.0),
    };
    let scenario = Scenario {
        vnodes,
        bytes: gigabytes * 1_000_000_000,
        is_skewed: true,
        liveness: liveness::Options::default(),
        limits: PlannerLimits::default(),
    };
    let [small, large] = std::thread::scope(|scope| {
        let runs = sizes.map(|nodes| scope.spawn(move || Lifecycle::complete(scenario, nodes)));
        runs.map(|run| run.join().unwrap())
    });
    // The wait for further new nodes is the same at every size, like the wait before a repair.
    let join_wait = Policy::AddGroups.rules().delay.as_secs_f64();
    for (operation, wait) in [
        (LifecycleStep::Doubling, join_wait),
        (LifecycleStep::ZoneReturn, 0.0),
    ] {
        let speedup = (small.seconds[&operation] - wait) / (large.seconds[&operation] - wait);
        assert!(speedup >= speedup_min, "{operation:?}: {speedup}");
    }
    for (operation, limit) in SECONDS_OF_0_5.into_iter().filter(|_| IS_FULL_SIZE) {
        assert!(small.seconds[&operation] <= limit, "{operation:?}");
    }
    for it in [small, large] {
        assert!(it.growth_overhead <= 1.3);
        assert!(it.seconds[&LifecycleStep::LeaderBalance] <= 120.0);
    }
}

/// The operations and the settings of `tests/bench/run lifecycle`. That benchmark measures the printed times on real nodes.
#[test]
fn calibration_scenario_completes() {
    let rate = 1 << 20;
    let scenario = Scenario {
        vnodes: 256,
        bytes: 96 << 20,
        is_skewed: false,
        liveness: liveness::Options {
            suspect_after: Duration::from_secs(5),
            dead_after: Duration::from_secs(10),
        },
        limits: PlannerLimits {
            move_bytes_per_second: rate,
            snapshot_bytes_per_second: rate,
            ..PlannerLimits::default()
        },
    };
    let mut lifecycle = Lifecycle::grown(scenario, 12);
    lifecycle.lose_and_restore_zone();
    assert!(lifecycle.growth_overhead <= 1.3);
}

#[test]
fn no_pair_of_nodes_stops_a_group_of_five_replicas() {
    for nodes in [6, 12, 24, 50, 100] {
        let [three, five] = [3, 5].map(|factor| fatal_pairs(&zoned_catalog(256, nodes, factor)));
        println!(
            "{nodes} nodes: {three} of {} pairs",
            nodes * (nodes - 1) / 2
        );
        assert!(three > 0 && five == 0);
    }
}
