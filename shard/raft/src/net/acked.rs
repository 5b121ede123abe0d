//! The entries that followers have acknowledged to this leader.
//!
//! An acknowledged entry is durable on the follower and is never truncated under the same leader. A follower that later
//! reports the entry as missing has lost the tail of its log. openraft would resend the same entries and be rejected in
//! a tight loop for the rest of its term, so this response is hidden from it. The follower instead counts as
//! unreachable, is retried periodically, and detects the loss itself (`crate::quarantine`).

use std::collections::HashMap;
use std::ops::Range;
use std::time::Duration;

use caucus_sync::Mutex;
use openraft::raft::{AppendError, AppendResult};
use tokio::time::Instant;

use crate::types::TypeConfig;

/// The responses that this replica received from followers as leader.
#[derive(Debug, Default)]
pub(crate) struct Acked {
    followers: Mutex<HashMap<u64, FollowerAcks>>,
}

#[derive(Debug, Default)]
struct FollowerAcks {
    /// The leader's term, and the last index acknowledged in that term.
    confirmed: Option<(u64, u64)>,
    /// The arrival of the last usable response. openraft notes the time of the request, which a slow disk makes look old.
    responded: Option<Instant>,
    /// The time from the last accepted heartbeat to its response, and the stall that the response reports.
    heartbeat: Option<(Range<Instant>, Duration)>,
}

impl Acked {
    /// Records a follower's response in `term`. Returns whether it contradicts an earlier acknowledgement.
    pub(super) fn contradicts(
        &self,
        follower: u64,
        term: u64,
        response: &AppendResult<TypeConfig>,
    ) -> bool {
        let mut all = self.followers.lock().expect("the mutex is not poisoned");
        let follower = all.entry(follower).or_default();
        let known = follower.confirmed.filter(|known| known.0 == term);
        match response {
            Ok(Some(matched)) => {
                let last = known.map_or(0, |known| known.1).max(matched.index);
                follower.confirmed = Some((term, last));
            }
            Err(AppendError::Conflict {
                log_id: missing, ..
            }) => {
                if known.is_some_and(|known| missing.index <= known.1) {
                    return true;
                }
            }
            Ok(None) => {}
            Err(AppendError::HigherVote(_)) => return false,
        }
        follower.responded = Some(Instant::now());
        false
    }

    /// Records that a follower has accepted a heartbeat, and the stall that it reports.
    pub(super) fn note_heartbeat(&self, follower: u64, sent: Instant, stall: Duration) {
        let mut all = self.followers.lock().expect("the mutex is not poisoned");
        all.entry(follower).or_default().heartbeat = Some((sent..Instant::now(), stall));
    }

    /// The time from a follower's last accepted heartbeat to its response.
    pub(crate) fn heartbeat(&self, follower: u64) -> Option<Range<Instant>> {
        let all = self.followers.lock().expect("the mutex is not poisoned");
        Some(all.get(&follower)?.heartbeat.as_ref()?.0.clone())
    }

    /// A follower's longest recent stall, unless its report is older than `age_max`.
    pub(crate) fn stall(&self, follower: u64, age_max: Duration) -> Option<Duration> {
        let all = self.followers.lock().expect("the mutex is not poisoned");
        let (round_trip, stall) = all.get(&follower)?.heartbeat.as_ref()?;
        (round_trip.end.elapsed() <= age_max).then_some(*stall)
    }

    /// The time since a follower's last response; `None` if it has never responded.
    pub(crate) fn silence(&self, follower: u64) -> Option<Duration> {
        let all = self.followers.lock().expect("the mutex is not poisoned");
        Some(all.get(&follower)?.responded?.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::LogId;

    #[test]
    fn only_entries_acknowledged_in_the_same_term_count_as_lost() {
        let acked = Acked::default();
        let at = |term, index| LogId { term, index }.into();
        let conflict = |index| {
            Err(AppendError::Conflict {
                log_id: at(3, index),
                hint: None,
            })
        };
        assert!(
            !acked.contradicts(7, 4, &conflict(9)),
            "the leader is probing the follower's position"
        );
        assert!(!acked.contradicts(7, 4, &Ok(Some(at(4, 8)))));
        assert!(
            !acked.contradicts(7, 4, &Ok(Some(at(3, 5)))),
            "a delayed response"
        );
        assert!(!acked.contradicts(7, 4, &conflict(9)));
        assert!(acked.contradicts(7, 4, &conflict(8)));
        assert!(!acked.contradicts(6, 4, &conflict(8)), "another follower");
        assert!(
            !acked.contradicts(7, 5, &conflict(8)),
            "another leader may have truncated the log"
        );
    }
}
