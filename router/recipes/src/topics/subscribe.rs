//! Reads a topic from an offset.

use std::collections::VecDeque;

use caucus_access::{Frontend, Watches};
use caucus_api::range::prefix_end;
use caucus_api::shard::Item;
use caucus_ring::Revision;
use caucus_router::Listing;
use caucus_router::watch::{End, WatchUpdate};
use tokio::time::Instant;

use super::batch::{Batch, MESSAGES_MAX, StoredMessage};
use super::{Error, StartOffset, inside, messages_at, offset_of, retain};
use crate::mirror::{ended, prefix_range, watch_after};

/// The number of batches per read.
const PAGE: usize = 64;

/// Reads up to `limit` messages starting at `from`, stopping once they reach `bytes_max`. Also returns the offset after
/// them and the topic's next offset.
pub async fn page(
    frontend: &Frontend,
    topic: &str,
    from: StartOffset,
    (limit, bytes_max): (usize, usize),
    deadline: Instant,
) -> Result<(Vec<StoredMessage>, u64, u64), Error> {
    let (mut offset, next) = begin(frontend, topic, from, deadline).await?;
    let mut messages = Vec::new();
    let mut bytes = 0;
    while messages.len() < limit && bytes < bytes_max && offset < next {
        let (found, _) = read(frontend, topic, offset, None, deadline).await?;
        let Some(last) = found.last() else { break };
        offset = last.offset + 1;
        bytes += found
            .iter()
            .map(|stored| stored.message.value.len())
            .sum::<usize>();
        messages.extend(found);
    }
    messages.truncate(limit);
    let after = messages.last().map_or(offset, |last| last.offset + 1);
    Ok((messages, after, next))
}

/// Resolves the start offset, which must be retained or the next one. Also returns the topic's next offset.
pub(super) async fn begin(
    frontend: &Frontend,
    topic: &str,
    from: StartOffset,
    deadline: Instant,
) -> Result<(u64, u64), Error> {
    let status = retain::show(frontend, topic, deadline).await?;
    let (first, next) = (status.first, status.next);
    match from {
        StartOffset::First => Ok((first, next)),
        StartOffset::Last => Ok((next, next)),
        StartOffset::Offset(offset) if offset < first => Err(Error::Gone { offset, first }),
        StartOffset::Offset(offset) if offset > next => Err(Error::Beyond { offset, next }),
        StartOffset::Offset(offset) => Ok((offset, next)),
    }
}

/// Reads a page of messages from `offset`, at a revision or at the latest state. Also returns whether more follow.
async fn read(
    frontend: &Frontend,
    topic: &str,
    offset: u64,
    at: Option<Revision>,
    deadline: Instant,
) -> Result<(Vec<StoredMessage>, bool), Error> {
    // The batch that contains the offset starts fewer than `MESSAGES_MAX` offsets earlier.
    let begins = offset.saturating_sub(MESSAGES_MAX as u64 - 1);
    let mut listing = Listing {
        start: messages_at(topic, begins),
        end: prefix_end(&inside(topic, "m/")).unwrap_or_default(),
        limit: PAGE,
        revision: at,
        ..Listing::default()
    };
    loop {
        let page = frontend.list(&listing, Revision(0), deadline).await?;
        let mut messages = Vec::new();
        // Earlier publications are not decoded, so a reader can start after a malformed one.
        let begins_by_offset =
            |item: &Item| offset_of(topic, &item.key).is_some_and(|first| first <= offset);
        let start = page.items.iter().rposition(begins_by_offset).unwrap_or(0);
        for item in &page.items[start..] {
            let first = offset_of(topic, &item.key);
            let record = item.record.as_ref();
            if let (Some(first), Some(record)) = (first, record) {
                match Batch::read(&record.value, first) {
                    Ok(batch) => messages.extend(batch.from(first, offset)),
                    // The messages before it are delivered first.
                    Err(_) if !messages.is_empty() => return Ok((messages, true)),
                    Err(error) => return Err(error.into()),
                }
            }
        }
        match page.next {
            // This whole page precedes the offset.
            Some(next) if messages.is_empty() => listing.start = next,
            next => return Ok((messages, next.is_some())),
        }
    }
}

