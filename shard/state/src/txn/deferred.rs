//! Deferred reads: a group that only contributes small range reads to a response is a *reader*. It stays out of
//! two-phase commit, and is read at the commit revision (shard/protocols/transactions.md).

use caucus_api::TxnOp;
use caucus_api::arrange::cuts_first;
use caucus_api::shard::range_read::Target;
use caucus_api::shard::{OpResponse, Operation, Participant, Prepare, RangeRead, Txn};
use caucus_ring::VnodeRanges;

use super::tree;
use crate::leases;
use crate::scope::Routing;

/// The maximum sum of the limits of a transaction's deferred reads, whose size can no longer reject the write.
const DEFERRED_KEYS_MAX: u64 = 16;

/// Returns an operation's read if it covers a range of the current state, and has a small limit.
fn small_read(operation: &Operation) -> Option<&RangeRead> {
    let Some(TxnOp::Range(read)) = &operation.operation else {
        return None;
    };
    let is_range = read.span.as_ref().is_some_and(|span| span.range);
    let has_small_limit = (1..=DEFERRED_KEYS_MAX).contains(&read.limit);
    // An order by value loads all values of the range, regardless of the limit.
    let loads_all_values = read.target() == Target::Value && !cuts_first(read);
    (is_range && read.revision == 0 && has_small_limit && !loads_all_values).then_some(read)
}

/// Removes the readers from the participants of a transaction, and returns them. `is_keyed` means that the request has
/// an idempotency key. Its retries then expect stored results, except those of `aside` reads.
pub fn take_readers(prepare: &mut Prepare, is_keyed: bool, routing: &Routing) -> Vec<Participant> {
    let Some(locked) = (prepare.txn.as_ref()).and_then(|txn| locked_part(txn, is_keyed)) else {
        return Vec::new();
    };
    if tree::vnodes(&locked, routing, &VnodeRanges::new()).is_err() {
        return Vec::new();
    }
    let coordinator = prepare.coordinator;
    let is_reader = |participant: &Participant| {
        let share = VnodeRanges::from_packed(&participant.vnodes);
        participant.group != coordinator
            && share.is_ok_and(|share| !tree::touches(&locked, routing, &share))
    };
    let all = std::mem::take(&mut prepare.participants);
    let (readers, voters): (Vec<_>, Vec<_>) = all.into_iter().partition(is_reader);
    prepare.participants = voters;
    readers
}

/// Returns the comparisons and operations of all branches that need locks, or `None` if no read can be deferred.
fn locked_part(txn: &Txn, is_keyed: bool) -> Option<Txn> {
    let deferred_limit = |operation: &Operation| {
        let read = small_read(operation).filter(|read| read.aside || !is_keyed);
        read.map(|read| read.limit)
    };
    let steps = tree::steps(txn);
    let operations = || steps.iter().map(|step| step.operation);
    let keys: u64 = operations().filter_map(deferred_limit).sum();
    if !(1..=DEFERRED_KEYS_MAX).contains(&keys) || !operations().all(names_its_keys) {
        return None;
    }
    let locked = operations().filter(|operation| deferred_limit(operation).is_none());
    Some(Txn {
        compares: tree::compares(txn).into_iter().cloned().collect(),
        then: locked.cloned().collect(),
        otherwise: Vec::new(),
    })
}

/// Whether the request alone shows in which groups an operation takes effect.
fn names_its_keys(operation: &Operation) -> bool {
    match &operation.operation {
        Some(TxnOp::Range(_) | TxnOp::Place(_) | TxnOp::Remove(_) | TxnOp::Change(_)) => true,
        Some(TxnOp::Lease(step)) => leases::is_at_home(step),
        Some(TxnOp::Sequence(_) | TxnOp::Znodes(_) | TxnOp::Txn(_)) | None => false,
    }
}

/// Returns the small reads on a path, or those of all branches, as a transaction for the readers.
pub fn small_reads(txn: &Txn, path: Option<&[bool]>) -> Txn {
    let steps = match path {
        Some(path) => tree::chosen(txn, path).into_vec(),
        None => tree::steps(txn),
    };
    let operations = steps.into_iter().map(|step| step.operation);
    let reads = operations.filter(|operation| small_read(operation).is_some());
    Txn {
        then: reads.cloned().collect(),
        ..Txn::default()
    }
}

/// Converts a reader's results for [`small_reads`] into one result per operation on the path. Returns `None` if a
/// result is missing.
pub fn align_reads(txn: &Txn, path: &[bool], results: Vec<OpResponse>) -> Option<Vec<OpResponse>> {
    let mut results = results.into_iter();
    let steps = tree::chosen(txn, path).into_iter();
    let aligned = steps.map(|step| match small_read(step.operation) {
        Some(_) => results.next(),
        None => Some(OpResponse::default()),
    });
    aligned.collect()
}
