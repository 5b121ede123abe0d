//! Durable consumers: named records of acknowledged offsets.

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::shard::{RangeRead, Record};
use caucus_api::txn::{TxnBuilder, below};
use caucus_planted as planted;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::turns::{ConsumerChange, modify};
use super::view::{TopicGeneration, TopicView};
use super::{Error, StartOffset, delete, inside};
use crate::stored::{decode, encode};

/// A durable consumer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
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
    /// The unacknowledged messages below `acked` that retention has removed. The stored position is still before them.
    #[serde(skip)]
    pub skipped: u64,
    /// The topic's generation at the time of the read.
    #[serde(skip)]
    pub generation: TopicGeneration,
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
    /// The gap that the last delivery has reported. A redelivery repeats it, because that response may have been lost.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(super) skipped: Option<u64>,
}

impl Consumer {
    pub(super) fn read(record: Option<&Record>) -> Result<Consumer, Error> {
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

    /// Moves past the messages that retention has removed. Only a request that reports `skipped` may store the result.
    pub(super) fn skip_to(&mut self, first: u64) {
        if self.acked >= first {
            return;
        }
        if !planted::is(planted::TOPIC_GAP_HIDDEN) {
            let done = self.ranges.iter().filter(|taken| taken.done);
            self.skipped = done
                .map(|taken| taken.to.min(first).saturating_sub(taken.from))
                .fold(first - self.acked, u64::saturating_sub);
        }
        self.acked = first;
        self.next = self.next.max(first);
        self.ranges.retain(|taken| taken.to > first);
        if let Some(taken) = self.ranges.first_mut() {
            taken.from = taken.from.max(first);
        }
        self.drop_acknowledged();
    }

    /// Advances `acked` over the leading ranges that are acknowledged.
    pub(super) fn drop_acknowledged(&mut self) {
        let done = self.ranges.iter().take_while(|taken| taken.done).count();
        for taken in self.ranges.drain(..done) {
            self.acked = taken.to;
        }
    }
}

pub(super) fn key(topic: &str, name: &str) -> Bytes {
    inside(topic, &format!("c/{name}"))
}

pub(super) fn state_reads(topic: &str, name: &str) -> TxnBuilder {
    TopicView::reads(topic).read(&key(topic, name))
}

/// Returns a consumer as it is stored, its record's revision, and its topic.
pub(super) async fn read_state(
    accessor: &Accessor,
    topic: &str,
    name: &str,
    deadline: Instant,
) -> Result<(Consumer, u64, TopicView), Error> {
    let steps = state_reads(topic, name);
    let mut done = accessor.execute(steps, None, deadline).await?;
    let record = done.record(2).ok_or(Error::NoConsumer)?;
    let view = TopicView::of(accessor, topic, &mut done, deadline).await?;
    let mut consumer = Consumer::read((!view.has_tombstone).then_some(&record))?;
    consumer.generation = view.generation;
    if consumer.acked > view.next {
        // Only the retention state of a deleted topic yields such a position.
        (consumer.acked, consumer.next) = (view.retention.first, view.retention.first);
        consumer.ranges.clear();
    }
    Ok((consumer, record.mod_revision, view))
}

/// Returns a transaction that writes a consumer if its generation is current and its record is still at `revision`.
pub(super) fn write_txn(topic: &str, name: &str, consumer: &Consumer, revision: u64) -> TxnBuilder {
    let key = key(topic, name);
    let steps = consumer.generation.guard(topic).if_changed(&key, revision);
    steps.put(&key, encode(consumer, 0))
}

/// Creates a consumer that starts at `from`, and returns it with the topic's next offset.
pub async fn create_consumer(
    accessor: &Accessor,
    topic: &str,
    name: &str,
    from: StartOffset,
    shared: bool,
    deadline: Instant,
) -> Result<(Consumer, u64), Error> {
    // An attempt repeats only if the topic or the consumer was created or deleted meanwhile.
    loop {
        let steps = state_reads(topic, name);
        let mut found = accessor.execute(steps, None, deadline).await?;
        let view = TopicView::of(accessor, topic, &mut found, deadline).await?;
        if view.has_tombstone {
            delete::wait_for_purge(accessor, topic, deadline).await?;
            continue;
        }
        let at = view.resolve(from)?;
        let consumer = Consumer {
            acked: at,
            shared,
            next: at,
            generation: view.generation,
            ..Consumer::default()
        };
        let steps = write_txn(topic, name, &consumer, 0);
        if accessor.execute(steps, None, deadline).await?.held {
            return Ok((consumer, view.next));
        }
        if found.record(2).is_some() {
            return Err(Error::Exists);
        }
    }
}

/// Returns a consumer and the topic's next offset.
pub async fn consumer(
    accessor: &Accessor,
    topic: &str,
    name: &str,
    deadline: Instant,
) -> Result<(Consumer, u64), Error> {
    let (mut consumer, _, view) = read_state(accessor, topic, name, deadline).await?;
    consumer.skip_to(view.retention.first);
    Ok((consumer, view.next))
}

/// Returns all consumers in name order, and the topic's next offset.
pub async fn consumers(
    accessor: &Accessor,
    topic: &str,
    deadline: Instant,
) -> Result<(Vec<(String, Consumer)>, u64), Error> {
    let prefix = inside(topic, "c/");
    let steps = TopicView::reads(topic).range(RangeRead {
        span: Some(below(&prefix)),
        ..RangeRead::default()
    });
    let mut done = accessor.execute(steps, None, deadline).await?;
    let view = TopicView::of(accessor, topic, &mut done, deadline).await?;
    if view.has_tombstone {
        return Ok((Vec::new(), 0));
    }
    let items = done.ranged(2).items.into_iter();
    let consumers = items.filter_map(|item| {
        let name = item.key.strip_prefix(&prefix[..])?;
        let name = String::from_utf8(name.to_vec()).ok()?;
        Some(Consumer::read(item.record.as_ref()).map(|mut consumer| {
            consumer.skip_to(view.retention.first);
            (name, consumer)
        }))
    });
    Ok((consumers.collect::<Result<_, _>>()?, view.next))
}

/// Removes a consumer.
pub async fn remove_consumer(
    accessor: &Accessor,
    topic: &str,
    name: &str,
    deadline: Instant,
) -> Result<(), Error> {
    read_state(accessor, topic, name, deadline).await?;
    let key = key(topic, name);
    let steps = TxnBuilder::new().if_there(&key).remove(&key);
    match accessor.execute(steps, None, deadline).await?.held {
        true => Ok(()),
        false => Err(Error::NoConsumer),
    }
}

/// Moves a consumer forward or back to an offset, discarding its in-flight ranges.
pub async fn seek(
    accessor: &Accessor,
    topic: &str,
    name: &str,
    offset: u64,
    generation: TopicGeneration,
    deadline: Instant,
) -> Result<Consumer, Error> {
    let moved = modify(accessor, (topic, name), deadline, move |consumer, view| {
        generation.check(view.generation)?;
        view.resolve(StartOffset::Offset(offset))?;
        (consumer.acked, consumer.next) = (offset, offset);
        consumer.ranges.clear();
        Ok(ConsumerChange::Moved)
    });
    Ok(moved.await?.0)
}
