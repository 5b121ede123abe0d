//! Election timing: which replica campaigns, and when.
//!
//! A group must elect a new leader soon after losing the old one, and slow disks must not prevent the election.
//! openraft ties both to one setting: the leader lease, after which a follower votes against a silent leader, is the
//! maximum election timeout, and a vote that takes longer than the minimum is abandoned. openraft therefore gets
//! timeouts long enough for a slow disk to persist a vote ([`SLOW_DISK_TIMEOUT`]), and this module implements the lease:
//!
//! - **A follower grants its leader a lease** of the configured maximum election timeout from each heartbeat or append.
//!   During the lease it rejects vote requests (`net::receive`). Afterwards, openraft's own lease is bypassed.
//! - **The followers then campaign in turns**, to avoid split votes:
//!
//! ```text
//!   last contact ── lease ────┬─ turn ─┬─ turn ─┬─ turn ─┬─▶
//!                             │ first  │ second │ first  │
//! ```
//!
//! - **A failed election is retried** after the minimum election timeout, with exponential backoff, so that the timeout
//!   eventually suffices for slow disks.
//!
//! A replica that is short of disk space or was recently stalled skips the first turns, so that another one wins if it can.
//!
//! The campaigning replica starts with a pre-vote, which has no effect if the other voters still have a leader or a
//! longer log.

use std::time::Duration;

use caucus_engine::SpaceState;
use caucus_sync::atomic::{AtomicU64, Ordering};
use caucus_sync::{Backoff, Mutex};
use openraft::async_runtime::WatchReceiver;
use openraft::raft::TransferLeaderRequest;
use tokio::time::Instant;

use crate::log::Log;
use crate::state::Raft;
use crate::wire;

/// The time allowed for persisting a vote, including a preceding sync. It is also how long a leader accepts proposals
/// without an acknowledged append.
pub(crate) const SLOW_DISK_TIMEOUT: Duration = Duration::from_secs(4);
/// The longest backoff after a failed election, as a multiple of the first.
const BACKOFF_FACTOR_MAX: u32 = 8;
/// The number of turns that a replica skips while it is unfit to lead. In a group of up to five, every other voter gets
/// a turn in that time.
const UNFIT_TURNS: u32 = 6;
/// A replica id that is never assigned.
const NO_REPLICA: u64 = u64::MAX;

/// The election timing of one node's replicas.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Turns {
    /// The time after the last contact with the leader during which no replica votes against it.
    pub(crate) lease: Duration,
    /// The initial backoff after a failed election.
    pub(crate) pause: Duration,
    /// The length of a turn. It must fit an election on a loaded machine, because concurrent candidates split the vote.
    pub(crate) turn: Duration,
    /// The stall from which a replica is unfit to lead.
    pub(crate) stall_limit: Duration,
}

/// The time of a replica's last contact with its leader.
#[derive(Debug)]
pub(crate) struct LeaderContact {
    born: Instant,
    /// Milliseconds since `born`, plus one. Zero means never.
    at: AtomicU64,
    elections: Mutex<Elections>,
}

impl LeaderContact {
    pub(crate) fn never() -> LeaderContact {
        LeaderContact {
            born: Instant::now(),
            at: AtomicU64::new(0),
            elections: Mutex::default(),
        }
    }

    /// Records the arrival of an append or heartbeat from the leader, before its processing waits for the disk.
    pub(crate) fn now(&self) {
        let at = self.born.elapsed().as_millis() as u64 + 1;
        self.at.store(at, Ordering::Relaxed);
    }

    /// Returns the time since the last contact with the leader, or `None` if there was none.
    pub(crate) fn silence(&self) -> Option<Duration> {
        let at = self.at.load(Ordering::Relaxed).checked_sub(1)?;
        Some(
            self.born
                .elapsed()
                .saturating_sub(Duration::from_millis(at)),
        )
    }
}

/// The failed elections that one replica has seen since the last leader.
#[derive(Debug, Default)]
struct Elections {
    /// The latest term with a candidate, and the time at which it was first seen.
    latest: Option<(u64, Instant)>,
    /// The first term without a leader.
    first: u64,
}

