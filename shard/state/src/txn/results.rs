//! The results that are stored with a transaction's outcome, so that a retry needs no history (shard/protocols/request-ids.md).

use bytes::Bytes;
use caucus_api::shard::{
    Item, OpResponse, Part, Placed, Ranged, Record, Txn, TxnDone, VotedResponse,
};
use caucus_api::{TxnOp, TxnOpResponse};
use prost::Message;

use super::merge::{known, merge_responses};
use super::tree::{self, NumberedOp};
use crate::packing::SEPARATE_BYTES_MIN;

/// The maximum size of stored results. Followers do not read separately stored values, so no such value may fit.
const RESULTS_BYTES_MAX: usize = SEPARATE_BYTES_MIN;
/// The maximum size of the results in a vote, which covers all branches.
pub(super) const VOTE_BYTES_MAX: usize = 4 * RESULTS_BYTES_MAX;

/// Encodes a path, with its results if they are small and not constant. `own` is this group's share of the results, or
/// `None` if only the responding replica has them.
pub(crate) fn stored_results(
    txn: &Txn,
    path: &[bool],
    revision: u64,
    own: Option<&[OpResponse]>,
    votes: &[Part],
) -> Bytes {
    let responses = own.and_then(|own| small_responses(txn, path, revision, own, votes));
    let stored = TxnDone {
        path: path.to_vec(),
        responses: responses.unwrap_or_default(),
        ..TxnDone::default()
    };
    stored.encode_to_vec().into()
}

fn small_responses(
    txn: &Txn,
    path: &[bool],
    revision: u64,
    own: &[OpResponse],
    votes: &[Part],
) -> Option<Vec<OpResponse>> {
    let steps = tree::chosen(txn, path);
    if steps.iter().all(|step| constant(step).is_some()) {
        return None;
    }
    let truncated = OpResponse {
        response: Some(TxnOpResponse::Ranged(Ranged {
            more: true,
            ..Ranged::default()
        })),
    };
    let own = steps.iter().zip(own);
    let own = own.map(|(step, own)| if is_aside(step) { &truncated } else { own });
    if !is_small(own.clone()) {
        return None;
    }
    let responses = responses_from_votes(txn, path, revision, own.cloned().collect(), votes)?;
    is_small(responses.iter()).then_some(responses)
}

fn is_small<'a>(responses: impl Iterator<Item = &'a OpResponse>) -> bool {
    responses.map(Message::encoded_len).sum::<usize>() <= RESULTS_BYTES_MAX
}

/// Merges the coordinator's results with those in the votes. Returns `None` if a vote lacks a necessary result.
pub fn responses_from_votes(
    txn: &Txn,
    path: &[bool],
    revision: u64,
    own: Vec<OpResponse>,
    votes: &[Part],
) -> Option<Vec<OpResponse>> {
    let mut parts = Vec::with_capacity(votes.len() + 1);
    for vote in votes {
        let steps = tree::chosen(txn, path).into_iter();
        let responses =
            steps.map(|step| constant(&step).or_else(|| in_vote(vote, &step, revision)));
        match responses.collect::<Option<Vec<OpResponse>>>() {
            Some(responses) => parts.push(responses),
            None => return known(txn, path, &own),
        }
    }
    parts.push(own);
    Some(merge_responses(txn, path, parts))
}

fn in_vote(vote: &Part, step: &NumberedOp<'_>, revision: u64) -> Option<OpResponse> {
    let at = vote
        .responses
        .binary_search_by_key(&step.number, |it| it.operation);
    renumbered(vote.responses[at.ok()?].response.clone()?, 0, revision)
}

/// Converts the result of a dry run at `revision`. Returns `None` if it is large or constant, or if it may differ at the
/// commit.
pub(super) fn voted(
    step: &NumberedOp<'_>,
    response: OpResponse,
    revision: u64,
) -> Option<VotedResponse> {
    let may_differ = matches!(&step.operation.operation, Some(TxnOp::Range(it)) if it.aside || it.filter.is_some());
    if may_differ || constant(step).is_some() || response.encoded_len() > RESULTS_BYTES_MAX {
        return None;
    }
    Some(VotedResponse {
        operation: step.number,
        response: Some(renumbered(response, revision, 0)?),
    })
}

/// Replaces the transaction's revision in a result. Returns `None` for the results that hold it in further fields.
fn renumbered(mut response: OpResponse, from: u64, to: u64) -> Option<OpResponse> {
    let records: Vec<&mut Record> = match &mut response.response {
        Some(TxnOpResponse::Ranged(it)) => records_of(&mut it.items),
        Some(TxnOpResponse::Removed(it)) => records_of(&mut it.previous),
        Some(TxnOpResponse::Placed(it)) => it.previous.iter_mut().collect(),
        Some(TxnOpResponse::Changed(it)) => it.record.iter_mut().chain(&mut it.previous).collect(),
        Some(TxnOpResponse::Sequenced(_)) | None => Vec::new(),
        Some(TxnOpResponse::Lease(_) | TxnOpResponse::Znodes(_)) => return None,
    };
    for record in records.into_iter().filter(|it| it.mod_revision == from) {
        if record.znode.is_some() || record.directory.is_some() {
            return None;
        }
        record.mod_revision = to;
        if record.create_revision == from {
            record.create_revision = to;
        }
    }
    Some(response)
}

fn records_of(items: &mut [Item]) -> Vec<&mut Record> {
    items
        .iter_mut()
        .filter_map(|it| it.record.as_mut())
        .collect()
}

/// Returns the results of a path if they follow from the request alone.
pub fn constant_responses(txn: &Txn, path: &[bool]) -> Option<Vec<OpResponse>> {
    tree::chosen(txn, path).iter().map(constant).collect()
}

fn constant(step: &NumberedOp<'_>) -> Option<OpResponse> {
    let is_plain_put = matches!(&step.operation.operation, Some(TxnOp::Place(it)) if !it.previous);
    is_plain_put.then(|| OpResponse {
        response: Some(TxnOpResponse::Placed(Placed::default())),
    })
}

/// Whether a path has a read that only the responding replica executes. Its result is stored as truncated.
pub fn reads_aside(txn: &Txn, path: &[bool]) -> bool {
    tree::chosen(txn, path).iter().any(is_aside)
}

fn is_aside(step: &NumberedOp<'_>) -> bool {
    matches!(&step.operation.operation, Some(TxnOp::Range(range)) if range.aside)
}
