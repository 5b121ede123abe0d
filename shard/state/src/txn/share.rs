//! One group's share of a cross-group transaction.

use bytes::Bytes;
use caucus_api::TxnOp;
use caucus_api::shard::{Prepare, Txn};
use caucus_api::txn::for_each_operation;
use caucus_ring::VnodeRanges;

use crate::scope::Routing;

/// Returns a transaction's vnodes in a group, or `None` if the group is not a participant.
pub fn share(prepare: &Prepare, group: u32) -> Option<VnodeRanges> {
    let mut participants = prepare.participants.iter();
    let own = participants.find(|participant| participant.group == group)?;
    VnodeRanges::from_packed(&own.vnodes).ok()
}

/// Returns a Prepare with its participants but without its operations.
pub fn without_tree(prepare: &Prepare) -> Prepare {
    Prepare {
        txn: None,
        participants: prepare.participants.clone(),
        ..*prepare
    }
}

/// Returns a transaction for the owner of `vnodes`, without the values that other groups store. Everything else is
/// kept, because it determines the locks and the path.
pub fn for_owner(txn: &Txn, vnodes: &VnodeRanges, routing: &Routing) -> Txn {
    let mut txn = txn.clone();
    for_each_operation(&mut txn, &mut |operation| {
        if let TxnOp::Place(place) = operation
            && let Some(put) = &mut place.put
            && !vnodes.contains(routing.vnode(&place.key), &place.key)
        {
            put.value = Bytes::new();
        }
    });
    txn
}
