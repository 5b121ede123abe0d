//! Lists the keys of a range by merging vnodes in key order.
//!
//! Keys are stored by vnode, so a range over many vnodes merges one scan per vnode. Scans are opened only for vnodes
//! that may hold keys, and advance as the merge needs them. Only the values on the page are read.

use bytes::Bytes;
use caucus_api::arrange::record_passes;
use caucus_api::limits::{PAGE_BYTES_MAX, PAGE_KEYS_MAX};
use caucus_api::shard::{Item, List, Listed};
use caucus_api::znode;

use super::budget::{Budget, Interrupted};
use crate::key_counts::KeyCounts;
use crate::range_scan::{FirstKeys, KeyRange, RangeScan};
use crate::values::StoredRecord;

/// Lists a range. `known` must be valid for the start of the range, and is valid for the start of the page on return.
/// `counts` must be empty, or belong to the state that the range reads.
pub fn list(
    range: KeyRange<'_>,
    list: &List,
    known: &mut FirstKeys,
    counts: &KeyCounts,
    budget: &mut Budget,
) -> Result<Listed, Interrupted> {
    let mut listed = Listed::default();
    if list.count_only && !list.hash {
        let totals = range.count(known, &mut |bytes| budget.spend(bytes))?;
        (listed.count, listed.bytes) = (totals.keys, totals.bytes);
        listed.metadata_bytes = totals.metadata_bytes;
        return Ok(listed);
    }
    let limit = (list.limit as usize).clamp(1, PAGE_KEYS_MAX);
    let wanted = if list.hash { usize::MAX } else { limit };
    let mut scan = range.scan(wanted, known)?;
    let (page, uncounted) = select(&mut scan, (list, limit), &mut listed, budget)?;
    *known = scan.into_first_keys();
    if let Some(start) = &uncounted {
        if list.delimiter.is_empty() {
            listed.count = range.count_keys((listed.count, &start[..]), known, counts, budget)?;
        } else {
            // A folded prefix of the page counts once.
            let rest = KeyRange { start, ..range };
            listed.count += rest.count_keys((0, rest.start), known, counts, budget)?;
        }
    }
    listed.items.reserve_exact(page.len());
    for (key, stored) in page {
        let record = match stored {
            Some(mut stored) if list.keys_only => {
                stored.record.value.clear();
                Some(stored.record)
            }
            Some(stored) => Some(stored.load(range.reader, range.storage, &key)?),
            None => None,
        };
        listed.items.push(Item { key, record });
    }
    Ok(listed)
}

/// Keys with their records, or folded prefixes without one.
type PageItems = Vec<(Bytes, Option<StoredRecord>)>;

/// Selects the page from the heads and charges for the values that it will load. Also returns the first key that is not
/// counted yet.
fn select(
    scan: &mut RangeScan<'_>,
    (list, limit): (&List, usize),
    listed: &mut Listed,
    budget: &mut Budget,
) -> Result<(PageItems, Option<Bytes>), Interrupted> {
    let bytes_max = match list.bytes_max as usize {
        0 => PAGE_BYTES_MAX,
        requested => requested.min(PAGE_BYTES_MAX),
    };
    let (mut page, mut bytes) = (PageItems::new(), 0);
    while let Some((key, stored)) = scan.next_record()? {
        budget.spend(key.len() + stored.record.value.len())?;
        listed.more = page.len() >= limit || (bytes >= bytes_max && !page.is_empty());
        if listed.more && list.count && !list.hash {
            return Ok((page, Some(key)));
        }
        listed.count += 1;
        if list.hash {
            listed.hash = listed.hash.wrapping_add(stored.hash(&key) as u64);
        }
        if list.count_only {
            listed.bytes += (key.len() + stored.value_bytes()) as u64;
        } else if listed.more {
            if !list.count {
                break;
            }
        } else if let Some(folded) = fold(&key, list) {
            scan.skip_past(&folded);
            bytes += folded.len();
            page.push((folded, None));
        } else if list
            .filter
            .is_none_or(|f| record_passes(&f, &stored.record))
        {
            let value_bytes = if list.keys_only {
                0
            } else {
                stored.value_bytes()
            };
            if stored.is_separate() {
                budget.spend(value_bytes)?;
            }
            bytes += (key.len() + value_bytes).max(znode::metadata_charge(&stored.record));
            page.push((key, Some(stored)));
        }
    }
    Ok((page, None))
}

/// Returns the common prefix that represents a key, up to and including the delimiter.
fn fold(key: &Bytes, list: &List) -> Option<Bytes> {
    if list.delimiter.is_empty() {
        return None;
    }
    let from = (list.prefix_length as usize).min(key.len());
    let at = key[from..]
        .windows(list.delimiter.len())
        .position(|window| window == &list.delimiter[..])?;
    Some(key.slice(..from + at + list.delimiter.len()))
}

#[cfg(test)]
#[path = "list_tests.rs"]
mod tests;
