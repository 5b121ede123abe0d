//! The leader's duties for idempotency records: their admission, and their expiry in an idle group (shard/protocols/request-ids.md).

use std::sync::Arc;
use std::time::Duration;

use caucus_api::shard::{Batch, Txn, Write};
use caucus_api::{CommandBody, Failure, LeaseStepKind, TxnOp, WriteAction};
use caucus_metrics::BackgroundTask;
use tokio::time::{Instant, sleep};

use crate::failure::{engine_failure, queue_is_full};
use crate::replica::LocalReplica;

/// The longest interval between two ticks. A leader change prolongs the window by the time since the last entry.
const TICK_INTERVAL_MAX: Duration = Duration::from_secs(10);
/// A short window has this many ticks.
const TICKS_PER_WINDOW: u32 = 20;

/// Admits a write with an idempotency key. At the limit, only retries and releases pass.
pub(crate) fn admit(
    replica: &LocalReplica,
    write: &Write,
    keys_max: Option<usize>,
) -> Result<(), Failure> {
    let Some(keys_max) = keys_max else {
        return Ok(());
    };
    let (idempotency, leadership) = (
        replica.published.view().idempotency,
        replica.group.leadership(),
    );
    let count = idempotency.count - idempotency.copies;
    // A follower rejects the request later.
    if count < keys_max || !leadership.here {
        return Ok(());
    }
    // An entry deletes expired records before it executes its writes.
    let (_, horizon) = replica.idempotency_time(leadership.term);
    let is_admitted = keys_max > 0 && idempotency.has_expired(horizon)
        || is_release(write)
        || replica
            .published
            .has_request(&write.id.unwrap_or_default())
            .map_err(engine_failure)?;
    is_admitted
        .then_some(())
        .ok_or_else(|| queue_is_full("idempotency keys"))
}

/// Whether a write only removes keys and leases under a condition, as the release of a lock or a leadership does.
fn is_release(write: &Write) -> bool {
    let tree: Option<&Txn> = match &write.action {
        Some(WriteAction::Txn(tree)) => Some(tree),
        Some(WriteAction::Prepare(prepare)) => prepare.txn.as_ref(),
        Some(_) | None => None,
    };
    let removes = |operation: &Option<TxnOp>| match operation {
        Some(TxnOp::Remove(_)) => true,
        Some(TxnOp::Lease(step)) => step.kind() == LeaseStepKind::Drop,
        Some(_) | None => false,
    };
    tree.is_some_and(|tree| {
        let mut operations = tree.then.iter().chain(&tree.otherwise);
        !tree.compares.is_empty()
            && !tree.then.is_empty()
            && operations.all(|it| removes(&it.operation))
    })
}

/// Proposes empty batches while the group has records and no writes. These ticks store the group's time, and delete the
/// expired records. They need no free disk space.
pub(crate) async fn tick_while_idle(replica: Arc<LocalReplica>, window: Duration) {
    let interval = (window / TICKS_PER_WINDOW).min(TICK_INTERVAL_MAX);
    let mut leadership = replica.group.watch_leadership();
    loop {
        let now = *leadership.borrow_and_update();
        if now.here
            && let Err(failure) = tick(&replica, now.term, interval).await
            && replica.group.leadership().here
        {
            let group = replica.group.id();
            BackgroundTask::IdempotencyExpiry.retries(format_args!("group {group}: {failure}"));
        }
        tokio::select! {
            biased;
            changed = leadership.changed() => if changed.is_err() { return },
            () = sleep(interval), if now.here => {}
        }
    }
}

/// Proposes ticks until the stored time is recent and no expired record remains.
async fn tick(replica: &LocalReplica, term: u64, interval: Duration) -> Result<(), Failure> {
    if replica.published.view().idempotency.count == 0 {
        return Ok(());
    }
    // The first call of a term starts the clock.
    let (time_ms, forget_before_ms) = replica.idempotency_time(term);
    let recent = time_ms.saturating_sub(interval.as_millis() as u64 / 2);
    loop {
        let idempotency = replica.published.view().idempotency;
        let is_due = idempotency.count > 0 && idempotency.time < recent
            || idempotency.has_expired(idempotency.horizon);
        if !is_due {
            return Ok(());
        }
        let batch = Batch {
            level: replica.batch_level(),
            time_ms,
            forget_before_ms,
            ..Batch::default()
        };
        let begun = Instant::now();
        replica.propose(term, CommandBody::Batch(batch)).await?;
        sleep(begun.elapsed().min(interval)).await;
    }
}
