//! A series: a transaction that carries the pipelined requests of a ZooKeeper client (shard/protocols/zookeeper-order.md).
//!
//! A series is proposed, deduplicated and rejected as one write, but each of its operations takes its own revision.

use caucus_api::shard::{Txn, Write};
use caucus_api::{TxnOp, WriteAction};

/// Whether a transaction has the form of a series.
pub(super) fn is_series(txn: &Txn) -> bool {
    let mut roots = txn.then.iter().map(|step| match &step.operation {
        Some(TxnOp::Znodes(znodes)) if znodes.in_series => Some(&znodes.root),
        _ => None,
    });
    let Some(Some(root)) = roots.next() else {
        return false;
    };
    txn.compares.is_empty() && txn.otherwise.is_empty() && roots.all(|other| other == Some(root))
}

/// Returns the number of consecutive revisions that a write takes from its batch, whether or not it is executed.
pub fn revision_count(write: &Write) -> u32 {
    match &write.action {
        Some(WriteAction::Txn(txn)) if is_series(txn) => txn.then.len() as u32,
        _ => 1,
    }
}
