//! The results that are stored with a transaction's outcome, so that a retry needs no history (shard/protocols/request-ids.md).

use bytes::Bytes;
use caucus_api::shard::{Answer, Item, Part, Placed, Ranged, Record, Txn, TxnDone, VotedAnswer};
use caucus_api::{TxnOp, TxnOpAnswer};
use prost::Message;

use super::merge::{known, merge_answers};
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
    own: Option<&[Answer]>,
    votes: &[Part],
) -> Bytes {
    let answers = own.and_then(|own| small_answers(txn, path, revision, own, votes));
    let stored = TxnDone {
        path: path.to_vec(),
        answers: answers.unwrap_or_default(),
        ..TxnDone::default()
    };
    stored.encode_to_vec().into()
}

fn small_answers(
    txn: &Txn,
    path: &[bool],
    revision: u64,
    own: &[Answer],
    votes: &[Part],
) -> Option<Vec<Answer>> {
    let steps = tree::chosen(txn, path);
    if steps.iter().all(|step| constant(step).is_some()) {
        return None;
    }
    let truncated = Answer {
        answer: Some(TxnOpAnswer::Ranged(Ranged {
            more: true,
            ..Ranged::default()
        })),
    };
    let own = steps.iter().zip(own);
    let own = own.map(|(step, own)| if is_aside(step) { &truncated } else { own });
    if !is_small(own.clone()) {
        return None;
    }
    let answers = answers_from_votes(txn, path, revision, own.cloned().collect(), votes)?;
    is_small(answers.iter()).then_some(answers)
}

fn is_small<'a>(answers: impl Iterator<Item = &'a Answer>) -> bool {
    answers.map(Message::encoded_len).sum::<usize>() <= RESULTS_BYTES_MAX
}

/// Merges the coordinator's results with those in the votes. Returns `None` if a vote lacks a necessary result.
pub fn answers_from_votes(
    txn: &Txn,
    path: &[bool],
    revision: u64,
    own: Vec<Answer>,
    votes: &[Part],
) -> Option<Vec<Answer>> {
    let mut parts = Vec::with_capacity(votes.len() + 1);
    for vote in votes {
        let steps = tree::chosen(txn, path).into_iter();
        let answers = steps.map(|step| constant(&step).or_else(|| in_vote(vote, &step, revision)));
        match answers.collect::<Option<Vec<Answer>>>() {
            Some(answers) => parts.push(answers),
            None => return known(txn, path, &own),
        }
    }
    parts.push(own);
    Some(merge_answers(txn, path, parts))
}

fn in_vote(vote: &Part, step: &NumberedOp<'_>, revision: u64) -> Option<Answer> {
    let at = vote
        .answers
        .binary_search_by_key(&step.number, |it| it.operation);
    renumbered(vote.answers[at.ok()?].answer.clone()?, 0, revision)
}

/// Converts the result of a dry run at `revision`. Returns `None` if it is large or constant, or if it may differ at the
/// commit.
pub(super) fn voted(step: &NumberedOp<'_>, answer: Answer, revision: u64) -> Option<VotedAnswer> {
    let may_differ = matches!(&step.operation.operation, Some(TxnOp::Range(it)) if it.aside || it.filter.is_some());
    if may_differ || constant(step).is_some() || answer.encoded_len() > RESULTS_BYTES_MAX {
        return None;
    }
    Some(VotedAnswer {
        operation: step.number,
        answer: Some(renumbered(answer, revision, 0)?),
    })
}

/// Replaces the transaction's revision in a result. Returns `None` for the results that hold it in further fields.
fn renumbered(mut answer: Answer, from: u64, to: u64) -> Option<Answer> {
    let records: Vec<&mut Record> = match &mut answer.answer {
        Some(TxnOpAnswer::Ranged(it)) => records_of(&mut it.items),
        Some(TxnOpAnswer::Removed(it)) => records_of(&mut it.previous),
        Some(TxnOpAnswer::Placed(it)) => it.previous.iter_mut().collect(),
        Some(TxnOpAnswer::Changed(it)) => it.record.iter_mut().chain(&mut it.previous).collect(),
        Some(TxnOpAnswer::Sequenced(_)) | None => Vec::new(),
        Some(TxnOpAnswer::Lease(_) | TxnOpAnswer::Znodes(_)) => return None,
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
    Some(answer)
}

fn records_of(items: &mut [Item]) -> Vec<&mut Record> {
    items
        .iter_mut()
        .filter_map(|it| it.record.as_mut())
        .collect()
}

/// Returns the results of a path if they follow from the request alone.
pub fn constant_answers(txn: &Txn, path: &[bool]) -> Option<Vec<Answer>> {
    tree::chosen(txn, path).iter().map(constant).collect()
}

fn constant(step: &NumberedOp<'_>) -> Option<Answer> {
    let is_plain_put = matches!(&step.operation.operation, Some(TxnOp::Place(it)) if !it.previous);
    is_plain_put.then(|| Answer {
        answer: Some(TxnOpAnswer::Placed(Placed::default())),
    })
}

/// Whether a path has a read that only the responding replica executes. Its result is stored as truncated.
pub fn reads_aside(txn: &Txn, path: &[bool]) -> bool {
    tree::chosen(txn, path).iter().any(is_aside)
}

fn is_aside(step: &NumberedOp<'_>) -> bool {
    matches!(&step.operation.operation, Some(TxnOp::Range(range)) if range.aside)
}
