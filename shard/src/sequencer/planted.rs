//! The planted bugs of the sequencer.

use std::time::Duration;

use tokio::time::Instant;

use super::Sequencer;
use crate::write::job::{Step, WriteJob};

/// The simulated latency of a grant.
const LATE_GRANT: Duration = Duration::from_millis(200);
/// The maximum number of writes that join a batch after its oracle request.
const LATE_MAX: usize = 16;

impl Sequencer {
    /// Adds writes to a batch whose revisions were already requested.
    pub(super) fn join_late(&mut self, jobs: &mut Vec<WriteJob>) {
        if caucus_planted::is(caucus_planted::JOINS_AFTER_ASK) {
            jobs.extend((0..LATE_MAX).map_while(|_| self.queue.try_recv(Instant::now())));
        }
    }

    /// Simulates a slow grant during which Commits overtake the earlier batch.
    pub(super) async fn let_commits_overtake(
        &mut self,
        term: u64,
        jobs: Vec<WriteJob>,
    ) -> Vec<WriteJob> {
        if jobs.iter().any(|job| job.step.is_some()) {
            return jobs;
        }
        tokio::time::sleep(LATE_GRANT).await;
        let queued = std::iter::from_fn(|| self.queue.try_recv(Instant::now()));
        let (mut commits, others): (Vec<_>, Vec<_>) =
            queued.partition(|job| matches!(job.step, Some(Step::End { commits: true, .. })));
        for job in others {
            self.txns.send(job);
        }
        if let Some(granted) = self.request_revisions(term, &mut commits).await {
            self.propose(term, commits, granted, None).await;
        }
        jobs
    }
}
