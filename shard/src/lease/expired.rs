//! Batched removal of expired leases.
//!
//! ```text
//!  due ─▶ queue ─▶ one task ends the queued leases as a batch ─▶ remaining leases end individually
//! ```
//!
//! More leases queue up while the task is busy, so a slow log gets fewer and larger entries. If a step fails or the
//! batch has too many keys, the remaining leases are ended individually.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_api::Failure;
use caucus_metrics::BackgroundTask;
use caucus_sync::Backoff;
use tokio::time::{Instant, sleep, timeout};

use super::ending::{EndCause, LeaseToEnd};
use super::{Lessor, RETRY_DELAY, STEP_WAIT, all};

/// The maximum number of leases per batch: large enough to amortize an entry, and small enough not to delay other
/// writes for long.
const BATCH_LEASES_MAX: usize = 112;
/// The timeout of a batch. It bounds how long other leases wait for one whose keys are in a group without a leader.
/// Completed steps are not repeated.
const BATCH_TIMEOUT: Duration = Duration::from_secs(2);
/// The longest timeout for ending one lease. A retry repeats CLOSE and the reads, so a fixed timeout could fail forever.
const SINGLE_TIMEOUT_MAX: Duration = Duration::from_secs(40);

/// The leases that expired in one term and are waiting to be ended.
#[derive(Debug, Default)]
pub(super) struct ExpiredLeases {
    term: u64,
    leases: VecDeque<LeaseToEnd>,
}

impl Lessor {
    fn expired(&self) -> MutexGuard<'_, ExpiredLeases> {
        self.expired.lock().expect("the mutex is not poisoned")
    }

    /// Queues expired leases to be ended in the background.
    pub(super) fn end_soon(self: &Arc<Self>, term: u64, leases: Vec<LeaseToEnd>) {
        if leases.is_empty() {
            return;
        }
        let expired = &self.replica.meters.leases_expired;
        expired.increment(leases.len() as u64);
        {
            let mut queue = self.expired();
            if queue.term != term {
                // Leases that expired in another term cannot be ended in this one.
                *queue = ExpiredLeases {
                    term,
                    leases: VecDeque::new(),
                };
            }
            queue.leases.extend(leases);
        }
        let this = self.clone();
        tokio::spawn(async move { this.end_gathered(term).await });
    }

    /// Ends queued leases in batches until the queue is empty.
    async fn end_gathered(self: &Arc<Self>, term: u64) {
        let Ok(_permit) = self.batch_permits.acquire().await else {
            return;
        };
        loop {
            let some: Vec<LeaseToEnd> = {
                let mut queue = self.expired();
                let count = queue.leases.len().min(BATCH_LEASES_MAX);
                match queue.term == term {
                    true => queue.leases.drain(..count).collect(),
                    false => Vec::new(),
                }
            };
            if some.is_empty() {
                return;
            }
            let deadline = Instant::now() + BATCH_TIMEOUT;
            if let Err(failure) = self.end(term, &some, EndCause::Expiry, deadline).await {
                self.report_failure(&some, &failure);
            }
            for lease in some {
                if self.lease(lease.0, lease.1).is_some() {
                    let this = self.clone();
                    tokio::spawn(async move { this.end_alone(term, lease).await });
                }
            }
            self.settle();
        }
    }

    /// Ends one lease, retrying with backoff.
    async fn end_alone(&self, term: u64, lease: LeaseToEnd) {
        let (mut backoff, mut limit) = (Backoff::new(RETRY_DELAY, BATCH_TIMEOUT), STEP_WAIT);
        while self.with(term, |_| ()).is_some() {
            let groups = self.groups_of(lease);
            let permit = match self.outages.admit(&self.single_permits, groups).await {
                Ok(Some(permit)) => permit,
                Ok(None) => continue,
                // The semaphore is closed.
                Err(_) => return,
            };
            let leases = [lease];
            let mut ending =
                pin!(self.end(term, &leases, EndCause::Expiry, Instant::now() + limit));
            let early = timeout(BATCH_TIMEOUT, &mut ending).await;
            // A slow attempt keeps its locks and its places. It frees the permit, so that it does not block other
            // leases. If an outage is the cause, the probes hold back further attempts.
            drop(permit);
            let ended = match early {
                Ok(ended) => ended,
                Err(_) => {
                    limit = limit_after_slow_attempt(limit);
                    self.probe_groups_of(lease);
                    ending.await
                }
            };
            match ended {
                Ok(_) => break,
                Err(failure) => self.report_failure(&leases, &failure),
            }
            sleep(backoff.next_delay()).await;
        }
        self.settle();
    }

    /// Counts a failed step, unless a move of a lease has interrupted it. The lease's next home continues the work.
    pub(super) fn report_failure(&self, leases: &[LeaseToEnd], failure: &Failure) {
        let ids = leases.iter().map(|(id, _)| *id);
        if matches!(failure, Failure::Moved { .. }) && self.are_at_home(ids).is_err() {
            return;
        }
        let (task, group) = (BackgroundTask::LeaseExpiry, self.replica.group.id());
        match leases {
            [(id, _)] => task.retries(format_args!("lease {id:x} of group {group}: {failure}")),
            _ => task.retries(format_args!("group {group}: {failure}")),
        }
    }

    /// Returns the groups that the end of a lease needs.
    fn groups_of(&self, (id, grant): LeaseToEnd) -> Vec<u32> {
        let registered = self.lease(id, grant).into_iter().flat_map(|it| it.groups);
        registered.chain([self.txns.this_group()]).collect()
    }

    /// Sends an empty transaction to each of those groups. It needs a quorum and the oracle, but waits for no lock.
    fn probe_groups_of(&self, lease: LeaseToEnd) {
        for group in self.groups_of(lease) {
            let (txns, deadline) = (self.txns.clone(), Instant::now() + SINGLE_TIMEOUT_MAX);
            self.outages.start(group, async move {
                // The attempts report the failures.
                let done = txns.run_txn_in(group, all(Vec::new()), deadline).await;
                done.is_ok()
            });
        }
    }
}

fn limit_after_slow_attempt(limit: Duration) -> Duration {
    (2 * limit).min(SINGLE_TIMEOUT_MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn slow_attempts_double_the_limit_up_to_a_maximum() {
        let mut limit = STEP_WAIT;
        for expected in [20, 40, 40] {
            limit = limit_after_slow_attempt(limit);
            assert_eq!(limit.as_secs(), expected);
        }
    }
}
