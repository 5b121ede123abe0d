//! The results of applying a batch of writes.

use caucus_api::shard::{self, OpResponse, Outcome, Part, Problem, TxnDone};
use caucus_raft::Position;

use crate::txn::Holder;

/// The result of a batch: one verdict per write, in order.
#[derive(Debug, Clone, PartialEq)]
pub struct AppliedBatch {
    /// The verdicts.
    pub verdicts: Vec<WriteVerdict>,
    /// The index and the read cost of each write that has one, in order. Only the responding replica collects them.
    pub scanned_bytes: Vec<(usize, u64)>,
    /// The highest revision applied in the group, including this batch.
    pub highest: u64,
    /// The log position of the batch.
    pub at: Position,
    /// The revision of the batch's first write.
    pub first: u64,
}

impl AppliedBatch {
    /// Returns the log position of a write that was executed at `revision`, or `None` if it was executed before this
    /// batch.
    pub fn position(&self, revision: u64) -> Option<shard::Position> {
        (revision >= self.first).then(|| shard::Position {
            term: self.at.term,
            index: self.at.index,
            ..shard::Position::default()
        })
    }
}

/// The result of one write.
#[derive(Debug, Clone, PartialEq)]
pub enum WriteVerdict {
    /// The write was executed, either now or on an earlier attempt.
    Done(Outcome),
    /// A transaction was executed now. A transaction that was executed earlier yields `Repeated` or `Done`.
    Txn(TxnDone),
    /// A transaction was executed earlier, and its path is stored. `responses` is empty unless the results are stored too.
    Repeated(TxnDone),
    /// A cross-group transaction is prepared in this group.
    Prepared {
        /// The attempt id.
        attempt: u64,
        /// This group's evaluation results.
        part: Part,
    },
    /// A cross-group transaction was committed in this group, now or earlier.
    Committed {
        /// The commit revision.
        revision: u64,
        /// The branches taken through the transaction tree.
        path: Vec<bool>,
        /// This group's share of the responses; `None` if the commit happened earlier or they are unavailable.
        responses: Option<Vec<OpResponse>>,
    },
    /// A step of a cross-group transaction completed or was a no-op.
    Stepped,
    /// The write was rejected and changed nothing.
    Refused(WriteRejection),
}

/// The reason a write was rejected without changing the state.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum WriteRejection {
    /// The group doesn't own the key's vnode.
    Moved,
    /// The group no longer knows whether it executed this request id.
    Expired,
    /// An equal or higher revision is already applied, so the write needs a new revision.
    Overtaken,
    /// The write was sent under different routing rules.
    Rules,
    /// The write cannot be decoded.
    Malformed,
    /// A prepared transaction holds a conflicting lock. The write needs a new revision after that transaction ends.
    Locked(Holder),
    /// The attempt is no longer prepared.
    Aborted,
    /// An operation cannot be executed.
    Problem(Problem),
    /// Too many transactions are prepared.
    Full,
    /// The idempotency key was already used for a different request.
    IdempotencyKeyReused,
    /// The entry reached its limit on replaced bytes. The write needs a later entry and a new revision.
    Later,
}
