//! Tests the oracle's state with examples, and with random leader changes over a shared log.

use caucus_raft::Position;
use caucus_ring::Revision;
use proptest::prelude::*;

use crate::grants::{Block, EMPTY, Grants, Raise};
use crate::view::AppliedCeiling;

const STEP: u64 = 100_000;

fn applied(term: u64, ceiling: u64) -> AppliedCeiling {
    AppliedCeiling {
        at: Position { term, index: 1 },
        ceiling: Revision(ceiling),
    }
}

/// Returns the state of `term`, started at `ceiling` and raised by one step.
fn ready(term: u64, ceiling: u64) -> Grants {
    let mut grants = Grants::default();
    assert!(grants.confirmed(term, || applied(term, ceiling)));
    let raise = grants.raise(0).unwrap();
    let to = ceiling.max(EMPTY) + STEP;
    assert_eq!(raise, Raise { term, to });
    grants.raised(raise);
    grants
}

#[test]
fn the_first_revision_is_two() {
    let mut grants = Grants::default();
    assert_eq!(grants.grant(1), None, "nothing is confirmed");
    assert_eq!(grants.last_granted(), None);
    let mut grants = ready(1, 0);
    assert_eq!(grants.last_granted(), Some(EMPTY));
    assert_eq!(grants.grant(3), Some(Block { first: 2, count: 3 }));
    assert_eq!(grants.grant(1), Some(Block { first: 5, count: 1 }));
    assert_eq!(grants.last_granted(), Some(5));
}

#[test]
fn a_new_term_grants_nothing_below_the_ceiling_it_found() {
    let mut grants = Grants::default();
    assert!(grants.confirmed(2, || applied(2, 500)));
    assert_eq!(
        grants.grant(1),
        None,
        "the term's own raise is not applied yet"
    );
    assert_eq!(grants.last_granted(), Some(500));
    let raise = grants.raise(1).unwrap();
    assert_eq!(grants.raise(1), None, "only one raise is in flight");
    grants.raised(raise);
    let first = 501;
    assert_eq!(grants.grant(1), Some(Block { first, count: 1 }));
}

#[test]
fn fast_path_is_closed_while_a_raise_is_needed() {
    assert!(!Grants::default().has_headroom(0));
    let mut grants = ready(1, 0);
    assert!(grants.has_headroom(1) && !grants.has_headroom(2));
    grants.grant(STEP as u32 / 2 + 1);
    assert!(!grants.has_headroom(1), "a raise is due");
    let raise = grants.raise(3 * STEP).unwrap();
    grants.raised(raise);
    assert!(!grants.has_headroom(1), "waiting requests have priority");
    assert_eq!(grants.raise(0), None);
    assert!(grants.has_headroom(1));
}

#[test]
fn re_election_resets_the_state() {
    let mut grants = ready(1, 0);
    grants.grant(10);
    // The leader was deposed and re-elected. In between, another term granted revisions under its own ceiling.
    assert!(grants.confirmed(3, || applied(3, 900_000)));
    assert_eq!(grants.grant(1), None);
    assert_eq!(grants.last_granted(), Some(900_000));
}

#[test]
fn ceiling_is_read_once_per_term() {
    let mut grants = ready(1, 0);
    assert!(grants.confirmed(1, || panic!("the ceiling was read again")));
    assert!(grants.grant(1).is_some());
}

#[test]
fn ceiling_from_a_later_term_allows_no_grants() {
    let mut grants = ready(1, 0);
    assert!(!grants.confirmed(2, || applied(3, 900_000)));
    assert_eq!(grants.last_granted(), None);
    assert_eq!(grants.grant(1), None);
    assert_eq!(grants.raise(1), None);
}

#[test]
fn the_limit_rises_only_by_a_raise_of_its_own_term() {
    let mut grants = Grants::default();
    assert!(grants.confirmed(2, || applied(2, 0)));
    let old = Raise {
        term: 1,
        to: EMPTY + STEP,
    };
    grants.raised(old);
    grants.raise_failed(old);
    assert_eq!(grants.grant(1), None);
    let raise = grants.raise(1).unwrap();
    grants.raise_failed(raise);
    assert_eq!(grants.grant(1), None);
    assert_eq!(grants.raise(1), Some(raise), "the raise is retried");
}

