//! Automatic splits and merges, from load reports to the catalog.

use std::collections::BTreeSet;
use std::time::Duration;

use caucus_api::placement::{DirectorySamples, GroupSamples, KeySample};
use caucus_ring::{GroupId, SplitMode};

use super::splits::{PREFIX, cluster, done, finish, owners, set, split_move, target};
use super::*;
use crate::planner::{PlannerLimits, Weights};
use crate::scheduler::tests::healthy;
use crate::scheduler::{Constraints, Decision, Health, Policy, WaitReason, admit, schedule};
use crate::split_tracker::{SplitConditions, SplitTracker};

/// A cluster whose only load is spread evenly over the keys `a` to `z` of one directory.
struct LoadedCluster {
    catalog: Catalog,
    tracker: SplitTracker,
    seconds: u64,
    writes: f32,
    bytes: f32,
    /// The groups that have a leader.
    reporting: Vec<u32>,
    unready: BTreeSet<GroupId>,
    /// Whether moves complete.
    is_moving: bool,
}

impl LoadedCluster {
    fn new(writes: f32, bytes: f32) -> LoadedCluster {
        LoadedCluster {
            catalog: cluster(),
            tracker: SplitTracker::default(),
            seconds: 0,
            writes,
            bytes,
            reporting: vec![1, 2, 3, 4],
            unready: BTreeSet::new(),
            is_moving: true,
        }
    }

    fn report(&self, group: u32) -> GroupSamples {
        let map = self.catalog.cluster_map().unwrap();
        let keys = ('a'..='z').map(|name| format!("{PREFIX}{name}"));
        let keys: Vec<String> = keys
            .filter(|key| map.locate(key.as_bytes()).1 == GroupId(group))
            .collect();
        let samples = |all: f32| {
            let sample = |key: &String| KeySample {
                key: key.clone().into(),
                weight: all / 26.0,
                ..KeySample::default()
            };
            keys.iter().map(sample).collect()
        };
        let share = keys.len() as f32 / 26.0;
        GroupSamples {
            group,
            reads: 0.0,
            writes: self.writes * share,
            bytes: Some((self.bytes * share) as u64),
            directories: vec![DirectorySamples {
                prefix: PREFIX.into(),
                writes: samples(self.writes),
                sizes: samples(self.bytes),
                ..DirectorySamples::default()
            }],
        }
    }

    fn health(&self) -> Health {
        Health {
            unready: self.unready.clone(),
            ..healthy(&self.catalog, &Weights::default())
        }
    }

    fn decide(&mut self) -> Vec<Decision> {
        let (map, now) = (
            self.catalog.cluster_map().unwrap(),
            Duration::from_secs(self.seconds),
        );
        let conditions = SplitConditions {
            unready: &self.unready,
            colocated: &Default::default(),
        };
        let proposals = self.tracker.propose(&self.catalog, &map, conditions, now);
        admit(
            proposals,
            &Constraints::new(&self.catalog, &self.health(), PlannerLimits::default()),
        )
    }

    /// Runs for some time, and returns the number of targets that were set.
    fn run(&mut self, seconds: u64) -> usize {
        let mut targets = 0;
        for _ in 0..seconds / 10 {
            self.seconds += 10;
            let now = Duration::from_secs(self.seconds);
            let reports: Vec<_> = self
                .reporting
                .iter()
                .map(|group| self.report(*group))
                .collect();
            self.tracker.take(&self.catalog, &reports, now);
            while let Some(command) = self.decide().iter().find_map(Decision::command) {
                done(&mut self.catalog, command.clone());
                targets += 1;
            }
            if self.is_moving {
                finish(&mut self.catalog);
            }
        }
        targets
    }
}

#[test]
fn hot_directory_is_split_once_and_merged_after_ten_cold_minutes() {
    let mut cluster = LoadedCluster::new(1000.0, 0.0);
    assert_eq!((cluster.run(30), cluster.run(10)), (0, 1));
    assert_eq!(owners(&cluster.catalog)[2..], [3, 4]);
    assert_eq!(cluster.run(600), 0);
    cluster.writes = 100.0;
    assert_eq!(
        cluster.run(1200),
        0,
        "the load is between the two thresholds"
    );
    cluster.writes = 10.0;
    assert_eq!((cluster.run(590), cluster.run(60)), (0, 1));
    assert_eq!(cluster.catalog.splits().directories, []);
}

#[test]
fn large_directory_is_split_and_stays_split_while_idle() {
    assert_eq!(LoadedCluster::new(120.0, 200e6).run(300), 0);
    let mut cluster = LoadedCluster::new(0.0, 2e9);
    assert_eq!((cluster.run(40), cluster.run(1200)), (1, 0));
    assert_eq!(owners(&cluster.catalog)[2..], [3, 4]);
}

#[test]
fn large_directory_is_split_despite_moderate_traffic() {
    let mut cluster = LoadedCluster::new(100.0, 2e9);
    assert_eq!((cluster.run(40), cluster.run(1200)), (1, 0));
}

#[test]
fn short_burst_causes_no_split() {
    let mut cluster = LoadedCluster::new(2000.0, 0.0);
    assert_eq!(cluster.run(20), 0);
    cluster.writes = 0.0;
    assert_eq!(cluster.run(100), 0);
}

