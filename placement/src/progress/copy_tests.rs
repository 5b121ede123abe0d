//! Tests the copied bytes, the remaining bytes and the remaining time, with the real catalog.

use std::time::Duration;

use caucus_api::placement::{
    self as api, CopyRatios, CopyReport, DirectorySamples, GroupSamples, KeySample, Load,
    RebalanceProgress, Report,
};
use caucus_ring::{GroupId, NodeId, PlannedMove, Ring, SplitMode, SplitRange, Vnode};

use super::{CopyBacklog, CopyTracker};
use crate::catalog::{
    Catalog, ChangeId, ChangeReplicas, Command, MoveStep, NodeChange, Plan, PlanSteps,
    SplitCommand, SplitTarget,
};
use crate::planner::scaling_tests::{cluster_of, join};
use crate::planner::{self, PlannerLimits, VnodeLoad, Weights};
use crate::scheduler::Health;
use crate::scheduler::tests::healthy;
use crate::work::LoadTracker;

const MIB: u64 = 1 << 20;

/// Four groups on three nodes, and an empty fourth node. A vnode takes 1 MiB on disk, 10 MiB in a move and 2 MiB in a snapshot.
struct CopyingCluster {
    catalog: Catalog,
    tracker: CopyTracker,
}

impl CopyingCluster {
    fn new() -> CopyingCluster {
        let mut catalog = cluster_of(64, 3, 4);
        join(&mut catalog, 4, 4);
        let mut load = Load::default();
        for group in 1..=4 {
            catalog.apply(Command::ActivateGroup(GroupId(group)));
            load.copy_ratios.push(CopyRatios {
                group,
                move_percent: 1000,
                snapshot_percent: 200,
            });
        }
        let report = Report {
            load: Some(load),
            ..Report::default()
        };
        let mut tracker = CopyTracker::default();
        tracker.take(&catalog, &report);
        CopyingCluster { catalog, tracker }
    }

    fn apply(&mut self, command: Command) {
        self.catalog.apply(command).response.unwrap();
    }

    fn health(&self) -> Health {
        let ring = Ring::new(64).unwrap();
        let load = VnodeLoad {
            bytes: MIB,
            ..VnodeLoad::default()
        };
        let loads = ring.iter().map(|vnode| (vnode, load)).collect();
        let mut weights = Weights::new(&ring, &loads, &[], 4);
        weights.costs = self.tracker.costs.clone();
        healthy(&self.catalog, &weights)
    }

    fn step(&self, from: u32, to: u32, count: usize) -> PlannedMove {
        let (from, to) = (GroupId(from), GroupId(to));
        let vnodes = (0..64_u16).map(Vnode);
        let owned = vnodes.filter(|it| self.catalog.owners()[usize::from(it.0)] == from);
        let vnodes = owned.take(count).collect();
        PlannedMove { from, to, vnodes }
    }

    /// Starts a move of four vnodes from group 1 to group 2, and returns its number.
    fn begin_move(&mut self) -> u64 {
        self.apply(Command::BeginMove(self.step(1, 2, 4)));
        self.catalog.pending().moves.into_keys().next().unwrap()
    }

    fn report(&mut self, change: u64, (sender, is_resumed): (u64, bool), mib: u64) {
        let copy = CopyReport {
            change,
            sender,
            bytes: mib * MIB,
            is_resumed,
        };
        let report = Report {
            copies: vec![copy],
            ..Report::default()
        };
        self.tracker.take(&self.catalog, &report);
    }

    fn round(&mut self, seconds: u64) -> Option<RebalanceProgress> {
        let mut health = self.health();
        health.led_for = Duration::from_secs(seconds);
        let backlog = CopyBacklog::new(&self.catalog, &health);
        self.tracker.record(&backlog);
        self.tracker.progress()
    }

    /// Runs a round, and returns the copied MiB, the remaining MiB and the remaining seconds.
    fn shown(&mut self, seconds: u64) -> (u64, u64, Option<u64>) {
        let it = self.round(seconds).unwrap();
        let (copied, remaining) = (it.copied_bytes / MIB, it.remaining_bytes / MIB);
        (copied, remaining, it.remaining_seconds)
    }

    /// Returns the estimated MiB and seconds of moves, of which the cluster runs up to `moves` at once.
    fn estimate(&self, steps: Vec<PlannedMove>, moves: usize) -> (u64, u64) {
        let limits = PlannerLimits {
            moves,
            ..rate_limits()
        };
        self.estimate_with(&PlanSteps::of_moves(steps), limits)
    }

    fn estimate_with(&self, steps: &PlanSteps, limits: PlannerLimits) -> (u64, u64) {
        let estimate = planner::estimate(&self.catalog, steps, &self.health().weights, 0, limits);
        (estimate.bytes / MIB, estimate.seconds)
    }

