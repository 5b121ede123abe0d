//! Model `feed`: the change feed that a group's replicas keep, and the follower through which one router consumes it for its
//! watches.
//!
//! A group is its committed log. The entries are writes of key a, b or both, and the Prepare, Commit (with its own
//! revision) and Abort of a cross-group transaction. A replica consists of its applied prefix, an in-memory ring of
//! recent changes (empty after a restart or a snapshot installation), and the router's in-memory session (version and
//! interests). Everything that a replica releases follows from its prefix, so any current or former leader may respond.
//!
//! The router sends `Follow` calls. One is outstanding, or two while a newer call supersedes an older one. Each call
//! may time out and still arrive later. The follower has one position in the group. The first watch is live from the
//! start. The second opens at any time and any revision, catches up in pages, and goes live. A slow reader falls back
//! to pages.
//!
//! At each step, a watch's claim to have all its events up to a revision is compared with the log. An event applied at
//! or below a claim is also a violation. Progress notifications (marks) are atomic here, and model `marks` covers their
//! rules, but their interaction with catch-up is modelled in steps.

use crate::checker::TransitionSystem;

mod cases;
mod config;
mod follower;
mod group;
mod session;

pub(crate) use cases::cases;
use config::*;

/// The maximum number of log entries.
const LOG: usize = 5;
/// The maximum number of in-flight calls, including abandoned ones that may still arrive.
const CALLS: usize = 2;

