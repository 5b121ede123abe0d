//! Durable consumers: named records of acknowledged offsets.

use bytes::Bytes;
use caucus_access::Frontend;
use caucus_api::shard::{RangeRead, Record};
use caucus_api::txn::{TxnBuilder, below};
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::retain::{self, RetentionState};
use super::subscribe::begin;
use super::{Error, StartOffset, inside};
use crate::stored::{decode, encode};

/// A durable consumer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Consumer {
    /// The first unacknowledged offset.
    pub acked: u64,
    /// Whether the messages are distributed among the members that fetch.
    pub shared: bool,
    /// For a shared consumer, the first offset that has never been fetched.
    #[serde(default)]
    pub(super) next: u64,
    /// For a shared consumer, the in-flight and acknowledged ranges from `acked` onward, in order and without gaps.
    #[serde(default)]
    pub(super) ranges: Vec<FetchedRange>,
}

/// A range of messages that a member of a shared consumer has fetched.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FetchedRange {
    pub(super) from: u64,
    /// The exclusive end offset.
    pub(super) to: u64,
    pub(super) done: bool,
    pub(super) member: String,
    /// The end of the visibility timeout, in Unix milliseconds.
    pub(super) until_ms: u64,
    /// The number of deliveries.
    pub(super) times: u32,
}

impl Consumer {
    fn read(record: Option<&Record>) -> Result<Consumer, Error> {
        decode(record, "the record of a consumer")?.ok_or(Error::NoConsumer)
    }

    /// Returns the number of messages from the first unacknowledged offset to the end of the topic.
    pub fn lag(&self, next: u64) -> u64 {
        next.saturating_sub(self.acked)
    }

    /// Returns the number of fetched but unacknowledged messages.
    pub fn pending(&self) -> u64 {
        let pending = self.ranges.iter().filter(|taken| !taken.done);
        pending
            .map(|taken| taken.to.saturating_sub(taken.from))
            .fold(0, u64::saturating_add)
    }

    fn skip_to(&mut self, first: u64) {
        if self.acked >= first {
            return;
        }
        self.acked = first;
        self.next = self.next.max(first);
        self.ranges.retain(|taken| taken.to > first);
        if let Some(taken) = self.ranges.first_mut() {
            taken.from = taken.from.max(first);
        }
    }
}

pub(super) fn key(topic: &str, name: &str) -> Bytes {
    inside(topic, &format!("c/{name}"))
}

/// Returns a consumer, its record's revision, and the topic's first and next offsets.
async fn read_state(
    frontend: &Frontend,
    topic: &str,
    name: &str,
    deadline: Instant,
) -> Result<(Consumer, u64, (u64, u64)), Error> {
    let steps = TxnBuilder::new()
        .read(&key(topic, name))
        .read(&inside(topic, "n"))
        .read(&inside(topic, "r"));
    let mut done = frontend.execute(steps, None, deadline).await?;
    let record = done.record(0).ok_or(Error::NoConsumer)?;
    let next = retain::number(done.record(1).as_ref())?;
    let removed = RetentionState::read(done.record(2).as_ref())?;
    let mut consumer = Consumer::read(Some(&record))?;
    // Skip the messages that retention has removed.
    consumer.skip_to(removed.first);
    let ends = (removed.first, next);
    Ok((consumer, record.mod_revision, ends))
}

/// Writes a consumer if its record is still at `revision`. Returns whether it was written.
async fn write(
    frontend: &Frontend,
    topic: &str,
    name: &str,
    consumer: &Consumer,
    revision: u64,
    deadline: Instant,
) -> Result<bool, Error> {
    let key = key(topic, name);
    let steps = TxnBuilder::new().if_changed(&key, revision);
    let steps = steps.put(&key, encode(consumer, 0));
    Ok(frontend.execute(steps, None, deadline).await?.held)
}