#[test]
fn group_without_a_leader_gets_no_range_and_prevents_a_merge_of_its_range() {
    let mut cluster = LoadedCluster::new(1000.0, 0.0);
    cluster.reporting = vec![1, 4];
    assert_eq!(cluster.run(100), 1);
    assert_eq!(owners(&cluster.catalog), [1, 1, 4, 4]);
    (cluster.reporting, cluster.writes) = (vec![1], 0.0);
    assert_eq!(cluster.run(1200), 0);
}

#[test]
fn group_without_disk_space_gets_no_range_and_delays_no_other() {
    let mut cluster = LoadedCluster::new(1000.0, 0.0);
    cluster.unready = [2, 3].map(GroupId).into();
    assert_eq!(cluster.run(100), 1);
    assert_eq!(owners(&cluster.catalog), [1, 1, 4, 4]);

    let mut catalog = super::splits::cluster();
    let ranges = [("h", 2), ("p", 4)];
    done(
        &mut catalog,
        set(target(PREFIX, SplitMode::Manual, &ranges)),
    );
    let next = split_move(&catalog, &cluster.health());
    let Some(Command::Split(SplitCommand::BeginMove { to, .. })) = next else {
        panic!("{next:?}");
    };
    assert_eq!(to, GroupId(4));
    let decisions = schedule(&catalog, &cluster.health(), PlannerLimits::default());
    let mut moves = decisions.iter();
    let first = moves.find(|it| it.proposal.policy == Policy::Ranges);
    assert_eq!(
        first.unwrap().wait_reason,
        Some(WaitReason::NoSpace(GroupId(2)))
    );
}

#[test]
fn planned_vnode_moves_do_not_delay_a_split() {
    let mut cluster = LoadedCluster::new(1000.0, 0.0);
    let map = cluster.catalog.cluster_map().unwrap();
    let (home, from) = map.locate(PREFIX.as_bytes());
    let mut others = map.ring().iter().filter(|it| *it != home);
    let vnodes = others
        .find(|it| map.owner(*it) == from)
        .into_iter()
        .collect();
    let to = GroupId(from.0 % 4 + 1);
    let moves = vec![caucus_ring::PlannedMove { from, to, vnodes }];
    let epoch = cluster.catalog.epoch();
    done(
        &mut cluster.catalog,
        Command::Plan(crate::catalog::Plan { epoch, moves }),
    );
    assert_eq!(cluster.run(40), 1);
}

#[test]
fn slow_split_keeps_its_target_and_starts_with_the_smallest_move() {
    let mut cluster = LoadedCluster::new(1000.0, 2e9);
    cluster.is_moving = false;
    assert_eq!((cluster.run(40), cluster.run(600)), (1, 0));
    let catalog = &cluster.catalog;
    let map = catalog.cluster_map().unwrap();
    let with_history = cluster.tracker.move_bytes(&map, |_, _| 20_000_000_000);
    let is_quarter = |bytes: &u64| bytes.abs_diff(5_000_000_000) < 1_000_000_000;
    assert!(!with_history.is_empty() && with_history.values().all(is_quarter));
    let mut bytes = cluster.tracker.move_bytes(&map, |_, _| 0);
    assert!(
        bytes
            .values()
            .all(|it| it.abs_diff(500_000_000) < 100_000_000)
    );
    let (&(_, (_, last)), smallest) = bytes.iter_mut().next_back().unwrap();
    *smallest = 1;
    let next = split_move(
        catalog,
        &Health {
            move_bytes: bytes,
            ..cluster.health()
        },
    );
    assert!(matches!(next, Some(Command::Split(SplitCommand::BeginMove { to, .. })) if to == last));
}

#[test]
fn hot_directory_replaces_an_unfinished_target() {
    let mut cluster = LoadedCluster::new(0.0, 0.0);
    cluster.is_moving = false;
    let ranges = [("y", 2)];
    done(
        &mut cluster.catalog,
        set(target(PREFIX, SplitMode::Auto, &ranges)),
    );
    cluster.writes = 1000.0;
    assert_eq!((cluster.run(40), cluster.run(100)), (1, 0));
}

#[test]
fn skew_that_remains_is_explained() {
    let pin = set(target(PREFIX, SplitMode::Pinned, &[]));
    let disable = Command::Split(SplitCommand::SetAuto(false));
    for (command, remedy) in [
        (pin, "caucus pin PREFIX --undo"),
        (disable, "caucus split --auto on"),
        (Command::Pause(true), "caucus rebalance resume"),
    ] {
        let mut cluster = LoadedCluster::new(1000.0, 0.0);
        done(&mut cluster.catalog, command);
        assert_eq!(cluster.run(100), 0);
        let decisions = cluster.decide();
        assert!(
            matches!(&decisions[..], [only] if only.is_skew()),
            "{decisions:?}"
        );
        let blocker = decisions[0].explain();
        assert_eq!(
            (&*blocker.what, &*blocker.remedy),
            ("the hot directory `/a/b/`", remedy)
        );
    }
}
