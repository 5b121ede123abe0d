//! A leader's wait for its quorum, measured by the responses to its heartbeats.
//!
//! Under heavy packet loss, the followers never fall silent, but every round of replication is slow. Late responses therefore
//! add up. A leader cannot tell whether the links between its followers are faster, so it counts late responses only after it
//! has had prompt ones. If all links have become slow, its successor stays. A leader that succeeds itself remembers the prompt
//! responses, because no other replica has tried its own links yet.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;
use std::time::Duration;

use tokio::time::Instant;

use crate::Options;

/// The number of prompt responses in a row after which a follower's late ones count.
const PROMPT_BEATS_MIN: u32 = 8;
/// The number of prompt responses that offset a late one.
const OFFSETTING_BEATS: u32 = 4;

/// The state of a replica's consecutive leaderships.
#[derive(Debug, Default)]
pub(crate) struct QuorumWait {
    /// The time of the first sample of the current leadership.
    elected: Option<Instant>,
    followers: BTreeMap<u64, Lateness>,
    /// The age of the last heartbeat that a quorum has accepted.
    pub(crate) silence: Duration,
}

#[derive(Debug, Default)]
struct Lateness {
    prompt_beats: u32,
    total: Duration,
}

impl Lateness {
    fn sample(&mut self, is_late: bool, interval: Duration, max: Duration) -> Duration {
        if !is_late {
            self.prompt_beats = self.prompt_beats.saturating_add(1);
            self.total = self.total.saturating_sub(interval / OFFSETTING_BEATS);
        } else if self.prompt_beats >= PROMPT_BEATS_MIN {
            self.total = (self.total + interval).min(max);
        } else {
            self.prompt_beats = 0;
        }
        self.total
    }
}

impl QuorumWait {
    /// Ends the wait of a replica that does not lead. The prompt responses count until it has a successor.
    pub(crate) fn end(&mut self, has_successor: bool) {
        (self.elected, self.silence) = (None, Duration::ZERO);
        if has_successor {
            self.followers.clear();
        }
        for lateness in self.followers.values_mut() {
            lateness.total = Duration::ZERO;
        }
    }

    /// Returns the wait; call it before each heartbeat. `accepted` returns the time from a follower's last accepted heartbeat
    /// to its response.
    pub(crate) fn sample(
        &mut self,
        (leader, configs): (u64, &[BTreeSet<u64>]),
        accepted: impl Fn(u64) -> Option<Range<Instant>>,
        options: &Options,
    ) -> Duration {
        let elected = *self.elected.get_or_insert_with(Instant::now);
        let interval = Duration::from_millis(options.heartbeat_interval_ms);
        // With the default timeouts, this is just below one retransmission timeout of TCP.
        let round_trip_max = options.lease() * 2 / 7;
        let mut waits = BTreeMap::from([(leader, [Duration::ZERO; 2])]);
        for &voter in configs.iter().flatten() {
            waits.entry(voter).or_insert_with(|| {
                let last = accepted(voter).filter(|it| it.start >= elected);
                let last = last.unwrap_or(elected..elected);
                let age = last.start.elapsed();
                let round_trip = (last.end - last.start).max(age.saturating_sub(interval));
                let lateness = self.followers.entry(voter).or_default();
                let max = 2 * options.contact_timeout();
                [
                    age,
                    lateness.sample(round_trip > round_trip_max, interval, max),
                ]
            });
        }
        self.followers.retain(|voter, _| waits.contains_key(voter));
        self.silence = of_quorum(configs, |voter| Some(waits[&voter][0])).unwrap_or_default();
        of_quorum(configs, |voter| waits[&voter].into_iter().max()).unwrap_or_default()
    }
}

/// Returns the lowest value that covers a majority of each configuration; `None` if too few voters have a value.
pub(crate) fn of_quorum<T: Copy + Default + Ord>(
    configs: &[BTreeSet<u64>],
    value: impl Fn(u64) -> Option<T>,
) -> Option<T> {
    configs.iter().try_fold(T::default(), |worst, voters| {
        let mut values = Vec::from_iter(voters.iter().filter_map(|id| value(*id)));
        values.sort_unstable();
        Some(worst.max(*values.get(voters.len() / 2)?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns whether a leader stalls. Each character is a follower's response to a heartbeat: prompt, `L`ate or missing (`-`).
    async fn stalls(followers: [&str; 2]) -> bool {
        stalls_after(&mut QuorumWait::default(), followers).await
    }

    async fn stalls_after(wait: &mut QuorumWait, followers: [&str; 2]) -> bool {
        let options = Options::default();
        let (configs, mut accepted) = ([BTreeSet::from([0, 1, 2])], BTreeMap::new());
        for beat in 0..followers[0].len() {
            let sent = Instant::now();
            for (follower, responses) in (1..).zip(followers) {
                let round_trip = match responses.as_bytes()[beat] {
                    b'.' => Duration::from_millis(1),
                    b'L' => Duration::from_millis(201),
                    _ => continue,
                };
                accepted.insert(follower, sent..sent + round_trip);
            }
            tokio::time::advance(Duration::from_millis(options.heartbeat_interval_ms)).await;
            let last = |follower| accepted.get(&follower).cloned();
            if wait.sample((0, &configs), last, &options) >= options.contact_timeout() {
                return true;
            }
        }
        false
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_stalls_if_every_quorum_is_silent_or_often_late() {
        let (lossy, prompt) = ("........L.LL.L.L.LL.LL", "......................");
        assert!(stalls(["..------"; 2]).await);
        assert!(stalls([lossy, ".........LL.L.LL.LL.LL"]).await);
        assert!(!stalls([lossy, prompt]).await);
        assert!(!stalls(["........L....L....L....L....L....L....L....L"; 2]).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_leader_that_has_only_known_slow_links_does_not_stall() {
        assert!(!stalls(["....LL....LLLLLLLLLLLLLLLL"; 2]).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_reelected_leader_counts_late_responses_unless_it_had_a_successor() {
        for has_successor in [false, true] {
            let mut wait = QuorumWait::default();
            assert!(!stalls_after(&mut wait, ["........LLLL"; 2]).await);
            wait.end(false);
            wait.end(has_successor);
            let is_stalled = stalls_after(&mut wait, [".LL.LLL.LLL"; 2]).await;
            assert_eq!(is_stalled, !has_successor);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_reelected_leader_starts_without_a_stall() {
        let mut wait = QuorumWait::default();
        assert!(stalls_after(&mut wait, ["........LLLLLL"; 2]).await);
        wait.end(false);
        assert!(!stalls_after(&mut wait, ["-LL....."; 2]).await);
    }
}
