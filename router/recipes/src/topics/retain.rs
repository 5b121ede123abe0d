//! Retention of topics.

use std::collections::HashMap;
use std::sync::MutexGuard;

use bytes::Bytes;
use caucus_access::Frontend;
use caucus_api::range::prefix_end;
use caucus_api::shard::{Item, Record};
use caucus_api::txn::TxnBuilder;
use caucus_ring::Revision;
use caucus_router::{Completion, Listing, Outcome, Page, Reason, Transacted};
use caucus_sync::Mutex;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::batch::Batch;
use super::{Error, KIND, inside, offset_of};
use crate::directory;
use crate::stored::{decode, encode, malformed};

/// The maximum number of batches removed per transaction.
const REMOVED_MAX: usize = 256;
/// The size after which a transaction removes no more batches. It also fits the transaction limit on a nearly full
/// disk.
const REMOVED_BYTES_MAX: u64 = 2 << 20;

/// A retention policy. Messages beyond any limit are removed, oldest first. A publication is removed as a whole, and
/// the newest one is always retained.
#[derive(
    Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, schemars::JsonSchema,
)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "Retention")]
pub struct Policy {
    /// The maximum number of messages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub messages_max: Option<u64>,
    /// The maximum stored size in bytes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub bytes_max: Option<u64>,
    /// The maximum age of a message in seconds.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub age_seconds_max: Option<u64>,
}

/// The retention state of a topic.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RetentionState {
    /// The first retained offset.
    pub(super) first: u64,
    /// The total bytes removed.
    pub(super) bytes: u64,
    /// The publication time of the first retained message, if known.
    pub(super) first_time_ms: u64,
}

/// The current state of a topic.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TopicStatus {
    /// The first retained offset.
    pub first: u64,
    /// The offset of the next message.
    pub next: u64,
    /// The retained bytes.
    pub bytes: u64,
    /// The retention policy.
    pub policy: Policy,
}

impl Policy {
    pub(super) fn read(record: Option<&Record>) -> Result<Option<Policy>, Error> {
        Ok(decode(record, "the retention policy of the topic")?)
    }

    /// Whether the topic exceeds any limit.
    pub(super) fn is_exceeded(
        &self,
        next: u64,
        bytes: u64,
        now_ms: u64,
        removed: &RetentionState,
    ) -> bool {
        let over = |limit: Option<u64>, is: u64| limit.is_some_and(|limit| is > limit);
        over(self.messages_max, next.saturating_sub(removed.first))
            || over(self.bytes_max, bytes.saturating_sub(removed.bytes))
            || self.is_too_old(removed.first_time_ms, now_ms)
    }

    fn is_too_old(&self, time_ms: u64, now_ms: u64) -> bool {
        let age = now_ms.saturating_sub(time_ms);
        let limit = self.age_seconds_max;
        limit.is_some_and(|limit| age > limit.saturating_mul(1000))
    }
}

impl RetentionState {
    pub(super) fn read(record: Option<&Record>) -> Result<RetentionState, Error> {
        Ok(decode(record, "the retention state of the topic")?.unwrap_or_default())
    }
}

/// Decodes a counter, which is 0 until the first publication.
pub(super) fn number(record: Option<&Record>) -> Result<u64, Error> {
    Ok(decode(record, "a counter of the topic")?.unwrap_or(0))
}

/// The topics that this router is currently trimming, each with whether a later publication needs another run.
#[derive(Debug, Default)]
struct TrimmingTopics(Mutex<HashMap<String, bool>>);

/// Reserves the trimming of a topic until dropped. Concurrent runs would only duplicate work.
pub(super) struct TrimGuard {
    frontend: Frontend,
    topic: String,
    is_released: bool,
}

impl TrimGuard {
    /// Returns `None` if the topic is already being trimmed, and requests another run in that case.
    pub(super) fn take(frontend: &Frontend, topic: &str) -> Option<TrimGuard> {
        let mut topics = trimming(frontend);
        let is_running = topics.contains_key(topic);
        topics.insert(topic.to_owned(), is_running);
        (!is_running).then(|| TrimGuard {
            frontend: frontend.clone(),
            topic: topic.to_owned(),
            is_released: false,
        })
    }

