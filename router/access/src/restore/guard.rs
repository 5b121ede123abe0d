//! The conditional writes of a restore, and their results (`deploy/caucus/protocols/backup-chains.md`).

use caucus_api::backup::{ANY_REVISION, Kind};
use caucus_api::range::RESPONSES;
use caucus_api::shard::{Condition, Outcome, Revisions, Unit, Write};
use caucus_api::{ConditionKind, OutcomeKind, WriteAction};
use caucus_ring::Revision;
use caucus_router::{BatchOpResponse, Op};
use tokio::time::Instant;

use super::RestoreError;
use crate::Accessor;

/// An entry of a request, and the revision of its key: the expected one before the write, and the new one after it.
#[derive(Clone, Copy)]
pub struct EntryGuard {
    /// The position of the entry in its request.
    pub index: usize,
    /// The revision of the key, or 0 if the key does not exist.
    pub revision: u64,
    /// Whether the key already had the entry's contents, from a lost attempt or from another client.
    pub existed: bool,
}

impl EntryGuard {
    pub(super) fn new(index: usize, kind: Option<&Kind>) -> EntryGuard {
        let revision = match kind {
            Some(Kind::Key(item)) => item.record.as_ref().map_or(0, |record| record.mod_revision),
            Some(Kind::Deleted(deleted)) => deleted.revision,
            _ => ANY_REVISION,
        };
        EntryGuard {
            index,
            revision,
            existed: false,
        }
    }

    pub(super) fn condition(self) -> Option<Condition> {
        (self.revision != ANY_REVISION).then(|| at_revision(self.revision))
    }

    pub(super) fn at(self, revision: u64) -> EntryGuard {
        EntryGuard { revision, ..self }
    }
}

/// Returns the condition that a key is at a revision; 0 requires an absent key.
fn at_revision(revision: u64) -> Condition {
    let kind = match revision {
        0 => ConditionKind::Absent(Unit {}),
        _ => ConditionKind::RevisionIs(Revisions {
            revisions: vec![revision],
        }),
    };
    Condition { kind: Some(kind) }
}

pub(super) fn conflict(key: &[u8]) -> RestoreError {
    let key = String::from_utf8_lossy(key);
    let why = format!("another client has written `{key}` during the restore");
    RestoreError::Occupied(why)
}

pub(super) fn raced() -> RestoreError {
    RestoreError::Unavailable("a restored key has just changed")
}

/// Writes the keys, and adds the applied entries to `applied`.
pub(super) async fn write_keys(
    accessor: &Accessor,
    writes: Vec<(EntryGuard, Write)>,
    applied: &mut Vec<EntryGuard>,
    deadline: Instant,
) -> Result<(), RestoreError> {
    // The key's group must learn of a lease first, so such a write cannot be batched.
    let (leased, plain): (Vec<_>, Vec<_>) = writes.into_iter().partition(
        |(_, write)| matches!(&write.action, Some(WriteAction::Put(put)) if put.lease != 0),
    );
    let ops = Vec::from_iter(plain.iter().map(|(_, write)| Op::Write(write.clone())));
    let responses = accessor.batch(ops, deadline).await;
    let mut failure: Option<RestoreError> = None;
    for (entry, response) in plain.into_iter().zip(responses) {
        let result = match response {
            Ok(BatchOpResponse::Written(done)) => {
                resolve(accessor, entry, done.outcome, deadline).await
            }
            Ok(BatchOpResponse::Read(_) | BatchOpResponse::Partial(_)) => Err(raced()),
            Err(error) => Err(error.into()),
        };
        match result {
            Ok(guard) => applied.push(guard),
            // No other failure may hide a write with an unknown outcome.
            Err(RestoreError::Store(next)) if next.outcome == caucus_router::Outcome::Unknown => {
                failure = Some(next.into())
            }
            Err(next) => {
                failure = failure
                    .filter(|it| !matches!(it, RestoreError::Occupied(_)))
                    .or(Some(next))
            }
        }
    }
    if let Some(problem) = failure {
        return Err(problem);
    }
    // Write sequentially, because the order determines the positions in lock queues.
    for entry in leased {
        let done = accessor.write(entry.1.clone(), None, deadline).await?;
        applied.push(resolve(accessor, entry, done.outcome, deadline).await?);
    }
    Ok(())
}

/// Decides whether a failed condition is a conflict.
async fn resolve(
    accessor: &Accessor,
    (mut guard, mut write): (EntryGuard, Write),
    mut outcome: Outcome,
    deadline: Instant,
) -> Result<EntryGuard, RestoreError> {
    // After a delete, the restore's own version is gone, whatever the condition has found.
    let Some(WriteAction::Put(put)) = &write.action else {
        return Ok(guard.at(0));
    };
    if outcome.kind() == OutcomeKind::ConditionFailed && outcome.found_revision == 0 {
        write.condition = Some(at_revision(0));
        outcome = accessor.write(write.clone(), None, deadline).await?.outcome;
    }
    if outcome.kind() != OutcomeKind::ConditionFailed {
        return Ok(guard.at(outcome.revision));
    }
    let read = accessor.get(write.key.clone(), false, Revision(0), deadline);
    let found = read.await?.record.ok_or_else(raced)?;
    guard.existed = true;
    let is_equal = (&found.value, &found.content_type) == (&put.value, &put.content_type)
        && found.lease == put.lease
        && (found.version == put.version || put.version == 0);
    // An empty target may have recorded responses, and keeps them.
    match is_equal || write.key.starts_with(RESPONSES) {
        true => Ok(guard.at(found.mod_revision)),
        false => Err(conflict(&write.key)),
    }
}
