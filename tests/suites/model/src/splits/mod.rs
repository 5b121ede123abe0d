//! Model `splits`: the split of a directory. One vnode has a lease and three keys, which three groups exchange in two
//! consecutive moves. Meanwhile, routers send a put and a transaction, retry both, and list the directory. Each attempt
//! may use any cluster map that has ever existed.
//!
//! A set of keys is a bit mask in which the lease counts as the smallest key. A move copies its content in one pass and
//! never fails, because model `moves` covers passes, rollbacks and leader changes. A write receives its revision and is
//! applied in one step, because model `store` covers writes in flight.

mod cases;
mod listing;
mod moving;
mod writes;

pub(crate) use cases::cases;

use crate::checker::TransitionSystem;
use listing::SplitListing;
use moving::{RangeMove, RangeMovePhase};
use writes::SplitAttempt;

const GROUPS: usize = 3;
const MOVES: usize = 2;

const LEASE: u8 = 1;
const A: u8 = 2;
const B: u8 = 4;
const C: u8 = 8;
const DIRECTORY: u8 = A | B | C;
const VNODE: u8 = LEASE | DIRECTORY;

/// The requests. A set of requests is a bit mask.
const PUT: usize = 0;
const TXN: usize = 1;
/// The bit of the write that created a key before the first step.
const CREATED: u8 = 4;

const TWO_OWNERS: &str = "two groups own a key";
const TWO_HOMES: &str = "two groups own the lease";
const LOST_KEY: &str = "an owner has lost a key or the lease";
const LOST_WRITE: &str = "an owner lacks a committed write";
const APPLIED_TWICE: &str = "a request is applied twice";
const MISSING_KEY: &str = "a listing misses a key";
const NO_SNAPSHOT: &str = "a listing is not a snapshot";
const STUCK: &str = "a move never completes";

/// The prepared transactions for which a freeze waits.
#[derive(Clone, Copy, Debug)]
enum FreezeScope {
    Nothing,
    MovingRanges,
    WholeVnode,
}

/// The scenario and the protocol variants.
#[derive(Clone, Copy, Debug)]
struct SplitModel {
    moves: [RangeMove; MOVES],
    /// The keys that each request writes.
    requests: [u8; 2],
    /// Whether the coordinator of a prepared transaction ever decides.
    decides: bool,
    /// Whether a group serves a listing only if it owns every named range, rather than any part of the vnode.
    checks_ranges: bool,
    /// Whether a listing that spans groups reads all of them at one revision.
    lists_at_revision: bool,
    /// Whether a range move copies the vnode's request IDs.
    copies_requests: bool,
    freeze_waits_for: FreezeScope,
    /// Whether a vnode move omits the ranges of other groups.
    omits_foreign_ranges: bool,
    /// Whether a range move omits the lease.
    omits_lease: bool,
    /// Whether Adopt clears only the moving ranges, rather than the vnode.
    adopt_clears_ranges: bool,
    /// Whether LetGo clears only the moving ranges, rather than the vnode.
    let_go_clears_ranges: bool,
}

/// For the lease and each key, the set of writes in its history. An absent key has none.
type WriteSets = [u8; 4];

#[derive(Clone, Copy, Debug, Default, Hash)]
struct SplitGroup {
    /// The keys that the group serves, which excludes frozen and arriving keys.
    owned: u8,
    histories: WriteSets,
    /// The keys that a prepared transaction has locked.
    locked: u8,
    /// The requests whose outcomes the group has recorded.
    executed: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct State {
    /// The keys of each group in the cluster map of each epoch. The catalog has the map of `epoch`.
    maps: [[u8; GROUPS]; MOVES + 1],
    epoch: usize,
    /// The number of completed moves, and the progress of the next one.
    moved: usize,
    phase: RangeMovePhase,
    groups: [SplitGroup; GROUPS],
    /// The last granted revision, and the commit revision of each request or 0.
    revision: u8,
    commits: [u8; 2],
    attempts: u8,
    attempt: SplitAttempt,
    listing: SplitListing,
    violation: Option<&'static str>,
}

#[derive(Debug)]
#[expect(dead_code, reason = "the fields appear in traces")]
enum Action {
    Move(RangeMovePhase),
    Write { request: usize, group: usize },
    Prepare { epoch: usize },
    Settle,
    Commit,
    Abort,
    BeginListing { epoch: usize },
    List { group: usize },
}

/// Returns the index in [`WriteSets`] of each key in a set.
fn indexes(keys: u8) -> impl Iterator<Item = usize> {
    (0..4).filter(move |index| keys & (1 << index) != 0)
}

impl SplitGroup {
    fn owns(&self, keys: u8) -> bool {
        self.owned & keys == keys
    }
}

impl State {
    /// Returns the group to which a cluster map assigns the smallest of some keys.
    fn home(&self, epoch: usize, keys: u8) -> usize {
        let smallest = 1 << keys.trailing_zeros();
        let home = self.maps[epoch].iter().position(|of| of & smallest != 0);
        home.expect("a map assigns every key")
    }

    /// Returns the requests that have committed at or below a revision.
    fn committed(&self, revision: u8) -> u8 {
        let bit =
            |request: usize| u8::from((1..=revision).contains(&self.commits[request])) << request;
        bit(PUT) | bit(TXN)
    }
}

impl SplitModel {
    /// Returns the histories that a single group would have at a revision.
    fn expected(&self, s: &State, revision: u8) -> WriteSets {
        let mut histories = [CREATED; 4];
        for (request, keys) in self.requests.into_iter().enumerate() {
            for index in indexes(keys) {
                histories[index] |= s.committed(revision) & (1 << request);
            }
        }
        histories
    }
}

impl TransitionSystem for SplitModel {
    type State = State;
    type Action = Action;

    fn init(&self) -> State {
        let mut s = State::default();
        s.maps[0][0] = VNODE;
        s.groups[0].owned = VNODE;
        s.groups[0].histories = [CREATED; 4];
        s
    }

    fn next(&self, s: &State, out: &mut Vec<(Action, State)>) {
        self.move_step(s, out);
        self.write_steps(s, out);
        self.listing_steps(s, out);
    }

    fn violation(&self, s: &State) -> Option<&'static str> {
        let expected = self.expected(s, s.revision);
        let mut owned = 0;
        for group in &s.groups {
            match owned & group.owned {
                0 => owned |= group.owned,
                LEASE => return Some(TWO_HOMES),
                _ => return Some(TWO_OWNERS),
            }
        }
        for group in &s.groups {
            for index in indexes(group.owned & !group.locked) {
                match group.histories[index] {
                    0 => return Some(LOST_KEY),
                    history if history != expected[index] => return Some(LOST_WRITE),
                    _ => {}
                }
            }
        }
        s.violation
    }

    fn terminal(&self, s: &State) -> Option<&'static str> {
        let owned = s.groups.map(|group| group.owned);
        (s.moved < MOVES || owned != s.maps[s.epoch]).then_some(STUCK)
    }
}