    /// Ends a run. Keeps the reservation if another run was requested, and releases it atomically otherwise.
    pub(super) fn finish(mut self) -> Option<TrimGuard> {
        let mut topics = trimming(&self.frontend);
        let repeats = topics.get_mut(&self.topic).is_some_and(std::mem::take);
        if !repeats {
            topics.remove(&self.topic);
        }
        drop(topics);
        self.is_released = !repeats;
        repeats.then_some(self)
    }
}

impl Drop for TrimGuard {
    fn drop(&mut self) {
        if !self.is_released {
            trimming(&self.frontend).remove(&self.topic);
        }
    }
}

fn trimming(frontend: &Frontend) -> MutexGuard<'_, HashMap<String, bool>> {
    let TrimmingTopics(topics) = frontend.extension();
    topics.lock().expect("the mutex is not poisoned")
}

/// Removes a bounded number of the batches that exceed the retention policy. Concurrent runs are safe, because only one
/// commits.
pub(super) async fn trim(frontend: &Frontend, topic: &str, deadline: Instant) -> Result<(), Error> {
    let (status, removed, revision) = read_state(frontend, topic, deadline).await?;
    let now_ms = (frontend.options().unix_ms)();
    // Read one extra batch to prove that the last candidate is not the newest.
    let mut page = oldest(frontend, topic, REMOVED_MAX + 1, deadline).await?;
    page.items
        .retain(|item| offset_of(topic, &item.key).is_some());
    let mut after = removed;
    let mut steps = TxnBuilder::new().if_changed(&inside(topic, "r"), revision);
    for pair in page.items.windows(2) {
        let (item, next) = (&pair[0], &pair[1]);
        // A malformed publication takes the time of its predecessor, so that it cannot stop the retention. Reads report it.
        let time_ms = published_ms(topic, item).unwrap_or(after.first_time_ms);
        after.first_time_ms = time_ms;
        let total = status.bytes.saturating_add(removed.bytes);
        let policy = &status.policy;
        let is_enough = after.bytes - removed.bytes >= REMOVED_BYTES_MAX;
        if is_enough || !policy.is_exceeded(status.next, total, now_ms, &after) {
            break;
        }
        steps = steps.remove(&item.key);
        after.bytes = after.bytes.saturating_add(size(item));
        after.first = offset_of(topic, &next.key).unwrap_or(after.first);
        after.first_time_ms = published_ms(topic, next).unwrap_or(time_ms);
    }
    if after != removed {
        let steps = steps.put(&inside(topic, "r"), encode(&after, 0));
        frontend.execute(steps, None, deadline).await?;
    }
    Ok(())
}

/// Returns the oldest retained batches.
async fn oldest(
    frontend: &Frontend,
    topic: &str,
    limit: usize,
    deadline: Instant,
) -> Result<Page, Error> {
    let start = inside(topic, "m/");
    let listing = Listing {
        end: prefix_end(&start).unwrap_or_default(),
        start,
        limit,
        ..Listing::default()
    };
    Ok(frontend.list(&listing, Revision(0), deadline).await?)
}

fn size(item: &Item) -> u64 {
    item.record.as_ref().map_or(0, |record| record.value.len()) as u64
}

fn published_ms(topic: &str, item: &Item) -> Result<u64, Error> {
    let (first, record) = offset_of(topic, &item.key)
        .zip(item.record.as_ref())
        .ok_or_else(|| malformed("a publication"))?;
    Ok(Batch::read(&record.value, first)?.time_ms)
}

