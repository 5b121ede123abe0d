//! Reads messages by offset. A read loads only the publications that contain the requested offsets.

use std::ops::Range;

use caucus_access::Accessor;
use caucus_api::shard::Item;
use caucus_ring::Revision;
use caucus_router::Listing;
use tokio::time::Instant;

use super::batch::{Batch, MESSAGES_MAX, StoredMessage};
use super::view::{TopicGeneration, TopicView};
use super::{Error, StartOffset, messages_at, offset_of};

/// The number of batches per read.
const PAGE: usize = 64;
/// The distances at which a read looks for the start of a batch. It lists at most ten keys for each message of that batch.
const SEEK_DISTANCES: [u64; 3] = [10, 100, MESSAGES_MAX as u64];

/// Messages of one generation.
#[derive(Debug, Clone, PartialEq)]
pub struct TopicPage {
    /// The messages.
    pub messages: Vec<StoredMessage>,
    /// The start of the next page.
    pub after: u64,
    /// The topic's next offset.
    pub next: u64,
    /// The topic's generation.
    pub generation: TopicGeneration,
}

/// Reads messages from `from`, until they reach the number or the bytes in `limits`.
pub async fn page(
    accessor: &Accessor,
    topic: &str,
    from: StartOffset,
    generation: TopicGeneration,
    limits: (usize, usize),
    deadline: Instant,
) -> Result<TopicPage, Error> {
    loop {
        let view = TopicView::read(accessor, topic, deadline).await?;
        generation.check(view.generation)?;
        let offset = view.resolve(from)?;
        match view.page(accessor, topic, offset, limits, deadline).await {
            Err(error) if error.is_compacted() => {}
            read => return read,
        }
    }
}

impl TopicView {
    pub(super) async fn page(
        &self,
        accessor: &Accessor,
        topic: &str,
        mut offset: u64,
        (limit, bytes_max): (usize, usize),
        deadline: Instant,
    ) -> Result<TopicPage, Error> {
        let (mut messages, mut bytes) = (Vec::<StoredMessage>::new(), 0);
        while messages.len() < limit && bytes < bytes_max && offset < self.next {
            let count = limit - messages.len();
            let found = self
                .messages(accessor, topic, offset, count, deadline)
                .await?;
            let Some(last) = found.last() else { break };
            offset = last.offset + 1;
            let sizes = found.iter().map(|stored| stored.message.value.len());
            bytes += sizes.sum::<usize>();
            messages.extend(found);
        }
        Ok(TopicPage {
            messages,
            after: offset,
            next: self.next,
            generation: self.generation,
        })
    }

    /// Reads up to `count` messages from an offset below `next`. The result is empty only if no later message is stored.
    pub(super) async fn messages(
        &self,
        accessor: &Accessor,
        topic: &str,
        offset: u64,
        count: usize,
        deadline: Instant,
    ) -> Result<Vec<StoredMessage>, Error> {
        let mut messages = self
            .batches(accessor, topic, offset, count, deadline)
            .await?;
        messages.truncate(count);
        Ok(messages)
    }

    /// Like [`messages`](Self::messages), but keeps the rest of the last batch, so that the next read needs no search.
    pub(super) async fn batches(
        &self,
        accessor: &Accessor,
        topic: &str,
        offset: u64,
        count: usize,
        deadline: Instant,
    ) -> Result<Vec<StoredMessage>, Error> {
        let end = self.next.min(offset.saturating_add(count as u64));
        let listing = self.listing(accessor, topic, offset..end, PAGE);
        let mut items = accessor.list(&listing, Revision(0), deadline).await?.items;
        if items.first().is_none_or(|item| item.key != listing.start)
            && let Some(earlier) = self.batch_before(accessor, topic, offset, deadline).await?
        {
            items.insert(0, earlier);
        }
        let mut messages = self.decode(topic, &items, offset)?;
        if messages.is_empty() && end < self.next {
            // A direct or interrupted deletion has left a hole.
            let listing = self.listing(accessor, topic, end..self.next, 1);
            let page = accessor.list(&listing, Revision(0), deadline).await?;
            messages = self.decode(topic, &page.items, offset)?;
        }
        Ok(messages)
    }

    /// Reads the last batch that starts before `offset`, if it is near enough to contain that offset.
    async fn batch_before(
        &self,
        accessor: &Accessor,
        topic: &str,
        offset: u64,
        deadline: Instant,
    ) -> Result<Option<Item>, Error> {
        let within = |distance| offset.saturating_sub(distance).max(self.retention.first);
        let mut search_starts = Vec::from(SEEK_DISTANCES.map(within));
        // Only a stale retention state starts inside a batch.
        search_starts.push(offset.saturating_sub(MESSAGES_MAX as u64));
        search_starts.dedup();
        for from in search_starts.into_iter().filter(|from| *from < offset) {
            let mut keys = self.listing(accessor, topic, from..offset, MESSAGES_MAX);
            keys.keys_only = true;
            let mut start: Option<u64> = None;
            let visit = |item: Item| start = offset_of(topic, &item.key).or(start);
            accessor.scan(keys, deadline, visit).await?;
            if let Some(start) = start {
                let listing = self.listing(accessor, topic, start..offset, 1);
                let mut page = accessor.list(&listing, Revision(0), deadline).await?;
                return Ok(page.items.pop());
            }
        }
        Ok(None)
    }

    /// Returns a pinned listing at the revision of this view. After a broken pin, the caller must read a new view.
    fn listing(
        &self,
        accessor: &Accessor,
        topic: &str,
        offsets: Range<u64>,
        limit: usize,
    ) -> Listing {
        Listing {
            start: messages_at(topic, offsets.start),
            end: messages_at(topic, offsets.end),
            limit,
            revision: Some(self.revision),
            pin: Some(accessor.pin(self.revision)),
            ..Listing::default()
        }
    }

    fn decode(
        &self,
        topic: &str,
        items: &[Item],
        offset: u64,
    ) -> Result<Vec<StoredMessage>, Error> {
        let mut messages: Vec<StoredMessage> = Vec::new();
        for item in items {
            if let (Some(first), Some(record)) = (offset_of(topic, &item.key), &item.record) {
                match Batch::read(&record.value, first) {
                    Ok(batch) => messages.extend(batch.from(self.generation, first, offset)),
                    // The messages before a malformed batch are delivered first.
                    Err(_) if !messages.is_empty() => break,
                    Err(error) => return Err(error.into()),
                }
            }
        }
        Ok(messages)
    }
}
