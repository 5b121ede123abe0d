//! Model `recovery::transaction`: one transaction spans group G and a healthy group H. G loses its quorum at any point, and continues from a
//! prefix of its log, of which a shorter prefix is applied. In the end no key is locked, and the report lists the
//! transaction exactly if only one of the groups has applied it.

use crate::checker::TransitionSystem;

pub(super) const UNREPORTED: &str = "a partly applied transaction is not reported";
pub(super) const FALSE_ALARM: &str = "a complete transaction is reported";

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
pub(super) struct LostTransaction {
    /// Whether G is the coordinator. Its log is then Settle, Forget; otherwise it is Prepare, Commit.
    pub(super) coordinates: bool,
    /// Whether a coordinator responds from its recent commits after Forget.
    pub(super) remembers: bool,
    /// Whether the survivor applies its whole log before the report.
    pub(super) seals: bool,
    /// Whether the report precedes the first new write of G.
    pub(super) reports_first: bool,
}

pub(super) const CORRECT: LostTransaction = LostTransaction {
    coordinates: false,
    remembers: true,
    seals: true,
    reports_first: true,
};

/// A group's part of the transaction.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
enum TxnPart {
    #[default]
    Absent,
    Prepared,
    Committed,
    /// Committed in a coordinator that has deleted its decision record.
    Forgotten,
    Aborted,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
pub(super) struct LostTxnState {
    /// The length of G's log, and of its applied part.
    log: u8,
    applied: u8,
    healthy: TxnPart,
    is_lost: bool,
    is_resumed: bool,
    /// Whether a new write has raised G's resolved revision above the transaction.
    has_written: bool,
    has_aborted: bool,
    is_reported: Option<bool>,
}

impl TxnPart {
    fn is_applied(self) -> bool {
        matches!(self, TxnPart::Committed | TxnPart::Forgotten)
    }
}

impl LostTransaction {
    fn recovered(&self, s: &LostTxnState) -> TxnPart {
        match (self.coordinates, s.applied) {
            _ if s.has_aborted => TxnPart::Aborted,
            (_, 0) => TxnPart::Absent,
            (false, 1) => TxnPart::Prepared,
            (true, 2) => TxnPart::Forgotten,
            _ => TxnPart::Committed,
        }
    }

    /// Returns whether a coordinator in this state reports a commit.
    fn has_committed(&self, part: TxnPart) -> bool {
        part == TxnPart::Committed || (part == TxnPart::Forgotten && self.remembers)
    }

    /// Returns the state after the next step of the two-phase commit, if one is left.
    fn commit_step(&self, s: &LostTxnState) -> Option<LostTxnState> {
        let (log, healthy) = match (self.coordinates, s.log, s.healthy) {
            (true, 0, TxnPart::Absent) => (0, TxnPart::Prepared),
            (true, 0, _) | (false, 0, _) => (1, s.healthy),
            (true, 1, TxnPart::Prepared) | (false, 1, TxnPart::Absent) => (1, TxnPart::Committed),
            (_, 1, _) => (2, s.healthy),
            (false, _, TxnPart::Committed) => (2, TxnPart::Forgotten),
            _ => return None,
        };
        Some(LostTxnState { log, healthy, ..*s })
    }
}

impl TransitionSystem for LostTransaction {
    type State = LostTxnState;
    type Action = &'static str;

    fn init(&self) -> LostTxnState {
        LostTxnState::default()
    }

    fn next(&self, s: &LostTxnState, out: &mut Vec<(&'static str, LostTxnState)>) {
        let mut step = |action, change: &dyn Fn(&mut LostTxnState)| {
            let mut next = *s;
            change(&mut next);
            out.push((action, next));
        };
        if !s.is_lost {
            if let Some(next) = self.commit_step(s) {
                step("two-phase commit step", &|n| *n = next);
            }
            for (log, applied) in (0..=s.log).flat_map(|log| (0..=log).map(move |it| (log, it))) {
                step("lose the quorum", &|n| {
                    (n.log, n.applied, n.is_lost) = (log, applied, true)
                });
            }
            return;
        }
        let own = self.recovered(s);
        if s.applied < s.log {
            step("seal", &|n| n.applied = s.log);
        }
        if s.is_reported.is_none() && (s.applied == s.log || !self.seals) {
            let is_missing = s.healthy.is_applied() && own == TxnPart::Absent && !s.has_written;
            step("report", &|n| n.is_reported = Some(is_missing));
        }
        if !s.is_resumed && s.applied == s.log && (s.is_reported.is_some() || !self.reports_first) {
            step("resume", &|n| n.is_resumed = true);
        }
        if s.is_resumed && !s.has_written {
            step("new write", &|n| n.has_written = true);
        }
        if s.is_resumed && own == TxnPart::Prepared {
            step(
                "G queries the coordinator",
                &|n| match self.has_committed(s.healthy) {
                    true => (n.log, n.applied) = (2, 2),
                    false => n.has_aborted = true,
                },
            );
        }
        if s.is_resumed && s.healthy == TxnPart::Prepared {
            step(
                "H queries the coordinator",
                &|n| match self.has_committed(own) {
                    true => n.healthy = TxnPart::Committed,
                    false => n.healthy = TxnPart::Aborted,
                },
            );
        }
    }

    fn violation(&self, _: &LostTxnState) -> Option<&'static str> {
        None
    }

    fn terminal(&self, s: &LostTxnState) -> Option<&'static str> {
        let parts = [self.recovered(s), s.healthy];
        match (
            parts[0].is_applied() != parts[1].is_applied(),
            s.is_reported,
        ) {
            _ if parts.contains(&TxnPart::Prepared) => Some("a key stays locked"),
            (true, Some(true)) | (false, Some(false)) => None,
            (true, _) => Some(UNREPORTED),
            (false, _) => Some(FALSE_ALARM),
        }
    }
}
