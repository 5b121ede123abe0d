//! Validates requests before they enter a queue or a log.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::{Prepare, Put, Request, Txn, Write};
use caucus_api::{Failure, FullNodes, RequestBody, TxnOp, WriteAction, limits};
use caucus_engine::SpaceState;
use caucus_planted as planted;
use caucus_state::WriteKeys;
use caucus_state::txn;
use prost::Message;
use tokio::time::Instant;

use crate::caller::Caller;
use crate::read::{ReadJob, ReadRequest};
use crate::write::job::Step;

/// The timeout of a request that specifies none.
const DEADLINE_DEFAULT: Duration = Duration::from_secs(5);

/// A validated write.
pub(crate) struct ValidatedWrite {
    pub(crate) write: Write,
    pub(crate) keys: WriteKeys,
    pub(crate) step: Option<Step>,
    pub(crate) session: u64,
    /// Whether this group stores the write's idempotency key, which a participant never does.
    pub(crate) has_idempotency_key: bool,
    /// Whether the write is a transaction that writes in no branch.
    pub(crate) reads_only: bool,
    /// Whether the write is skipped if it appears to be a no-op.
    pub(crate) is_guess: bool,
}

/// Validates a write. The caller fills in the nodes of a [`Failure::NoSpace`].
pub(crate) fn check_write(encoded: &Bytes, space: SpaceState) -> Result<ValidatedWrite, Failure> {
    let write = Write::decode(encoded.clone())
        .map_err(|error| Failure::Invalid(format!("failed to decode the write: {error}")))?;
    let id = write
        .id
        .ok_or_else(|| Failure::Invalid("the write has no request id".to_owned()))?;
    let (keys, step) = match &write.action {
        Some(WriteAction::Put(put)) => {
            check_key(&write.key)?;
            check_put(put)?;
            check_space(space, SpaceState::Low)?;
            (WriteKeys::Key(write.key.clone()), None)
        }
        // Deletes are accepted for longer, because they free space.
        Some(WriteAction::Delete(_)) => {
            check_key(&write.key)?;
            check_space(space, SpaceState::Full)?;
            (WriteKeys::Key(write.key.clone()), None)
        }
        Some(WriteAction::Txn(tree)) => (check_txn(tree, space)?, None),
        // Accepted even without space, because the transaction may free some.
        Some(WriteAction::Own(tree)) => (check_txn(tree, SpaceState::Ok)?, None),
        Some(WriteAction::Prepare(prepare)) => {
            let tree = prepare.txn.as_ref();
            let tree = tree.ok_or_else(|| invalid("the request has no transaction"))?;
            (check_txn(tree, space)?, Some(check_prepare(prepare)?))
        }
        // These steps finish transactions that are already in the state.
        Some(WriteAction::Commit(_)) => {
            planted::at(planted::TXN_PARTICIPANT_COMMITTING);
            (WriteKeys::Nothing, Some(Step::continuing(&write)))
        }
        Some(WriteAction::Abort(_) | WriteAction::Forget(_) | WriteAction::Take(_)) => {
            (WriteKeys::Nothing, Some(Step::continuing(&write)))
        }
        // Only the coordinator's leader creates Settle, and only the logs of earlier releases hold Decide.
        Some(WriteAction::Settle(_) | WriteAction::Decide(_)) | None => {
            return Err(invalid("unknown write action"));
        }
    };
    let has_idempotency_key = write.fingerprint != 0 && matches!(step, None | Some(Step::Drive));
    Ok(ValidatedWrite {
        keys,
        step,
        session: id.session,
        has_idempotency_key,
        reads_only: reads_only(&write),
        is_guess: matches!(&write.action, Some(WriteAction::Prepare(prepare)) if prepare.guess),
        write,
    })
}

/// Whether a write can skip the log. One with an idempotency key cannot, because its outcome must be recorded.
fn reads_only(write: &Write) -> bool {
    let tree = match &write.action {
        Some(WriteAction::Txn(tree)) => Some(tree),
        Some(WriteAction::Prepare(prepare)) if prepare.attempt == 0 => prepare.txn.as_ref(),
        Some(_) | None => None,
    };
    write.fingerprint == 0 && tree.is_some_and(caucus_api::txn::reads_only)
}

fn invalid(why: &str) -> Failure {
    Failure::Invalid(why.to_owned())
}

fn check_key(key: &[u8]) -> Result<(), Failure> {
    match !limits::is_valid_key(key) {
        true => Err(Failure::Invalid(format!(
            "a key must be 1 to {} bytes long",
            limits::KEY_BYTES_MAX
        ))),
        false => Ok(()),
    }
}

fn check_put(put: &Put) -> Result<(), Failure> {
    match !limits::is_valid_put(put) {
        true => Err(Failure::Invalid(format!(
            "a value must be at most {} bytes long",
            limits::VALUE_BYTES_MAX
        ))),
        false => Ok(()),
    }
}