// Entry kinds.
const WRITE: u8 = 1;
const PREPARE: u8 = 2;
const COMMIT: u8 = 3;
const ABORT: u8 = 4;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct FeedLogEntry {
    kind: u8,
    /// The keys of a write, or the index of a transaction.
    arg: u8,
    revision: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct FeedReplica {
    applied: u8,
    /// The ring holds the released changes above this revision.
    ring_from: u8,
    /// The changes in memory, as a bit set of revisions.
    memory: u8,
    /// The index may no longer hold the changes up to this revision.
    compacted: u8,
    /// The version of the router's session, or 0 if there is none. `interests` holds its keys.
    version: u8,
    interests: u8,
}

// Call states.
const FREE: u8 = 0;
const SENT: u8 = 1;
const WAITS: u8 = 2;
const READING: u8 = 3;
const EVENTS: u8 = 4;
const RESYNC: u8 = 5;
const COMPACTED: u8 = 6;
/// The router abandoned the call, but it may still arrive.
const GHOST: u8 = 7;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
struct FollowCallState {
    state: u8,
    to: u8,
    /// The version on which the interest changes are based. `version` is the resulting version.
    base: u8,
    version: u8,
    /// Whether the call carries all interests instead of a delta.
    full: bool,
    add: u8,
    remove: u8,
    after: u8,
    /// The requested progress revision, or 0 for none.
    mark: u8,
    // The response.
    position: u8,
    /// The resolved revision that underlies the position.
    resolved: u8,
    /// The events, as a bit set indexed by twice the revision, plus 1 for key b.
    events: u16,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
struct CatchUpPageState {
    /// One of `FREE`, `SENT`, `READING`, `EVENTS` and `COMPACTED`.
    state: u8,
    replica: u8,
    through: u8,
    events: u16,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
enum FeedWatchPhase {
    #[default]
    None,
    Catching,
    Live,
    /// The watch was cancelled with `compacted`.
    Cut,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct FeedWatch {
    phase: FeedWatchPhase,
    /// The revision up to which all of the watch's events are queued or consumed.
    claimed: u8,
    /// The revision up to which the client has consumed events.
    read: u8,
    /// The first version of the interests that includes this watch's keys.
    since: u8,
    full: bool,
    page: CatchUpPageState,
}

/// The router's follower of the group.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct FeedFollower {
    position: u8,
    /// The highest resolved revision received. Any part of the position above it comes from marks.
    resolved: u8,
    version: u8,
    interests: u8,
    sent_version: u8,
    sent_interests: u8,
    /// Whether the next call carries all interests.
    full: bool,
    first: FeedWatchPhase,
    second: FeedWatch,
}

/// The number of times that each event may still occur.
#[derive(Clone, Copy, Debug, Default, Hash)]
struct EventBudget {
    others: u8,
    changes: u8,
    restarts: u8,
    installs: u8,
    trims: u8,
    compactions: u8,
    timeouts: u8,
    watches: u8,
    marks: u8,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(crate) struct State {
    bad: u8,
    log: [FeedLogEntry; LOG],
    length: u8,
    /// The last revision granted, to any group.
    granted: u8,
    /// The phase of each transaction: 0 not started, 1 prepared, 2 finished. `commit` holds its commit revision.
    txn: [u8; 2],
    commit: [u8; 2],
    replica: [FeedReplica; 2],
    leader: u8,
    calls: [FollowCallState; CALLS],
    follower: FeedFollower,
    left: EventBudget,
}

#[derive(Debug)]
#[expect(dead_code, reason = "printed in counterexamples")]
pub(crate) enum Action {
    Log(u8, &'static str, u8),
    OtherGroupTakes(u8),
    CommitRevision(u8),
    Apply {
        replica: u8,
        entry: u8,
        resolved: u8,
    },
    LeaderChange {
        to: u8,
    },
    Restart(u8),
    Install(u8),
    Trim {
        replica: u8,
        ring_from: u8,
    },
    Compact {
        replica: u8,
        at: u8,
    },
    Follow {
        to: u8,
        base: u8,
        version: u8,
        full: bool,
        after: u8,
        mark: u8,
    },
    Arrives {
        at: u8,
        version: u8,
        kept: bool,
    },
    Loads(u8),
    Respond {
        by: u8,
        version: u8,
        position: u8,
        events: String,
    },
    TimeOut,
    FollowerTakes {
        version: u8,
        position: u8,
    },
    FollowerDrops,
    FollowerResyncs,
    WatchOpens {
        start: u8,
    },
    WatchCloses,
    RequestPage {
        from: u8,
        through: u8,
    },
    ReturnPage {
        by: u8,
        through: u8,
        events: String,
    },
    TakePage,
    GoesLive {
        at: u8,
    },
    ClientReads,
}

const LATE: u8 = 1;
const MISSING: u8 = 2;
const EXTRA: u8 = 3;
const BAD: [&str; 4] = [
    "",
    "an event is applied at or below a watch's progress revision",
    "a watch misses an event",
    "a watch receives an event twice or out of order",
];

/// Formats a bit set of events.
fn listed(events: u16) -> String {
    let bits = (0..16).filter(|bit| events >> bit & 1 == 1);
    let names = bits.map(|bit| format!("{}{}", if bit % 2 == 0 { 'a' } else { 'b' }, bit / 2));
    names.collect::<Vec<_>>().join(" ")
}

impl TransitionSystem for Feed {
    type State = State;
    type Action = Action;

    fn init(&self) -> State {
        let mut replica = [FeedReplica::default(); 2];
        (replica[0].version, replica[0].interests) = (1, self.first);
        let first = if self.first == 0 {
            FeedWatchPhase::None
        } else {
            FeedWatchPhase::Live
        };
        State {
            txn: [
                if self.txns > 0 { 0 } else { 2 },
                if self.txns > 1 { 0 } else { 2 },
            ],
            replica,
            follower: FeedFollower {
                version: 1,
                interests: self.first,
                sent_version: 1,
                sent_interests: self.first,
                first,
                ..FeedFollower::default()
            },
            left: self.left,
            ..State::default()
        }
    }

    fn violation(&self, s: &State) -> Option<&'static str> {
        (s.bad != 0).then(|| BAD[usize::from(s.bad)])
    }

    fn terminal(&self, s: &State) -> Option<&'static str> {
        let last = self.resolved(s, s.length);
        if s.follower.first == FeedWatchPhase::Live && s.follower.position < last {
            return Some("the follower lags forever");
        }
        if s.follower.second.phase == FeedWatchPhase::Catching {
            return Some("a watch never goes live");
        }
        if s.follower.second.phase == FeedWatchPhase::Live && s.follower.position < last {
            return Some("a watch lags forever");
        }
        None
    }

    fn next(&self, s: &State, out: &mut Vec<(Action, State)>) {
        if s.bad != 0 {
            return;
        }
        let before = out.len();
        self.logging(s, out);
        self.replicas(s, out);
        self.calling(s, out);
        self.follower(s, out);
        for (_, n) in &mut out[before..] {
            n.calls.sort_unstable();
        }
    }
}
