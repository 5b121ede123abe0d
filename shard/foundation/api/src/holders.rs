//! Recognizes the reads that may confirm the holder of a lock, which a former primary must refuse (router/protocols/follower-mode.md).

use crate::shard::{Item, Txn, TxnDone};
use crate::{TxnOp, TxnOpResponse};

/// Whether any of the keys has a lease.
pub fn has_leased_key(items: &[Item]) -> bool {
    let mut records = items.iter().filter_map(|item| item.record.as_ref());
    records.any(|record| record.lease != 0)
}

/// Whether a transaction has read a key with a lease.
pub fn returns_leased_key(done: &TxnDone) -> bool {
    done.responses.iter().any(
        |it| matches!(&it.response, Some(TxnOpResponse::Ranged(read)) if has_leased_key(&read.items)),
    )
}

/// Whether a transaction has a read that names no revision.
pub fn reads_latest(txn: &Txn) -> bool {
    txn.then.iter().chain(&txn.otherwise).any(|it| {
        matches!(&it.operation, Some(TxnOp::Range(read)) if read.revision <= 0)
            || matches!(&it.operation, Some(TxnOp::Txn(inner)) if reads_latest(inner))
    })
}
