//! Recognizes the lock releases of etcd and ZooKeeper clients, which delete one key that has a lease.
//!
//! The key must exist in the applied state. A delete that passed the key's creation would leave the lock held.

use bytes::Bytes;
use caucus_api::shard::Write;
use caucus_api::{TxnOp, WriteAction, ZnodeStepKind, znode};
use caucus_engine::Reader;
use caucus_state::ReplicaView;
use caucus_state::versions::{self, ReadAt};

/// Returns the key of a write that only deletes one key or znode.
pub(super) fn deleted_key(write: &Write) -> Option<Bytes> {
    let operation = match &write.action {
        Some(WriteAction::Delete(_)) => return Some(write.key.clone()),
        Some(WriteAction::Txn(txn)) if txn.then.len() == 1 && txn.otherwise.is_empty() => {
            &txn.then[0]
        }
        Some(_) | None => return None,
    };
    match &operation.operation {
        Some(TxnOp::Remove(remove)) => {
            let span = remove.span.as_ref()?;
            (!span.range).then(|| span.start.clone())
        }
        Some(TxnOp::Znodes(unit)) if unit.steps.len() == 1 => {
            let step = &unit.steps[0];
            (step.kind() == ZnodeStepKind::Delete).then(|| znode::key(&unit.root, &step.path))
        }
        Some(_) | None => None,
    }
}

/// Whether a key exists and has a lease. The execution of the write reports any error.
pub(super) fn is_leased(view: &ReplicaView, key: &Bytes, rules_version: u64) -> bool {
    view.scope.vnode(key, rules_version).is_ok_and(|vnode| {
        let find =
            |reader: &dyn Reader| versions::find(reader, view.storage, vnode, key, ReadAt::Now);
        matches!(view.engine.read(find), Ok(Some(stored)) if stored.record.lease != 0)
    })
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::{ZnodeStep, Znodes};
    use caucus_api::txn::TxnBuilder;

    use super::*;

    #[test]
    fn only_the_deletion_of_one_key_or_znode_can_be_a_release() {
        let (key, new) = (Bytes::from_static(b"/@zk/tree/lock"), TxnBuilder::new);
        let on_znode = |kind: ZnodeStepKind| {
            new().operation(TxnOp::Znodes(Znodes {
                root: znode::root("tree"),
                steps: vec![ZnodeStep {
                    kind: kind.into(),
                    path: Bytes::from_static(b"/lock"),
                    ..ZnodeStep::default()
                }],
                ..Znodes::default()
            }))
        };
        for (txn, expected) in [
            (new().if_created(&key, 1).remove(&key), Some(&key)),
            (on_znode(ZnodeStepKind::Delete), Some(&key)),
            (on_znode(ZnodeStepKind::Create), None),
            (new().remove_below(&key), None),
            (new().remove(&key).otherwise().add(&key, 1), None),
        ] {
            let write = Write {
                action: Some(WriteAction::Txn(txn.build())),
                ..Write::default()
            };
            assert_eq!(deleted_key(&write).as_ref(), expected, "{write:?}");
        }
    }
}
