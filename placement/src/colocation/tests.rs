//! Tests colocation against a real catalog.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use caucus_api::placement::Contention;
use caucus_ring::{GroupId, PlannedMove, Ring, Vnode, VnodeSet};

use super::{ColocationInputs, ColocationTracker};
use crate::catalog::{Catalog, Command};
use crate::planner::tests::{complete_move, serving};
use crate::planner::{PlannerLimits, VnodeLoad, Weights, balance};
use crate::scheduler::tests::healthy;
use crate::scheduler::{Constraints, Decision, WaitReason, admit};

const VNODES: u32 = 256;

struct ColocationFixture {
    catalog: Catalog,
    tracker: ColocationTracker,
    limits: PlannerLimits,
    unready: BTreeSet<GroupId>,
    loads: BTreeMap<Vnode, VnodeLoad>,
    now: Duration,
    decisions: Vec<Decision>,
}

impl ColocationFixture {
    /// Returns a cluster, and one vnode of each of its four groups.
    fn new() -> (ColocationFixture, [Vnode; 4]) {
        let catalog = serving(VNODES, 4);
        let first = |group| catalog.owners().iter().position(|it| it.0 == group);
        let vnodes = [1, 2, 3, 4].map(|group| Vnode(first(group).unwrap() as u16));
        let fixture = ColocationFixture {
            catalog,
            tracker: ColocationTracker::default(),
            limits: PlannerLimits::default(),
            unready: BTreeSet::new(),
            loads: BTreeMap::new(),
            now: Duration::ZERO,
            decisions: Vec::new(),
        };
        (fixture, vnodes)
    }

    /// Reports the conflicts every second, completes each move at once, and returns the number of moved vnodes.
    fn run(&mut self, seconds: u32, report: &[Contention]) -> usize {
        let mut moved = 0;
        for _ in 0..seconds {
            self.now += Duration::from_secs(1);
            self.tracker.record(report, self.now);
            let inputs = ColocationInputs {
                catalog: &self.catalog,
                linked: &self.loads.keys().copied().collect(),
                cost: &|_| 0,
                waiters_min: self.limits.colocate_waiters,
                load: &|vnode| self.loads.get(&vnode).copied().unwrap_or_default(),
            };
            let proposals = self.tracker.propose(&inputs, self.now);
            let mut health = healthy(&self.catalog, &Weights::default());
            health.without_quorum = self.unready.clone();
            self.decisions = admit(
                proposals,
                &Constraints::new(&self.catalog, &health, self.limits),
            );
            if let Some(command @ Command::BeginMove(planned)) =
                self.decisions.iter().find_map(Decision::command)
            {
                moved += planned.vnodes.len();
                complete_move(&mut self.catalog, command.clone());
            }
        }
        moved
    }

    fn owner(&self, vnode: Vnode) -> GroupId {
        self.catalog.owners()[usize::from(vnode.0)]
    }

    fn set_load(&mut self, vnodes: &[Vnode], bytes: u64, writes: f64) {
        let load = VnodeLoad {
            bytes,
            writes,
            reads: 0.0,
        };
        self.loads.extend(vnodes.iter().map(|vnode| (*vnode, load)));
    }

    fn assert_blocked(&mut self, report: &[Contention], why: &str) {
        assert_eq!(self.run(10, report), 0, "{why}");
        let blockers = self.tracker.blockers();
        assert!(
            matches!(blockers, [only] if only.why.contains(why)),
            "{blockers:?}"
        );
        assert_eq!((self.run(4, &[]), self.tracker.blockers().len()), (0, 0));
    }
}

fn conflicts(vnodes: [Vnode; 2], conflicts: u32, waiters: u32) -> Contention {
    Contention {
        vnodes: vnodes.map(|vnode| vnode.0.into()).into(),
        conflicts,
        wait_ms: 1000 * waiters,
    }
}

fn hot(vnodes: [Vnode; 2]) -> Contention {
    conflicts(vnodes, 100, 50)
}

#[test]
fn connected_vnodes_move_once_to_the_group_with_the_most_data() {
    let (mut fixture, all @ [a, b, c, d]) = ColocationFixture::new();
    fixture.set_load(&[c], 8 << 30, 0.0);
    // No pair reaches the thresholds alone.
    let report = [[a, b], [c, d], [b, d]].map(|pair| conflicts(pair, 7, 3));
    assert_eq!(fixture.run(60, &report), 3);
    assert_eq!(all.map(|vnode| fixture.owner(vnode)), [GroupId(3); 4]);
}

