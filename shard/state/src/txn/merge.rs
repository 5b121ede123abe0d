//! Merges the results of several groups into one response.

use bytes::Bytes;
use caucus_api::arrange::arrange;
use caucus_api::shard::{Compared, OpResponse, Part, Placed, Removed, Txn};
use caucus_api::{TxnOp, TxnOpResponse};
use caucus_engine::run_in_place;

use super::tree;

/// A sort of more items would occupy an async worker for milliseconds.
const INLINE_ITEMS_MAX: usize = 4096;

/// Merges the results of all groups for each compare.
pub fn merge_parts<'p>(parts: impl IntoIterator<Item = &'p Part>) -> tree::ShortList<Compared> {
    let mut all = tree::ShortList::<Compared>::new();
    for part in parts {
        all.resize(all.len().max(part.compared.len()), Compared::default());
        for (sum, found) in all.iter_mut().zip(&part.compared) {
            sum.keys += found.keys;
            sum.failed |= found.failed;
        }
    }
    all
}

/// Merges the responses of all groups into one response per operation on a path.
pub fn merge_responses(txn: &Txn, path: &[bool], parts: Vec<Vec<OpResponse>>) -> Vec<OpResponse> {
    let steps = tree::chosen(txn, path);
    let mut parts: tree::ShortList<_> = parts.into_iter().map(Vec::into_iter).collect();
    let responses = steps.into_iter().map(|step| {
        let responses = parts.iter_mut().filter_map(Iterator::next);
        let kinds = responses.filter_map(|response| response.response);
        OpResponse {
            response: merge(step.operation.operation.as_ref(), kinds),
        }
    });
    responses.collect()
}

/// Returns all responses if one group's responses determine them. An operation that runs only in other groups must then
/// have a constant response.
pub fn known(txn: &Txn, path: &[bool], own: &[OpResponse]) -> Option<Vec<OpResponse>> {
    let steps = tree::chosen(txn, path);
    let responses = steps.iter().zip(own).map(|(step, own)| {
        let is_whole = match &step.operation.operation {
            Some(TxnOp::Place(place)) if own.response.is_none() => {
                let response = Some(TxnOpResponse::Placed(Placed::default()));
                return (!place.previous).then_some(OpResponse { response });
            }
            Some(
                TxnOp::Place(_)
                | TxnOp::Change(_)
                | TxnOp::Lease(_)
                | TxnOp::Sequence(_)
                | TxnOp::Znodes(_),
            ) => true,
            Some(TxnOp::Remove(remove)) => remove.span.as_ref().is_some_and(|span| !span.range),
            Some(TxnOp::Range(range)) => range.span.as_ref().is_some_and(|span| !span.range),
            Some(TxnOp::Txn(_)) | None => false,
        };
        let parts = own.response.iter().cloned();
        let response = merge(step.operation.operation.as_ref(), parts);
        (is_whole && own.response.is_some()).then_some(OpResponse { response })
    });
    let responses: Option<Vec<OpResponse>> = responses.collect();
    responses.filter(|responses| responses.len() == steps.len())
}

/// Merges the responses to one operation. It consumes all of them, which advances each group to its next response.
fn merge(op: Option<&TxnOp>, kinds: impl Iterator<Item = TxnOpResponse>) -> Option<TxnOpResponse> {
    match op {
        Some(TxnOp::Range(range)) => {
            let (mut items, mut count, mut more) = (Vec::new(), 0, false);
            for kind in kinds {
                if let TxnOpResponse::Ranged(ranged) = kind {
                    items.extend(ranged.items);
                    count += ranged.count;
                    more |= ranged.more;
                }
            }
            let mut ranged = match items.len() > INLINE_ITEMS_MAX {
                true => run_in_place(|| arrange(range, items, count)),
                false => arrange(range, items, count),
            };
            ranged.more |= more;
            if range.keys_only {
                // Clear the values last, because the items may be sorted by value.
                let records = ranged
                    .items
                    .iter_mut()
                    .filter_map(|item| item.record.as_mut());
                records.for_each(|record| record.value = Bytes::new());
            }
            Some(TxnOpResponse::Ranged(ranged))
        }
        Some(TxnOp::Remove(_)) => {
            let mut all = Removed::default();
            for kind in kinds {
                if let TxnOpResponse::Removed(removed) = kind {
                    all.count += removed.count;
                    all.previous.extend(removed.previous);
                }
            }
            all.previous.sort_by(|a, b| a.key.cmp(&b.key));
            Some(TxnOpResponse::Removed(all))
        }
        // These operations access one key, and so one group.
        Some(
            TxnOp::Place(_)
            | TxnOp::Change(_)
            | TxnOp::Lease(_)
            | TxnOp::Sequence(_)
            | TxnOp::Znodes(_)
            | TxnOp::Txn(_),
        )
        | None => kinds.reduce(|first, _| first),
    }
}
