//! Results that many sessions read, which the node keeps until the tree watch reports a change.
//!
//! A slot enters the cache before its read begins, and that read reflects all dispatched events. Any later event of the
//! znode removes the slot. A slot that a request finds therefore holds at least up to the position of the tree watch.

use std::collections::HashMap;
use std::sync::Arc;

use bytes::Bytes;
use caucus_api::shard::ZnodeAcl;
use caucus_api::znode;
use caucus_router::watch::Event;
use caucus_zookeeper_wire::Stat;
use tokio::sync::OnceCell;

/// The size above which a cache is emptied.
const BYTES_MAX: usize = 16 << 20;
/// The size that an entry counts in addition to its path, its ACL and its names.
const ENTRY_BYTES: usize = 384;

/// A znode without its data, which holds at every revision from `shown` to `at`.
#[derive(Clone, Default)]
pub(crate) struct ZnodeSummary {
    /// `None` if the znode does not exist.
    pub(crate) stat: Option<Stat>,
    pub(crate) acl: Vec<ZnodeAcl>,
    /// For a listing, the encoded names of the children.
    pub(crate) names: Bytes,
    /// For a listing, the cost of its pages.
    pub(crate) scanned_bytes: u64,
    pub(crate) at: u64,
    pub(crate) shown: u64,
}

impl ZnodeSummary {
    /// Returns the size of the variable parts.
    pub(crate) fn bytes(&self) -> usize {
        let ids: usize = self
            .acl
            .iter()
            .map(|it| it.scheme.len() + it.id.len())
            .sum();
        size_of_val(&self.acl[..]) + ids + self.names.len()
    }
}

/// The first request fills a slot while the others wait. If that request fails or leaves, the next one reads.
pub(crate) type SummarySlot = Arc<OnceCell<ZnodeSummary>>;

#[derive(Default)]
struct CachedZnode {
    slot: Option<SummarySlot>,
    bytes: usize,
}

/// The summaries of the tracked paths.
#[derive(Default)]
pub(crate) struct SummaryCache {
    entries: HashMap<Box<[u8]>, CachedZnode>,
    bytes: usize,
}

impl SummaryCache {
    /// Tracks a path whose summary has this size.
    pub(super) fn track(&mut self, path: &str, summary_bytes: usize) {
        let entry = self.entries.entry(path.as_bytes().into()).or_default();
        self.bytes -= entry.bytes;
        entry.bytes = ENTRY_BYTES + path.len() + summary_bytes;
        self.bytes += entry.bytes;
        if self.bytes > BYTES_MAX {
            *self = SummaryCache::default();
        }
    }

    pub(crate) fn untrack(&mut self, path: &str) {
        if let Some(entry) = self.entries.remove(path.as_bytes()) {
            self.bytes -= entry.bytes;
        }
    }

    pub(crate) fn is_tracked(&self, path: &str) -> bool {
        self.entries.contains_key(path.as_bytes())
    }

    /// Returns the slot of a path, and whether it is new. The slot of an untracked path is not shared.
    pub(crate) fn slot(&mut self, path: &str) -> (SummarySlot, bool) {
        let Some(entry) = self.entries.get_mut(path.as_bytes()) else {
            return (SummarySlot::default(), true);
        };
        let is_new = entry.slot.is_none();
        (entry.slot.get_or_insert_default().clone(), is_new)
    }

    /// Returns the slot of a path, which is tracked from now on.
    pub(super) fn tracked_slot(&mut self, path: &str) -> SummarySlot {
        if !self.is_tracked(path) {
            self.track(path, 0);
        }
        self.slot(path).0
    }

    pub(super) fn get(&self, path: &str) -> Option<&ZnodeSummary> {
        self.entries.get(path.as_bytes())?.slot.as_ref()?.get()
    }

    fn invalidate(&mut self, path: &[u8]) {
        if let Some(entry) = self.entries.get_mut(path) {
            entry.slot = None;
        }
    }
}

/// The caches of a node.
#[derive(Default)]
pub(crate) struct ZnodeCaches {
    /// The znodes of restored watches.
    pub(super) stats: SummaryCache,
    /// The znodes with many children.
    pub(crate) listings: SummaryCache,
}

impl ZnodeCaches {
    /// Removes the slots that changed records outdate. ZooKeeper's events would omit the change of an ACL.
    pub(super) fn invalidate(&mut self, root: &[u8], events: &[Arc<Event>]) {
        if self.stats.entries.is_empty() && self.listings.entries.is_empty() {
            return;
        }
        for event in events {
            let Some(path) = znode::path(root, &event.key) else {
                continue;
            };
            self.stats.invalidate(&path);
            self.listings.invalidate(&path);
            // An import adds and removes children without a change of their parent's records.
            if event.record.is_none() || event.previous.is_none() {
                self.listings.invalidate(znode::parent(&path));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::Record;

    use super::*;

    #[test]
    fn a_change_outdates_the_reads_that_began_before_it() {
        for (key, before, after, expected) in [
            ("a", true, true, [false, false]),
            ("a/", true, true, [false, false]),
            ("a/child", false, true, [true, false]),
            ("a/child", true, false, [true, false]),
            ("a/child", true, true, [true, true]),
            ("b", false, true, [true, true]),
        ] {
            let mut caches = ZnodeCaches::default();
            let slots = [
                caches.stats.tracked_slot("/a"),
                caches.listings.tracked_slot("/a"),
            ];
            let event = Arc::new(Event {
                revision: 7,
                key: format!("/@zk/t/{key}").into(),
                record: after.then(Record::default),
                previous: before.then(Record::default),
                event_order: 0,
            });
            caches.invalidate(b"/@zk/t/", &[event]);
            for slot in slots {
                assert!(slot.set(ZnodeSummary::default()).is_ok());
            }
            let kept = [caches.stats, caches.listings].map(|it| it.get("/a").is_some());
            assert_eq!(kept, expected, "{key}");
        }
    }

    #[test]
    fn a_cache_is_emptied_at_its_limit() {
        let mut cache = SummaryCache::default();
        for _ in 0..3 {
            cache.track("/a", BYTES_MAX / 2);
            assert!(cache.is_tracked("/a"));
        }
        cache.track("/b", BYTES_MAX / 2);
        assert_eq!((cache.entries.len(), cache.bytes), (0, 0));
    }
}