    /// Returns the two groups that have the same preferred leader.
    fn groups_with_one_leader(&self) -> [u32; 2] {
        let leader = |id: u32| self.catalog.group(GroupId(id)).unwrap().preferred_leader();
        let mut pairs = (1..=4).flat_map(|b| (1..b).map(move |a| [a, b]));
        pairs.find(|[a, b]| leader(*a) == leader(*b)).unwrap()
    }
}

/// Returns limits under which a node sends one vnode per second, in a move or in a snapshot.
fn rate_limits() -> PlannerLimits {
    PlannerLimits {
        move_bytes_per_second: 10 * MIB,
        snapshot_bytes_per_second: 2 * MIB,
        ..PlannerLimits::default()
    }
}

#[test]
fn the_remaining_time_follows_the_observed_rate() {
    let mut cluster = CopyingCluster::new();
    assert_eq!(cluster.round(99), None);
    let (epoch, moves) = (cluster.catalog.epoch(), vec![cluster.step(1, 2, 6)]);
    cluster.apply(Command::Plan(Plan { epoch, moves }));
    let change = cluster.begin_move();
    assert_eq!(cluster.shown(100), (0, 60, None));
    cluster.report(change, (1, false), 20);
    assert_eq!(cluster.shown(110), (20, 40, Some(20)));
    assert_eq!(cluster.shown(120), (20, 40, Some(40)));
    assert_eq!(cluster.shown(140), (20, 40, None));
    let copies = cluster.round(140).unwrap().copies;
    assert_eq!(copies[0].change, change);
    assert_eq!(copies[0].remaining_bytes, 20 * MIB);
    cluster.apply(Command::StepMove(change, MoveStep::Flip));
    cluster.apply(Command::StepMove(change, MoveStep::End));
    assert_eq!(cluster.shown(160), (40, 20, Some(20)));
}

#[test]
fn only_a_resumed_copy_keeps_the_bytes_of_its_earlier_sender() {
    let mut cluster = CopyingCluster::new();
    let change = cluster.begin_move();
    cluster.round(100);
    for (sender, mib, copied) in [
        ((1, false), 10, 10),
        ((2, true), 5, 15),
        ((1, false), 12, 15),
        ((2, true), 6, 16),
        ((3, false), 1, 1),
    ] {
        cluster.report(change, sender, mib);
        assert_eq!(cluster.shown(100), (copied, 40 - copied, None));
    }
    cluster.apply(Command::StepMove(change, MoveStep::Again));
    assert_eq!(cluster.shown(100), (0, 40, None));
}

#[test]
fn a_drain_counts_each_replica_once() {
    let mut cluster = CopyingCluster::new();
    cluster.apply(Command::ChangeNode(NodeId(3), NodeChange::Drain));
    assert_eq!(cluster.shown(100), (0, 128, None));
    let (group, from, to) = (GroupId(1), Some(NodeId(3)), Some(NodeId(4)));
    cluster.apply(Command::ChangeReplicas(ChangeReplicas { group, to, from }));
    assert_eq!(cluster.shown(100), (0, 128, None));
    let number = cluster.catalog.pending().replicas[&group].number;
    cluster.report(number, (1, false), 8);
    assert_eq!(cluster.shown(104), (8, 120, Some(60)));
    cluster.apply(Command::EndReplicas(ChangeId { group, number }));
    let size = 2 * cluster.step(1, 2, 64).vnodes.len() as u64;
    let (copied, remaining, _) = cluster.shown(105);
    assert_eq!((copied, remaining), (size, 128 - size));
}

#[test]
fn a_split_counts_compressed_keys_at_their_uncompressed_size() {
    let mut cluster = CopyingCluster::new();
    let (vnode, owner) = cluster.catalog.cluster_map().unwrap().locate(b"/d/a");
    let (start, group) = (b"/d/m".to_vec(), GroupId(owner.0 % 4 + 1));
    cluster.apply(Command::Split(SplitCommand::SetTarget(SplitTarget {
        prefix: b"/d/".to_vec(),
        mode: SplitMode::Manual,
        ranges: vec![SplitRange { start, group }],
        is_automatic: false,
    })));
    let sample = |key: &'static str| KeySample {
        key: key.into(),
        weight: (40 * MIB) as f32,
        ..KeySample::default()
    };
    let directory = DirectorySamples {
        prefix: "/d/".into(),
        sizes: vec![sample("/d/a"), sample("/d/z")],
        ..DirectorySamples::default()
    };
    let samples = GroupSamples {
        group: owner.0,
        directories: vec![directory],
        ..GroupSamples::default()
    };
    let mut load = Load::default();
    load.vnodes.push(api::VnodeLoad {
        vnode: vnode.0.into(),
        bytes: 8 * MIB,
        ..api::VnodeLoad::default()
    });
    let (catalog, now) = (&cluster.catalog, Duration::from_secs(100));
    let (mut work, mut health) = (LoadTracker::default(), cluster.health());
    work.copies.costs = cluster.tracker.costs.clone();
    work.take(NodeId(1), &load, now);
    work.splits.take(catalog, &[samples], now);
    let map = catalog.cluster_map().unwrap();
    work.add_load(&mut health, (catalog, &map), PlannerLimits::default(), now);
    health.led_for = now;
    let backlog = CopyBacklog::new(catalog, &health);
    work.copies.record(&backlog);
    assert_eq!(work.copies.progress().unwrap().remaining_bytes, 40 * MIB);
}

