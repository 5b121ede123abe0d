//! Hedged leadership checks: a round asks the last quorum first, and the other voters only if that quorum is late.
//!
//! With three voters, a round then takes two frames instead of four. The choice affects only latency, because the
//! tally requires the same majorities.

use std::collections::BTreeSet;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_sync::Mutex;
use tokio::time::{Instant, timeout};

use super::read_index::{Tally, majorities};
use crate::ConfirmError;

/// The time after which a round asks all voters again, to find the fastest ones and to measure every link.
const QUORUM_TTL: Duration = Duration::from_millis(250);
/// The hedge delay, as a multiple of the mean duration of a round.
const DELAY_ROUNDS: u32 = 4;
const DELAY_MIN: Duration = Duration::from_millis(2);
/// Rounds that would need a longer delay ask all voters at once.
const DELAY_MAX: Duration = Duration::from_millis(50);

/// Runs the quorum rounds of one replica.
#[derive(Default)]
pub(crate) struct HedgedRounds {
    history: Mutex<RoundHistory>,
}

#[derive(Default)]
struct RoundHistory {
    /// The supporters that decided the last round. Empty during a round, and after a failed one.
    quorum: BTreeSet<u64>,
    expires: Option<Instant>,
    /// The moving average of the duration of a round.
    mean: Duration,
}

impl RoundHistory {
    /// Returns the voters to ask first and the hedge delay, or `None` if the round must ask all voters.
    fn plan(
        &mut self,
        configs: &[BTreeSet<u64>],
        now: Instant,
    ) -> Option<(BTreeSet<u64>, Duration)> {
        let quorum = std::mem::take(&mut self.quorum);
        let delay = DELAY_MIN.max(self.mean * DELAY_ROUNDS);
        let is_recent = self.expires.is_some_and(|expires| now < expires);
        if is_recent && delay <= DELAY_MAX && majorities(configs, &quorum) {
            return Some((quorum, delay));
        }
        self.expires = Some(now + QUORUM_TTL);
        None
    }

    fn record(&mut self, quorum: BTreeSet<u64>, took: Duration) {
        self.quorum = quorum;
        self.mean = match self.mean.is_zero() {
            true => took,
            false => (self.mean * 7 + took) / 8,
        };
    }
}

impl HedgedRounds {
    /// Checks that a majority of each of the `configs` supports `leader`. `send` queues the check for one voter.
    pub(crate) async fn run(
        &self,
        configs: Vec<BTreeSet<u64>>,
        leader: u64,
        send: impl Fn(u64, Arc<Tally>),
    ) -> Result<(), ConfirmError> {
        let begun = Instant::now();
        let plan = self.lock().plan(&configs, begun);
        let mut others: BTreeSet<u64> = configs.iter().flatten().copied().collect();
        others.remove(&leader);
        let (tally, mut result) = Tally::open(configs, leader);
        let mut decided = None;
        if let Some((quorum, delay)) = plan {
            for voter in quorum {
                if others.remove(&voter) {
                    send(voter, tally.clone());
                }
            }
            decided = timeout(delay, &mut result).await.ok();
        }
        let decided = match decided {
            Some(decided) => decided,
            None => {
                for voter in others {
                    send(voter, tally.clone());
                }
                // Every check completes or times out. Dropping this reference also ends the wait if a voter's node is
                // unknown and the voter is never counted.
                drop(tally);
                result.await
            }
        };
        let quorum = decided.unwrap_or(Err(ConfirmError::NoQuorum))?;
        self.lock().record(quorum, begun.elapsed());
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, RoundHistory> {
        self.history.lock().expect("the mutex is not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;

    use super::super::read_index::VoterResponse;
    use super::*;

    /// Runs a round of leader 1 in which only the `live` voters respond. Returns its success and the checked voters.
    async fn round(rounds: &HedgedRounds, voters: [u64; 3], live: &[u64]) -> (bool, Vec<u64>) {
        let checked = RefCell::new(Vec::new());
        let send = |voter: u64, tally: Arc<Tally>| {
            checked.borrow_mut().push(voter);
            if live.contains(&voter) {
                tally.count(voter, VoterResponse::Supported);
            }
        };
        let result = rounds.run(vec![BTreeSet::from(voters)], 1, send).await;
        (result.is_ok(), checked.into_inner())
    }

    #[tokio::test(start_paused = true)]
    async fn a_round_checks_other_voters_only_if_the_last_quorum_is_late() {
        let (rounds, voters) = (HedgedRounds::default(), [1, 2, 3]);
        assert_eq!(round(&rounds, voters, &[3]).await, (true, vec![2, 3]));
        assert_eq!(round(&rounds, voters, &[2, 3]).await, (true, vec![3]));
        assert_eq!(round(&rounds, voters, &[2]).await, (true, vec![3, 2]));
        assert_eq!(round(&rounds, voters, &[2, 3]).await, (true, vec![2]));
        // Earlier support confirms nothing.
        assert_eq!(round(&rounds, voters, &[]).await, (false, vec![2, 3]));
        assert_eq!(round(&rounds, voters, &[2]).await, (true, vec![2, 3]));
        tokio::time::sleep(QUORUM_TTL).await;
        assert_eq!(round(&rounds, voters, &[2]).await, (true, vec![2, 3]));
        // A removed voter does not count.
        assert_eq!(round(&rounds, [1, 3, 4], &[2]).await, (false, vec![3, 4]));
        // Slow links get no hedge.
        rounds.lock().record(BTreeSet::from([1, 2]), QUORUM_TTL);
        assert_eq!(round(&rounds, voters, &[2]).await, (true, vec![2, 3]));
    }
}