#[test]
fn the_ceiling_rises_before_it_is_reached() {
    let mut grants = ready(1, 0);
    assert_eq!(grants.raise(0), None);
    grants.grant(STEP as u32 / 2);
    assert_eq!(grants.raise(0), None, "half a step is left");
    grants.grant(1);
    let raise = grants.raise(0).unwrap();
    assert_eq!(raise.to, EMPTY + STEP / 2 + 1 + STEP);
    // Many revisions are granted during the raise, so the next step is larger.
    grants.grant(40_000);
    grants.raised(raise);
    let raise = grants.raise(STEP).unwrap();
    assert_eq!(raise.to, EMPTY + STEP / 2 + 1 + 40_000 + 400_000);
}

#[test]
fn a_block_larger_than_a_step_is_granted_whole() {
    let mut grants = ready(1, 0);
    let count = 3 * STEP as u32;
    assert_eq!(grants.grant(count), None);
    let raise = grants.raise(count.into()).unwrap();
    grants.raised(raise);
    assert_eq!(grants.grant(count), Some(Block { first: 2, count }));
}

#[test]
fn revisions_do_not_overflow() {
    let mut grants = Grants::default();
    assert!(grants.confirmed(1, || applied(1, u64::MAX - 1)));
    let raise = grants.raise(2).unwrap();
    assert_eq!(raise.to, u64::MAX);
    grants.raised(raise);
    assert_eq!(grants.grant(2), None);
    let first = u64::MAX;
    assert_eq!(grants.grant(1), Some(Block { first, count: 1 }));
    assert_eq!(grants.raise(1), None);
}

const REPLICAS: usize = 3;

#[derive(Debug, Clone)]
enum GrantsEvent {
    /// The leader confirms its leadership for a new request.
    Confirm { count: u32 },
    /// A replica serves the request that it has confirmed, after an arbitrary delay.
    Answer { replica: usize },
    /// A raise of the current term is committed.
    Commit,
    /// A replica learns that its raise was applied, or that the outcome is unknown.
    Learn { replica: usize, known: bool },
    /// A replica applies all committed entries.
    Apply { replica: usize },
    /// A new term starts. In-flight raises are either in the new leader's log or lost.
    Elect { replica: usize, kept: bool },
    /// A process restarts.
    Restart { replica: usize },
}

fn event() -> impl Strategy<Value = GrantsEvent> {
    let replica = 0..REPLICAS;
    let count = prop_oneof![1_u32..50, 40_000_u32..150_000];
    prop_oneof![
        4 => count.prop_map(|count| GrantsEvent::Confirm { count }),
        4 => replica.clone().prop_map(|replica| GrantsEvent::Answer { replica }),
        3 => Just(GrantsEvent::Commit),
        3 => (replica.clone(), any::<bool>()).prop_map(|(replica, known)| GrantsEvent::Learn { replica, known }),
        2 => replica.clone().prop_map(|replica| GrantsEvent::Apply { replica }),
        1 => (replica.clone(), any::<bool>()).prop_map(|(replica, kept)| GrantsEvent::Elect { replica, kept }),
        1 => replica.prop_map(|replica| GrantsEvent::Restart { replica }),
    ]
}

#[derive(Default)]
struct GrantsReplica {
    grants: Grants,
    applied: Option<(u64, u64)>,
    /// The term, time and count of the confirmed request that has not been served yet.
    confirmed: Option<(u64, usize, u32)>,
    raise: Option<(Raise, bool)>,
}

/// A response: the times of confirmation and response, and the first and last revision.
#[derive(Debug, Clone, Copy)]
struct GrantRecord {
    confirmed: usize,
    at: usize,
    first: u64,
    last: u64,
}

struct GrantsModel {
    replicas: [GrantsReplica; REPLICAS],
    term: u64,
    leader: usize,
    ceiling: u64,
    now: usize,
    blocks: Vec<GrantRecord>,
    lasts: Vec<GrantRecord>,
}

