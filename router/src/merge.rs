//! Merges the replies of groups into a page, and decides how much to request from each group. Performs no I/O.
//!
//! Each group first returns a share of the page. A heap orders the buffered items, and the merge is *blocked* at the last
//! item of a group that has more. One round then refills that group, and the others that will probably block the page.

#[cfg(test)]
mod tests;

use std::cmp::Reverse;
use std::collections::BinaryHeap;

use bytes::Bytes;
use caucus_api::limits::{PAGE_BYTES_MAX, PAGE_KEYS_MAX};
use caucus_api::shard::Item;

use crate::group_buffer::{GroupBuffer, PageSize, after, item_bytes};
use crate::state::Listing;

/// Up to this many groups, the first round always completes a page: each share has the whole key limit, and a page with
/// the bytes of one share needs no refill.
const FEW_GROUPS: usize = 3;
/// The minimum byte limit of a share.
const SHARE_BYTES_MIN: usize = 16 << 10;
/// The maximum size of a refill, as a multiple of the group's buffer.
const REFILL_FACTOR: usize = 3;
/// The byte limit of a page that the caller combines with others. It leaves room for the encoding within the 4 MiB that
/// a link reserves for a frame, because the link copies a frame that outgrows that buffer.
const COMBINED_PAGE_BYTES: usize = PAGE_BYTES_MAX / 8 * 7;

/// The limits of a page, and of the requests that fill it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct MergeLimits {
    pub(crate) page: PageSize,
    /// The limits of the first request to each group.
    pub(crate) share: PageSize,
    refill_keys_min: usize,
    /// Whether several groups can return the same item, which is a folded prefix.
    has_duplicates: bool,
}

impl MergeLimits {
    pub(crate) fn new(listing: &Listing, groups: usize) -> MergeLimits {
        let groups = groups.max(1);
        let page = PageSize {
            keys: listing.limit.min(PAGE_KEYS_MAX),
            bytes: match listing.may_shorten {
                true => COMBINED_PAGE_BYTES,
                false => PAGE_BYTES_MAX,
            },
        };
        // The shares total three pages with three groups, two with six, and little more than one with many.
        let keys = (page.keys * (groups + FEW_GROUPS * (FEW_GROUPS - 1))).div_ceil(groups * groups);
        let share = PageSize {
            keys: page.keys.min(keys + 1),
            bytes: (page.bytes / groups).max(SHARE_BYTES_MIN),
        };
        MergeLimits {
            page,
            share,
            // Later pages use the items that this page does not need.
            refill_keys_min: listing.read_ahead.as_ref().map_or(1, |_| share.keys),
            has_duplicates: !listing.delimiter.is_empty(),
        }
    }

    /// Returns the number of items that the page still needs, if they are as large as the merged ones.
    fn missing_keys(&self, merged: PageSize) -> usize {
        let free_bytes = self.page.bytes.saturating_sub(merged.bytes);
        let fitting = (free_bytes * merged.keys.max(1)).div_ceil(merged.bytes.max(1));
        fitting.min(self.page.keys.saturating_sub(merged.keys))
    }

    /// Returns the refill of a group that blocks the merge, and the part of `room` that its keys will probably take.
    fn refill(&self, buffered: PageSize, merged: PageSize, room: usize) -> (PageSize, usize) {
        // The estimate assumes that the group keeps its fraction of the merged items.
        let estimate = (buffered.keys * self.missing_keys(merged)).div_ceil(merged.keys);
        let keys = (REFILL_FACTOR * buffered.keys).min(2 * estimate + 1);
        let keys = keys.min(room);
        let bytes = (REFILL_FACTOR * buffered.bytes).min(self.page.bytes - merged.bytes);
        let size = PageSize {
            keys: keys.max(self.refill_keys_min),
            bytes: bytes.max(self.share.bytes),
        };
        match self.has_duplicates {
            true => (size, 0),
            false => (size, keys.min(estimate)),
        }
    }

