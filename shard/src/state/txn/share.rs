//! The part that one group has in a transaction over several.

use bytes::Bytes;
use caucus_api::TxnOp;
use caucus_api::shard::{Prepare, Txn};
use caucus_ring::VnodeSet;

use crate::state::replica_view::Routing;

/// The vnodes that a transaction has in a group; `None`: it has no part in it.
pub(crate) fn share(prepare: &Prepare, group: u32) -> Option<VnodeSet> {
    let mut participants = prepare.participants.iter();
    let own = participants.find(|participant| participant.group == group)?;
    VnodeSet::from_packed(&own.vnodes).ok()
}

/// Who has a part in an attempt, without what they do.
pub(crate) fn without_tree(prepare: &Prepare) -> Prepare {
    Prepare {
        txn: None,
        participants: prepare.participants.clone(),
        ..*prepare
    }
}

/// A transaction as the owner of some vnodes needs it: without the values that others store. All else says who has to wait
/// for it, and which way it takes.
pub(crate) fn for_owner(txn: &Txn, vnodes: &VnodeSet, routing: &Routing) -> Txn {
    let mut txn = txn.clone();
    empty_others(&mut txn, vnodes, routing);
    txn
}

fn empty_others(txn: &mut Txn, vnodes: &VnodeSet, routing: &Routing) {
    for operation in txn.then.iter_mut().chain(&mut txn.otherwise) {
        match &mut operation.operation {
            Some(TxnOp::Place(place)) => {
                if let Some(put) = &mut place.put
                    && !vnodes.contains(routing.vnode(&place.key))
                {
                    put.value = Bytes::new();
                }
            }
            Some(TxnOp::Txn(inner)) => empty_others(inner, vnodes, routing),
            Some(
                TxnOp::Range(_)
                | TxnOp::Remove(_)
                | TxnOp::Change(_)
                | TxnOp::Lease(_)
                | TxnOp::Sequence(_)
                | TxnOp::Znodes(_),
            )
            | None => {}
        }
    }
}
