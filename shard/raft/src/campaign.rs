//! Elections: the replicas that stand, and their times.
//!
//! A group is to have a new leader soon after it has lost the old one, and slow disks must not keep it from getting one.
//! openraft has one time for both: a follower's lease, after which it votes against a silent leader, is the longest
//! election timeout, and a vote that takes longer than the shortest one is given up. So openraft is given times in which a
//! slow disk can save a vote ([`PATIENCE`]), and the leases are kept here:
//!
//! - **A follower gives its leader a lease** of the longest election timeout of the settings, from each sign of life on.
//!   While it lasts the follower refuses its vote (`net::receive`); then openraft's own lease is passed over.
//! - **Then the followers take turns**, so that two don't take each other's votes:
//!
//! ```text
//!   last heard ──── lease ────┬─ turn ─┬─ turn ─┬─ turn ─┬─▶
//!                             │ first  │ second │ first  │
//! ```
//!
//! - **An election that brings no leader is repeated** after the shortest election timeout, the next one after twice as
//!   long, and so on: at some time it is long enough for the disks there are.
//!
//! A replica whose node is short of disk space skips the first turns, so that a replica with room wins if one can.
//!
//! Who has the turn asks all others whether they would vote for it (a pre-vote), which changes nothing if they wouldn't:
//! they hear the leader, or have more of the log.

use std::time::Duration;

use caucus_engine::SpaceState;
use openraft::async_runtime::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use tokio::time::Instant;

use crate::types::Raft;
use crate::{Group, wire};

/// The time that saving a vote may take, with a sync before it, and for which a leader goes without a confirmed append
/// before it takes no more proposals.
pub(crate) const PATIENCE: Duration = Duration::from_secs(4);
/// The pause after a failed election becomes longer so many times.
const DOUBLINGS_MAX: u64 = 3;
/// Turns that a replica skips while its node is short of disk space. Each other voter has a turn in that time, in a group of up to five.
const LOW_SPACE_TURNS: u32 = 6;
/// No replica has this id.
const NOBODY: u64 = u64::MAX;

/// The times of one node's replicas.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Turns {
    /// So long after its last sign of life nobody votes against a leader.
    pub(crate) lease: Duration,
    /// So long after an election that brought no leader comes the next.
    pub(crate) pause: Duration,
    /// Enough for an election on a machine that has much else to do: two that stand at once take each other's votes.
    pub(crate) turn: Duration,
}

/// The elections since there was a leader, as one replica has seen them.
#[derive(Debug, Default)]
pub(crate) struct Elections {
    /// The latest term in which somebody stood, and since when it is known.
    latest: Option<(u64, Instant)>,
    /// The first one.
    first: u64,
}

impl Elections {
    /// Another term without a leader, or the same one still: since when, and how many there were before.
    fn without_leader(&mut self, term: u64, now: Instant) -> (Instant, u64) {
        let since = match self.latest {
            Some((latest, since)) if latest == term => since,
            Some(_) => now,
            None => {
                self.first = term;
                now
            }
        };
        self.latest = Some((term, since));
        (since, term.saturating_sub(self.first))
    }
}

impl Turns {
    /// Whether a replica that doesn't lead is to stand for election now.
    pub(crate) fn is_due(&self, group: &Group) -> bool {
        let heard = group.heard.silence();
        let silence = heard.unwrap_or_else(|| group.heard.age());
        let metrics = group.raft().server_metrics();
        let metrics = metrics.borrow_watched();
        let vote = wire::Vote::from(metrics.vote);
        let mut elections = group.heard.elections();
        let over = match vote.committed {
            // A group that never had a leader.
            _ if vote.term == 0 => Some(silence),
            true => {
                *elections = Elections::default();
                silence.checked_sub(self.lease)
            }
            false => {
                let (since, before) = elections.without_leader(vote.term, Instant::now());
                since.elapsed().checked_sub(self.pause_after(before))
            }
        };
        let Some(over) = over else { return false };
        // It is saving a vote that openraft doesn't speak of yet: an election is under way.
        if vote.term > 0 && !group.log.supports_leader(vote.term, vote.replica) {
            return false;
        }
        let voters = metrics.membership_config.voter_ids().count();
        if over < self.delay(group.log.space(), voters) {
            return false;
        }
        let voters = metrics.membership_config.voter_ids();
        // Who led before this replica was started may be there again.
        let is_gone = |voter: &u64| *voter == vote.replica && vote.committed && heard.is_some();
        let voters = voters.filter(|voter| !is_gone(voter)).collect();
        self.has_turn(over, voters, group.replica(), group.id())
    }

