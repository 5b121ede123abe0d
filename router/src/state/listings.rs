//! Listings and their pages, which the router shares between identical requests.

use std::hash::{Hash, Hasher};

use bytes::Bytes;
use caucus_api::shard::{Filter, Item, ReadMode, Record};
use caucus_ring::{GroupId, Revision};

use super::{HistoryPin, ReadCoalescer};
use crate::{Error, ReadAhead};

/// The parameters of a listing.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Listing {
    /// The first key.
    pub start: Bytes,
    /// The exclusive end of the range. Empty means unbounded.
    pub end: Bytes,
    /// The maximum number of items in the page, including folded prefixes.
    pub limit: usize,
    /// Whether to omit values.
    pub keys_only: bool,
    /// Keys that contain this delimiter after the first `prefix_length` bytes are folded into a common prefix. Empty
    /// disables folding.
    pub delimiter: Bytes,
    /// The length of the prefix of `start` that all keys share.
    pub prefix_length: usize,
    /// The revision at which all groups are read as one snapshot. `None` reads the current state of each group.
    pub revision: Option<Revision>,
    /// Bounds that a record must satisfy, regardless of its key.
    pub filter: Option<Filter>,
    /// Whether to count all keys from `start`, including those beyond the page or outside the filter.
    pub count: bool,
    /// Whether to return only the count.
    pub count_only: bool,
    /// Whether to also return the hash of all records in the range.
    pub hash: bool,
    /// An extra key to read atomically with the range, which must lie in the same single vnode. Empty means none.
    pub beside: Bytes,
    /// Whether any replica that has caught up to `revision` may respond, without a quorum.
    pub prefers_local: bool,
    /// The replica that serves a listing of one group's current state.
    pub mode: ReadMode,
    /// A buffer for paginating at a fixed revision, without a delimiter, hash or extra key.
    pub read_ahead: Option<ReadAhead>,
    /// Whether the page may end early, because the caller combines the pages of one revision.
    pub may_shorten: bool,
    /// Whether `revision` may be below the history floor. Only backups and an administrator's undo may set it.
    pub below_floor: bool,
    /// Keeps `revision` readable despite later compactions.
    pub pin: Option<HistoryPin>,
    /// Restricts the listing to the keys of one group. The caller must handle moves between its pages.
    pub only_group: Option<GroupId>,
}

impl Listing {
    /// Makes the listing read at a pinned revision.
    pub fn read_at(&mut self, pin: HistoryPin) {
        (self.revision, self.pin) = (Some(pin.revision()), Some(pin));
    }
}

/// A page of a listing.
#[derive(Debug, Clone, PartialEq)]
pub struct Page {
    /// The items in ascending order. Folded prefixes have no record.
    pub items: Vec<Item>,
    /// The start of the next page, or `None` on the last page.
    pub next: Option<Bytes>,
    /// The page reflects all changes up to this revision.
    pub revision: Revision,
    /// The number of keys in the range, if requested.
    pub count: u64,
    /// The total size in bytes of the keys and values in the range, for a count-only listing.
    pub bytes: u64,
    /// The bytes of metadata that count toward quotas, for a count-only listing without a hash.
    pub metadata_bytes: u64,
    /// The sum of the hashes of all records in the range, if requested.
    pub hash: u64,
    /// The highest compacted revision among the groups that were read.
    pub compacted: Revision,
    /// The record of the extra key that was read with the range.
    pub beside: Option<Box<Record>>,
    /// The [cost](caucus_api::scan_cost) of the groups' reads, including the keys that they only counted or filtered.
    pub scanned_bytes: u64,
}

/// The result of a listing, with the minimum revision that its caller required.
pub(crate) type PageResult = (Revision, Result<Page, Error>);

/// The listings in flight.
#[derive(Default)]
pub(crate) struct SharedListings(pub(crate) ReadCoalescer<ListingKey, PageResult>);

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct ListingKey {
    pub(crate) listing: Listing,
    /// A minimum revision that may not exist yet. The wait for it must not delay or fail other callers.
    pub(crate) unseen: Option<Revision>,
}

impl Hash for ListingKey {
    fn hash<H: Hasher>(&self, state: &mut H) {
        let Listing {
            start,
            end,
            limit,
            revision,
            filter,
            ..
        } = &self.listing;
        (start, end, limit, revision, filter, self.unseen).hash(state);
    }
}
