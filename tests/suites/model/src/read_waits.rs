//! Model `read_waits`: a read in a participant, while transactions keep locking its keys.
//!
//! Three transactions lock two keys, and commit or abort. Their clients receive the response at the decision, before the
//! participant applies it. A compaction may pass the read. The response must contain exactly the changes up to its
//! revision, including all that were acknowledged on arrival.
//!
//! Overtaking is bounded: only a listing of the latest state may wait for a later Prepare, and only for one that precedes
//! the end of its first wait. A snapshot read also stands for the resolution of a revision.

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const OVERTAKEN: &str = "the read waits for a later transaction";
const STALE: &str = "the read misses an acknowledged transaction";
const TORN: &str = "the response is not the state at its revision";
const COMPACTED: &str = "a read of the latest state needs compacted history";

/// The key that each transaction writes. A get reads key 0.
const KEYS: [u8; 3] = [0, 1, 0];

#[derive(Clone, Copy, Debug, PartialEq)]
enum WaitingReadKind {
    Get,
    Listing,
    Snapshot,
}

/// The revision that a read of the latest state pins after its first wait.
#[derive(Clone, Copy, Debug, PartialEq)]
enum PinRule {
    Highest,
    LowestFloor,
    HighestOnArrival,
}

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
struct ReadWaits {
    kind: WaitingReadKind,
    pin: PinRule,
    /// Whether a wait ignores the locks that were taken after it began.
    ignores_later_locks: bool,
    /// Whether the read waits for the locks that may commit at or below its pinned revision.
    waits_for_pin: bool,
    /// Whether the read omits the changes above its pinned revision.
    reads_at_pin: bool,
    /// Whether a compaction raises the pinned revision.
    follows_compaction: bool,
    /// Whether a compaction resolves its revision first.
    compaction_resolves: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct LockingTxn {
    /// The floor of the Prepare, while it holds its lock.
    floor: Option<u8>,
    revision: Option<u8>,
    has_ended: bool,
}

/// Sets of transactions are bit masks.
#[derive(Clone, Copy, Debug, Hash, PartialEq)]
struct WaitingRead {
    acknowledged: u8,
    /// The holders at the start of the current wait.
    earlier: u8,
    /// A revision that was granted before the arrival.
    granted: u8,
    pinned: Option<u8>,
}

#[derive(Clone, Copy, Debug, Default, Hash, PartialEq)]
struct ReadWaitState {
    txns: [LockingTxn; 3],
    granted: u8,
    highest: u8,
    compacted: u8,
    read: Option<WaitingRead>,
    /// The revision of the response, and the transactions that it shows.
    response: Option<(u8, u8)>,
    violation: Option<&'static str>,
}

impl ReadWaits {
    /// Returns the matching transactions that write a key of the read.
    fn select(&self, s: &ReadWaitState, matches: impl Fn(LockingTxn) -> bool) -> u8 {
        let is_read = |txn: usize| self.kind != WaitingReadKind::Get || KEYS[txn] == 0;
        let found = (0..KEYS.len()).filter(|txn| is_read(*txn) && matches(s.txns[*txn]));
        found.map(|txn| 1 << txn).sum()
    }

    /// Returns the holders whose floor is below a revision.
    fn holders(&self, s: &ReadWaitState, at: u8) -> u8 {
        self.select(s, |txn| txn.floor.is_some_and(|floor| floor < at))
    }

    fn decided(&self, s: &ReadWaitState, at: u8) -> u8 {
        self.select(s, |txn| txn.revision.is_some_and(|it| it <= at))
    }

    fn arrive(&self, s: &mut ReadWaitState, at_least: u8) {
        s.read = Some(WaitingRead {
            acknowledged: self.decided(s, u8::MAX),
            earlier: self.holders(s, u8::MAX),
            granted: s.highest.max(at_least),
            pinned: (self.kind == WaitingReadKind::Snapshot).then_some(s.granted),
        });
    }

    fn advance(&self, s: &mut ReadWaitState, mut read: WaitingRead) {
        let holders = self.holders(s, read.pinned.unwrap_or(u8::MAX));
        if holders & read.earlier != 0 {
            return;
        }
        if holders != 0 && !self.ignores_later_locks {
            s.violation = Some(OVERTAKEN);
            return;
        }
        if let Some(pinned) = read.pinned {
            return self.respond(s, read, pinned);
        }
        let is_free = |at: &u8| self.holders(s, *at) == 0;
        let revision = match self.pin {
            PinRule::Highest => s.highest,
            PinRule::LowestFloor => (0..=s.highest).rfind(is_free).unwrap_or(0),
            PinRule::HighestOnArrival => read.granted,
        };
        read.pinned = Some(revision.max(read.granted));
        if revision > read.granted && self.waits_for_pin {
            read.earlier = self.holders(s, revision);
            if read.earlier != 0 && self.kind == WaitingReadKind::Get {
                s.violation = Some(OVERTAKEN);
            }
        }
        s.read = Some(read);
    }

