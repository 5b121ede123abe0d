//! Model `follower_reads`: a follower serves a linearizable read of one key, while a write to that key is in progress.
//!
//! The group has three voters: the first leader, the follower that reads, and a third replica that may take over with
//! the follower's vote. The read must return the write if, before the read arrived, a client could know that the write
//! precedes it: the write was acknowledged or read, or a higher revision than the write's was seen in another group.

use crate::case::Expected::{Fails, Holds};
use crate::case::{ModelCase, cases};
use crate::checker::TransitionSystem;

const STALE: &str = "the read misses a write that precedes it";

/// The protocol variants.
#[derive(Clone, Copy, Debug)]
struct FollowerReads {
    /// Whether the follower reads its vote after the read has arrived.
    has_fresh_vote: bool,
    /// Whether the leader waits for in-flight writes to the key.
    waits_for_writes: bool,
    /// Whether the follower waits until it has applied the leader's index.
    catches_up: bool,
    /// Whether a read may join a round that has already started.
    joins_round: bool,
}

/// The stages of the write.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq, PartialOrd, Ord)]
enum WriteStage {
    #[default]
    Unsent,
    Granted,
    Committed,
    AppliedOnLeader,
}

/// The stages of the round.
#[derive(Clone, Copy, Debug, Default, Hash, PartialEq, Eq)]
enum RoundStage {
    #[default]
    Idle,
    /// The request is on its way, with whether it supports the first leader.
    Sent(bool),
    /// A leader has confirmed itself, with whether it waits for the write.
    Confirmed(bool),
    /// The response has arrived, with whether its index covers the write.
    Answered(bool),
}

#[derive(Clone, Copy, Debug, Default, Hash)]
struct FollowerReadState {
    write: WriteStage,
    round: RoundStage,
    /// Whether the third replica has been elected. It has no write in flight from the earlier term.
    is_deposed: bool,
    is_applied_on_follower: bool,
    /// Set when the read arrives: whether it must return the write.
    must_see: Option<bool>,
    /// Whether the first leader, rather than its successor, confirmed the round.
    is_by_first: bool,
    /// Whether the successor sequenced the write.
    is_in_second_term: bool,
    is_stale: bool,
}

impl FollowerReads {
    /// Returns whether the leader that confirms the round knows the write.
    fn is_known(s: &FollowerReadState, is_first: bool) -> bool {
        s.write != WriteStage::Unsent && !(is_first && s.is_in_second_term)
    }

    fn round_steps(&self, s: &FollowerReadState, out: &mut Vec<(&'static str, FollowerReadState)>) {
        let mut step = |action, round, is_by_first| {
            let next = FollowerReadState {
                round,
                is_by_first,
                ..*s
            };
            out.push((action, next));
        };
        match s.round {
            RoundStage::Idle if s.must_see.is_some() || self.joins_round => {
                let supports_first = !s.is_deposed || !self.has_fresh_vote;
                step("send ReadIndex", RoundStage::Sent(supports_first), false);
            }
            RoundStage::Sent(is_first) => {
                let waits = self.waits_for_writes && Self::is_known(s, is_first);
                step("confirm", RoundStage::Confirmed(waits), is_first);
            }
            RoundStage::Confirmed(waits) if !waits || s.write == WriteStage::AppliedOnLeader => {
                let covers =
                    s.write == WriteStage::AppliedOnLeader && Self::is_known(s, s.is_by_first);
                step("respond", RoundStage::Answered(covers), s.is_by_first);
            }
            _ => {}
        }
    }
}

impl TransitionSystem for FollowerReads {
    type State = FollowerReadState;
    type Action = &'static str;

    fn init(&self) -> FollowerReadState {
        FollowerReadState::default()
    }

    fn next(&self, s: &FollowerReadState, out: &mut Vec<(&'static str, FollowerReadState)>) {
        self.round_steps(s, out);
        let mut step = |is_enabled: bool, action, change: &dyn Fn(&mut FollowerReadState)| {
            let mut next = *s;
            change(&mut next);
            out.extend(is_enabled.then_some((action, next)));
        };
        step(s.write == WriteStage::Unsent, "grant", &|it| {
            (it.write, it.is_in_second_term) = (WriteStage::Granted, s.is_deposed);
        });
        step(s.write == WriteStage::Granted, "commit", &|it| {
            it.write = WriteStage::Committed;
        });
        step(
            s.write == WriteStage::Committed,
            "apply on the leader",
            &|it| {
                it.write = WriteStage::AppliedOnLeader;
            },
        );
        let can_apply = s.write >= WriteStage::Committed && !s.is_applied_on_follower;
        step(can_apply, "apply on the follower", &|it| {
            it.is_applied_on_follower = true;
        });
        // A leader that is deposed with a write in flight fails the round, which model `store` covers.
        let is_settled = matches!(s.write, WriteStage::Unsent | WriteStage::AppliedOnLeader);
        step(!s.is_deposed && is_settled, "elect", &|it| {
            it.is_deposed = true
        });
        step(s.must_see.is_none(), "the read arrives", &|it| {
            it.must_see = Some(s.write != WriteStage::Unsent);
        });
        if let (RoundStage::Answered(covers), Some(must_see)) = (s.round, s.must_see) {
            let is_ready = !covers || s.is_applied_on_follower || !self.catches_up;
            let is_stale = must_see && !s.is_applied_on_follower;
            step(is_ready && is_stale && !s.is_stale, "serve", &|it| {
                it.is_stale = true
            });
        }
    }

    fn violation(&self, s: &FollowerReadState) -> Option<&'static str> {
        s.is_stale.then_some(STALE)
    }

    fn terminal(&self, s: &FollowerReadState) -> Option<&'static str> {
        (!matches!(s.round, RoundStage::Answered(_))).then_some("the round never completes")
    }
}

/// Returns the cases of model `follower_reads`.
pub(crate) fn cases() -> Vec<ModelCase> {
    let correct = FollowerReads {
        has_fresh_vote: true,
        waits_for_writes: true,
        catches_up: true,
        joins_round: false,
    };
    cases! {
        "U correct: a read on a follower": Holds, correct;
        "U wrong: the follower attaches an earlier vote": Fails(STALE), correct, has_fresh_vote = false;
        "U wrong: the index ignores in-flight writes": Fails(STALE), correct, waits_for_writes = false;
        "U wrong: the follower reads before it has applied the index": Fails(STALE), correct, catches_up = false;
        "U wrong: a read joins a round that has started": Fails(STALE), correct, joins_round = true;
    }
}
