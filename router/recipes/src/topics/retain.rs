//! The retention policy and the retention state of a topic.

use caucus_access::{Accessor, ExecutedTxn};
use caucus_api::shard::Record;
use caucus_api::txn::TxnBuilder;
use caucus_ring::Revision;
use caucus_router::Completion;
use serde::{Deserialize, Serialize};
use tokio::time::{Instant, timeout_at};

use super::trim::{TopicTrimmer, TrimProgress};
use super::view::{TopicGeneration, TopicView, is_tombstone};
use super::{Error, delete, inside, maintain};
use crate::stored::{decode, encode};

/// A retention policy. Messages beyond any limit are removed, oldest first. A publication is removed as a whole, and
/// the newest one is always retained.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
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

    pub(super) fn is_too_old(&self, time_ms: u64, now_ms: u64) -> bool {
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

/// Returns the reads of a status, which are operations 0 to 3 of a read-only transaction.
pub(super) fn status_reads(topic: &str) -> TxnBuilder {
    TopicView::reads(topic)
        .read(&inside(topic, "b"))
        .read(&inside(topic, "p"))
}

/// Takes the results of [`status_reads`], and returns the topic's status and its view.
pub(super) async fn status_of(
    accessor: &Accessor,
    topic: &str,
    done: &mut ExecutedTxn,
    deadline: Instant,
) -> Result<(TopicStatus, TopicView), Error> {
    let view = TopicView::of(accessor, topic, done, deadline).await?;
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
    accessor: &Accessor,
    topic: &str,
    deadline: Instant,
) -> Result<TopicStatus, Error> {
    let steps = status_reads(topic);
    let mut done = accessor.execute(steps, None, deadline).await?;
    Ok(status_of(accessor, topic, &mut done, deadline).await?.0)
}

/// Sets the retention policy. Returns `None` if the topic's existence differs from `must_exist`. A topic exists from its
/// first policy or message.
pub async fn set_policy(
    accessor: &Accessor,
    topic: &str,
    policy: &Policy,
    must_exist: Option<bool>,
    deadline: Instant,
) -> Result<Option<Revision>, Error> {
    let key = inside(topic, "p");
    // An attempt repeats only if the topic was created or deleted meanwhile.
    loop {
        let steps = TxnBuilder::new().read(&inside(topic, "n")).read(&key);
        let mut found = accessor.execute(steps, None, deadline).await?;
        let (counter, previous) = (found.record(0), found.record(1));
        if is_tombstone(counter.as_ref()) {
            delete::wait_for_purge(accessor, topic, deadline).await?;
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
        let accessor = match counter {
            Some(_) => accessor.exempt_from_quotas(),
            None => accessor.clone(),
        };
        let topic = topic.to_owned();
        let attempt = Completion::new(async move {
            let done = accessor.execute(steps, None, deadline).await?.possible()?;
            if done.held {
                let trimmed = trim_all(&accessor, &topic, deadline).await;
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
async fn trim_all(accessor: &Accessor, topic: &str, deadline: Instant) -> Result<(), Error> {
    let system = accessor.as_system();
    let steps = async {
        // Only the first step counts against the client's rate limit.
        let (mut principal, mut trimmer) = (accessor, TopicTrimmer::default());
        while trimmer.step(principal, topic, deadline).await? == TrimProgress::Partial {
            principal = &system;
        }
        Ok::<(), Error>(())
    };
    let trimmed = timeout_at(maintain::halfway_to(deadline), steps).await;
    if trimmed.is_err() {
        maintain::start(accessor, topic);
    }
    trimmed.unwrap_or(Ok(()))
}