    /// The head start of the other voters over a replica with this disk space.
    fn delay(&self, space: SpaceState, voters: usize) -> Duration {
        match space != SpaceState::Ok && voters > 1 {
            true => self.turn * LOW_SPACE_TURNS,
            false => Duration::ZERO,
        }
    }

    /// The pause after an election with so many others before it that brought no leader either.
    fn pause_after(&self, before: u64) -> Duration {
        self.pause * (1 << before.min(DOUBLINGS_MAX))
    }

    /// Whether it is the turn of `replica` among the voters that are left, `over` after the first turn began. Groups begin
    /// with different ones, so that one node doesn't get all that another one led.
    fn has_turn(&self, over: Duration, mut voters: Vec<u64>, replica: u64, group: u32) -> bool {
        voters.sort_unstable();
        let number = over.as_millis() / self.turn.as_millis().max(1) + u128::from(group);
        let turn = number.checked_rem(voters.len() as u128);
        turn.is_some_and(|turn| voters[turn as usize] == replica)
    }
}

/// Stands for election, if the others would vote for this replica.
pub(crate) async fn stand(raft: &Raft) {
    let vote = raft.server_metrics().borrow_watched().vote;
    // openraft asks nobody while its own lease lasts, but for a leader that hands over: to nobody in particular.
    let hand_over = TransferLeaderRequest::new(vote, NOBODY, None);
    // An error is that of a replica that has stopped, which its users hear elsewhere.
    if raft.handle_transfer_leader(hand_over).await.is_ok() {
        let _ = raft.trigger().elect(true).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TURNS: Turns = Turns {
        lease: Duration::from_millis(700),
        pause: Duration::from_millis(600),
        turn: Duration::from_millis(100),
    };

    /// The one of replicas 1 to 3 that has the turn after `ms`; replica 2 led.
    fn whose(ms: u64, group: u32) -> Vec<u64> {
        let over = Duration::from_millis(ms);
        let has = |replica: &u64| TURNS.has_turn(over, vec![3, 1], *replica, group);
        (1..=3).filter(has).collect()
    }

    #[test]
    fn one_at_a_time_has_the_turn_and_each_gets_it() {
        for (ms, first, second) in [(0, 1, 3), (99, 1, 3), (100, 3, 1), (200, 1, 3)] {
            assert_eq!(whose(ms, 4), [first], "{ms}");
            assert_eq!(whose(ms, 5), [second], "{ms}, another group");
        }
    }

    #[test]
    fn a_replica_short_of_space_campaigns_after_the_others() {
        assert_eq!(TURNS.delay(SpaceState::Ok, 3), Duration::ZERO);
        assert!(TURNS.delay(SpaceState::Low, 5) > 5 * TURNS.turn);
        assert_eq!(TURNS.delay(SpaceState::Full, 1), Duration::ZERO);
    }

    #[test]
    fn a_group_without_others_elects_nobody() {
        assert!(!TURNS.has_turn(Duration::from_secs(1), Vec::new(), 1, 0));
    }

    #[test]
    fn pauses_between_failed_elections_become_longer_up_to_what_a_vote_may_take() {
        let begun = Instant::now();
        let at = |ms| begun + Duration::from_millis(ms);
        let mut elections = Elections::default();
        assert_eq!(elections.without_leader(7, at(0)), (at(0), 0));
        assert_eq!(elections.without_leader(7, at(50)), (at(0), 0));
        assert_eq!(elections.without_leader(8, at(60)), (at(60), 1));
        assert_eq!(elections.without_leader(11, at(70)), (at(70), 4));
        let pauses = [0, 1, 2, 3, 4, 1000].map(|before| TURNS.pause_after(before).as_millis());
        assert_eq!(pauses, [600, 1200, 2400, 4800, 4800, 4800]);
    }
}
