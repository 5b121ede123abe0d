//! Retention of topics.

use caucus_access::Frontend;
use caucus_api::range::prefix_end;
use caucus_api::shard::{Item, Record};
use caucus_api::txn::TxnBuilder;
use caucus_ring::Revision;
use caucus_router::{Completion, Listing, Page};
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use super::batch::Batch;
use super::view::{TopicGeneration, TopicView, is_tombstone};
use super::{Error, delete, inside, maintain, offset_of};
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
    /// The generation in which the offsets are valid.
    pub generation: TopicGeneration,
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

    /// Whether a late trim of a release up to 0.4.0 may have written this state for a deleted topic. The revisions alone
    /// prove nothing, because a partial restore assigns new ones.
    pub(super) fn may_be_stale(
        &self,
        written_at: u64,
        generation: TopicGeneration,
        next: u64,
    ) -> bool {
        self.first > 0 && (self.first >= next || written_at < generation.0)
    }
}

/// Decodes a counter, which is 0 until the first publication.
pub(super) fn number(record: Option<&Record>) -> Result<u64, Error> {
    Ok(decode(record, "a counter of the topic")?.unwrap_or(0))
}

/// The result of one step of trimming.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TrimProgress {
    Complete,
    /// The topic may still exceed its limits.
    Partial,
    Tombstone,
}

/// Removes a bounded number of the batches that exceed the retention policy. Concurrent runs are safe, because only one
/// commits.
pub(super) async fn trim(
    frontend: &Frontend,
    topic: &str,
    deadline: Instant,
) -> Result<TrimProgress, Error> {
    let (status, view) = read_state(frontend, topic, deadline).await?;
    if view.has_tombstone {
        return Ok(TrimProgress::Tombstone);
    }
    // A missing counter identifies no generation, because it is missing again after a deletion.
    if view.next == 0 {
        return Ok(TrimProgress::Complete);
    }
    let (removed, policy) = (view.retention, &status.policy);
    let total = status.bytes.saturating_add(removed.bytes);
    let now_ms = (frontend.options().unix_ms)();
    // Read one extra batch to prove that the last candidate is not the newest.
    let mut page = oldest(frontend, topic, REMOVED_MAX + 1, deadline).await?;
    page.items
        .retain(|item| offset_of(topic, &item.key).is_some());
    let mut after = removed;
    let mut steps = view
        .generation
        .guard(topic)
        .if_changed(&inside(topic, "r"), view.trimmed_at);
    for pair in page.items.windows(2) {
        let (item, next) = (&pair[0], &pair[1]);
        // A malformed publication takes the time of its predecessor, so that it cannot stop the retention. Reads report it.
        let time_ms = published_ms(topic, item).unwrap_or(after.first_time_ms);
        after.first_time_ms = time_ms;
        let is_enough = after.bytes - removed.bytes >= REMOVED_BYTES_MAX;
        if is_enough || !policy.is_exceeded(status.next, total, now_ms, &after) {
            break;
        }
        steps = steps.remove(&item.key);
        after.bytes = after.bytes.saturating_add(size(item));
        after.first = offset_of(topic, &next.key).unwrap_or(after.first);
        after.first_time_ms = published_ms(topic, next).unwrap_or(time_ms);
    }
    // Without a message, the stored state would look stale again.
    let repairs = view.needs_repair && after.first < view.next;
    if after == removed && !repairs {
        return Ok(TrimProgress::Complete);
    }
    let steps = steps.put(&inside(topic, "r"), encode(&after, 0));
    let frontend = frontend.exempt_from_quotas();
    let done = frontend.execute(steps, None, deadline).await?.possible()?;
    match done.held && !policy.is_exceeded(status.next, total, now_ms, &after) {
        true => Ok(TrimProgress::Complete),
        false => Ok(TrimProgress::Partial),
    }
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

/// Returns the topic's status and its view.
async fn read_state(
    frontend: &Frontend,
    topic: &str,
    deadline: Instant,
) -> Result<(TopicStatus, TopicView), Error> {
    let steps = TopicView::reads(topic)
        .read(&inside(topic, "b"))
        .read(&inside(topic, "p"));
    let mut done = frontend.execute(steps, None, deadline).await?;
    let view = TopicView::of(frontend, topic, &mut done, deadline).await?;
    let [bytes, policy] = [2, 3].map(|at| done.record(at).filter(|_| !view.has_tombstone));
    let status = TopicStatus {
        generation: view.generation,
        first: view.retention.first,
        next: view.next,
        bytes: number(bytes.as_ref())?.saturating_sub(view.retention.bytes),
        policy: Policy::read(policy.as_ref())?.unwrap_or_default(),
    };
    Ok((status, view))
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
    let key = inside(topic, "p");
    // An attempt repeats only if the topic was created or deleted meanwhile.
    loop {
        let steps = TxnBuilder::new().read(&inside(topic, "n")).read(&key);
        let mut found = frontend.execute(steps, None, deadline).await?;
        let (counter, previous) = (found.record(0), found.record(1));
        if is_tombstone(counter.as_ref()) {
            delete::wait_for_purge(frontend, topic, deadline).await?;
            continue;
        }
        if must_exist == Some(counter.is_none() && previous.is_none()) {
            return Ok(None);
        }
        let steps = TopicGeneration::of(counter.as_ref())
            .guard(topic)
            .if_created(&key, previous.map_or(0, |record| record.create_revision))
            .put(&key, encode(policy, 0));
        // A policy is the way to shrink a topic that has filled its quota.
        let frontend = match counter {
            Some(_) => frontend.exempt_from_quotas(),
            None => frontend.clone(),
        };
        let topic = topic.to_owned();
        let attempt = Completion::new(async move {
            let done = frontend.execute(steps, None, deadline).await?.possible()?;
            if done.held {
                let trimmed = trim_all(&frontend, &topic, deadline).await;
                trimmed.map_err(Error::after_write)?;
            }
            Ok::<_, Error>(done.held.then_some(done.revision))
        });
        if let Some(revision) = attempt.await? {
            return Ok(Some(revision));
        }
    }
}

/// Trims a topic to its limits, and leaves the rest to a task if that takes long.
async fn trim_all(frontend: &Frontend, topic: &str, deadline: Instant) -> Result<(), Error> {
    let system = frontend.as_system();
    let steps = async {
        // Only the first step counts against the client's rate limit.
        let mut principal = frontend;
        while trim(principal, topic, deadline).await? == TrimProgress::Partial {
            principal = &system;
        }
        Ok::<(), Error>(())
    };
    let trimmed = timeout_at(maintain::halfway_to(deadline), steps).await;
    if trimmed.is_err() {
        maintain::start(frontend, topic);
    }
    trimmed.unwrap_or(Ok(()))
}
