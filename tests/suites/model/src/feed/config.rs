//! The configuration of a case: the possible events and the protocol variants.

use super::*;

/// The floor that holds back the resolved revision.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeldBackBy {
    /// The floor of the oldest undecided Prepare.
    Oldest,
    /// The floor of the newest undecided Prepare.
    Newest,
    Nothing,
}

/// The handling of a response computed for interests that do not include a watch's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Older {
    /// The response is dropped, because the newer call requests the same range again.
    Dropped,
    /// The response is accepted, and the watch falls back to catch-up from its previous position.
    Demotes,
    /// The response is accepted like any other.
    Taken,
}

/// The condition under which a watch switches from catch-up to live.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Promoted {
    /// The watch has all events up to the follower's highest resolved revision. Only marks lie above it.
    Resolved,
    /// The watch has all events up to the follower's position, including marks.
    Position,
    /// A page reported that no events remain.
    LastPage,
}

/// The revision at which a slow reader's watch resumes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Demoted {
    /// After the last queued event.
    Queued,
    /// After the last event that the client consumed.
    Read,
    /// At the follower's new position.
    Position,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct Feed {
    /// The maximum number of log entries.
    pub(super) entries: u8,
    /// The permitted writes, as flags: 1 (a), 2 (b), 4 (both).
    pub(super) writes: u8,
    pub(super) txns: u8,
    /// The keys that a transaction writes.
    pub(super) txn_keys: u8,
    pub(super) left: EventBudget,
    /// The keys of the watch that is live from the start.
    pub(super) first: u8,
    /// The keys of the watch that opens later.
    pub(super) second: u8,
    /// Whether the second client may be slow.
    pub(super) slow: bool,
    // The replica.
    pub(super) held: HeldBackBy,
    /// Whether events above the resolved revision are withheld.
    pub(super) cut: bool,
    /// Whether the ring starts at the highest applied revision after a restart or a snapshot installation, rather than
    /// at the resolved revision.
    pub(super) ring_at_applied: bool,
    /// Whether installing a snapshot clears the ring.
    pub(super) install_empties: bool,
    /// Whether the position is loaded before the index is read.
    pub(super) position_first: bool,
    /// Whether a read below the compaction floor fails with `compacted`.
    pub(super) reports_compacted: bool,
    // The session.
    /// Whether an interest delta applies only to its base version.
    pub(super) versions: bool,
    /// Whether a response reports the version of the interests actually used, rather than the version of its call.
    pub(super) names_used: bool,
    /// Whether a full set of interests with an older version is rejected.
    pub(super) full_rises: bool,
    // The follower.
    pub(super) older: Older,
    /// Whether the follower's position never decreases.
    pub(super) rises: bool,
    /// Whether events at or below the follower's position are dropped.
    pub(super) filters: bool,
    pub(super) promoted: Promoted,
    /// Whether pages stop at the follower's position.
    pub(super) page_capped: bool,
    /// Whether pages end on a revision boundary.
    pub(super) page_whole: bool,
    pub(super) demoted: Demoted,
}

const NEVER: EventBudget = EventBudget {
    others: 0,
    changes: 0,
    restarts: 0,
    installs: 0,
    trims: 0,
    compactions: 0,
    timeouts: 0,
    watches: 1,
    marks: 0,
};

/// The actual protocol, with one leader change, one lost call and a second watch.
pub(super) const CORRECT: Feed = Feed {
    entries: 2,
    writes: 0b011,
    txns: 0,
    txn_keys: 3,
    left: EventBudget {
        changes: 1,
        timeouts: 1,
        ..NEVER
    },
    first: 1,
    second: 2,
    slow: false,
    held: HeldBackBy::Oldest,
    cut: true,
    ring_at_applied: true,
    install_empties: true,
    position_first: true,
    reports_compacted: true,
    versions: true,
    names_used: true,
    full_rises: true,
    older: Older::Demotes,
    rises: true,
    filters: true,
    promoted: Promoted::Resolved,
    page_capped: true,
    page_whole: true,
    demoted: Demoted::Queued,
};

/// A configuration that exercises the changes a replica releases: transactions, the ring and the index. No call is
/// lost.
pub(super) const REPLICA: Feed = Feed {
    entries: 3,
    writes: 0b001,
    txns: 1,
    first: 0,
    left: EventBudget {
        changes: 1,
        restarts: 1,
        trims: 1,
        watches: 1,
        ..NEVER
    },
    second: 3,
    ..CORRECT
};

/// A configuration with marks during catch-up.
pub(super) const MARKED: Feed = Feed {
    entries: 2,
    writes: 0b011,
    txns: 0,
    left: EventBudget {
        others: 1,
        marks: 2,
        changes: 1,
        ..NEVER
    },
    ..CORRECT
};
