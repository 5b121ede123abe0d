//! Executes the steps of an undo as conditional writes, which pass the usual permission, quota and audit checks.

use std::collections::BTreeSet;

use caucus_access::Accessor;
use caucus_api::shard::{Condition, Delete, Put, Revisions, Unit, Write};
use caucus_api::{ConditionKind, OutcomeKind, WriteAction};
use caucus_ring::Revision;
use caucus_router::{BatchOpResponse, Error, LeaseError, Op, Reason};
use futures::future::join_all;
use tokio::time::Instant;

use super::compare::ChangedKey;
use super::plan::{LiveLeases, UndoAction, UndoStep, is_same};
use crate::after_write;

/// The maximum number of concurrent requests that cannot be batched.
const CONCURRENT_MAX: usize = 32;

/// Looks up the leases of the records to restore.
pub(super) async fn live_leases(
    accessor: &Accessor,
    differences: &[ChangedKey],
    deadline: Instant,
) -> Result<LiveLeases, Error> {
    let targets = differences
        .iter()
        .filter_map(|difference| difference.target.as_ref());
    let ids: BTreeSet<u64> = targets
        .map(|record| record.lease)
        .filter(|id| *id != 0)
        .collect();
    let mut live = LiveLeases::new();
    for ids in Vec::from_iter(ids).chunks(CONCURRENT_MAX) {
        for lease in join_all(ids.iter().map(|id| accessor.lease(*id, deadline))).await {
            match lease {
                Ok(lease) => _ = live.insert(lease.id, lease.grant.0),
                Err(LeaseError::NotFound | LeaseError::Exists) => {}
                Err(LeaseError::Store(error)) => return Err(error),
            }
        }
    }
    Ok(live)
}

/// Executes the steps, and changes the action of each step that could not be applied.
pub(super) async fn execute(
    accessor: &Accessor,
    steps: &mut [UndoStep],
    deadline: Instant,
) -> Result<(), Error> {
    // Other steps may have been applied when one fails.
    let executed = write_all(accessor, steps, deadline).await;
    executed.map_err(after_write)
}

async fn write_all(
    accessor: &Accessor,
    steps: &mut [UndoStep],
    deadline: Instant,
) -> Result<(), Error> {
    let writing = steps.iter_mut().filter(|step| step.action.writes());
    // A key's group must learn of its lease first, so such a put cannot be batched.
    let (mut leased, plain): (Vec<_>, Vec<_>) =
        writing.partition(|step| step.target.as_ref().is_some_and(|record| record.lease != 0));
    let ops = plain.iter().map(|step| Op::Write(write_of(step))).collect();
    let mut rejected = Vec::new();
    for (step, response) in plain.into_iter().zip(accessor.batch(ops, deadline).await) {
        if !matches!(response?, BatchOpResponse::Written(written) if written.outcome.kind() != OutcomeKind::ConditionFailed)
        {
            rejected.push(step);
        }
    }
    for steps in leased.chunks_mut(CONCURRENT_MAX) {
        let writes = steps
            .iter_mut()
            .map(|step| write_leased(accessor, step, deadline));
        join_all(writes)
            .await
            .into_iter()
            .collect::<Result<(), Error>>()?;
    }
    for steps in rejected.chunks_mut(CONCURRENT_MAX) {
        let checks = steps
            .iter_mut()
            .map(|step| check_conflict(accessor, step, deadline));
        join_all(checks)
            .await
            .into_iter()
            .collect::<Result<(), Error>>()?;
    }
    Ok(())
}

async fn write_leased(
    accessor: &Accessor,
    step: &mut UndoStep,
    deadline: Instant,
) -> Result<(), Error> {
    match accessor.write(write_of(step), None, deadline).await {
        Ok(written) if written.outcome.kind() == OutcomeKind::ConditionFailed => {
            check_conflict(accessor, step, deadline).await
        }
        Err(error) if error.reason == Reason::LeaseNotFound => {
            step.action = UndoAction::SkipEndedLease;
            Ok(())
        }
        written => written.map(drop),
    }
}

/// Handles a failed condition. A key that is already in its target state, as after a retry, is not a conflict.
async fn check_conflict(
    accessor: &Accessor,
    step: &mut UndoStep,
    deadline: Instant,
) -> Result<(), Error> {
    let current = accessor
        .get(step.key.clone(), false, Revision(0), deadline)
        .await?;
    if !is_same(current.record.as_ref(), step.target.as_ref()) {
        step.action = UndoAction::Conflict;
    }
    Ok(())
}

fn write_of(step: &UndoStep) -> Write {
    let unchanged = match &step.base {
        Some(base) => ConditionKind::RevisionIs(Revisions {
            revisions: vec![base.mod_revision],
        }),
        None => ConditionKind::Absent(Unit {}),
    };
    let action = match &step.target {
        Some(record) => WriteAction::Put(Put {
            value: record.value.clone(),
            content_type: record.content_type.clone(),
            lease: record.lease,
            ..Put::default()
        }),
        None => WriteAction::Delete(Delete {}),
    };
    Write {
        key: step.key.clone(),
        condition: Some(Condition {
            kind: Some(unchanged),
        }),
        action: Some(action),
        ..Write::default()
    }
}
