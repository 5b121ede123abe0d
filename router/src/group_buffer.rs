//! The items that one group has contributed to a listing.

use bytes::Bytes;
use caucus_api::ReplyBody;
use caucus_api::range::{prefix_end, successor};
use caucus_api::shard::{Item, Listed, Reply};
use caucus_api::znode::metadata_charge;

/// A number of items, and the bytes of their keys and values.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PageSize {
    pub(crate) keys: usize,
    pub(crate) bytes: usize,
}

/// The items that a group has returned and that no page has taken, with the totals of its first reply.
#[derive(Debug)]
pub(crate) struct GroupBuffer {
    pub(crate) listed: Listed,
    pub(crate) revision: u64,
    /// The cost of the group's reads for the current page.
    pub(crate) scanned_bytes: u64,
    /// The bytes after the last refill, without the item by which a reply may exceed its limit. An item keeps its whole
    /// reply in memory, so this number does not fall when a page takes items.
    pub(crate) refilled_bytes: usize,
}

impl GroupBuffer {
    /// Returns `None` for another kind of reply, and for an empty one with `more`, which would never end a listing.
    pub(crate) fn new(reply: Reply) -> Option<GroupBuffer> {
        let scanned_bytes = reply.scan_cost();
        let Some(ReplyBody::Listed(listed)) = reply.body else {
            return None;
        };
        let buffer = GroupBuffer {
            listed,
            revision: reply.revision,
            scanned_bytes,
            refilled_bytes: 0,
        };
        (!buffer.is_drained()).then_some(buffer)
    }

    /// Whether the group's next item is unknown.
    pub(crate) fn is_drained(&self) -> bool {
        self.listed.items.is_empty() && self.listed.more
    }

    /// Returns the first possible key after the buffered items.
    pub(crate) fn next_key(&self) -> Option<Bytes> {
        self.listed.items.last().and_then(after)
    }

    /// Appends the reply that starts at [`next_key`](Self::next_key), at the same revision.
    pub(crate) fn append(&mut self, refill: GroupBuffer) {
        self.listed.items.extend(refill.listed.items);
        self.listed.more = refill.listed.more;
        self.listed.compacted = self.listed.compacted.max(refill.listed.compacted);
        self.scanned_bytes += refill.scanned_bytes;
        self.refilled_bytes = self.listed.items.iter().rev().skip(1).map(item_bytes).sum();
    }

    /// Replaces the buffer with a later reply that has the same start.
    pub(crate) fn replace(&mut self, mut later: GroupBuffer) {
        later.scanned_bytes += self.scanned_bytes;
        *self = later;
    }

    pub(crate) fn size(&self) -> PageSize {
        PageSize {
            keys: self.listed.items.len(),
            bytes: self.listed.items.iter().map(item_bytes).sum(),
        }
    }
}

/// Returns the size of an item, as a group charges it to the byte limit.
pub(crate) fn item_bytes(item: &Item) -> usize {
    match &item.record {
        Some(record) => (item.key.len() + record.value.len()).max(metadata_charge(record)),
        None => item.key.len(),
    }
}

/// Returns the first key after an item and all keys folded into it, or `None` if no such key exists.
pub(crate) fn after(item: &Item) -> Option<Bytes> {
    if item.record.is_some() {
        return Some(successor(&item.key));
    }
    prefix_end(&item.key)
}