/// Delivers all messages from an offset onward, once each and in order.
pub struct Subscription {
    frontend: Frontend,
    topic: String,
    /// The next offset to deliver.
    offset: u64,
    stage: Stage,
    ahead: VecDeque<StoredMessage>,
}

enum Stage {
    /// Waiting for a new revision at which to catch up.
    Restart,
    /// Reading the existing messages at a revision.
    CatchUp(Revision),
    /// Watching for later publications.
    Follow(Watches),
}

impl Subscription {
    /// Opens a subscription at `from`.
    pub async fn open(
        frontend: &Frontend,
        topic: &str,
        from: StartOffset,
        deadline: Instant,
    ) -> Result<Subscription, Error> {
        let (offset, _) = begin(frontend, topic, from, deadline).await?;
        let revision = frontend.granted(deadline).await?;
        Ok(Subscription {
            frontend: frontend.clone(),
            topic: topic.to_owned(),
            offset,
            stage: Stage::CatchUp(revision),
            ahead: VecDeque::new(),
        })
    }

    /// Returns the next available messages. Fails with [`Error::Gone`] if retention removed them before delivery; the
    /// subscription then continues at the first retained message. This method is cancellation safe.
    pub async fn next(&mut self) -> Result<Vec<StoredMessage>, Error> {
        loop {
            if !self.ahead.is_empty() {
                return Ok(self.take());
            }
            let deadline = Instant::now() + self.frontend.options().timeout;
            match &mut self.stage {
                Stage::Restart => {
                    self.stage = Stage::CatchUp(self.frontend.granted(deadline).await?)
                }
                Stage::CatchUp(revision) => {
                    let revision = *revision;
                    self.catch_up(revision, deadline).await?;
                }
                Stage::Follow(watches) => match watches.next().await.update {
                    WatchUpdate::Events { events, .. } => {
                        for event in events {
                            let first = offset_of(&self.topic, &event.key);
                            let record = event.record.as_ref();
                            let (Some(first), Some(record)) = (first, record) else {
                                continue;
                            };
                            if first < self.offset {
                                // The topic was removed and recreated, so read it from the start.
                                let offset = std::mem::take(&mut self.offset);
                                self.ahead.clear();
                                self.stage = Stage::CatchUp(Revision(event.revision));
                                return Err(Error::Gone { offset, first });
                            }
                            let batch = Batch::read(&record.value, first)?;
                            self.ahead.extend(batch.from(first, self.offset));
                        }
                    }
                    // Messages outlive the store's history, so read the missed ones again.
                    WatchUpdate::Ended(
                        End::Compacted { .. } | End::Lagging { .. } | End::Stalled,
                    ) => self.stage = Stage::Restart,
                    WatchUpdate::Ended(end @ (End::Denied(_) | End::Refused(_))) => {
                        return Err(ended(end).into());
                    }
                },
            }
        }
    }

    async fn catch_up(&mut self, revision: Revision, deadline: Instant) -> Result<(), Error> {
        let at = Some(revision);
        let found = read(&self.frontend, &self.topic, self.offset, at, deadline).await;
        let (messages, more) = match found {
            // The revision is compacted, but the messages are live keys. Retry at a newer revision.
            Err(Error::Store(error))
                if matches!(error.reason, caucus_router::Reason::Compacted { .. }) =>
            {
                self.stage = Stage::Restart;
                return Ok(());
            }
            found => found?,
        };
        if let Some(first) = messages.first().map(|message| message.offset)
            && first > self.offset
        {
            let offset = std::mem::replace(&mut self.offset, first);
            return Err(Error::Gone { offset, first });
        }
        self.ahead.extend(messages);
        if !more {
            let range = prefix_range(&inside(&self.topic, "m/"));
            let watches = watch_after(&self.frontend, range, revision, deadline).await?;
            self.stage = Stage::Follow(watches);
        }
        Ok(())
    }

    fn take(&mut self) -> Vec<StoredMessage> {
        let messages: Vec<StoredMessage> = self.ahead.drain(..).collect();
        if let Some(last) = messages.last() {
            self.offset = last.offset + 1;
        }
        messages
    }
}
