//! The error for a missing key, with a suggestion for a common mistake: `/v1/kv/app/x` names `app/x`, not `/app/x`.
//!
//! A suggestion costs a second read, possibly in another group. Each node therefore limits those reads, so that a program
//! with frequent misses is not slowed down.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::limits::KEY_BYTES_MAX;
use caucus_ring::Revision;
use tokio::time::Instant;

use crate::call::HttpCall;
use crate::problem::{Code, Problem};

/// The longest delay that an unavailable group adds to a miss in another group.
const LOOKUP_TIMEOUT: Duration = Duration::from_millis(500);
/// The minimum average interval between lookups.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(200);
/// Lookups take at most `1 / TIME_PART` of the elapsed time.
const TIME_PART: u32 = 50;
/// The burst allowance of an idle node, as a duration at the allowed rate.
const BURST: Duration = Duration::from_secs(10);

/// A node's rate limit for lookups.
#[derive(Default)]
struct SuggestionBudget {
    /// The time at which all earlier lookups would finish at the allowed rate.
    due: Option<Instant>,
}

impl SuggestionBudget {
    fn allows(&self, now: Instant) -> bool {
        self.due.is_none_or(|due| due < now + BURST)
    }

    fn charge(&mut self, started: Instant, took: Duration) {
        let from = self.due.map_or(started, |due| due.max(started));
        self.due = Some(from + LOOKUP_INTERVAL.max(took * TIME_PART));
    }
}

/// Returns the error without a suggestion.
pub(crate) fn plain() -> Problem {
    Problem::new(Code::KeyNotFound, "no such key")
}

/// Returns an error that names `key` with a leading slash, if that key exists and the user may read it.
pub(crate) async fn suggestion(
    call: &HttpCall<'_>,
    key: &[u8],
    at: Option<Revision>,
    deadline: Instant,
) -> Option<Problem> {
    let budget: &tokio::sync::Mutex<SuggestionBudget> = call.accessor.extension();
    let (mut budget, started) = (budget.try_lock().ok()?, Instant::now());
    if !budget.allows(started) || key.len() >= KEY_BYTES_MAX {
        return None;
    }
    let other = Bytes::from([b"/".as_slice(), key].concat());
    if !call.accessor.may_see_key(&other) {
        return None;
    }
    // The user did not request this read, so it must not count against the user's rate limit.
    let system = call.accessor.as_system();
    let deadline = deadline.min(started + LOOKUP_TIMEOUT);
    let read = system.get_at(other.clone(), true, at, Revision(0), deadline);
    let exists = read.await.is_ok_and(|read| read.record.is_some());
    budget.charge(started, started.elapsed());
    exists.then(|| {
        let other = String::from_utf8_lossy(&other);
        let detail = format!("no such key, but `{other}` exists; its path begins with `/v1/kv//`");
        Problem::new(Code::KeyNotFound, detail)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_misses_cause_few_lookups() {
        for (took, expected) in [(Duration::ZERO, 350), (LOOKUP_TIMEOUT, 3)] {
            let (mut budget, start) = (SuggestionBudget::default(), Instant::now());
            let mut lookups = 0;
            for now in (0..60_000).map(|ms| start + Duration::from_millis(ms)) {
                if budget.allows(now) {
                    budget.charge(now, took);
                    lookups += 1;
                }
            }
            assert_eq!(lookups, expected, "{took:?}");
        }
    }
}
