//! Finds the revisions that a source has skipped, so that `history.keep_revisions` does not count them.

use caucus_api::holds::SkippedRevisions;

use crate::ChangeBatch;

/// The shortest run of revisions without a change that counts as a skip. A new placement leader skips about 50,000 or more.
/// Shorter runs are ordinary, for example after failed comparisons, and each skip costs an entry in the placement group's log.
const SKIPPED_MIN: u64 = 10_000;

/// Returns the skips between the frontier and the end of a batch.
pub(super) fn skips_in(frontier: u64, batch: &ChangeBatch) -> Vec<SkippedRevisions> {
    let revisions = batch.changes.iter().map(|change| change.revision);
    let (mut after, mut found) = (frontier, Vec::new());
    for used in revisions.chain([batch.through.saturating_add(1)]) {
        let through = used.saturating_sub(1);
        if through.saturating_sub(after) >= SKIPPED_MIN {
            found.push(SkippedRevisions { after, through });
        }
        after = used;
    }
    found
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::SourceChange;

    use super::*;

    #[test]
    fn only_long_runs_without_a_change_are_skips() {
        let skips = |revisions: &[u64], through| {
            let change = |revision: &u64| SourceChange {
                revision: *revision,
                ..SourceChange::default()
            };
            let batch = ChangeBatch {
                changes: revisions.iter().map(change).collect(),
                through,
                ..ChangeBatch::default()
            };
            Vec::from_iter(skips_in(10, &batch).iter().map(|it| (it.after, it.through)))
        };
        assert_eq!(skips(&[11, 11, 9000], 18_000), []);
        assert_eq!(skips(&[], 100_000), [(10, 100_000)]);
        assert_eq!(
            skips(&[11, 100_001], 200_000),
            [(11, 100_000), (100_001, 200_000)]
        );
    }
}
