//! Model `early_grants`: a write's revision is granted before the write reaches its leader.
//!
//! The router takes a read mark and offers its half of the oracle round, and the leader completes the round. Meanwhile
//! the oracle may be replaced, another group may complete a write, and the leader may serve a read of the key or resolve
//! a revision. An ordinary grant is correct by models `oracle` and `entries`, so only an accepted early grant is checked.
//!
//! Two faster or simpler designs fail: a floor of the revisions that readers have named instead of the read mark, and
//! a proposal that does not wait for the oracle's confirmation.

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const STALE: &str = "the write is ordered before one that completed before it began";
const MISSED: &str = "a read misses the write, although it follows a write with a higher revision";
const RESOLVED: &str = "the write is applied at a revision that was already resolved";
/// The first revision of the second oracle, above the ceiling of the first.
const CEILING: u8 = 4;

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
struct EarlyGrants {
    /// Whether the router is on the first oracle's node. Otherwise the leader is.
    is_router_on_oracle: bool,
    /// Whether the follower's vote must be in the oracle's term.
    checks_vote: bool,
    /// Whether the leader compares the read mark. Otherwise it compares the revisions that readers have named.
    checks_reads: bool,
    checks_resolved: bool,
    /// Whether the mark must precede the offer.
    marks_first: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct EarlyGrantState {
    /// The last revision of the first oracle.
    granted: u8,
    /// Whether the follower has voted for a second oracle. The first one does not know.
    is_replaced: bool,
    /// The revision of the completed write in another group.
    other: u8,
    /// That revision when the modelled write began.
    before: Option<u8>,
    /// The number of reads at the time of the mark.
    mark: Option<u8>,
    /// The offer: the oracle's revision or 0, and whether the sender had voted for the second oracle.
    offer: Option<(u8, bool)>,
    /// The read of the key: the other write's revision when it began, and the revision that it names.
    read: Option<(u8, u8)>,
    resolved: u8,
    /// The accepted revision, or 0 if the leader asks the oracle instead.
    outcome: Option<u8>,
}

impl EarlyGrants {
    fn accept(&self, s: &EarlyGrantState, mark: u8, (offered, had_voted): (u8, bool)) -> u8 {
        let (revision, has_voted) = match self.is_router_on_oracle {
            true => (offered, s.is_replaced),
            false => (s.granted + 1, had_voted),
        };
        let was_read = match (s.read, self.checks_reads) {
            (None, _) => false,
            (Some(_), true) => mark == 0,
            (Some((_, named)), false) => named >= revision,
        };
        let is_resolved = self.checks_resolved && revision <= s.resolved;
        match self.checks_vote && has_voted || was_read || is_resolved {
            true => 0,
            false => revision,
        }
    }
}

impl TransitionSystem for EarlyGrants {
    type State = EarlyGrantState;
    type Action = &'static str;

    fn init(&self) -> EarlyGrantState {
        EarlyGrantState::default()
    }

    fn next(&self, s: &EarlyGrantState, out: &mut Vec<(&'static str, EarlyGrantState)>) {
        let mut step = |is_enabled: bool, action, change: &dyn Fn(&mut EarlyGrantState)| {
            let mut next = *s;
            change(&mut next);
            out.extend((is_enabled && s.outcome.is_none()).then_some((action, next)));
        };
        step(!s.is_replaced, "elect", &|it| it.is_replaced = true);
        step(s.other == 0, "write elsewhere", &|it| {
            it.granted += u8::from(!s.is_replaced);
            it.other = if s.is_replaced { CEILING } else { it.granted };
        });
        for (action, named) in [("read", s.other), ("read through an idle router", 0)] {
            step(s.read.is_none(), action, &|it| {
                it.read = Some((s.other, named))
            });
        }
        let last = if s.is_replaced { CEILING } else { s.granted };
        step(s.resolved < last, "resolve", &|it| it.resolved = last);
        step(s.before.is_none(), "begin", &|it| it.before = Some(s.other));
        step(s.mark.is_none(), "mark", &|it| {
            it.mark = Some(u8::from(s.read.is_some()))
        });
        let may_offer = s.before.is_some() && (s.mark.is_some() || !self.marks_first);
        step(may_offer && s.offer.is_none(), "offer", &|it| {
            it.granted += u8::from(self.is_router_on_oracle);
            it.offer = Some((it.granted, s.is_replaced));
        });
        if let Some((mark, offer)) = s.mark.zip(s.offer) {
            step(true, "sequence", &|it| {
                it.outcome = Some(self.accept(s, mark, offer))
            });
        }
    }

    fn violation(&self, s: &EarlyGrantState) -> Option<&'static str> {
        let revision = s.outcome.filter(|revision| *revision > 0)?;
        let is_missed = s.read.is_some_and(|(follows, _)| follows > revision);
        (revision < s.before?)
            .then_some(STALE)
            .or(is_missed.then_some(MISSED))
            .or((revision <= s.resolved).then_some(RESOLVED))
    }

    fn terminal(&self, s: &EarlyGrantState) -> Option<&'static str> {
        s.outcome
            .is_none()
            .then_some("the write is never sequenced")
    }
}

/// Returns the cases of model `early_grants`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let correct = EarlyGrants {
        is_router_on_oracle: true,
        checks_vote: true,
        checks_reads: true,
        checks_resolved: true,
        marks_first: true,
    };
    cases! {
        "Y correct: the oracle sends a revision with the write": Holds, correct;
        "Y correct: a follower sends its vote with the write": Holds, correct, is_router_on_oracle = false;
        "Y wrong: the proposal does not wait for the confirmation": Fails(STALE), correct, checks_vote = false;
        "Y wrong: a revision floor replaces the read mark": Fails(MISSED), correct, checks_reads = false;
        "Y wrong: a revision floor replaces the read mark of a vote": Fails(MISSED), correct, is_router_on_oracle = false, checks_reads = false;
        "Y wrong: the mark follows the offer": Fails(MISSED), correct, marks_first = false;
        "Y wrong: the resolved revision is not checked": Fails(RESOLVED), correct, checks_resolved = false;
    }
}
