//! Completes a compaction in all groups before new routing rules take effect.
//!
//! Every scanning group needs this step, so the leaders on a node share its results. The number of requests would
//! otherwise be quadratic in the number of groups.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_api::Failure;
use caucus_ring::GroupId;
use futures::future::join_all;
use tokio::sync::Mutex;
use tokio::time::{Instant, timeout_at};

/// The timeout of one attempt, including the wait for other attempts. Closed vnodes cannot reopen during an attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(1);

/// The compacted revisions that groups have confirmed to this node.
#[derive(Default)]
pub(crate) struct ConfirmedCompactions(Mutex<CompactionsOfEpoch>);

/// Confirmations are valid until the next map, because a recovery can lower a group's compacted revision.
#[derive(Default)]
struct CompactionsOfEpoch {
    epoch: u64,
    revisions: BTreeMap<GroupId, u64>,
}

impl ConfirmedCompactions {
    /// Calls `compact`, with a deadline, for each group that has not confirmed `revision` yet.
    pub(super) async fn complete<F: Future<Output = Result<(), Failure>>>(
        &self,
        epoch: u64,
        revision: u64,
        mut groups: Vec<GroupId>,
        compact: impl Fn(GroupId, Instant) -> F,
    ) -> Result<(), Failure> {
        let deadline = Instant::now() + ATTEMPT_TIMEOUT;
        let known = timeout_at(deadline, self.0.lock()).await;
        let mut known = known.map_err(|_| Failure::Unavailable {
            reason: "a group has not confirmed the last compaction".to_owned(),
            unknown: false,
        })?;
        if known.epoch < epoch {
            known.epoch = epoch;
            known.revisions.clear();
        }
        groups.retain(|group| known.revisions.get(group).copied().unwrap_or(0) < revision);
        let requests = Vec::from_iter(groups.iter().map(|group| compact(*group, deadline)));
        let mut result = Ok(());
        for (reply, group) in join_all(requests).await.into_iter().zip(groups) {
            match reply {
                Ok(()) | Err(Failure::Compacted { .. }) => {
                    known.revisions.insert(group, revision);
                }
                Err(failure) => result = Err(failure),
            }
        }
        result
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::time::{sleep, sleep_until};

    use super::*;

    const GROUPS: u32 = 256;

    /// Runs one attempt per group concurrently. Returns the numbers of requests and of successful attempts.
    async fn attempts(
        known: &ConfirmedCompactions,
        (epoch, revision): (u64, u64),
        unavailable: Option<GroupId>,
    ) -> (u32, u32) {
        let requests = &Cell::new(0);
        let compact = |group, deadline| async move {
            requests.set(requests.get() + 1);
            if Some(group) == unavailable {
                sleep_until(deadline).await;
                return Err(Failure::Conflict);
            }
            sleep(Duration::from_millis(10)).await;
            Ok(())
        };
        let groups = || (1..=GROUPS).map(GroupId);
        let attempt = |_| known.complete(epoch, revision, groups().collect(), compact);
        let results = join_all(groups().map(attempt)).await;
        (requests.get(), results.iter().flatten().count() as u32)
    }

    #[tokio::test(start_paused = true)]
    async fn each_group_receives_one_request_per_epoch_and_revision() {
        let known = ConfirmedCompactions::default();
        for (target, requests) in [
            ((1, 0), 0),
            ((1, 7), GROUPS),
            ((1, 7), 0),
            ((1, 5), 0),
            ((1, 8), GROUPS),
            ((2, 8), GROUPS),
            ((1, 8), 0),
        ] {
            let counts = attempts(&known, target, None).await;
            assert_eq!(counts, (requests, GROUPS), "{target:?}");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn unavailable_group_fails_all_attempts_within_one_timeout() {
        let (known, started) = (ConfirmedCompactions::default(), Instant::now());
        let (requests, successes) = attempts(&known, (1, 7), Some(GroupId(9))).await;
        assert!(requests < 2 * GROUPS, "{requests}");
        assert_eq!(successes, 0);
        assert!(started.elapsed() < 2 * ATTEMPT_TIMEOUT);
        assert_eq!(attempts(&known, (1, 7), None).await, (1, GROUPS));
    }
}
