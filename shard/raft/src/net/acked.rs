//! The entries that followers have confirmed to this leader.
//!
//! An entry that a follower has confirmed is durable there, and under the same leader it is never taken back. If the
//! follower says later that it doesn't have it, it has lost the end of its log. openraft would send it the same entries
//! again and be refused again, at the speed of the network and for as long as the leader leads. So it doesn't hear of such
//! an answer: the follower counts as unreachable, which is tried now and then, and finds out by itself (`crate::doubt`).

use std::collections::HashMap;
use std::sync::Mutex;
use std::time::Duration;

use openraft::raft::{StreamAppendError, StreamAppendResult};
use tokio::time::Instant;

use crate::types::TypeConfig;

/// The responses of followers to this replica while it led.
#[derive(Debug, Default)]
pub(crate) struct Acked(Mutex<HashMap<u64, Follower>>);

#[derive(Debug, Default)]
struct Follower {
    /// The term that this replica led in, and the last index confirmed in it.
    confirmed: Option<(u64, u64)>,
    /// The arrival of the last usable response. openraft notes the time of the request, which a slow disk makes look old.
    responded: Option<Instant>,
}

impl Acked {
    /// Takes a follower's answer in `term`; whether the follower contradicts itself with it.
    pub(super) fn contradicts(
        &self,
        follower: u64,
        term: u64,
        answer: &StreamAppendResult<TypeConfig>,
    ) -> bool {
        let mut all = self.0.lock().expect("no panic under this lock");
        let follower = all.entry(follower).or_default();
        let known = follower.confirmed.filter(|known| known.0 == term);
        match answer {
            Ok(Some(matched)) => {
                let last = known.map_or(0, |known| known.1).max(matched.index);
                follower.confirmed = Some((term, last));
            }
            Err(StreamAppendError::Conflict(missing)) => {
                if known.is_some_and(|known| missing.index <= known.1) {
                    return true;
                }
            }
            Ok(None) => {}
            Err(StreamAppendError::HigherVote(_)) => return false,
        }
        follower.responded = Some(Instant::now());
        false
    }

    /// The time since a follower's last response; `None` if it has never responded.
    pub(crate) fn silence(&self, follower: u64) -> Option<Duration> {
        let all = self.0.lock().expect("no panic under this lock");
        Some(all.get(&follower)?.responded?.elapsed())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::LogId;

    #[test]
    fn only_what_was_confirmed_in_the_same_term_can_be_lost() {
        let acked = Acked::default();
        let at = |term, index| LogId { term, index }.into();
        let conflict = |index| Err(StreamAppendError::Conflict(at(3, index)));
        assert!(
            !acked.contradicts(7, 4, &conflict(9)),
            "it is asked how far it is"
        );
        assert!(!acked.contradicts(7, 4, &Ok(Some(at(4, 8)))));
        assert!(
            !acked.contradicts(7, 4, &Ok(Some(at(3, 5)))),
            "an answer that came late"
        );
        assert!(!acked.contradicts(7, 4, &conflict(9)));
        assert!(acked.contradicts(7, 4, &conflict(8)));
        assert!(!acked.contradicts(6, 4, &conflict(8)), "another follower");
        assert!(
            !acked.contradicts(7, 5, &conflict(8)),
            "another leader was between"
        );
    }
}
