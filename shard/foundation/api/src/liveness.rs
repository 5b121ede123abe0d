//! Classifies requests for overloaded queues.
//!
//! A *liveness* request keeps a lease, a session or a replica from being considered dead, or releases what others wait for.

use crate::shard::lease_call::Call;
use crate::shard::{List, Operation, Request, Txn, Write};
use crate::{LeaseStepKind, RequestBody, TxnOp, WriteAction};

impl Request {
    /// Calls [`RequestBody::is_liveness`].
    pub fn is_liveness(&self) -> bool {
        self.body.as_ref().is_some_and(RequestBody::is_liveness)
    }
}

impl RequestBody {
    /// Whether this is a liveness request. An encoded write never is; see [`Write::is_liveness`].
    pub fn is_liveness(&self) -> bool {
        match self {
            RequestBody::Lease(lease) => matches!(
                lease.call,
                Some(Call::KeepAlive(_) | Call::Revoke(_) | Call::RevokeChecked(_))
            ),
            RequestBody::List(list) => is_probe(list),
            body => matches!(body, RequestBody::ReadIndex(_) | RequestBody::CheckTxn(_)),
        }
    }
}

/// Routers probe a leader by listing a range that cannot contain a key.
fn is_probe(list: &List) -> bool {
    list.start.is_empty() && list.end[..] == [0]
}

impl Write {
    /// Whether the write resumes a session, or is one of the steps by which leaders maintain leases.
    pub fn is_liveness(&self) -> bool {
        match &self.action {
            Some(WriteAction::Txn(txn)) => matches!(&txn.then[..], [only] if is_attach(only)),
            action => matches!(action, Some(WriteAction::Own(_))),
        }
    }

    /// Whether an overloaded group may refuse the write. A delete may release a lock, the later steps of a transaction
    /// finish admitted work, and ZooKeeper's protocol has no error for overload.
    pub fn is_sheddable(&self) -> bool {
        match &self.action {
            Some(WriteAction::Txn(txn)) => may_put(txn),
            Some(WriteAction::Prepare(prepare)) => prepare.txn.as_ref().is_some_and(may_put),
            action => matches!(action, Some(WriteAction::Put(_))),
        }
    }
}

fn is_attach(operation: &Operation) -> bool {
    matches!(&operation.operation, Some(TxnOp::Lease(step)) if step.kind() == LeaseStepKind::Attach)
}

fn may_put(txn: &Txn) -> bool {
    let mut operations = txn.then.iter().chain(&txn.otherwise);
    operations.any(|operation| match &operation.operation {
        Some(TxnOp::Place(_) | TxnOp::Change(_) | TxnOp::Sequence(_)) => true,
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
    use crate::shard::{Abort, Delete, Put};
    use crate::txn::{TxnBuilder, lease_step};

    #[test]
    fn only_lease_steps_have_priority_and_only_puts_are_shed() {
        let (key, new) = (Bytes::from_static(b"key"), TxnBuilder::new);
        let txn = |txn: TxnBuilder| WriteAction::Txn(txn.build());
        let attach = || new().lease(lease_step(LeaseStepKind::Attach, 1));
        for (action, expected) in [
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