#[test]
fn independent_sets_stay_apart_and_overlapping_sets_merge() {
    let (mut fixture, all @ [a, b, c, d]) = ColocationFixture::new();
    assert_eq!(fixture.run(10, &[hot([a, b]), hot([c, d])]), 2);
    assert_ne!(fixture.owner(a), fixture.owner(c));
    fixture.run(10, &[]);
    assert_eq!(fixture.run(10, &[hot([b, c])]), 2);
    assert_eq!(all.map(|vnode| fixture.owner(vnode)), [fixture.owner(a); 4]);
}

#[test]
fn brief_light_or_invalid_contention_moves_nothing() {
    let (mut fixture, [a, b, ..]) = ColocationFixture::new();
    for (seconds, report) in [
        (2, conflicts([a, b], 1000, 1000)),
        (60, conflicts([a, b], 1000, 7)),
        (60, conflicts([a, b], 19, 1000)),
        (60, hot([a, Vnode(VNODES as u16)])),
        (60, Contention::default()),
    ] {
        assert_eq!(fixture.run(seconds, &[report]) + fixture.run(5, &[]), 0);
    }
    fixture.limits.colocate_waiters = 0;
    assert_eq!(fixture.run(60, &[hot([a, b])]), 0);
}

#[test]
fn obstacles_are_explained() {
    let (mut fixture, [a, b, ..]) = ColocationFixture::new();
    let star = Vec::from_iter((1..=64).map(|other| hot([Vnode(0), Vnode(other)])));
    fixture.assert_blocked(&star, "at most 64 vnodes");
    fixture.set_load(&[a, b], 2 << 30, 0.0);
    fixture.assert_blocked(&[hot([a, b])], "2048 MiB");
    fixture.set_load(&[a, b], 0, 5000.0);
    fixture.assert_blocked(&[hot([a, b])], "other writes");
    fixture.loads.clear();
    fixture.limits.is_auto = false;
    assert_eq!(fixture.run(10, &[hot([a, b])]), 0);
    assert_eq!(
        fixture.decisions[0].wait_reason,
        Some(WaitReason::AutoDisabled)
    );
}

#[test]
fn move_waits_a_minute_for_a_group_without_a_quorum() {
    for (outage_s, moved) in [(30, 1), (90, 0)] {
        let (mut fixture, [a, b, ..]) = ColocationFixture::new();
        fixture.unready.insert(GroupId(2));
        assert_eq!(
            fixture.run(5, &[hot([a, b])]) + fixture.run(outage_s, &[]),
            0
        );
        fixture.unready.clear();
        assert_eq!(fixture.run(5, &[]), moved);
    }
}

#[test]
fn manual_move_is_not_reverted_without_contention() {
    let (mut fixture, [a, b, ..]) = ColocationFixture::new();
    assert_eq!(fixture.run(5, &[hot([a, b])]) + fixture.run(5, &[]), 1);
    let (from, to, vnodes) = (fixture.owner(a), GroupId(4), VnodeSet::single(a));
    complete_move(
        &mut fixture.catalog,
        Command::BeginMove(PlannedMove { from, to, vnodes }),
    );
    assert_eq!(fixture.run(60, &[]), 0);
}

#[test]
fn rebalancing_keeps_a_set_together_until_it_is_idle() {
    let (mut fixture, all @ [a, b, c, d]) = ColocationFixture::new();
    fixture.run(10, &[[a, b], [b, c], [c, d]].map(hot));
    fixture.set_load(&all, 0, 2000.0);
    let weights = Weights::new(&Ring::new(VNODES).unwrap(), &fixture.loads, &[], 4);
    let separates = |fixture: &ColocationFixture| {
        let mut weights = weights.clone();
        weights.colocated = fixture.tracker.colocated();
        let moves = balance(&fixture.catalog, &weights);
        moves
            .iter()
            .any(|it| all.iter().any(|vnode| it.vnodes.contains(*vnode)))
    };
    fixture.run(3600, &[]);
    assert!(!separates(&fixture));
    fixture.loads.clear();
    fixture.run(600, &[]);
    assert!(separates(&fixture));
}
