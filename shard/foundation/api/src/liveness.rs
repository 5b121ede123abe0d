//! Classifies requests for overloaded queues.
//!
//! A *liveness* request keeps a lease, a session or a replica from being considered dead, or releases what others wait for.

use prost::Message as _;

use crate::range::RESPONSES;
use crate::shard::lease_call::Call;
use crate::shard::{List, Operation, Request, Txn, Write};
use crate::{LeaseStepKind, RequestBody, TxnOp, WriteAction, registry};

/// The prefixes of the keys by which recipes coordinate their clients, and of recorded responses.
const COORDINATION: [&[u8]; 6] = [
    b"/@barrier/",
    b"/@election/",
    b"/@lock/",
    b"/@member/",
    RESPONSES,
    registry::PREFIX.as_bytes(),
];
/// The maximum number of operations in a client's liveness transaction.
const OPERATIONS_MAX: usize = 4;

/// The transaction of an encoded [`Write`]. Decoding skips the other fields, so a put is cheap to classify.
#[derive(prost::Message)]
struct WriteTransaction {
    #[prost(message, optional, tag = "13")]
    txn: Option<Txn>,
}

impl Request {
    /// Calls [`RequestBody::is_liveness`].
    pub fn is_liveness(&self) -> bool {
        self.body.as_ref().is_some_and(RequestBody::is_liveness)
    }
}

impl RequestBody {
    /// Whether this is a liveness request. An encoded write is one only if it just reads; see [`Write::is_liveness`].
    pub fn is_liveness(&self) -> bool {
        match self {
            // A user's keepalive first looks up the owner of its lease.
            RequestBody::Lease(lease) => matches!(
                lease.call,
                Some(Call::KeepAlive(_) | Call::Show(_) | Call::Revoke(_) | Call::RevokeChecked(_))
            ),
            RequestBody::List(list) => is_probe(list),
            RequestBody::Get(get) => is_held(&get.key),
            RequestBody::Write(encoded) => WriteTransaction::decode(encoded.clone())
                .is_ok_and(|write| write.txn.as_ref().is_some_and(reads_held_keys)),
            body => matches!(body, RequestBody::ReadIndex(_) | RequestBody::CheckTxn(_)),
        }
    }
}

/// Routers probe a leader by listing a range that cannot contain a key.
fn is_probe(list: &List) -> bool {
    list.start.is_empty() && list.end[..] == [0]
}

impl Write {
    /// Whether the write resumes a session, reads or releases a recipe's entry, or is a leader's step on a lease.
    pub fn is_liveness(&self) -> bool {
        match &self.action {
            Some(WriteAction::Txn(txn)) if reads_held_keys(txn) => true,
            Some(WriteAction::Txn(txn)) => {
                txn.otherwise.is_empty()
                    && (1..=OPERATIONS_MAX).contains(&txn.then.len())
                    && txn.then.iter().all(resumes_or_releases)
            }
            action => matches!(action, Some(WriteAction::Own(_))),
        }
    }

    /// Whether an overloaded group may refuse the write. A delete may release a lock, the steps after a Prepare
    /// finish admitted work, and ZooKeeper's protocol has no error for overload.
    pub fn is_sheddable(&self) -> bool {
        match &self.action {
            Some(WriteAction::Txn(txn)) => may_put(txn),
            Some(WriteAction::Prepare(prepare)) => prepare.txn.as_ref().is_some_and(may_put),
            action => matches!(action, Some(WriteAction::Put(_))) && !coordinates(&self.key),
        }
    }
}

fn coordinates(key: &[u8]) -> bool {
    COORDINATION.iter().any(|prefix| key.starts_with(prefix))
}

/// Whether a heartbeat or a release may have to read the key first. Ordinary requests read the recorded responses.
fn is_held(key: &[u8]) -> bool {
    coordinates(key) && !key.starts_with(RESPONSES)
}

