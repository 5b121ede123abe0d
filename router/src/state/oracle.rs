//! The callers that wait for the last granted revision, and the oracle's earlier responses.

use caucus_client::Batching;
use caucus_ring::Revision;
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicBool, AtomicU64};
use tokio::sync::oneshot;

use crate::Error;
use crate::timeline::Timeline;

/// The number of reads at one revision after which it is stable. Their confirmations have cost more than its resolution.
const STABLE_FROM_READS: usize = 64;
/// The maximum number of reads that count for one response, because concurrent reads share their confirmations.
const COUNTED_READS_MAX: usize = 16;

pub(crate) type RevisionWaiter = oneshot::Sender<Result<OracleRevision, Error>>;

/// A granted revision, with the term of the oracle that reported it. The term is 0 if the source was another one.
#[derive(Debug, Clone, Copy)]
pub(crate) struct OracleRevision {
    pub(crate) revision: Revision,
    pub(crate) term: u64,
}

/// The waiting callers, and the applied index of the oracle's replica in its last response.
#[derive(Default)]
pub(crate) struct OracleBatcher {
    pub(crate) waiting: Mutex<OracleWaiters>,
    pub(crate) applied: AtomicU64,
    /// Whether the oracle's last response had a revision that this router had not seen.
    pub(crate) was_news: AtomicBool,
    /// The result of [`RevisionStreak::record`] for the last response, or 0.
    pub(crate) stable: AtomicU64,
    /// Whether recent requests served several callers.
    pub(crate) is_busy: AtomicBool,
    /// Samples of the last granted revision over time.
    pub(crate) timeline: Timeline,
}

#[derive(Default)]
pub(crate) struct OracleWaiters {
    /// Whether a task has a request in flight. That task serves the queued callers next.
    pub(crate) in_flight: bool,
    pub(crate) waiting: Vec<RevisionWaiter>,
    pub(crate) batching: Batching,
    pub(crate) streak: RevisionStreak,
}

/// Counts the reads since the last granted revision changed.
#[derive(Default)]
pub(crate) struct RevisionStreak {
    revision: u64,
    reads: usize,
}

impl RevisionStreak {
    /// Records a response of the oracle that served `reads` callers, and returns its revision if that is stable.
    pub(crate) fn record(&mut self, revision: u64, reads: usize) -> Option<u64> {
        self.reads = match revision == self.revision {
            true => self.reads.saturating_add(reads.min(COUNTED_READS_MAX)),
            false => 0,
        };
        self.revision = revision;
        (self.reads >= STABLE_FROM_READS).then_some(revision)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revision_is_stable_after_many_reads_in_several_responses() {
        let mut streak = RevisionStreak::default();
        for (revision, reads, responses) in [(7, 1, 64), (8, 4, 16), (9, 1000, 4)] {
            for _ in 0..responses {
                assert_eq!(streak.record(revision, reads), None);
            }
            assert_eq!(streak.record(revision, reads), Some(revision));
        }
    }
}
