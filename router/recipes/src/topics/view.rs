//! The generation and the offsets of a topic at one revision.

use bytes::Bytes;
use caucus_access::{Accessor, ExecutedTxn};
use caucus_api::shard::Record;
use caucus_api::shard::compare::Target;
use caucus_api::txn::TxnBuilder;
use caucus_ring::Revision;
use caucus_router::Listing;
use tokio::time::Instant;

use super::retain::{RetentionState, number};
use super::{Error, StartOffset, inside, messages_at, offset_of};

/// The counter's value while the keys of a deleted topic remain. It is no integer, so the group refuses publications.
pub(super) const TOMBSTONE: &[u8] = b"deleted";

pub(super) fn is_tombstone(counter: Option<&Record>) -> bool {
    counter.is_some_and(|counter| counter.value == TOMBSTONE)
}

/// The identity of a topic's offsets: the revision of its first publication, or 0 before that.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct TopicGeneration(pub u64);

impl TopicGeneration {
    /// The generation of a client that has seen no message, or that names no generation.
    pub const ANY: TopicGeneration = TopicGeneration(0);

    pub(super) fn of(counter: Option<&Record>) -> TopicGeneration {
        TopicGeneration(counter.map_or(0, |counter| counter.create_revision))
    }

    /// Fails unless the offsets of this generation are valid in `current`.
    pub fn check(self, current: TopicGeneration) -> Result<(), Error> {
        match self == TopicGeneration::ANY || self == current {
            true => Ok(()),
            false => Err(Error::Recreated(self.0)),
        }
    }

    /// Starts a transaction that requires exactly this generation, without a tombstone.
    pub(super) fn guard(self, topic: &str) -> TxnBuilder {
        let counter = inside(topic, "n");
        let steps = TxnBuilder::new().if_created(&counter, self.0);
        match self.0 {
            0 => steps,
            _ => steps.if_not_equal(&counter, Target::Value(Bytes::from_static(TOMBSTONE))),
        }
    }
}

/// A topic at one revision. A topic with a tombstone reads as empty.
#[derive(Debug, Clone, Copy)]
pub(super) struct TopicView {
    pub(super) revision: Revision,
    pub(super) generation: TopicGeneration,
    pub(super) has_tombstone: bool,
    pub(super) next: u64,
    pub(super) retention: RetentionState,
    /// The mod revision of the retention state.
    pub(super) trimmed_at: u64,
    /// Whether `retention` was verified against the messages, which every read repeats until a trim stores it.
    pub(super) needs_repair: bool,
}

impl TopicView {
    /// Returns the reads of a view, which are operations 0 and 1 of a read-only transaction.
    pub(super) fn reads(topic: &str) -> TxnBuilder {
        let steps = TxnBuilder::new().read(&inside(topic, "n"));
        steps.read(&inside(topic, "r"))
    }

    /// Takes the results of [`reads`](Self::reads).
    pub(super) async fn of(
        accessor: &Accessor,
        topic: &str,
        done: &mut ExecutedTxn,
        deadline: Instant,
    ) -> Result<TopicView, Error> {
        let records = [done.record(0), done.record(1)];
        let has_tombstone = is_tombstone(records[0].as_ref());
        let [counter, retention] = records.map(|record| record.filter(|_| !has_tombstone));
        let mut view = TopicView {
            revision: done.revision,
            generation: TopicGeneration::of(counter.as_ref()),
            has_tombstone,
            next: number(counter.as_ref())?,
            retention: RetentionState::read(retention.as_ref())?,
            trimmed_at: retention.map_or(0, |record| record.mod_revision),
            needs_repair: false,
        };
        view.needs_repair =
            view.retention
                .may_be_stale(view.trimmed_at, view.generation, view.next);
        if view.needs_repair {
            let first = Box::pin(view.oldest_offset(accessor, topic, deadline)).await?;
            if first < view.retention.first {
                view.retention = RetentionState {
                    first,
                    ..RetentionState::default()
                };
            }
        }
        Ok(view)
    }

    /// Returns the offset of the oldest stored message, or `next` if there is none.
    async fn oldest_offset(
        &self,
        accessor: &Accessor,
        topic: &str,
        deadline: Instant,
    ) -> Result<u64, Error> {
        if self.next == 0 {
            return Ok(0);
        }
        let listing = Listing {
            start: messages_at(topic, 0),
            end: messages_at(topic, self.next),
            limit: 1,
            keys_only: true,
            ..Listing::default()
        };
        let page = accessor.list(&listing, Revision(0), deadline).await?;
        let oldest = page.items.first().and_then(|it| offset_of(topic, &it.key));
        Ok(oldest.unwrap_or(self.next))
    }

    pub(super) async fn read(
        accessor: &Accessor,
        topic: &str,
        deadline: Instant,
    ) -> Result<TopicView, Error> {
        let steps = TopicView::reads(topic);
        let mut done = accessor.execute(steps, None, deadline).await?;
        TopicView::of(accessor, topic, &mut done, deadline).await
    }

    /// Resolves a start offset, which must be retained or the next one.
    pub(super) fn resolve(&self, from: StartOffset) -> Result<u64, Error> {
        let (first, next) = (self.retention.first, self.next);
        match from {
            StartOffset::First => Ok(first),
            StartOffset::Last => Ok(next),
            StartOffset::Offset(offset) if offset < first => Err(Error::Gone { offset, first }),
            StartOffset::Offset(offset) if offset > next => Err(Error::Beyond { offset, next }),
            StartOffset::Offset(offset) => Ok(offset),
        }
    }
}