impl GrantsModel {
    fn new() -> GrantsModel {
        GrantsModel {
            replicas: Default::default(),
            term: 1,
            leader: 0,
            ceiling: 0,
            now: 0,
            blocks: Vec::new(),
            lasts: Vec::new(),
        }
    }

    fn step(&mut self, event: &GrantsEvent) {
        self.now += 1;
        match *event {
            GrantsEvent::Confirm { count } => {
                let (committed, leader) = (self.committed(), &mut self.replicas[self.leader]);
                leader.applied = Some(committed);
                leader.confirmed = Some((self.term, self.now, count));
            }
            GrantsEvent::Answer { replica } => self.respond(replica),
            GrantsEvent::Commit => self.commit(|raise, term| raise.term == term),
            GrantsEvent::Learn { replica, known } => {
                let replica = &mut self.replicas[replica];
                match replica.raise.take() {
                    Some((raise, true)) if known => replica.grants.raised(raise),
                    Some((raise, _)) => replica.grants.raise_failed(raise),
                    None => {}
                }
            }
            GrantsEvent::Apply { replica } => {
                self.replicas[replica].applied = Some(self.committed())
            }
            GrantsEvent::Elect { replica, kept } => {
                self.commit(|raise, term| kept && raise.term == term);
                (self.leader, self.term) = (replica, self.term + 1);
            }
            GrantsEvent::Restart { replica } => {
                self.replicas[replica] = GrantsReplica::default();
                if self.leader == replica {
                    self.term += 1;
                }
            }
        }
    }

    /// Returns the committed term and ceiling. The log includes at least the current term's blank entry.
    fn committed(&self) -> (u64, u64) {
        (self.term, self.ceiling)
    }

    fn commit(&mut self, which: impl Fn(&Raise, u64) -> bool) {
        for replica in &mut self.replicas {
            if let Some((raise, committed)) = &mut replica.raise
                && which(raise, self.term)
            {
                *committed = true;
                self.ceiling = self.ceiling.max(raise.to);
            }
        }
    }

    fn respond(&mut self, replica: usize) {
        let replica = &mut self.replicas[replica];
        let (Some((term, confirmed, count)), Some((at, ceiling))) =
            (replica.confirmed.take(), replica.applied)
        else {
            return;
        };
        if !replica.grants.confirmed(term, || applied(at, ceiling)) {
            return;
        }
        let answered = |first, last| GrantRecord {
            confirmed,
            at: self.now,
            first,
            last,
        };
        if let Some(last) = replica.grants.last_granted() {
            self.lasts.push(answered(last, last));
        }
        let missing = match replica.grants.grant(count) {
            Some(block) => {
                let last = block.first + u64::from(block.count) - 1;
                self.blocks.push(answered(block.first, last));
                0
            }
            None => count,
        };
        // A new raise replaces an older term's raise whose outcome never arrived.
        if let Some(raise) = replica.grants.raise(missing.into()) {
            replica.raise = Some((raise, false));
        }
    }

    fn check(&self) {
        for (index, one) in self.blocks.iter().enumerate() {
            for other in &self.blocks[index + 1..] {
                let apart = one.last < other.first || other.last < one.first;
                assert!(apart, "granted twice: {one:?} {other:?}");
                if one.at < other.confirmed {
                    assert!(
                        one.last < other.first,
                        "revisions decreased: {one:?} {other:?}"
                    );
                }
            }
        }
        for last in &self.lasts {
            for block in &self.blocks {
                if block.at < last.confirmed {
                    assert!(
                        block.last <= last.last,
                        "the last granted revision misses an earlier grant: {block:?} {last:?}"
                    );
                }
                if last.at < block.confirmed {
                    assert!(
                        block.first > last.last,
                        "a later grant is not above the last granted revision: {block:?} {last:?}"
                    );
                }
            }
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..ProptestConfig::with_cases(2_000)
    })]

    #[test]
    fn leader_changes_grant_nothing_twice(events in prop::collection::vec(event(), 1..120)) {
        let mut world = GrantsModel::new();
        for event in &events {
            world.step(event);
        }
        world.check();
    }
}
