//! Model `pins`: a reader of revision 1 and the copy of a move, while two replicas remove compacted history.
//!
//! Revisions 2 and 3 replace a key. The reader's pin reaches each replica's node in a step of its own, and any pin can break.
//! The copy has read revision 1 and needs all later changes. Either replica may lead. The destination, which compacts too,
//! discards the compacted changes that it receives, and then serves the reader.

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const WRONG: &str = "a pinned read returns an incomplete history";
const RESTARTS: &str = "the copy restarts although no pin was broken";
const FAILS: &str = "a read fails although its pins arrived in time and were not broken";
const READ: u8 = 1;
/// The revision that replaces the version of the reader.
const REPLACED: u8 = 2;
const LAST: u8 = 3;

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
struct PinRules {
    /// Whether a pinned read checks the compaction marker, instead of trusting its pin.
    checks_marker: bool,
    /// Whether a follower pins the history of a move.
    followers_pin_moves: bool,
    /// Whether the reader's pin reaches the follower's node.
    pins_all_nodes: bool,
    /// Whether Take counts the changes that the destination has discarded.
    counts_discarded: bool,
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct PinState {
    leader: usize,
    /// The compacted revisions of the source and the destination.
    compacted: [u8; 2],
    /// The compaction markers of the source's replicas.
    removed: [u8; 2],
    is_pinned: [bool; 2],
    is_broken: bool,
    /// Whether history was removed before the reader had announced its pin.
    was_late: bool,
    is_move_cancelled: bool,
    /// After Take: the highest change that the destination lacks, and its marker.
    taken: Option<(u8, u8)>,
    violation: Option<&'static str>,
}

impl PinRules {
    /// Whether the reader's pin has reached every node to which it was sent.
    fn is_announced(self, s: &PinState) -> bool {
        s.is_pinned[0] && (s.is_pinned[1] || !self.pins_all_nodes)
    }

    fn read(self, s: &PinState) -> Option<&'static str> {
        let removed = s.removed[s.leader];
        let (lacks, marker) = s.taken.unwrap_or((removed, removed));
        let is_justified = s.is_broken || s.was_late || s.taken.is_some();
        match marker <= READ || !self.checks_marker {
            true => (lacks >= REPLACED).then_some(WRONG),
            false => (!is_justified).then_some(FAILS),
        }
    }

    fn finish_move(self, s: &mut PinState) {
        if s.removed[s.leader] > READ {
            s.violation = (!s.is_broken).then_some(RESTARTS);
            return;
        }
        let [omitted, discarded] = s.compacted.map(|it| it.saturating_sub(1));
        let lacks = omitted.max(discarded);
        s.taken = Some((
            lacks,
            if self.counts_discarded {
                lacks
            } else {
                omitted
            },
        ));
    }
}

impl TransitionSystem for PinRules {
    type State = PinState;
    type Action = &'static str;

    fn init(&self) -> PinState {
        PinState::default()
    }

    fn next(&self, s: &PinState, out: &mut Vec<(&'static str, PinState)>) {
        let mut step = |is_enabled: bool, action, change: &dyn Fn(&mut PinState)| {
            let mut next = *s;
            change(&mut next);
            out.extend(is_enabled.then_some((action, next)));
        };
        let is_moving = !s.is_move_cancelled && s.taken.is_none();
        for at in 0..2 {
            step(s.compacted[at] < LAST, "compact a group", &|it| {
                it.compacted[at] += 1
            });
            let is_addressed = at == 0 || self.pins_all_nodes;
            step(is_addressed && !s.is_pinned[at], "pin", &|it| {
                it.is_pinned[at] = true
            });
            let pins_move = is_moving && (at == s.leader || self.followers_pin_moves);
            let is_kept = (pins_move || s.is_pinned[at]) && !s.is_broken;
            let limit = if is_kept { READ } else { s.compacted[0] };
            step(s.removed[at] + 1 < limit, "remove", &|it| {
                it.removed[at] += 1;
                it.was_late |= !self.is_announced(s);
            });
        }
        step(!s.is_broken, "break the pins", &|it| it.is_broken = true);
        step(s.leader == 0, "elect", &|it| it.leader = 1);
        step(is_moving, "cancel the move", &|it| {
            it.is_move_cancelled = true
        });
        step(is_moving, "finish the move", &|it| self.finish_move(it));
        step(true, "read", &|it| it.violation = self.read(s));
    }

    fn violation(&self, s: &PinState) -> Option<&'static str> {
        s.violation
    }

    fn terminal(&self, _: &PinState) -> Option<&'static str> {
        None
    }
}

/// Returns the cases of model `pins`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let correct = PinRules {
        checks_marker: true,
        followers_pin_moves: true,
        pins_all_nodes: true,
        counts_discarded: true,
    };
    cases! {
        "AI correct: a pinned read and a move during compactions": Holds, correct;
        "AI wrong: a read trusts its pin": Fails(WRONG), correct, checks_marker = false;
        "AI wrong: only the leader pins a move": Fails(RESTARTS), correct, followers_pin_moves = false;
        "AI wrong: a reader pins only the leader's node": Fails(FAILS), correct, pins_all_nodes = false;
        "AI wrong: Take ignores the discarded changes": Fails(WRONG), correct, counts_discarded = false;
    }
}