/// Updates a consumer in arrival order. `change` also receives the topic's first and next offsets, and returns `None` if
/// nothing needs to be written.
pub(super) async fn modify<T>(
    frontend: &Frontend,
    (topic, name): (&str, &str),
    deadline: Instant,
    change: impl Fn(&mut Consumer, (u64, u64)) -> Result<Option<T>, Error>,
) -> Result<(Consumer, Option<T>), Error> {
    let mut update = frontend.update_of(&key(topic, name), deadline);
    while update.next_attempt().await {
        let (mut consumer, revision, ends) =
            read_state(update.reader(), topic, name, deadline).await?;
        let changed = change(&mut consumer, ends)?;
        if changed.is_none()
            || update.may_write().await
                && write(frontend, topic, name, &consumer, revision, deadline).await?
        {
            return Ok((consumer, changed));
        }
    }
    Err(Error::Contended)
}

/// Creates a consumer that starts at `from`, and returns it with the topic's next offset.
pub async fn create_consumer(
    frontend: &Frontend,
    topic: &str,
    name: &str,
    from: StartOffset,
    shared: bool,
    deadline: Instant,
) -> Result<(Consumer, u64), Error> {
    let (at, next) = begin(frontend, topic, from, deadline).await?;
    let consumer = Consumer {
        acked: at,
        shared,
        next: at,
        ranges: Vec::new(),
    };
    match write(frontend, topic, name, &consumer, 0, deadline).await? {
        true => Ok((consumer, next)),
        false => Err(Error::Exists),
    }
}

/// Returns a consumer and the topic's next offset.
pub async fn consumer(
    frontend: &Frontend,
    topic: &str,
    name: &str,
    deadline: Instant,
) -> Result<(Consumer, u64), Error> {
    let (consumer, _, (_, next)) = read_state(frontend, topic, name, deadline).await?;
    Ok((consumer, next))
}

/// Returns all consumers in name order, and the topic's next offset.
pub async fn consumers(
    frontend: &Frontend,
    topic: &str,
    deadline: Instant,
) -> Result<(Vec<(String, Consumer)>, u64), Error> {
    let prefix = inside(topic, "c/");
    let steps = TxnBuilder::new()
        .read(&inside(topic, "n"))
        .range(RangeRead {
            span: Some(below(&prefix)),
            ..RangeRead::default()
        });
    let mut done = frontend.execute(steps, None, deadline).await?;
    let next = retain::number(done.record(0).as_ref())?;
    let items = done.ranged(1).items.into_iter();
    let consumers = items.filter_map(|item| {
        let name = item.key.strip_prefix(&prefix[..])?;
        let name = String::from_utf8(name.to_vec()).ok()?;
        Some(Consumer::read(item.record.as_ref()).map(|consumer| (name, consumer)))
    });
    Ok((consumers.collect::<Result<_, _>>()?, next))
}

/// Removes a consumer.
pub async fn remove_consumer(
    frontend: &Frontend,
    topic: &str,
    name: &str,
    deadline: Instant,
) -> Result<(), Error> {
    read_state(frontend, topic, name, deadline).await?;
    let key = key(topic, name);
    let steps = TxnBuilder::new().if_there(&key).remove(&key);
    match frontend.execute(steps, None, deadline).await?.held {
        true => Ok(()),
        false => Err(Error::NoConsumer),
    }
}

/// Moves a consumer forward or back to an offset, discarding its in-flight ranges.
pub async fn seek(
    frontend: &Frontend,
    topic: &str,
    name: &str,
    offset: u64,
    deadline: Instant,
) -> Result<Consumer, Error> {
    let moved = modify(
        frontend,
        (topic, name),
        deadline,
        |consumer, (first, next)| {
            if offset < first {
                return Err(Error::Gone { offset, first });
            }
            if offset > next {
                return Err(Error::Beyond { offset, next });
            }
            (consumer.acked, consumer.next) = (offset, offset);
            consumer.ranges.clear();
            Ok(Some(()))
        },
    );
    Ok(moved.await?.0)
}
