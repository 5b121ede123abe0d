//! Model `global_reads`: a strictly serializable read of one key overlaps its request to the oracle.
//!
//! Two writes take revisions 1 and 2, from either of two oracle terms, and one of them changes the key. The response must
//! have a revision at or above all that were granted before the read arrived, and must reflect the key's write if its
//! revision is covered. The read of the group is one step, which waits for the write if that is in flight (models `store` and `follower_reads`).
//! A replica may instead read its own state, which is certain to contain the write only up to its resolved revision.

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const OLD: &str = "the response is older than a revision that preceded the read";
const MISSED: &str = "the response covers a write that the read has missed";
const WRITES: u8 = 2;

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
struct GlobalReads {
    /// Whether the reader's node has the oracle of the first term.
    is_on_oracle: bool,
    /// Whether a prediction from the local oracle needs a response of the same term.
    checks_term: bool,
    /// Whether any other prediction needs a response without a higher revision.
    checks_revision: bool,
    /// Whether the response reports the predicted revision, rather than the oracle's.
    reports_prediction: bool,
    /// Whether a read without a round needs a replica that has resolved the prediction.
    checks_resolved: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct GlobalReadState {
    granted: u8,
    /// The last revision of the first term, once the second has started.
    first_term_end: Option<u8>,
    /// The revision of the write to the key.
    written_at: Option<u8>,
    /// The highest revision that the reader's router has seen.
    seen: u8,
    /// The resolved revision of the reader's replica.
    resolved: u8,
    /// The last granted revision when the read arrived, and the prediction.
    arrived: Option<(u8, u8)>,
    /// The oracle's response: the revision, and whether it is from the first term.
    response: Option<(u8, bool)>,
    /// Whether the overlapped read has seen the write.
    read: Option<bool>,
}

impl TransitionSystem for GlobalReads {
    type State = GlobalReadState;
    type Action = &'static str;

    fn init(&self) -> GlobalReadState {
        GlobalReadState::default()
    }

    fn next(&self, s: &GlobalReadState, out: &mut Vec<(&'static str, GlobalReadState)>) {
        let mut step = |is_enabled: bool, action, change: &dyn Fn(&mut GlobalReadState)| {
            let mut next = *s;
            change(&mut next);
            out.extend(is_enabled.then_some((action, next)));
        };
        let (can_grant, is_first) = (s.granted < WRITES, s.first_term_end.is_none());
        step(can_grant, "grant elsewhere", &|it| it.granted += 1);
        step(can_grant && s.written_at.is_none(), "write", &|it| {
            it.granted += 1;
            it.written_at = Some(it.granted);
        });
        step(is_first, "elect", &|it| it.first_term_end = Some(s.granted));
        step(s.seen < s.granted, "observe", &|it| it.seen = s.granted);
        step(s.arrived.is_none(), "the read arrives", &|it| {
            let local = s.first_term_end.unwrap_or(s.granted);
            it.arrived = Some((s.granted, if self.is_on_oracle { local } else { s.seen }));
        });
        let has_arrived = s.arrived.is_some();
        step(has_arrived && s.response.is_none(), "respond", &|it| {
            it.response = Some((s.granted, is_first));
        });
        step(has_arrived && s.read.is_none(), "read", &|it| {
            it.read = Some(s.written_at.is_some());
        });
        step(s.resolved < s.granted, "resolve", &|it| it.resolved += 1);
        let suffices = |(_, predicted)| s.resolved >= predicted || !self.checks_resolved;
        let skips_round = s.arrived.is_some_and(suffices) && s.read.is_none();
        step(skips_round, "read without a round", &|it| {
            it.read = Some(s.written_at.is_some_and(|at| at <= s.resolved));
        });
    }

    fn violation(&self, s: &GlobalReadState) -> Option<&'static str> {
        let ((before, predicted), (last, is_first)) = (s.arrived?, s.response?);
        let has_seen_write = s.read?;
        let is_proven = match self.is_on_oracle {
            true => is_first || !self.checks_term,
            false => !self.checks_revision,
        };
        if !is_proven && last > predicted {
            // The router reads again, after the oracle's response.
            return None;
        }
        let revision = if self.reports_prediction {
            predicted
        } else {
            last
        };
        let is_covered = s.written_at.is_some_and(|at| at <= revision);
        (revision < before)
            .then_some(OLD)
            .or((is_covered && !has_seen_write).then_some(MISSED))
    }

    fn terminal(&self, s: &GlobalReadState) -> Option<&'static str> {
        s.read
            .and(s.response)
            .is_none()
            .then_some("the read never completes")
    }
}

/// Returns the cases of model `global_reads`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let correct = GlobalReads {
        is_on_oracle: false,
        checks_term: true,
        checks_revision: true,
        reports_prediction: true,
        checks_resolved: true,
    };
    cases! {
        "V correct: the router predicts the revision": Holds, correct;
        "V correct: the local oracle predicts the revision": Holds, correct, is_on_oracle = true;
        "V wrong: the prediction is not checked": Fails(OLD), correct, checks_revision = false;
        "V wrong: the local oracle's term is not checked": Fails(OLD), correct, is_on_oracle = true, checks_term = false;
        "V wrong: an overlapped read reports the oracle's revision": Fails(MISSED), correct, checks_revision = false, reports_prediction = false;
        "V wrong: a replica skips the round below the prediction": Fails(MISSED), correct, checks_resolved = false;
    }
}