/// A delete passes `rejected_from` as `Full`. It needs some space too, because the record first moves to the history.
fn check_space(space: SpaceState, rejected_from: SpaceState) -> Result<(), Failure> {
    match space >= rejected_from {
        true => Err(Failure::NoSpace(FullNodes::default())),
        false => Ok(()),
    }
}

fn check_txn(tree: &Txn, space: SpaceState) -> Result<WriteKeys, Failure> {
    let checked = txn::check(tree, limits::is_valid_key, limits::is_valid_put);
    let has_puts = checked.map_err(Failure::Invalid)?;
    match has_puts {
        true => check_space(space, SpaceState::Low)?,
        false if caucus_api::txn::reads_only(tree) => {}
        false => check_space(space, SpaceState::Full)?,
    }
    Ok(WriteKeys::Many(txn::read_write_set(tree)))
}

fn check_prepare(prepare: &Prepare) -> Result<Step, Failure> {
    let named = |group| prepare.participants.iter().any(|p| p.group == group);
    if !named(prepare.coordinator) {
        return Err(invalid("the coordinator is not a participant"));
    }
    Ok(match prepare.attempt {
        0 => Step::Drive,
        _ => Step::Join {
            attempt: prepare.attempt,
            priority: match prepare.waits {
                true => 0,
                false => prepare.priority,
            },
            needs_revision: prepare.txn.as_ref().is_some_and(may_depend_on_revision),
        },
    })
}

/// Whether a transaction's trial run may depend on its revision. A historical read, for example, must be below it.
fn may_depend_on_revision(tree: &Txn) -> bool {
    let mut operations = tree.then.iter().chain(&tree.otherwise);
    operations.any(|operation| match &operation.operation {
        Some(TxnOp::Place(_) | TxnOp::Remove(_) | TxnOp::Change(_)) | None => false,
        Some(TxnOp::Range(range)) => range.revision != 0,
        Some(TxnOp::Txn(inner)) => may_depend_on_revision(inner),
        Some(TxnOp::Lease(_) | TxnOp::Sequence(_) | TxnOp::Znodes(_)) => true,
    })
}

/// Builds the job for a read request. For any other request, fails the caller and returns `None`.
pub(crate) fn read_job(request: Request, deadline: Instant, caller: Caller) -> Option<ReadJob> {
    let what = match request.body {
        Some(RequestBody::Get(get)) => ReadRequest::Get(get),
        Some(RequestBody::List(list)) => ReadRequest::List(list),
        Some(RequestBody::History(history)) => ReadRequest::History(history),
        Some(RequestBody::CheckTxn(check)) => ReadRequest::CheckTxn(check),
        Some(RequestBody::Evaluate(evaluate)) => {
            let set = evaluate.txn.as_ref().map(txn::read_write_set);
            ReadRequest::Evaluate(evaluate, set.unwrap_or_default())
        }
        Some(RequestBody::Replay(replay)) => ReadRequest::Replay(replay),
        Some(
            RequestBody::Write(_)
            | RequestBody::Hash(_)
            | RequestBody::Compact(_)
            | RequestBody::Follow(_)
            | RequestBody::Latch(_)
            | RequestBody::Lease(_)
            | RequestBody::Resolve(_)
            | RequestBody::TransferLead(_)
            | RequestBody::FindMember(_)
            | RequestBody::ReadIndex(_)
            | RequestBody::Ingest(_)
            | RequestBody::ListRequests(_)
            | RequestBody::PinHistory(_)
            | RequestBody::Relations(_)
            | RequestBody::Move(_),
        )
        | None => {
            caller.fail(invalid("unknown request type"));
            return None;
        }
    };
    Some(ReadJob::new(caller, request.rules_version, what, deadline))
}

/// Whether the leader can serve a request without a quorum.
pub(super) fn needs_no_quorum(body: &RequestBody) -> bool {
    match body {
        RequestBody::Resolve(_) => true,
        RequestBody::Evaluate(body) => body.guess,
        _ => false,
    }
}

pub(super) fn timeout_of(request: &Request) -> Duration {
    match request.deadline_ms {
        0 => DEADLINE_DEFAULT,
        ms => Duration::from_millis(u64::from(ms)),
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::{Abort, RequestId};

    use super::*;

    #[test]
    fn an_abort_needs_no_room_for_an_idempotency_key() {
        let needs_room = |action| {
            let write = Write {
                id: Some(RequestId::default()),
                key: Bytes::from_static(b"key"),
                fingerprint: 1,
                action: Some(action),
                ..Write::default()
            };
            let encoded = Bytes::from(write.encode_to_vec());
            check_write(&encoded, SpaceState::Ok)
                .unwrap()
                .has_idempotency_key
        };
        assert!(needs_room(WriteAction::Put(Put::default())));
        assert!(!needs_room(WriteAction::Abort(Abort { attempt: 1 })));
    }
}
