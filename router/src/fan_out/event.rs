//! Watch events and updates.

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::buffers::pins_too_much;
use caucus_api::shard::{self, Record};
use prost::Message as _;

use crate::Denial;

/// The size from which a key or record may share the buffer of its response.
const SHARED_BYTES_MIN: usize = 4 << 10;

/// A change to a key.
#[derive(Debug, Clone, PartialEq)]
pub struct Event {
    /// The revision of the change.
    pub revision: u64,
    /// The key.
    pub key: Bytes,
    /// The new record, or `None` if the key was deleted.
    pub record: Option<Record>,
    /// The previous record, if it was requested and the key existed.
    pub previous: Option<Record>,
    /// The rank of the event among those of its revision. Events of equal rank are ordered by key.
    pub event_order: u32,
}

impl Event {
    /// Returns the place of the event in the order that all watches share (shard/protocols/watches.md).
    pub(crate) fn place(&self) -> (u64, u32, &[u8]) {
        (self.revision, self.event_order, &self.key)
    }

    /// Returns the approximate memory size in bytes.
    pub(crate) fn size(&self) -> usize {
        let size = |record: &Option<Record>| {
            let record = record.as_ref();
            record.map_or(0, |record| record.value.len() + record.content_type.len())
        };
        128 + self.key.len() + size(&self.record) + size(&self.previous)
    }
}

/// An update for a watch.
#[derive(Debug, Clone, PartialEq)]
pub enum WatchUpdate {
    /// Events in revision order, never splitting a revision. No event at or below `through` follows. The list may be
    /// empty.
    Events {
        /// The events.
        events: Vec<Arc<Event>>,
        /// The revision that the watch has reached.
        through: u64,
    },
    /// The watch has ended.
    Ended(End),
}

/// The reason why a watch ended.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum End {
    /// The next events of the watch are compacted.
    Compacted {
        /// The lowest valid start revision, inclusive.
        revision: u64,
    },
    /// The consumer stalled for too long, or a group that the watch depends on is not responding.
    Lagging {
        /// The revision from which a new watch misses no event.
        resume: u64,
    },
    /// A group of the watch makes no progress. Only a consumer that requires progress gets this end.
    Stalled,
    /// The consumer no longer has permission for the watched keys.
    Denied(Denial),
    /// The watch was rejected.
    Refused(String),
}

/// The end of a group watch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct GroupWatchEnd {
    pub(crate) end: End,
    /// Whether it ended only because its keys moved. The watch then resumes transparently in the new group.
    pub(crate) has_moved: bool,
}

impl GroupWatchEnd {
    /// Returns the ending for moved keys. `resume` is the first undelivered revision.
    pub(crate) fn moved(resume: u64) -> GroupWatchEnd {
        GroupWatchEnd {
            end: End::Lagging { resume },
            has_moved: true,
        }
    }
}

impl From<End> for GroupWatchEnd {
    fn from(end: End) -> GroupWatchEnd {
        GroupWatchEnd {
            end,
            has_moved: false,
        }
    }
}

/// Copies a small slice. Queues and caches retain single events, which would pin the response for all watches.
fn unpinned(slice: Bytes, response_bytes: usize) -> Bytes {
    match slice.len() < SHARED_BYTES_MIN || pins_too_much(slice.len(), response_bytes) {
        true => Bytes::copy_from_slice(&slice),
        false => slice,
    }
}

/// Decodes and orders the events from a group. Returns `None` if they are malformed.
pub(crate) fn read(events: Vec<shard::Event>) -> Option<Vec<Arc<Event>>> {
    let response_bytes: usize = events.iter().map(shard::Event::encoded_len).sum();
    let record = |bytes: Bytes| match bytes.is_empty() {
        true => Some(None),
        false => Record::decode(unpinned(bytes, response_bytes))
            .ok()
            .map(Some),
    };
    let events = events.into_iter().map(|event| {
        Some(Arc::new(Event {
            revision: event.revision,
            key: unpinned(event.key, response_bytes),
            record: record(event.record)?,
            previous: record(event.previous)?,
            event_order: event.event_order,
        }))
    });
    let mut events: Vec<Arc<Event>> = events.collect::<Option<_>>()?;
    // Within a revision, a group's order depends on the moves that brought the keys to it.
    for revision in events.chunk_by_mut(|one, other| one.revision == other.revision) {
        revision.sort_by(|one, other| one.place().cmp(&other.place()));
    }
    Some(events)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_large_event_shares_the_buffer_of_its_response() {
        let large = SHARED_BYTES_MIN;
        for (bytes, count, is_copied) in [(1, 1, true), (large, 1, false), (large, 20, true)] {
            let record = Record {
                value: vec![7; bytes].into(),
                ..Record::default()
            };
            let response = Bytes::from(record.encode_to_vec());
            let event = shard::Event {
                key: response.slice(..1),
                record: response.clone(),
                previous: response.clone(),
                ..shard::Event::default()
            };
            let events = read(vec![event; count]).unwrap();
            assert_eq!(response.is_unique(), is_copied);
            assert_eq!(events[0].record, Some(record));
        }
    }
}