    /// Returns the limits of a request that replaces a buffer, and extends it by `refill`.
    pub(crate) fn replacement(&self, buffer: &GroupBuffer, refill: PageSize) -> PageSize {
        let buffered = buffer.size();
        PageSize {
            keys: (buffered.keys + refill.keys).clamp(self.share.keys, self.page.keys),
            bytes: (buffered.bytes + refill.bytes).clamp(self.share.bytes, self.page.bytes),
        }
    }
}

/// The page that the buffers allow, and the requests that would extend it.
#[derive(Debug, Default)]
pub(crate) struct MergePlan {
    /// The index of the buffer of each item, in key order. A folded prefix has an entry for each group that returned it.
    pub(crate) order: Vec<usize>,
    /// The indexes of the buffers to refill, with the limits of each refill. A complete page has none.
    pub(crate) refills: Vec<(usize, PageSize)>,
}

/// Orders the items of buffers that share a start key.
pub(crate) fn plan(buffers: &[GroupBuffer], limits: &MergeLimits) -> MergePlan {
    let mut plan = MergePlan::default();
    if let [only] = buffers {
        plan.order = vec![0; only.listed.items.len().min(limits.page.keys)];
        return plan;
    }
    let entry = |index: usize, position: usize| {
        let item = buffers[index].listed.items.get(position)?;
        Some(Reverse((&item.key[..], index, position)))
    };
    let mut heap = BinaryHeap::from_iter((0..buffers.len()).filter_map(|index| entry(index, 0)));
    let (mut merged, mut last_key) = (PageSize::default(), None);
    // The number of the page's keys that the planned refills will probably supply.
    let mut expected = 0;
    let (mut is_blocked, mut is_certain) = (false, true);
    while let Some(Reverse((key, index, position))) = heap.pop() {
        let buffer = &buffers[index];
        if last_key.replace(key) != Some(key) {
            if limits.missing_keys(merged) <= expected || (is_blocked && plan.refills.is_empty()) {
                break;
            }
            is_certain = !is_blocked;
            merged.keys += 1;
            merged.bytes += item_bytes(&buffer.listed.items[position]);
        }
        if is_certain {
            plan.order.push(index);
        }
        if let Some(next) = entry(index, position + 1) {
            heap.push(next);
        } else if buffer.listed.more {
            is_blocked = true;
            let room = limits.missing_keys(merged).saturating_sub(expected);
            let is_small = merged.bytes < limits.page.bytes / FEW_GROUPS;
            if room > 0 && (is_small || !plan.refills.is_empty()) {
                let (size, keys) = limits.refill(buffer.size(), merged, room);
                plan.refills.push((index, size));
                expected += keys;
            }
        }
    }
    plan
}

/// Removes the items of a [`MergePlan::order`] from the buffers. Returns them with the first possible key of the next
/// page, which the last page lacks.
pub(crate) fn take(buffers: &mut [GroupBuffer], order: &[usize]) -> (Vec<Item>, Option<Bytes>) {
    let items = match &mut *buffers {
        [only] if only.listed.items.len() == order.len() => std::mem::take(&mut only.listed.items),
        several => {
            let mut counts = vec![0_usize; several.len()];
            order.iter().for_each(|index| counts[*index] += 1);
            let parts = several.iter_mut().zip(counts);
            let mut parts = Vec::from_iter(parts.map(|(it, count)| it.listed.items.drain(..count)));
            let mut items: Vec<Item> = Vec::with_capacity(order.len());
            items.extend(order.iter().filter_map(|index| parts[*index].next()));
            items.dedup_by(|one, other| one.key == other.key);
            items
        }
    };
    let has_more = |buffer: &GroupBuffer| buffer.listed.more || !buffer.listed.items.is_empty();
    let last = items.last().filter(|_| buffers.iter().any(has_more));
    let next = last.and_then(after);
    (items, next)
}
