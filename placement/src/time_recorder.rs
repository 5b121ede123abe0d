//! Collects time marks from the oracle, and proposes them at the end of each second in which revisions were granted.

use std::collections::VecDeque;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_api::placement::TimeMark;
use caucus_metrics::BackgroundTask;
use caucus_raft::Group;
use caucus_sync::{Mutex, watch};
use tokio::sync::Notify;
use tokio::time::sleep;

use crate::catalog::Command;
use crate::propose::propose;
use crate::times::merged;

/// The maximum number of marks that wait for the log. Older marks are merged.
const PENDING_MAX: usize = 3600;

/// The marks of this replica's grants that are not in the log yet.
#[derive(Debug)]
pub(crate) struct PendingMarks {
    marks: Mutex<VecDeque<TimeMark>>,
    added: Notify,
    unix_ms: fn() -> u64,
}

impl PendingMarks {
    pub(crate) fn new(unix_ms: fn() -> u64) -> PendingMarks {
        PendingMarks {
            marks: Mutex::default(),
            added: Notify::new(),
            unix_ms,
        }
    }

    /// Returns the current Unix time in seconds.
    pub(crate) fn now_s(&self) -> u64 {
        (self.unix_ms)() / 1000
    }

    /// Records that all revisions up to `revision` are granted by now.
    pub(crate) fn granted(&self, revision: u64) {
        self.granted_at(revision, self.now_s());
    }

    pub(crate) fn granted_at(&self, revision: u64, second: u64) {
        let mut marks = self.lock();
        // The oldest mark may become the first of the table, whose revisions have no known time.
        let may_extend = marks.len() > 1;
        match marks.back_mut() {
            Some(last) if may_extend && last.until_s == second => last.revision = revision,
            Some(_) | None => {
                marks.push_back(TimeMark {
                    revision,
                    since_s: second,
                    until_s: second,
                });
                self.added.notify_one();
            }
        }
        let is_full = marks.len() > PENDING_MAX;
        if let Some(oldest) = marks.pop_front_if(|_| is_full) {
            marks[0] = merged(oldest, marks[0]);
        }
    }

    /// Returns a copy of the marks, oldest first.
    pub(crate) fn all(&self) -> Vec<TimeMark> {
        self.lock().iter().copied().collect()
    }

    fn lock(&self) -> MutexGuard<'_, VecDeque<TimeMark>> {
        self.marks.lock().expect("the mutex is not poisoned")
    }
}

/// Proposes the pending marks while this replica is the leader. Returns when the replica has stopped.
pub(crate) async fn record(
    pending: Arc<PendingMarks>,
    group: Group,
) -> Result<(), watch::error::RecvError> {
    let mut leadership = group.watch_leadership();
    loop {
        while pending.lock().is_empty() {
            pending.added.notified().await;
        }
        sleep(Duration::from_millis(1000 - (pending.unix_ms)() % 1000)).await;
        let term = leadership.wait_for(|now| now.here).await?.term;
        let marks = pending.all();
        let through = marks.last().map_or(0, |last| last.revision);
        match propose(&group, term, &Command::MarkTimes(marks)).await {
            Ok(_) => pending.lock().retain(|mark| mark.revision > through),
            Err(error) => BackgroundTask::RevisionTimes.retries(format_args!("{error:?}")),
        }
    }
}
