//! Sequentially numbered keys, with a counter key in the same directory.
//!
//! A writer need not know the last number, so concurrent writers never conflict.

use bytes::Bytes;
use caucus_api::ProblemKind;
use caucus_api::limits::NUMBER_TYPE;
use caucus_api::shard::{Put, Record, Sequence, Sequenced};

use super::view::{ExecError, View};
use crate::{number, record};

/// The number of decimal digits in a key, enough for the highest number.
const DIGITS: usize = 20;

/// Returns the key for a number.
fn key(prefix: &[u8], number: u64) -> Bytes {
    let digits = format!("{number:0DIGITS$}");
    Bytes::from([prefix, digits.as_bytes()].concat())
}

/// Returns the longest key that the sequence can write.
pub(super) fn widest(sequence: &Sequence) -> Bytes {
    key(&sequence.prefix, u64::MAX)
}

/// Whether a sequence may enter a log: its keys must be in or below the counter's directory.
pub(super) fn is_valid(sequence: &Sequence) -> bool {
    let last = sequence.counter.iter().rposition(|byte| *byte == b'/');
    let directory = last.map(|last| &sequence.counter[..=last]);
    directory.is_some_and(|directory| sequence.prefix.starts_with(directory)) && sequence.count > 0
}

/// Writes the next key. Returns `None` if the sequence belongs to another group.
pub(super) fn place(
    sequence: &Sequence,
    view: &mut View<'_>,
) -> Result<Option<Sequenced>, ExecError> {
    let Some(vnode) = view.mine(&sequence.counter) else {
        return Ok(None);
    };
    let counter = view.get(vnode, &sequence.counter)?;
    let (first, next) = numbers(sequence, counter.as_ref()).map_err(ExecError::problem)?;
    let key = key(&sequence.prefix, first);
    // A routing rule may separate the key from its counter, in which case the sequence cannot be used.
    let vnode = view.mine(&key);
    let vnode = vnode.ok_or_else(|| ExecError::problem(ProblemKind::KeyNotFound))?;
    let old = view.get(vnode, &key)?;
    let put = sequence.put.clone().unwrap_or_default();
    let new = record::successor(put, old.as_ref(), view.revision, view.store.unix_ms);
    view.written.insert(key.clone(), Some(new));
    let number = Put {
        value: number::format(next),
        content_type: NUMBER_TYPE.to_owned(),
        ..Put::default()
    };
    let new = record::successor(number, counter.as_ref(), view.revision, view.store.unix_ms);
    view.written.insert(sequence.counter.clone(), Some(new));
    Ok(Some(Sequenced { key, first }))
}

/// Checks that the sequence can execute on the view.
pub(super) fn check(sequence: &Sequence, view: &View<'_>) -> Result<(), ExecError> {
    if let Some(vnode) = view.mine(&sequence.counter) {
        let counter = view.get(vnode, &sequence.counter)?;
        numbers(sequence, counter.as_ref()).map_err(ExecError::problem)?;
    }
    Ok(())
}

/// Returns the first number that the sequence takes, and the new counter value.
fn numbers(sequence: &Sequence, counter: Option<&Record>) -> Result<(u64, i64), ProblemKind> {
    let first = match counter {
        Some(counter) => number::parse(&counter.value).ok_or(ProblemKind::NotAnInteger)?,
        None => 0,
    };
    let count = i64::try_from(sequence.count).map_err(|_| ProblemKind::Overflow)?;
    let next = first.checked_add(count).ok_or(ProblemKind::Overflow)?;
    let first = u64::try_from(first).map_err(|_| ProblemKind::NotAnInteger)?;
    Ok((first, next))
}
