//! Keeps the items that groups returned beyond the end of a merged page.
//!
//! Without these buffers, a group whose keys come later would read and send the same share again for every page before them.

use std::collections::BTreeMap;
use std::sync::{Arc, MutexGuard};

use bytes::Bytes;
use caucus_api::limits::PAGE_BYTES_MAX;
use caucus_ring::{Epoch, GroupId, Revision};
use caucus_sync::Mutex;

use crate::group_buffer::GroupBuffer;

/// The maximum total of the bytes that the buffers of a listing hold beyond one share each.
const EXCESS_BYTES_MAX: usize = 2 * PAGE_BYTES_MAX;

/// The buffers of one listing at a fixed revision. Between pages, the listing may only change its start or its limit, or
/// stop counting.
#[derive(Debug, Clone, Default)]
pub struct ReadAhead(Arc<Mutex<Option<Leftovers>>>);

/// The epoch of the map that assigned the vnodes of the buffers, and the revision of their items.
pub(crate) type BufferOrigin = (Epoch, Revision);

#[derive(Debug)]
struct Leftovers {
    origin: BufferOrigin,
    /// The buffers lack the keys before this one.
    start: Bytes,
    buffers: BTreeMap<GroupId, GroupBuffer>,
}

impl PartialEq for ReadAhead {
    fn eq(&self, other: &ReadAhead) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for ReadAhead {}

impl ReadAhead {
    /// Removes the buffers, and returns those that can serve a page from `start`. The other groups must be queried.
    pub(crate) fn take(
        &self,
        origin: BufferOrigin,
        start: &Bytes,
    ) -> BTreeMap<GroupId, GroupBuffer> {
        let kept = self.lock().take();
        let kept = kept.filter(|kept| kept.origin == origin && kept.start <= *start);
        let mut buffers = kept.map(|kept| kept.buffers).unwrap_or_default();
        buffers.retain(|_, buffer| {
            // The page that fetched the items has reported their cost.
            buffer.scanned_bytes = 0;
            let items = &mut buffer.listed.items;
            let passed = items.partition_point(|item| item.key < *start);
            items.drain(..passed);
            !buffer.is_drained()
        });
        buffers
    }

    /// Keeps buffers for the page from `start`. Beyond the memory limit, large buffers with distant keys are dropped.
    pub(crate) fn keep(
        &self,
        origin: BufferOrigin,
        start: Bytes,
        mut buffers: Vec<(GroupId, GroupBuffer)>,
        share_bytes: usize,
    ) {
        buffers.retain(|(_, buffer)| !buffer.is_drained());
        buffers.sort_by_cached_key(|(_, it)| it.listed.items.first().map(|item| item.key.clone()));
        let mut free_bytes = EXCESS_BYTES_MAX;
        buffers.retain_mut(|(_, buffer)| {
            if buffer.listed.items.is_empty() {
                buffer.listed.items = Vec::new();
                return true;
            }
            let excess = buffer.refilled_bytes.saturating_sub(share_bytes);
            let fits = excess <= free_bytes;
            if fits {
                free_bytes -= excess;
            }
            fits
        });
        *self.lock() = Some(Leftovers {
            origin,
            start,
            buffers: BTreeMap::from_iter(buffers),
        });
    }

    fn lock(&self) -> MutexGuard<'_, Option<Leftovers>> {
        self.0.lock().expect("the mutex is not poisoned")
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::{Item, Listed};

    use super::*;

    const ORIGIN: BufferOrigin = (Epoch(1), Revision(7));

    /// Returns a buffer for the page from `b`. The groups 1, 2 and 3 hold the keys `d`, `c` and `b`.
    fn filled(refilled_bytes: usize) -> ReadAhead {
        let buffers = [(1, "d"), (2, "c"), (3, "b")].map(|(group, key)| {
            let item = Item {
                key: Bytes::from(key),
                record: None,
            };
            let buffer = GroupBuffer {
                listed: Listed {
                    items: vec![item],
                    more: true,
                    ..Listed::default()
                },
                revision: 7,
                scanned_bytes: 0,
                refilled_bytes,
            };
            (GroupId(group), buffer)
        });
        let ahead = ReadAhead::default();
        ahead.keep(ORIGIN, Bytes::from("b"), buffers.into(), 100);
        ahead
    }

    fn groups(ahead: &ReadAhead, origin: BufferOrigin, start: &'static str) -> Vec<u32> {
        let buffers = ahead.take(origin, &Bytes::from(start));
        buffers.keys().map(|group| group.0).collect()
    }

    #[test]
    fn buffers_serve_only_later_keys_of_the_same_map_and_revision() {
        assert_eq!(groups(&filled(0), ORIGIN, "b"), [1, 2, 3]);
        assert_eq!(groups(&filled(0), ORIGIN, "c"), [1, 2]);
        assert!(groups(&filled(0), ORIGIN, "a").is_empty());
        assert!(groups(&filled(0), (Epoch(2), Revision(7)), "b").is_empty());
        assert!(groups(&filled(0), (Epoch(1), Revision(8)), "b").is_empty());
    }

    #[test]
    fn the_memory_limit_drops_the_most_distant_keys() {
        assert_eq!(groups(&filled(PAGE_BYTES_MAX), ORIGIN, "b"), [2, 3]);
    }
}