/// Whether a transaction consists of a few point reads of recipes' entries.
fn reads_held_keys(txn: &Txn) -> bool {
    let reads_held_key = |operation: &Operation| match &operation.operation {
        Some(TxnOp::Range(read)) => read
            .span
            .as_ref()
            .is_some_and(|span| !span.range && is_held(&span.start)),
        Some(_) | None => false,
    };
    txn.compares.is_empty()
        && txn.otherwise.is_empty()
        && (1..=OPERATIONS_MAX).contains(&txn.then.len())
        && txn.then.iter().all(reads_held_key)
}

fn resumes_or_releases(operation: &Operation) -> bool {
    match &operation.operation {
        Some(TxnOp::Lease(step)) => {
            matches!(step.kind(), LeaseStepKind::Attach | LeaseStepKind::Drop)
        }
        Some(TxnOp::Remove(remove)) => remove
            .span
            .as_ref()
            .is_some_and(|span| !span.range && coordinates(&span.start)),
        Some(_) | None => false,
    }
}

fn may_put(txn: &Txn) -> bool {
    let mut operations = txn.then.iter().chain(&txn.otherwise);
    operations.any(|operation| match &operation.operation {
        Some(TxnOp::Place(place)) => !coordinates(&place.key),
        Some(TxnOp::Change(change)) => !coordinates(&change.key),
        Some(TxnOp::Sequence(sequence)) => !coordinates(&sequence.prefix),
        Some(TxnOp::Txn(inner)) => may_put(inner),
        Some(TxnOp::Range(_) | TxnOp::Remove(_) | TxnOp::Lease(_) | TxnOp::Znodes(_)) | None => {
            false
        }
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::shard::{Abort, Delete, Put, RangeRead};
    use crate::txn::{TxnBuilder, below, lease_step};

    #[test]
    fn only_a_few_point_reads_of_recipe_entries_have_priority() {
        let [held, response, other] = ["/@service/web/a", "/@request/a", "/a"].map(Bytes::from);
        let reads = |count: usize| (0..count).fold(TxnBuilder::new(), |txn, _| txn.read(&held));
        let range = RangeRead {
            span: Some(below(&held)),
            ..RangeRead::default()
        };
        for (txn, expected) in [
            (reads(OPERATIONS_MAX), true),
            (reads(OPERATIONS_MAX + 1), false),
            (reads(1).read(&response), false),
            (reads(1).read(&other), false),
            (reads(1).range(range), false),
            (reads(1).if_none(&other), false),
            (reads(1).put(&held, Put::default()), false),
        ] {
            let write = Write {
                action: Some(WriteAction::Txn(txn.build())),
                ..Write::default()
            };
            let body = RequestBody::Write(write.encode_to_vec().into());
            assert_eq!(write.is_liveness(), expected, "{write:?}");
            assert_eq!(body.is_liveness(), expected, "{write:?}");
        }
    }

    #[test]
    fn lease_steps_and_releases_have_priority_and_only_ordinary_puts_are_shed() {
        let (key, new) = (Bytes::from_static(b"key"), TxnBuilder::new);
        let txn = |txn: TxnBuilder| WriteAction::Txn(txn.build());
        let attach = || new().lease(lease_step(LeaseStepKind::Attach, 1));
        let lock = Bytes::from_static(b"/@lock/a/1");
        for (action, expected) in [
            (txn(new().remove(&lock).drop(1)), (true, false)),
            (txn(new().put(&lock, Put::default())), (false, false)),
            (txn(attach()), (true, false)),
            (WriteAction::Own(Txn::default()), (true, false)),
            (txn(attach().put(&key, Put::default())), (false, true)),
            (txn(new().otherwise().add(&key, 1)), (false, true)),
            (WriteAction::Put(Put::default()), (false, true)),
            (txn(new().remove(&key)), (false, false)),
            (WriteAction::Delete(Delete {}), (false, false)),
            (WriteAction::Abort(Abort { attempt: 1 }), (false, false)),
        ] {
            let write = Write {
                action: Some(action),
                ..Write::default()
            };
            assert_eq!(
                (write.is_liveness(), write.is_sheddable()),
                expected,
                "{write:?}"
            );
        }
    }
}