    fn respond(&self, s: &mut ReadWaitState, read: WaitingRead, mut revision: u8) {
        if self.kind != WaitingReadKind::Snapshot {
            if self.holders(s, u8::MAX) == 0 || !self.reads_at_pin {
                revision = revision.max(s.highest);
            } else if self.follows_compaction {
                revision = revision.max(s.compacted);
            } else if revision < s.compacted {
                s.violation = Some(COMPACTED);
            }
        }
        let shown = self.decided(s, revision) & self.select(s, |txn| txn.has_ended);
        if read.acknowledged & !shown != 0 {
            s.violation = Some(STALE);
        }
        (s.read, s.response) = (None, Some((revision, shown)));
    }
}

impl TransitionSystem for ReadWaits {
    type State = ReadWaitState;
    type Action = (&'static str, usize);

    fn init(&self) -> ReadWaitState {
        // Another group has taken a revision.
        ReadWaitState {
            granted: 1,
            ..ReadWaitState::default()
        }
    }

    fn next(&self, s: &ReadWaitState, out: &mut Vec<(Self::Action, ReadWaitState)>) {
        let mut step = |action, change: &dyn Fn(&mut ReadWaitState)| {
            let mut next = *s;
            change(&mut next);
            out.extend((next != *s).then_some((action, next)));
        };
        for (n, txn) in s.txns.iter().enumerate().filter(|(_, it)| !it.has_ended) {
            if txn.floor.is_none() {
                if (0..n).all(|other| KEYS[other] != KEYS[n] || s.txns[other].has_ended) {
                    step(("prepare", n), &|it| it.txns[n].floor = Some(s.highest));
                }
                continue;
            }
            if txn.revision.is_none() {
                step(("decide", n), &|it| {
                    it.granted += 1;
                    it.txns[n].revision = Some(it.granted);
                });
            }
            step((txn.revision.map_or("abort", |_| "commit"), n), &|it| {
                (it.txns[n].floor, it.txns[n].has_ended) = (None, true);
                it.highest = s.highest.max(txn.revision.unwrap_or(0));
            });
        }
        let is_applied = |txn: &LockingTxn| txn.has_ended || txn.revision.is_none();
        if s.compacted == 0 && (s.txns.iter().all(is_applied) || !self.compaction_resolves) {
            step(("compact", 0), &|it| it.compacted = s.granted);
        }
        if let Some(read) = s.read {
            step(("advance the read", 0), &|it| self.advance(it, read));
        } else if s.response.is_none() {
            for at_least in 0..=s.granted {
                step(("arrive", at_least.into()), &|it| self.arrive(it, at_least));
            }
        }
    }

    fn violation(&self, s: &ReadWaitState) -> Option<&'static str> {
        let is_torn = |(revision, shown)| self.decided(s, revision) != shown;
        (s.violation).or(s.response.is_some_and(is_torn).then_some(TORN))
    }

    fn terminal(&self, s: &ReadWaitState) -> Option<&'static str> {
        s.response.is_none().then_some("the read never completes")
    }
}

/// Returns the cases of model `read_waits`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let listing = ReadWaits {
        kind: WaitingReadKind::Listing,
        pin: PinRule::Highest,
        ignores_later_locks: true,
        waits_for_pin: true,
        reads_at_pin: true,
        follows_compaction: true,
        compaction_resolves: true,
    };
    let get = ReadWaits {
        kind: WaitingReadKind::Get,
        pin: PinRule::LowestFloor,
        ..listing
    };
    let snapshot = ReadWaits {
        kind: WaitingReadKind::Snapshot,
        ..listing
    };
    cases! {
        "AD correct: a get waits once": Holds, get;
        "AD correct: a snapshot read waits once": Holds, snapshot;
        "AD correct: a listing waits at most twice": Holds, listing;
        "AD wrong: a get waits until its key is free": Fails(OVERTAKEN), get, ignores_later_locks = false;
        "AD wrong: a snapshot read waits for every lower floor": Fails(OVERTAKEN), snapshot, ignores_later_locks = false;
        "AD wrong: a listing waits until its keys are free": Fails(OVERTAKEN), listing, ignores_later_locks = false;
        "AD wrong: a get pins the highest revision": Fails(OVERTAKEN), get, pin = PinRule::Highest;
        "AD wrong: a get reports the highest revision": Fails(TORN), get, reads_at_pin = false;
        "AD wrong: a listing pins the lowest floor": Fails(STALE), listing, pin = PinRule::LowestFloor;
        "AD wrong: a listing pins its revision on arrival": Fails(STALE), listing, pin = PinRule::HighestOnArrival;
        "AD wrong: a listing waits only once": Fails(TORN), listing, waits_for_pin = false;
        "AD wrong: a listing reads the current records": Fails(TORN), listing, reads_at_pin = false;
        "AD wrong: a pinned revision ignores compaction": Fails(COMPACTED), listing, follows_compaction = false;
        "AD wrong: a compaction does not resolve its revision": Fails(TORN), listing, compaction_resolves = false;
    }
}