/// Returns the topic's status, its retention state and that record's revision.
pub(super) async fn read_state(
    frontend: &Frontend,
    topic: &str,
    deadline: Instant,
) -> Result<(TopicStatus, RetentionState, u64), Error> {
    let steps = TxnBuilder::new()
        .read(&inside(topic, "n"))
        .read(&inside(topic, "b"))
        .read(&inside(topic, "p"))
        .read(&inside(topic, "r"));
    let mut done = frontend.execute(steps, None, deadline).await?;
    let next = number(done.record(0).as_ref())?;
    let bytes = number(done.record(1).as_ref())?;
    let policy = Policy::read(done.record(2).as_ref())?;
    let record = done.record(3);
    let removed = RetentionState::read(record.as_ref())?;
    let status = TopicStatus {
        first: removed.first,
        next,
        bytes: bytes.saturating_sub(removed.bytes),
        policy: policy.unwrap_or_default(),
    };
    Ok((
        status,
        removed,
        record.map_or(0, |record| record.mod_revision),
    ))
}

/// Returns the status of a topic.
pub async fn show(
    frontend: &Frontend,
    topic: &str,
    deadline: Instant,
) -> Result<TopicStatus, Error> {
    Ok(read_state(frontend, topic, deadline).await?.0)
}

/// Sets the retention policy. Returns `None` if the topic's existence differs from `must_exist`. A topic exists from its
/// first policy or message.
pub async fn set_policy(
    frontend: &Frontend,
    topic: &str,
    policy: &Policy,
    must_exist: Option<bool>,
    deadline: Instant,
) -> Result<Option<Revision>, Error> {
    let (key, next) = (inside(topic, "p"), inside(topic, "n"));
    let if_absent = || TxnBuilder::new().if_created(&key, 0).if_created(&next, 0);
    let steps = match must_exist {
        None => TxnBuilder::new(),
        Some(false) => if_absent(),
        Some(true) => if_absent().otherwise(),
    };
    let steps = steps.put(&key, encode(policy, 0));
    let (frontend, topic) = (frontend.clone(), topic.to_owned());
    let setting = async move {
        let done = frontend.execute(steps, None, deadline).await?;
        if must_exist == Some(done.held) {
            return Ok(None);
        }
        let trimmed = trim(&frontend, &topic, deadline).await;
        trimmed.map_err(Error::after_write)?;
        Ok::<_, Error>(Some(done.revision))
    };
    Completion::new(setting).await
}

/// Removes a topic with its consumers, which resets its offsets. If the topic is too large for one transaction, its
/// messages are removed first.
pub async fn remove(
    frontend: &Frontend,
    topic: &str,
    deadline: Instant,
) -> Result<Revision, Error> {
    let all: Bytes = directory(KIND, topic);
    let steps = TxnBuilder::new().remove_below(&all).build();
    let transacted = frontend.txn(steps.clone(), None, deadline).await;
    let done = transacted.or_else(Transacted::revision_only)?.done;
    if done.problem.is_none() {
        return Ok(Revision(done.revision));
    }
    let removed = remove_large(frontend, topic, steps, deadline).await;
    removed.map_err(Error::after_write)
}

/// Removes the messages of a topic in batches, and then the rest with `steps`.
async fn remove_large(
    frontend: &Frontend,
    topic: &str,
    steps: caucus_api::shard::Txn,
    deadline: Instant,
) -> Result<Revision, Error> {
    while remove_oldest(frontend, topic, deadline).await? {}
    let transacted = frontend.txn(steps, None, deadline).await;
    let done = transacted.or_else(Transacted::revision_only)?.done;
    if done.problem.is_none() {
        return Ok(Revision(done.revision));
    }
    Err(caucus_router::Error {
        reason: Reason::Invalid(
            "the topic has too many consumers to be removed in one transaction".to_owned(),
        ),
        outcome: Outcome::NotApplied,
    }
    .into())
}

/// Removes the oldest batches. Returns `false` if there are none.
async fn remove_oldest(frontend: &Frontend, topic: &str, deadline: Instant) -> Result<bool, Error> {
    let page = oldest(frontend, topic, REMOVED_MAX, deadline).await?;
    let mut steps = TxnBuilder::new();
    let mut bytes = 0;
    for message in &page.items {
        steps = steps.remove(&message.key);
        bytes += size(message);
        if bytes >= REMOVED_BYTES_MAX {
            break;
        }
    }
    if !page.items.is_empty() {
        frontend.execute(steps, None, deadline).await?;
    }
    Ok(!page.items.is_empty())
}
