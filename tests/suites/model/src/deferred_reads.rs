//! Model `deferred_reads`: a transaction commits without a group that it only reads, and then reads that group at the commit revision.
//!
//! The transaction is one step in its coordinator (model `settle` has the details). Its *reader* holds one key, which another
//! client writes once. The key can move, the reader can lose its quorum, and a compaction can discard the history. A
//! complete response must show the key as of the commit revision.

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::{TransitionSystem, steps};

const WRONG_READ: &str = "the response differs from the state at the commit revision";
const PARTIAL: &str = "the response lacks the reader's key";
const WRITE_SKEW: &str = "the comparison is false at the commit revision";
const KNOWN_OUTAGE: &str = "the transaction commits during an outage that preceded it";
const DENIED: &str = "a committed transaction is reported as not applied";

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
struct DeferredReads {
    /// Whether the reader must respond to a probe before the commit.
    probes: bool,
    /// Whether the read uses the commit revision, rather than the latest state.
    reads_at_commit: bool,
    /// Whether the read waits for writes in flight.
    waits_for_writes: bool,
    /// Whether a group rejects a read of a key that has moved.
    checks_owner: bool,
    /// Whether the transaction also compares the reader's key, without a lock.
    compares_unlocked: bool,
    /// Whether the coordinator stores the results of the voting groups for retries.
    stores_results: bool,
    /// The response after a failed read.
    after_failure: DeferredOutcome,
}

/// A response to the transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum DeferredOutcome {
    NotApplied,
    Unknown,
    /// A success without the reader's key.
    Partial,
    /// A success that shows whether the other client's write is visible.
    Complete(bool),
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct DeferredReadState {
    granted: u8,
    /// The revision of the other client's write.
    written_at: Option<u8>,
    is_applied: bool,
    is_down: bool,
    /// Whether the key has left the group that the request names.
    has_moved: bool,
    is_compacted: bool,
    /// Once the request has arrived: whether the reader has been down ever since.
    outage: Option<bool>,
    /// Once the probe has passed: whether the write was applied by then.
    probed: Option<bool>,
    /// The commit revision, and the value of `outage` at the commit.
    commit: Option<(u8, bool)>,
    is_retry: bool,
    response: Option<DeferredOutcome>,
}

impl DeferredReads {
    /// Returns the response after the commit at `revision`, or `None` while the read waits.
    fn respond(&self, s: &DeferredReadState, revision: u8) -> Option<DeferredOutcome> {
        let reads_old_owner = s.has_moved && !self.checks_owner;
        if (s.is_retry && self.stores_results) || reads_old_owner {
            return Some(DeferredOutcome::Partial);
        }
        if s.is_down || s.has_moved || s.is_compacted {
            return Some(self.after_failure);
        }
        if self.waits_for_writes && s.written_at.is_some() && !s.is_applied {
            return None;
        }
        let is_covered = !self.reads_at_commit || s.written_at.is_some_and(|at| at < revision);
        Some(DeferredOutcome::Complete(s.is_applied && is_covered))
    }
}

impl TransitionSystem for DeferredReads {
    type State = DeferredReadState;
    type Action = &'static str;

    fn init(&self) -> DeferredReadState {
        DeferredReadState::default()
    }

    fn next(&self, s: &DeferredReadState, out: &mut Vec<(&'static str, DeferredReadState)>) {
        let mut step = steps(s, out);
        let is_open = s.response.is_none();
        let is_in_flight = s.written_at.is_some() && !s.is_applied;
        step(s.written_at.is_none(), "grant the write", &|it| {
            it.granted += 1;
            it.written_at = Some(it.granted);
        });
        step(is_in_flight, "apply the write", &|it| it.is_applied = true);
        step(is_open && !s.is_down, "lose the quorum", &|it| {
            it.is_down = true;
        });
        step(is_open && s.is_down, "regain the quorum", &|it| {
            it.is_down = false;
            it.outage = s.outage.map(|_| false);
        });
        let may_move = !s.has_moved && !s.is_down && !is_in_flight;
        step(may_move, "move the key", &|it| it.has_moved = true);
        let has_history = s.commit.is_some() && !s.is_compacted;
        step(has_history, "compact", &|it| it.is_compacted = true);

        step(s.outage.is_none(), "the request arrives", &|it| {
            it.outage = Some(s.is_down);
        });
        let is_unprobed = is_open && s.outage.is_some() && s.probed.is_none();
        step(is_unprobed, "probe", &|it| {
            if self.probes && (s.is_down || s.has_moved) {
                it.response = Some(DeferredOutcome::NotApplied);
            } else {
                it.probed = Some(s.is_applied);
            }
        });
        step(s.probed.is_some() && s.commit.is_none(), "commit", &|it| {
            it.granted += 1;
            it.commit = Some((it.granted, s.outage == Some(true)));
        });
        let response = s.commit.and_then(|(revision, _)| self.respond(s, revision));
        step(is_open && response.is_some(), "read", &|it| {
            it.response = response;
        });
        let may_retry = s.response == Some(DeferredOutcome::Unknown) && !s.is_retry;
        step(may_retry, "retry with a new map", &|it| {
            (it.is_retry, it.has_moved, it.response) = (true, false, None);
        });
    }

    fn violation(&self, s: &DeferredReadState) -> Option<&'static str> {
        let (revision, is_during_outage) = s.commit?;
        let is_written = s.written_at.is_some_and(|at| at < revision);
        if is_during_outage {
            return Some(KNOWN_OUTAGE);
        }
        if self.compares_unlocked && s.probed != Some(is_written) {
            return Some(WRITE_SKEW);
        }
        match s.response? {
            DeferredOutcome::NotApplied => Some(DENIED),
            DeferredOutcome::Unknown => None,
            DeferredOutcome::Partial => Some(PARTIAL),
            DeferredOutcome::Complete(is_seen) => (is_seen != is_written).then_some(WRONG_READ),
        }
    }

    fn terminal(&self, s: &DeferredReadState) -> Option<&'static str> {
        s.response.is_none().then_some("the request never ends")
    }
}

/// Returns the cases of model `deferred_reads`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let correct = DeferredReads {
        probes: true,
        reads_at_commit: true,
        waits_for_writes: true,
        checks_owner: true,
        compares_unlocked: false,
        stores_results: false,
        after_failure: DeferredOutcome::Unknown,
    };
    cases! {
        "DR correct: the reader is read at the commit revision": Holds, correct;
        "DR wrong: no probe precedes the commit": Fails(KNOWN_OUTAGE), correct, probes = false;
        "DR wrong: the read uses the latest state": Fails(WRONG_READ), correct, reads_at_commit = false;
        "DR wrong: the read passes a write in flight": Fails(WRONG_READ), correct, waits_for_writes = false;
        "DR wrong: the old owner serves the read": Fails(PARTIAL), correct, checks_owner = false;
        "DR wrong: a comparison takes no lock": Fails(WRITE_SKEW), correct, compares_unlocked = true;
        "DR wrong: the results of the voting groups are stored": Fails(PARTIAL), correct, stores_results = true;
        "DR wrong: a failed read is omitted": Fails(PARTIAL), correct, after_failure = DeferredOutcome::Partial;
        "DR wrong: a failed read is a definite failure": Fails(DENIED), correct, after_failure = DeferredOutcome::NotApplied;
    }
}
