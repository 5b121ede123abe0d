//! Recovers transactions that no driver on this leader owns, left by an earlier leader or a failed router. The
//! coordinator completes decided attempts; a participant queries the coordinator. An abandoned transaction therefore ends
//! once all its groups have a quorum.
//!
//! A coordinator stores an undecided attempt only if an earlier release has prepared it there. Recovery aborts that attempt.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use caucus_api::shard::{Abort, CheckTxn, Commit, Prepare, PreparedTxn, TxnStatus, Write};
use caucus_api::{ReplyBody, RequestBody, WriteAction};
use caucus_metrics::BackgroundTask;
use caucus_planted as planted;
use tokio::time::{Instant, sleep};

use super::TxnCoordinator;
use super::attempt::step;
use crate::live_attempts::AttemptGuard;

/// The interval between checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);
/// The age at which a participant queries the coordinator about an attempt. Most attempts end sooner.
const QUERY_AFTER: Duration = Duration::from_secs(1);
/// The timeout of one recovery attempt.
const END_WAIT: Duration = Duration::from_secs(5);

impl TxnCoordinator {
    /// Runs for the lifetime of the replica, and is active while the replica leads.
    pub(crate) async fn recover(self) {
        let mut first_seen: HashMap<u64, Instant> = HashMap::new();
        let mut leadership = self.parts.replica.group.watch_leadership();
        let mut changed = self.parts.replica.published.prepared().watch();
        loop {
            // Mark as seen before reading, so that any later update counts as a change.
            changed.borrow_and_update();
            let leads = leadership.borrow_and_update().here;
            let prepared = match leads {
                true => self.parts.replica.published.prepared().all(),
                false => Vec::new(),
            };
            first_seen
                .retain(|name, _| prepared.binary_search_by_key(name, |it| it.attempt).is_ok());
            let now = Instant::now();
            for attempt in prepared {
                let since = *first_seen.entry(attempt.attempt).or_insert(now);
                let waits = match self.coordinates(&attempt) {
                    // Wait one interval, because the driver's Commits may still be in flight.
                    true => CHECK_INTERVAL,
                    false => QUERY_AFTER,
                };
                if now.duration_since(since) >= waits
                    && let Some(live) = self.take(attempt.attempt)
                {
                    let this = self.clone();
                    tokio::spawn(async move { this.end(&attempt, live).await });
                }
            }
            // Only a leader with attempts polls, so that idle groups and followers cost nothing.
            let next = async {
                match first_seen.is_empty() {
                    true => _ = changed.changed().await,
                    false => sleep(CHECK_INTERVAL).await,
                }
            };
            tokio::select! {
                led = leadership.changed() => if led.is_err() {
                    return;
                },
                () = next, if leads => {}
            }
        }
    }

    fn coordinates(&self, attempt: &PreparedTxn) -> bool {
        let prepare = attempt.prepare.as_ref();
        prepare.is_some_and(|prepare| prepare.coordinator == self.this_group())
    }

    async fn end(&self, attempt: &Arc<PreparedTxn>, _live: AttemptGuard) {
        let Some(prepare) = &attempt.prepare else {
            return;
        };
        planted::at(planted::TXN_RECOVERING);
        let write = Write {
            id: attempt.id,
            key: attempt.key.clone(),
            ..Write::default()
        };
        if self.coordinates(attempt) {
            return self.end_own(attempt, &write, prepare).await;
        }
        let deadline = Instant::now() + END_WAIT;
        let status = RequestBody::CheckTxn(CheckTxn {
            attempt: attempt.attempt,
        });
        let result = self.call_group(prepare.coordinator, status, deadline).await;
        let status = match result {
            Ok(ReplyBody::TxnStatus(status)) => status,
            // The coordinator group would still exist if it had decided this attempt.
            Err(_) if self.is_gone(prepare.coordinator) => TxnStatus {
                aborted: true,
                ..TxnStatus::default()
            },
            Ok(_) => return BackgroundTask::TxnRecovery.failed("unexpected response"),
            Err(failure) => return BackgroundTask::TxnRecovery.retries(failure),
        };
        let action = match status.revision {
            0 if status.aborted => WriteAction::Abort(Abort {
                attempt: attempt.attempt,
            }),
            // The coordinator is still deciding.
            0 => return,
            revision => WriteAction::Commit(Commit {
                attempt: attempt.attempt,
                revision,
                path: status.path,
            }),
        };
        match self.propose_step(step(&write, action), deadline).await {
            Ok(_) => self.parts.replica.meters.recovered.increment(1),
            Err(failure) => BackgroundTask::TxnRecovery.retries(failure),
        }
    }

    async fn end_own(&self, attempt: &PreparedTxn, write: &Write, prepare: &Prepare) {
        let name = attempt.attempt;
        if attempt.revision > 0 && planted::is(planted::DECISION_DROPPED_IN_RECOVERY) {
            self.forget(name);
        } else if attempt.revision > 0 {
            let (revision, path) = (attempt.revision, attempt.path.clone());
            let groups: Vec<u32> = self.others_of(prepare).collect();
            self.commit_others(write.id, &groups, name, revision, path)
                .await;
        } else {
            let abort = step(write, WriteAction::Abort(Abort { attempt: name }));
            if let Err(failure) = self.propose_step(abort, Instant::now() + END_WAIT).await {
                return BackgroundTask::TxnRecovery.retries(failure);
            }
        }
        self.parts.replica.meters.recovered.increment(1);
    }
}
