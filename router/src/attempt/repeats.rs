//! Applies a group's retry budget. Neither rule delays the move to a new leader.

use std::time::Duration;

use caucus_api::{Failure, RequestBody};
use caucus_metrics::overload::count_suppressed_retry;
use caucus_node_client::{CallError, Pending};
use caucus_ring::NodeId;
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep};

use super::{RouteTarget, Sent};
use crate::Router;
use crate::retry::{AttemptError, Retry, may_have_been_applied};

/// The number of consecutive retries that a request may skip. The pollers may fail for a cause that it does not share.
const SKIPS_MAX: u32 = 7;

/// The attempt of a request that has timed out, if any. It stays open while the router looks for another leader.
#[derive(Default)]
pub(crate) struct OverdueAttempt(Option<Box<UnansweredAttempt>>);

struct UnansweredAttempt {
    sent: Sent,
    pending: Pending,
    /// Whether the node has received a second copy. This attempt is then resumed only if the node sheds that copy.
    is_repeated: bool,
}

impl OverdueAttempt {
    /// Records a failed attempt. `is_open` means that `pending` has no result yet.
    pub(crate) fn record(
        &mut self,
        (sent, pending): (&Sent, Pending),
        is_open: bool,
        error: &AttemptError,
    ) {
        let is_replaced =
            self.0.as_ref().is_some_and(|it| it.is_repeated) && !error.is_overloaded();
        if is_open {
            self.0 = Some(Box::new(UnansweredAttempt {
                sent: sent.clone(),
                pending,
                is_repeated: false,
            }));
        } else if is_replaced || may_have_been_applied(error) {
            // The earlier attempt could see the changes of an applied one, and report a no-op.
            self.0 = None;
        }
    }
}

impl Router {
    /// Returns the overdue attempt in place of a new one, if both have the same destination and no repeat is allowed.
    /// Otherwise sets `wanted` to the checked destination, because the leader hint can change.
    pub(super) fn resume_overdue(
        &self,
        overdue: &mut OverdueAttempt,
        target: RouteTarget<'_>,
        body: &RequestBody,
        wanted: &mut Option<NodeId>,
    ) -> Option<(Sent, Pending)> {
        let sent = &overdue.0.as_deref()?.sent;
        let table = self.table_of(target)?;
        let group = target.group_in(&table)?;
        let (node, _) = table.pick(group, *wanted)?;
        *wanted = Some(node);
        if (group.id(), node) != (sent.group, sent.node) {
            return None;
        }
        let mut attempt = overdue.0.take()?;
        if attempt.is_repeated || !group.budget().try_repeat(Instant::now()) {
            let UnansweredAttempt { sent, pending, .. } = *attempt;
            return Some((sent, pending));
        }
        if matches!(body, RequestBody::Write(_)) {
            attempt.is_repeated = true;
            overdue.0 = Some(attempt);
        }
        None
    }
}

/// Returns the permits for a backoff after an error that many requests of the group are likely to share.
pub(super) fn pollers_of<'a>(
    sent: &'a Sent,
    body: &RequestBody,
    error: &AttemptError,
) -> Option<&'a Semaphore> {
    let budget = sent.table.group(sent.group)?.budget();
    match error {
        AttemptError::Failure(Failure::NotLeader { .. } | Failure::NoReplica)
        | AttemptError::Call(CallError::Unreachable { .. } | CallError::Broken { .. }) => {
            Some(&budget.leader_pollers)
        }
        AttemptError::Failure(Failure::Busy(_)) if body.is_liveness() => {
            Some(&budget.liveness_pollers)
        }
        AttemptError::Failure(Failure::Busy(_)) => Some(&budget.queue_pollers),
        AttemptError::Failure(_)
        | AttemptError::Call(CallError::Busy { .. })
        | AttemptError::NoAnswer
        | AttemptError::NoGroup => None,
    }
}

/// Waits before a retry. A request without a permit skips retries while all permits are taken: their holders have just
/// failed, and the first one that succeeds leaves its permit free.
pub(super) async fn back_off(
    pause: Duration,
    pollers: Option<&Semaphore>,
    retry: &mut Retry,
    deadline: Instant,
) {
    let permit = pollers.map(Semaphore::try_acquire);
    sleep(pause).await;
    let (Some(pollers), Some(Err(_))) = (pollers, &permit) else {
        return;
    };
    for _ in 0..SKIPS_MAX {
        if pollers.available_permits() > 0 {
            return;
        }
        let pause = retry.next_pause();
        // The request keeps the time for a last attempt.
        if Instant::now() + 2 * pause >= deadline {
            return;
        }
        count_suppressed_retry();
        sleep(pause).await;
    }
}