impl Elections {
    /// Records a term without a leader. Returns when the term was first seen, and the number of leaderless terms before
    /// it.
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
    /// Returns whether a non-leader replica should campaign now.
    pub(crate) fn is_due(&self, raft: &Raft, log: &Log, contact: &LeaderContact) -> bool {
        let last_contact = contact.silence();
        let silence = last_contact.unwrap_or_else(|| contact.born.elapsed());
        let metrics = raft.server_metrics();
        let metrics = metrics.borrow_watched();
        let vote = wire::Vote::from(metrics.vote);
        let mut elections = contact.elections.lock().expect("the mutex is not poisoned");
        let over = match vote.committed {
            // The group has never had a leader.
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
        // The replica is persisting a vote that openraft does not report yet, so an election is in progress.
        if vote.term > 0 && !log.supports_leader(vote.term, vote.replica) {
            return false;
        }
        let voters = metrics.membership_config.voter_ids().count();
        if over < self.delay(log.space(), log.stalls.recent(), voters) {
            return false;
        }
        let voters = metrics.membership_config.voter_ids();
        // A leader from before this replica started may be running again, so it keeps its turn.
        let is_gone =
            |voter: &u64| *voter == vote.replica && vote.committed && last_contact.is_some();
        let voters = voters.filter(|voter| !is_gone(voter)).collect();
        self.has_turn(over, voters, log.place.replica, log.place.group)
    }

    /// Returns how long a replica with this disk space and recent stall lets the other voters campaign first.
    fn delay(&self, space: SpaceState, stall: Duration, voters: usize) -> Duration {
        match (space != SpaceState::Ok || stall >= self.stall_limit) && voters > 1 {
            true => self.turn * UNFIT_TURNS,
            false => Duration::ZERO,
        }
    }

    /// Returns the backoff after a failed election that followed `before` other failed ones. Jitter would make the
    /// voters' turns overlap.
    fn pause_after(&self, before: u64) -> Duration {
        let backoff = Backoff::new(self.pause, self.pause * BACKOFF_FACTOR_MAX);
        backoff.ceiling(u32::try_from(before).unwrap_or(u32::MAX))
    }

    /// Returns whether it is the turn of `replica` among the remaining voters, `over` after the first turn began. Each
    /// group starts with a different voter, so that one node does not inherit all leaderships of a failed node.
    fn has_turn(&self, over: Duration, mut voters: Vec<u64>, replica: u64, group: u32) -> bool {
        voters.sort_unstable();
        let number = over.as_millis() / self.turn.as_millis().max(1) + u128::from(group);
        let turn = number.checked_rem(voters.len() as u128);
        turn.is_some_and(|turn| voters[turn as usize] == replica)
    }
}

/// Starts an election with a pre-vote.
pub(crate) async fn start_election(raft: &Raft) {
    let vote = raft.server_metrics().borrow_watched().vote;
    // openraft does not campaign during its own lease unless leadership is being transferred, so this simulates a
    // transfer to a nonexistent replica.
    let transfer_request = TransferLeaderRequest::new(vote, NO_REPLICA, None);
    // An error means that the replica has stopped, which is reported elsewhere.
    if raft.handle_transfer_leader(transfer_request).await.is_ok() {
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
        stall_limit: Duration::from_millis(1500),
    };

    /// Returns the replicas among 1 to 3 whose turn it is after `ms`. Replica 2 is the former leader.
    fn whose(ms: u64, group: u32) -> Vec<u64> {
        let over = Duration::from_millis(ms);
        let has = |replica: &u64| TURNS.has_turn(over, vec![3, 1], *replica, group);
        (1..=3).filter(has).collect()
    }

    #[test]
    fn voters_take_turns_one_at_a_time() {
        for (ms, first, second) in [(0, 1, 3), (99, 1, 3), (100, 3, 1), (200, 1, 3)] {
            assert_eq!(whose(ms, 4), [first], "{ms}");
            assert_eq!(whose(ms, 5), [second], "{ms}, another group");
        }
    }

    #[test]
    fn a_replica_short_of_space_campaigns_after_the_others() {
        assert_eq!(
            TURNS.delay(SpaceState::Ok, Duration::ZERO, 3),
            Duration::ZERO
        );
        assert!(TURNS.delay(SpaceState::Low, Duration::ZERO, 5) > 5 * TURNS.turn);
        assert_eq!(
            TURNS.delay(SpaceState::Full, Duration::ZERO, 1),
            Duration::ZERO
        );
    }

    #[test]
    fn a_recently_stalled_replica_campaigns_after_the_others() {
        let delay = |stall| TURNS.delay(SpaceState::Ok, stall, 5);
        assert_eq!(delay(TURNS.stall_limit / 2), Duration::ZERO);
        assert!(delay(TURNS.stall_limit) > 5 * TURNS.turn);
    }

    #[test]
    fn no_replica_has_a_turn_without_voters() {
        assert!(!TURNS.has_turn(Duration::from_secs(1), Vec::new(), 1, 0));
    }

    #[test]
    fn election_backoff_doubles_up_to_a_limit() {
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
