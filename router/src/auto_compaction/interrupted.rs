//! Completes the compactions that have reached only some groups. The most advanced group determines the revision.

use std::time::Duration;

use caucus_api::holds::{HistoryHolds, HoldCommand};
use caucus_metrics::BackgroundTask;
use caucus_ring::Revision;
use tokio::time::{Instant, sleep};

use crate::{Error, Router};

/// The time between two surveys, and the timeout of each.
const SURVEY_INTERVAL: Duration = Duration::from_secs(30);

/// The highest revisions that any group has reached.
#[derive(Default)]
struct CompactionSurvey {
    floor: u64,
    removed: u64,
}

impl Router {
    /// Runs until the future is dropped, and is active while this node leads the placement group.
    pub(crate) async fn complete_compactions(&self, as_leader: impl Fn() -> Option<HistoryHolds>) {
        let mut last = CompactionSurvey::default();
        loop {
            sleep(SURVEY_INTERVAL).await;
            let Some(holds) = as_leader() else { continue };
            if let Err(error) = self.align_groups(&holds, &mut last).await {
                BackgroundTask::Compaction.retries(error);
            }
        }
    }

    /// Brings all groups and the catalog up to the previous survey. The current one may show a request that still runs.
    async fn align_groups(
        &self,
        holds: &HistoryHolds,
        last: &mut CompactionSurvey,
    ) -> Result<(), Error> {
        let deadline = Instant::now() + SURVEY_INTERVAL;
        let floors = match self.oldest_readable(false, deadline).await {
            // The cluster's health reports an unavailable group, and compaction pauses meanwhile.
            Err(error) if error.is_transient() => return Ok(()),
            floors => floors?,
        };
        let removed = self.oldest_readable(true, deadline).await?;
        let current = CompactionSurvey {
            floor: floors.iter().copied().fold(0, u64::max),
            removed: removed.iter().copied().fold(0, u64::max),
        };
        let due = std::mem::replace(last, current);
        if holds.limit(due.removed) < due.removed {
            self.change_holds(HoldCommand::Force(due.removed), deadline)
                .await?;
        }
        let lacks_removal = removed.iter().any(|it| *it < due.removed);
        let lowest_floor = floors.into_iter().fold(holds.floor, u64::min);
        let lacks_floor = due.floor > due.removed.max(lowest_floor);
        if !(lacks_removal || lacks_floor) || !self.may_compact(holds).await {
            return Ok(());
        }
        if lacks_removal {
            let done = self.remove_history(Revision(due.removed), deadline).await;
            done.or_else(Error::unless_compacted)?;
        }
        if lacks_floor {
            let done = self.raise_floor(Revision(due.floor), false, deadline).await;
            done.or_else(Error::unless_compacted)?;
        }
        Ok(())
    }
}
