//! Removes the batches that exceed a topic's retention policy. The reads are proportional to the removals.

use bytes::Bytes;
use caucus_access::Accessor;
use caucus_api::shard::{Item, RangeRead};
use caucus_api::txn::only;
use caucus_ring::Revision;
use caucus_router::Listing;
use tokio::time::Instant;

use super::batch::Batch;
use super::retain::{RetentionState, TopicStatus, status_of, status_reads};
use super::view::TopicView;
use super::{Error, inside, messages_at, offset_of};
use crate::stored::encode;

/// The maximum number of batches removed per transaction.
const REMOVED_MAX: usize = 256;
/// The size after which a transaction removes no more batches. It also fits the transaction limit on a nearly full
/// disk.
const REMOVED_BYTES_MAX: u64 = 2 << 20;

/// The result of one step of trimming.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum TrimProgress {
    Complete,
    /// The topic may still exceed its limits.
    Partial,
    Tombstone,
}

/// Runs the consecutive steps of trimming for one topic.
#[derive(Debug, Default)]
pub(super) struct TopicTrimmer {
    /// The number of batches that the previous step selected. It sizes the next step's first page, so that a backlog
    /// or a steady load needs one listing per step.
    last_count: usize,
}

impl TopicTrimmer {
    /// Removes a bounded number of the batches that exceed the retention policy. Concurrent steps are safe, because only
    /// one commits.
    pub(super) async fn step(
        &mut self,
        accessor: &Accessor,
        topic: &str,
        deadline: Instant,
    ) -> Result<TrimProgress, Error> {
        let reads = status_reads(topic).range(RangeRead {
            span: Some(only(&messages_at(topic, 0))),
            keys_only: true,
            ..RangeRead::default()
        });
        let mut found = accessor.execute(reads, None, deadline).await?;
        let (status, view) = status_of(accessor, topic, &mut found, deadline).await?;
        if view.has_tombstone {
            return Ok(TrimProgress::Tombstone);
        }
        // A missing counter identifies no generation, because it is missing again after a deletion.
        if view.next == 0 {
            return Ok(TrimProgress::Complete);
        }
        // A stale retention state or a partial restore can leave an untrimmed topic with `first` above 0.
        let is_untrimmed = found.record(4).is_some();
        let from = if is_untrimmed { 0 } else { status.first };
        let mut plan = TrimPlan::new(status, &view, (accessor.options().unix_ms)());
        self.select(accessor, topic, from, &mut plan, deadline)
            .await?;
        // Without a message, the stored state would look stale again.
        let repairs = view.needs_repair && plan.after.first < view.next;
        if plan.after == plan.before && !repairs {
            return Ok(TrimProgress::Complete);
        }
        let state = inside(topic, "r");
        let mut steps = view.generation.guard(topic);
        steps = steps.if_changed(&state, view.trimmed_at);
        for key in &plan.keys {
            steps = steps.remove(key);
        }
        steps = steps.put(&state, encode(&plan.after, 0));
        let accessor = accessor.exempt_from_quotas();
        let done = accessor.execute(steps, None, deadline).await?.possible()?;
        match done.held && !plan.is_exceeded() {
            true => Ok(TrimProgress::Complete),
            false => Ok(TrimProgress::Partial),
        }
    }

    /// Passes the batches from an offset to the plan until it is complete. Each further page doubles the batches read.
    async fn select(
        &mut self,
        accessor: &Accessor,
        topic: &str,
        from: u64,
        plan: &mut TrimPlan,
        deadline: Instant,
    ) -> Result<(), Error> {
        let mut listing = Listing {
            start: messages_at(topic, from),
            end: messages_at(topic, plan.status.next),
            // One extra batch proves that the last candidate is not the newest.
            limit: self.last_count.max(1) + 1,
            ..Listing::default()
        };
        let mut listed = 0;
        while listing.limit > 0 && listing.start < listing.end {
            let page = accessor.list(&listing, Revision(0), deadline).await?;
            listed += page.items.len().max(1);
            let batches = page
                .items
                .iter()
                .filter_map(|it| BatchSummary::of(topic, it));
            batches.for_each(|batch| plan.add(batch));
            let Some(next) = page.next.filter(|_| plan.needs_removal()) else {
                break;
            };
            listing.start = next;
            listing.limit = listed.min(REMOVED_MAX + 1 - listed);
        }
        self.last_count = plan.keys.len();
        Ok(())
    }
}

/// The properties of a stored batch that retention needs.
struct BatchSummary {
    key: Bytes,
    first: u64,
    bytes: u64,
    /// The publication time, or `None` if the batch is malformed.
    time_ms: Option<u64>,
}

impl BatchSummary {
    fn of(topic: &str, item: &Item) -> Option<BatchSummary> {
        let (first, value) = (offset_of(topic, &item.key)?, &item.record.as_ref()?.value);
        Some(BatchSummary {
            // Copy, because the slice would pin the page.
            key: Bytes::copy_from_slice(&item.key),
            first,
            bytes: value.len() as u64,
            time_ms: Batch::read(value, first).ok().map(|batch| batch.time_ms),
        })
    }
}

/// The removals of one step.
struct TrimPlan {
    status: TopicStatus,
    now_ms: u64,
    before: RetentionState,
    /// The retention state after the removals.
    after: RetentionState,
    keys: Vec<Bytes>,
    /// The oldest batch that remains after the removals.
    oldest: Option<BatchSummary>,
}

impl TrimPlan {
    fn new(status: TopicStatus, view: &TopicView, now_ms: u64) -> TrimPlan {
        TrimPlan {
            status,
            now_ms,
            before: view.retention,
            after: view.retention,
            keys: Vec::new(),
            oldest: None,
        }
    }

    /// Takes the next batch in offset order, and selects its predecessor if the policy requires that.
    fn add(&mut self, batch: BatchSummary) {
        let Some(oldest) = &self.oldest else {
            self.oldest = Some(batch);
            return;
        };
        // A malformed publication takes the time of its predecessor, so that it cannot stop the retention. Reads report it.
        let time_ms = oldest.time_ms.unwrap_or(self.after.first_time_ms);
        self.after.first_time_ms = time_ms;
        if self.needs_removal() {
            self.keys.push(oldest.key.clone());
            self.after = RetentionState {
                first: batch.first,
                bytes: self.after.bytes.saturating_add(oldest.bytes),
                first_time_ms: batch.time_ms.unwrap_or(time_ms),
            };
            self.oldest = Some(batch);
        }
    }

    fn needs_removal(&self) -> bool {
        self.after.bytes - self.before.bytes < REMOVED_BYTES_MAX && self.is_exceeded()
    }

    /// Whether the topic exceeds a limit after the removals.
    fn is_exceeded(&self) -> bool {
        let TopicStatus { next, policy, .. } = &self.status;
        let published_bytes = self.status.bytes.saturating_add(self.before.bytes);
        policy.is_exceeded(*next, published_bytes, self.now_ms, &self.after)
    }
}
