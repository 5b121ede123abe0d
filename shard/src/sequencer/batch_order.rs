//! Orders a batch so that its writes do not conflict with locks that the same entry takes.
//!
//! The first Prepare on a key locks it, and every replica would reject the writes that follow it. All writes of a batch
//! arrive before any gets a reply, so any order is valid.

use caucus_state::WriteKeys;
use caucus_state::txn::ReadWriteSet;

use crate::write::job::WriteJob;

/// The keys that the Prepares of one entry lock, or that waiting writes reserve.
#[derive(Debug, Default)]
pub(super) struct ClaimedKeys(ReadWriteSet);

impl ClaimedKeys {
    pub(super) fn is_empty(&self) -> bool {
        self.0 == ReadWriteSet::default()
    }

    /// Whether a write conflicts with these keys.
    pub(super) fn blocks(&self, job: &WriteJob) -> bool {
        match &job.keys {
            WriteKeys::Key(key) => self.0.accesses_key(key),
            WriteKeys::Many(set) => set.conflicts_with(&self.0),
            WriteKeys::Nothing => false,
        }
    }

    pub(super) fn add(&mut self, job: &WriteJob) {
        match &job.keys {
            WriteKeys::Key(key) => self.0.key(key, true),
            WriteKeys::Many(set) => self.0.extend(set),
            WriteKeys::Nothing => {}
        }
    }

    /// Adds the keys of a Prepare, unless it conflicts with an earlier one. Returns whether it was added.
    pub(super) fn claim(&mut self, job: &WriteJob) -> bool {
        let is_free = !self.blocks(job);
        if is_free {
            self.add(job);
        }
        is_free
    }
}

/// Moves the steps that release locks to the start of a batch, and its Prepares to the end, in the order of the lock
/// queue. Returns the keys that the batch locks, and removes the Prepares that would conflict with an earlier one.
pub(super) fn arrange(jobs: &mut Vec<WriteJob>) -> (ClaimedKeys, Vec<WriteJob>) {
    if jobs.iter().any(|job| job.is_prepare() || job.is_cleanup()) {
        // Jobs are large, and this stable sort swaps each into its place once.
        jobs.sort_by_cached_key(|job| {
            let place = job.queue_place.map_or(u64::MAX, |place| place.number);
            (!job.is_cleanup(), job.is_prepare().then_some(place))
        });
    }
    let mut claimed = ClaimedKeys::default();
    let conflicts = |job: &mut WriteJob| job.is_prepare() && !claimed.claim(job);
    let later = jobs.extract_if(.., conflicts).collect();
    (claimed, later)
}

/// Removes the steps of an arranged batch that need no revision, except Prepares that would lock out a remaining write.
pub(super) fn take_unnumbered(jobs: &mut Vec<WriteJob>) -> Vec<WriteJob> {
    if jobs.iter().all(WriteJob::needs_revision) {
        return Vec::new();
    }
    let mut remaining = ClaimedKeys::default();
    for job in jobs.iter().filter(|job| job.needs_revision()) {
        remaining.add(job);
    }
    let may_precede =
        |job: &mut WriteJob| job.is_cleanup() || !(job.needs_revision() || remaining.blocks(job));
    jobs.extract_if(.., may_precede).collect()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use tokio::time::Instant;

    use super::*;
    use crate::caller::Caller;
    use crate::write::job::{QueuePlace, Step};

    const JOIN: Option<Step> = Some(Step::Join {
        attempt: 1,
        priority: 0,
        needs_revision: false,
    });
    const COMMIT: Option<Step> = Some(Step::End {
        attempt: 2,
        commits: true,
    });

    /// Arranges a batch of (step, key, whether it writes, place in the queue). Returns the indices of the writes that
    /// stay and of those held back.
    fn arranged(batch: &[(Option<Step>, &'static str, bool, u64)]) -> [Vec<u64>; 2] {
        let now = Instant::now();
        let jobs = batch
            .iter()
            .zip(0..)
            .map(|(&(ref step, key, writes, queue_place), place)| {
                let mut set = ReadWriteSet::default();
                set.key(&Bytes::from_static(key.as_bytes()), writes);
                WriteJob {
                    caller: Caller::here().0,
                    keys: WriteKeys::Many(set),
                    step: step.clone(),
                    session: place,
                    sequence: None,
                    is_liveness: false,
                    term: None,
                    encoded: Bytes::new(),
                    revisions: 1,
                    deadline: now,
                    queue_place: Some(QueuePlace {
                        number: queue_place,
                        since: now,
                        ends_lease: false,
                    }),
                    early_grant: None,
                }
            });
        let mut jobs = jobs.collect();
        let (_, behind) = arrange(&mut jobs);
        [jobs, behind].map(|jobs| jobs.iter().map(|job| job.session).collect())
    }

    #[test]
    fn non_locking_writes_come_first_in_their_original_order() {
        let batch = [
            (JOIN, "a", true, 1),
            (None, "a", true, 5),
            (COMMIT, "a", true, 9),
            (None, "a", true, 2),
        ];
        assert_eq!(arranged(&batch), [vec![2, 1, 3, 0], vec![]]);
    }

    #[test]
    fn longest_waiting_of_conflicting_prepares_goes_first() {
        let batch = [
            (JOIN, "a", true, 3),
            (JOIN, "a", false, 2),
            (JOIN, "b", true, 4),
            (JOIN, "a", true, 1),
        ];
        assert_eq!(arranged(&batch), [vec![3, 2], vec![1, 0]]);
    }

    #[test]
    fn prepares_that_only_read_a_key_share_it() {
        let batch = [
            (JOIN, "a", false, 1),
            (JOIN, "a", true, 2),
            (JOIN, "a", false, 3),
        ];
        assert_eq!(arranged(&batch), [vec![0, 2], vec![1]]);
    }
}