#[test]
fn progress_requires_the_sizes_of_all_groups() {
    for (seconds, is_shown) in [(10, false), (11, true)] {
        let mut cluster = CopyingCluster::new();
        cluster.begin_move();
        assert_eq!(cluster.round(seconds).is_some(), is_shown);
    }
}

#[test]
fn a_plan_counts_uncompressed_bytes_at_the_observed_rate() {
    let mut cluster = CopyingCluster::new();
    let steps = vec![cluster.step(3, 4, 5)];
    assert_eq!(cluster.estimate(steps.clone(), 1), (50, 1 + 5));
    cluster.round(99);
    let change = cluster.begin_move();
    cluster.round(100);
    cluster.apply(Command::StepMove(change, MoveStep::Flip));
    assert_eq!(cluster.shown(120), (40, 0, None));
    cluster.apply(Command::StepMove(change, MoveStep::End));
    assert_eq!(cluster.round(121), None);
    assert_eq!(cluster.estimate(steps, 1), (50, 1 + 25));
}

#[test]
fn a_copy_that_began_under_an_earlier_leader_yields_no_rate() {
    let mut cluster = CopyingCluster::new();
    let change = cluster.begin_move();
    cluster.round(0);
    cluster.apply(Command::StepMove(change, MoveStep::Flip));
    assert_eq!(cluster.shown(20), (40, 0, None));
    assert_eq!(
        cluster.estimate(vec![cluster.step(3, 4, 5)], 1),
        (50, 1 + 5)
    );
}

#[test]
fn only_moves_between_different_groups_overlap() {
    let cluster = CopyingCluster::new();
    for (to, moves, seconds) in [(4, 1, 12), (4, usize::MAX, 6), (2, usize::MAX, 12)] {
        let steps = vec![cluster.step(1, 2, 5), cluster.step(3, to, 5)];
        assert_eq!(cluster.estimate(steps, moves), (100, seconds));
    }
}

#[test]
fn moves_share_the_slots_and_the_rate_limit_of_their_nodes() {
    let cluster = CopyingCluster::new();
    let [a, b] = cluster.groups_with_one_leader();
    let others = Vec::from_iter((1..=4).filter(|it| ![a, b].contains(it)));
    let one_sender = vec![cluster.step(a, others[0], 5), cluster.step(b, others[1], 5)];
    assert_eq!(cluster.estimate(one_sender, usize::MAX), (100, 10));
    let two_senders = vec![cluster.step(others[0], a, 5), cluster.step(others[1], b, 5)];
    let steps = PlanSteps::of_moves(two_senders);
    for (moves_per_node, seconds) in [(1, 12), (2, 6)] {
        let limits = PlannerLimits {
            moves_per_node,
            ..rate_limits()
        };
        assert_eq!(cluster.estimate_with(&steps, limits), (100, seconds));
    }
}

#[test]
fn replica_copies_overlap_unless_they_share_a_node() {
    let mut cluster = CopyingCluster::new();
    join(&mut cluster.catalog, 5, 5);
    let [a, b] = cluster.groups_with_one_leader();
    let other = (1..=4).find(|it| ![a, b].contains(it)).unwrap();
    let seconds = |copies: &[(u32, u32)], replica_changes| {
        let replicas = copies.iter().map(|&(group, to)| ChangeReplicas {
            group: GroupId(group),
            to: Some(NodeId(to)),
            from: None,
        });
        let steps = PlanSteps {
            replicas: replicas.collect(),
            ..PlanSteps::default()
        };
        cluster
            .estimate_with(
                &steps,
                PlannerLimits {
                    replica_changes,
                    ..rate_limits()
                },
            )
            .1
    };
    let alone = |group| seconds(&[(group, 4)], usize::MAX);
    let sequential = alone(a) + alone(other);
    assert_eq!(
        seconds(&[(a, 4), (other, 5)], usize::MAX),
        alone(a).max(alone(other))
    );
    assert_eq!(seconds(&[(a, 4), (other, 5)], 1), sequential);
    assert_eq!(seconds(&[(a, 4), (other, 4)], usize::MAX), sequential);
    assert_eq!(seconds(&[(a, 4), (b, 5)], usize::MAX), alone(a) + alone(b));
}
