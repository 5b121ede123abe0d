//! Counters and sequences, stored as decimal integers.
//!
//! A sequence is a counter from which numbers are allocated, either one at a time without gaps or in blocks for
//! throughput. The unused rest of a block is lost if its client fails. No number is allocated twice, and a retried
//! addition is deduplicated.
//!
//! ```text
//!  /@counter/name/value     the value
//!  /@counter/name/offset    the sequence offset that the value includes; only in a restored cluster
//! ```
//!
//! A restore loses the allocations after the backup, so it raises the cluster's *sequence offset*. The next allocation from
//! each sequence first adds the increase to the value. Counters that are not used as sequences keep their values.

use bytes::Bytes;
use caucus_access::{Accessor, ExecutedTxn};
use caucus_api::ProblemKind;
use caucus_api::limits::NUMBER_TYPE;
use caucus_api::shard::{Condition, Put, Record};
use caucus_api::txn::TxnBuilder;
use caucus_ring::Revision;
use caucus_router::IdempotencyKey;
use tokio::time::Instant;

use super::key_in;

/// The `kind` segment of the recipe's directory.
const KIND: &str = "counter";

/// The state of a counter at a revision.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Count {
    /// The value, or 0 if the counter does not exist.
    pub value: i64,
    /// The revision of the last change, or 0 if there is none.
    pub changed: Revision,
    /// The store's revision at which the value was current.
    pub revision: Revision,
}

/// The error of a counter operation.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The store request failed.
    #[error(transparent)]
    Store(#[from] caucus_router::Error),
    /// The sum overflows 64 bits.
    #[error("the sum overflows a signed 64-bit integer")]
    Overflow,
    /// The counter's key holds a value that is not an integer.
    #[error("the value at the counter's key is not an integer")]
    NotANumber,
    /// The condition is false for the counter's revision, which is 0 if the counter does not exist.
    #[error("the counter is at revision {0}")]
    ConditionFailed(u64),
}

fn key(name: &str) -> Bytes {
    key_in(KIND, name, &["value"])
}

fn offset_key(name: &str) -> Bytes {
    key_in(KIND, name, &["offset"])
}

fn number_put(value: impl ToString) -> Put {
    Put {
        value: value.to_string().into(),
        content_type: NUMBER_TYPE.to_owned(),
        ..Put::default()
    }
}

/// Allocates `count` numbers of a sequence and returns the last of them.
pub async fn allocate(
    accessor: &Accessor,
    counter: &str,
    count: i64,
    condition: Option<Condition>,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Count, Error> {
    let offset = accessor.sequence_offset(deadline).await?;
    if offset > 0 {
        let offset = i64::try_from(offset).map_err(|_| Error::Overflow)?;
        Box::pin(apply_offset(accessor, counter, offset, deadline)).await?;
    }
    add(accessor, counter, count, condition, name, deadline).await
}

/// Advances a sequence by the part of the offset that its value does not include yet.
async fn apply_offset(
    accessor: &Accessor,
    counter: &str,
    offset: i64,
    deadline: Instant,
) -> Result<(), Error> {
    let marker = offset_key(counter);
    loop {
        let read = accessor.get(marker.clone(), false, Revision(0), deadline);
        let record = read.await?.record.unwrap_or_default();
        let increase = offset.saturating_sub(number(&record)?);
        if increase <= 0 {
            return Ok(());
        }
        let steps = TxnBuilder::new().if_changed(&marker, record.mod_revision);
        let steps = steps.add(&key(counter), increase);
        let steps = steps.put(&marker, number_put(offset));
        check(&accessor.execute(steps, None, deadline).await?)?;
    }
}

fn check(done: &ExecutedTxn) -> Result<(), Error> {
    if let Some(found) = done.unmet_at() {
        return Err(Error::ConditionFailed(found));
    }
    match done.problem.as_ref().map(|problem| problem.kind()) {
        None => Ok(()),
        Some(ProblemKind::Overflow) => Err(Error::Overflow),
        Some(_) => Err(Error::NotANumber),
    }
}

/// Reads a counter.
pub async fn read(accessor: &Accessor, name: &str, deadline: Instant) -> Result<Count, Error> {
    let read = accessor
        .get(key(name), false, Revision(0), deadline)
        .await?;
    let record = read.record.unwrap_or_default();
    Ok(Count {
        value: number(&record)?,
        changed: Revision(record.mod_revision),
        revision: read.revision,
    })
}

/// Adds to a counter and returns the new value.
pub async fn add(
    accessor: &Accessor,
    counter: &str,
    number: i64,
    condition: Option<Condition>,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Count, Error> {
    let steps = TxnBuilder::new().add(&key(counter), number);
    let steps = steps.provided(&key(counter), condition);
    let mut done = accessor.execute(steps, name, deadline).await?;
    check(&done)?;
    let record = done.changed(0).record.unwrap_or_default();
    Ok(Count {
        value: self::number(&record)?,
        changed: done.revision,
        revision: done.store,
    })
}

/// Sets a counter.
pub async fn set(
    accessor: &Accessor,
    counter: &str,
    value: i64,
    condition: Option<Condition>,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Count, Error> {
    let mut steps = TxnBuilder::new().put(&key(counter), number_put(value));
    let offset = accessor.sequence_offset(deadline).await?;
    if offset > 0 {
        // A sequence continues exactly from an explicit value.
        steps = steps.put(&offset_key(counter), number_put(offset));
    }
    let steps = steps.provided(&key(counter), condition);
    let done = accessor.execute(steps, name, deadline).await?;
    check(&done)?;
    Ok(Count {
        value,
        changed: done.revision,
        revision: done.store,
    })
}

/// Deletes a counter, which resets it to 0.
pub async fn remove(
    accessor: &Accessor,
    counter: &str,
    condition: Option<Condition>,
    name: Option<IdempotencyKey>,
    deadline: Instant,
) -> Result<Revision, Error> {
    let mut steps = TxnBuilder::new().remove(&key(counter));
    if accessor.sequence_offset(deadline).await? > 0 {
        steps = steps.remove(&offset_key(counter));
    }
    let steps = steps.provided(&key(counter), condition);
    let done = accessor.execute(steps, name, deadline).await?;
    check(&done)?;
    Ok(done.store)
}

fn number(record: &Record) -> Result<i64, Error> {
    if record.value.is_empty() {
        return Ok(0);
    }
    let text = std::str::from_utf8(&record.value).ok();
    text.and_then(|text| text.parse().ok())
        .ok_or(Error::NotANumber)
}
