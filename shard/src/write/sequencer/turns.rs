//! The order within a batch, so that its writes don't meet locks that the same entry takes.
//!
//! When a transaction over groups lets go of a key, all who waited for it come at once. The first Prepare among them locks it
//! again, and the log would refuse all behind it, on every replica: n that wait would cost n² writes. The writes of a batch
//! have all arrived before any is answered, so any order of them is right.

use crate::state::txn::ReadWriteSet;
use crate::write::job::{Step, WriteJob, WriteKeys};

/// Puts the Prepares of a batch last, those with the least time left first: they have mostly waited longest. Takes out, and
/// gives back, those that would meet the locks of an earlier one.
pub(super) fn arrange(jobs: &mut Vec<WriteJob>) -> Vec<WriteJob> {
    let locks = |job: &mut WriteJob| matches!(job.step, Some(Step::Drive | Step::Join { .. }));
    let mut prepares: Vec<WriteJob> = jobs.extract_if(.., locks).collect();
    prepares.sort_by_key(|job| job.deadline);
    let mut claimed = ReadWriteSet::with_capacity(2 * prepares.len());
    let has_turn = |job: &mut WriteJob| match &job.keys {
        WriteKeys::Many(set) if set.clashes(&claimed) => false,
        WriteKeys::Many(set) => {
            claimed.extend(set);
            true
        }
        WriteKeys::Key(_) | WriteKeys::Nothing => true,
    };
    jobs.extend(prepares.extract_if(.., has_turn));
    prepares
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use bytes::Bytes;
    use tokio::time::Instant;

    use super::*;
    use crate::caller::Caller;

    const JOIN: Option<Step> = Some(Step::Join {
        attempt: 1,
        priority: 0,
    });
    const COMMIT: Option<Step> = Some(Step::End {
        attempt: 2,
        commits: true,
    });

    /// Of each its step, its key, whether it writes that, and its seconds; the places of those that stay, and of the others.
    fn arranged(batch: &[(Option<Step>, &'static str, bool, u64)]) -> [Vec<u64>; 2] {
        let now = Instant::now();
        let jobs = batch
            .iter()
            .zip(0..)
            .map(|(&(step, key, writes, left), place)| {
                let mut set = ReadWriteSet::default();
                set.key(&Bytes::from_static(key.as_bytes()), writes);
                WriteJob {
                    caller: Caller::here().0,
                    keys: WriteKeys::Many(set),
                    step,
                    session: place,
                    term: None,
                    encoded: Bytes::new(),
                    deadline: now + Duration::from_secs(left),
                }
            });
        let mut jobs = jobs.collect();
        let behind = arrange(&mut jobs);
        [jobs, behind].map(|jobs| jobs.iter().map(|job| job.session).collect())
    }

    #[test]
    fn what_locks_nothing_comes_first_and_keeps_its_order() {
        let batch = [
            (JOIN, "a", true, 1),
            (COMMIT, "a", true, 9),
            (None, "a", true, 5),
            (None, "a", true, 2),
        ];
        assert_eq!(arranged(&batch), [vec![1, 2, 3, 0], vec![]]);
    }

    #[test]
    fn of_those_that_want_one_key_the_most_urgent_has_the_turn() {
        let batch = [
            (JOIN, "a", true, 3),
            (Some(Step::Drive), "a", false, 2),
            (JOIN, "b", true, 4),
            (JOIN, "a", true, 1),
        ];
        assert_eq!(arranged(&batch), [vec![3, 2], vec![1, 0]]);
    }

    #[test]
    fn those_that_only_read_a_key_share_it() {
        let batch = [
            (JOIN, "a", false, 1),
            (JOIN, "a", true, 2),
            (JOIN, "a", false, 3),
        ];
        assert_eq!(arranged(&batch), [vec![0, 2], vec![1]]);
    }
}
