//! The change feed: a group's changes in revision order, up to its resolved revision (also known as a *closed
//! timestamp*).
//!
//! ```text
//!  apply, in log order ─▶ held ──(resolved)──▶ ring, by revision ─▶ watchers
//!                                                     └ older changes: the change index
//! ```
//!
//! A prepared transaction commits later, at a revision that may be lower than revisions applied in the meantime.
//! Changes above the *resolved revision* are therefore held back. That revision is the highest applied revision, or its
//! value when the oldest undecided Prepare was applied (shard/protocols/watches.md). It follows from the log alone, so any replica
//! may report it, even a deposed leader. The leader can advance the position further with a confirmation round
//! (`watch/resolve.rs`).
//!
//! Only watchers need the large values of a change, so a replica without watchers neither reads nor copies them. A
//! follower also keeps no ring. A watcher that arrives later and wants such a change finds it through the change index.

use std::collections::VecDeque;
use std::sync::Arc;

use bytes::Bytes;
use caucus_planted as planted;
use caucus_ring::Vnode;
use caucus_sync::invariant;

use crate::values::is_head;

/// One change of a key. While the feed has no watchers, a head stands for each record with a separately stored value.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct FeedChange {
    /// The revision of the change.
    pub revision: u64,
    /// The changed key.
    pub key: Bytes,
    /// The vnode of the key.
    pub vnode: Vnode,
    /// The encoded new record; `None` if the key was deleted.
    pub record: Option<Bytes>,
    /// The encoded previous record; `None` if there was none.
    pub previous: Option<Bytes>,
    /// The rank of the change among those of its revision. Changes of equal rank are ordered by key.
    pub event_order: u32,
}

impl FeedChange {
    /// Returns the approximate memory usage.
    pub fn size(&self) -> usize {
        let size = |bytes: &Option<Bytes>| bytes.as_ref().map_or(0, Bytes::len);
        128 + self.key.len() + size(&self.record) + size(&self.previous)
    }

    fn lacks_values(&self) -> bool {
        let mut records = self.record.iter().chain(&self.previous);
        records.any(|record| is_head(record))
    }
}

/// The capacity of the ring, in bytes.
const RING_BYTES_MAX: usize = 1 << 20;
/// The maximum bytes of changes that wait for the resolved revision.
const HELD_BYTES_MAX: usize = 4 << 20;
/// The capacity for held changes that a feed retains between rounds.
const HELD_CAPACITY: usize = 128;

/// The change feed of one replica.
#[derive(Debug, Default)]
pub(crate) struct Feed {
    ring: VecDeque<Arc<FeedChange>>,
    ring_bytes: usize,
    /// The ring holds all changes above this revision, up to the position.
    from: u64,
    /// The changes above the position, in log order. They are inline, because each round visits all of them.
    held: Vec<FeedChange>,
    held_bytes: usize,
    /// Changes up to this revision were dropped. The ring is unusable until the position has passed it.
    lost: Option<u64>,
    /// The revision at or below which no change follows.
    position: u64,
    /// Whether released changes are dropped, because no watcher is expected.
    pub(crate) skips_ring: bool,
}

/// The result of a query for the changes after a revision.
#[derive(Debug, PartialEq, Eq)]
pub enum Since {
    /// All changes, up to a position.
    Changes(Vec<Arc<FeedChange>>, u64),
    /// Some changes are no longer in memory and must be read from the index.
    Older,
}

impl Feed {
    /// Returns the revision at or below which no change follows.
    pub(crate) fn position(&self) -> u64 {
        self.position
    }

    /// Whether applied changes are waiting for the position.
    pub(crate) fn is_holding(&self) -> bool {
        !self.held.is_empty() || self.lost.is_some()
    }

    /// Resets the feed after the state was reloaded with everything up to `highest` applied. Changes between the
    /// resolved revision and `highest` were applied earlier and never pass through the feed.
    pub(crate) fn begin(&mut self, resolved: u64, highest: u64) {
        let position = self.position.max(resolved);
        *self = Feed {
            from: position,
            position,
            lost: Some(highest).filter(|highest| *highest > position),
            skips_ring: self.skips_ring,
            ..Feed::default()
        };
    }

    /// Adds the changes of an apply round.
    pub(crate) fn push(&mut self, changes: impl Iterator<Item = FeedChange>, resolved: u64) {
        for change in changes {
            // Unit tests apply logs that no leader would produce.
            invariant!(
                cfg!(test) || change.revision > self.position || planted::any(),
                "no change may arrive at or below the resolved revision (shard/protocols/watches.md)"
            );
            self.held_bytes += change.size();
            self.held.push(change);
        }
        if self.held_bytes > HELD_BYTES_MAX {
            self.lose();
        }
        self.advance(resolved);
    }

    /// Returns the changes above a revision, up to the position. Each change that the caller `wants` has its values.
    pub(crate) fn since(&self, after: u64, wants: &dyn Fn(&FeedChange) -> bool) -> Since {
        if after >= self.position {
            return Since::Changes(Vec::new(), self.position);
        }
        if self.lost.is_some() || after < self.from {
            return Since::Older;
        }
        let last = self.ring.back().map_or(0, |last| last.revision);
        invariant!(
            last <= self.position,
            "the feed must hold back changes above the resolved revision (shard/protocols/watches.md)"
        );
        let first = self.ring.partition_point(|change| change.revision <= after);
        let changes = self.ring.range(first..);
        match changes.clone().any(|it| it.lacks_values() && wants(it)) {
            true => Since::Older,
            false => Since::Changes(changes.cloned().collect(), self.position),
        }
    }

    fn lose(&mut self) {
        let highest = self.held.iter().map(|change| change.revision).max();
        self.lost = self.lost.max(highest);
        self.held.clear();
        self.held_bytes = 0;
        self.ring.clear();
        self.ring_bytes = 0;
    }

    /// Advances the position and releases the held changes that it covers.
    pub(crate) fn advance(&mut self, to: u64) {
        if to <= self.position {
            return;
        }
        self.position = to;
        let is_complete = self.lost.is_none() && !self.skips_ring;
        let released = self.held.extract_if(.., |change| change.revision <= to);
        let released = released.inspect(|change| self.held_bytes -= change.size());
        let mut kept = Vec::from_iter(released.filter(|_| is_complete).map(Arc::new));
        self.held.shrink_to(HELD_CAPACITY.max(4 * self.held.len()));
        if is_complete {
            // The changes are usually sorted already.
            kept.sort_by_key(|change| change.revision);
            for change in kept {
                self.ring_bytes += change.size();
                self.ring.push_back(change);
            }
            self.trim();
        } else {
            (self.ring, self.ring_bytes, self.from) = (VecDeque::new(), 0, to);
            self.lost = self.lost.filter(|lost| *lost > to);
        }
    }

    /// Evicts the oldest changes, in whole revisions.
    fn trim(&mut self) {
        while self.ring_bytes > RING_BYTES_MAX
            && let Some(oldest) = self.ring.pop_front()
        {
            self.ring_bytes -= oldest.size();
            self.from = oldest.revision;
        }
        while let Some(oldest) = self.ring.front()
            && oldest.revision <= self.from
            && let Some(oldest) = self.ring.pop_front()
        {
            self.ring_bytes -= oldest.size();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn change(revision: u64, size: usize) -> FeedChange {
        FeedChange {
            revision,
            key: Bytes::from_static(b"k"),
            vnode: Vnode(0),
            record: Some(vec![7; size].into()),
            previous: None,
            event_order: 0,
        }
    }

    fn push(feed: &mut Feed, revisions: &[u64], resolved: u64) {
        feed.push(
            revisions.iter().map(|revision| change(*revision, 1)),
            resolved,
        );
    }

    fn since(feed: &Feed, after: u64) -> Option<(Vec<u64>, u64)> {
        match feed.since(after, &|_| true) {
            Since::Changes(changes, position) => {
                Some((changes.iter().map(|c| c.revision).collect(), position))
            }
            Since::Older => None,
        }
    }

    #[test]
    fn changes_are_released_in_revision_order() {
        let mut feed = Feed::default();
        feed.begin(10, 10);
        // A transaction was prepared at 12, so later changes are held.
        push(&mut feed, &[11], 11);
        push(&mut feed, &[15, 16], 11);
        assert_eq!(since(&feed, 10), Some((vec![11], 11)));
        // The transaction commits at 14.
        push(&mut feed, &[14, 14], 16);
        assert_eq!(since(&feed, 10), Some((vec![11, 14, 14, 15, 16], 16)));
        assert_eq!(since(&feed, 14), Some((vec![15, 16], 16)));
        assert_eq!(since(&feed, 16), Some((vec![], 16)));
        assert_eq!(since(&feed, 20), Some((vec![], 16)));
        assert_eq!(since(&feed, 9), None, "memory begins at 10");
    }

    #[test]
    fn resolving_raises_the_position_and_nothing_lowers_it() {
        let mut feed = Feed::default();
        feed.begin(10, 10);
        feed.advance(20);
        assert_eq!(feed.position(), 20);
        push(&mut feed, &[21, 22], 22);
        feed.advance(15);
        assert_eq!(since(&feed, 10), Some((vec![21, 22], 22)));
        feed.begin(5, 5);
        assert_eq!(feed.position(), 22);
        assert_eq!(since(&feed, 21), None);
    }

    #[test]
    fn ring_evicts_the_oldest_changes_and_reports_the_gap() {
        let mut feed = Feed::default();
        feed.begin(0, 0);
        let size = RING_BYTES_MAX / 4;
        for revision in 1..=8 {
            feed.push(
                [change(revision, size), change(revision, 1)].into_iter(),
                revision,
            );
        }
        assert_eq!(since(&feed, 4), None);
        assert_eq!(since(&feed, 5), Some((vec![6, 6, 7, 7, 8, 8], 8)));
        assert!(feed.ring_bytes <= RING_BYTES_MAX);
    }

    #[test]
    fn a_follower_leaves_released_changes_to_the_index_and_keeps_held_ones() {
        let mut feed = Feed::default();
        push(&mut feed, &[1], 1);
        feed.skips_ring = true;
        push(&mut feed, &[2, 5], 2);
        assert_eq!((feed.ring.capacity(), feed.ring_bytes), (0, 0));
        assert!(feed.is_holding());
        feed.skips_ring = false;
        push(&mut feed, &[4], 5);
        assert_eq!(since(&feed, 1), None);
        assert_eq!(since(&feed, 2), Some((vec![4, 5], 5)));
        assert_eq!(feed.held_bytes, 0);
    }

    #[test]
    fn changes_from_before_the_start_are_left_to_the_index() {
        let mut feed = Feed::default();
        // Before the restart, a transaction was prepared at 5 and revision 8 was applied.
        feed.begin(5, 8);
        push(&mut feed, &[9], 5);
        // The transaction commits at 7.
        push(&mut feed, &[7], 9);
        assert_eq!(since(&feed, 5), None, "revision 8 is not in the feed");
        assert_eq!(since(&feed, 9), Some((vec![], 9)));
        push(&mut feed, &[10], 10);
        assert_eq!(since(&feed, 9), Some((vec![10], 10)));
    }

    #[test]
    fn held_changes_over_the_limit_are_left_to_the_index() {
        let mut feed = Feed::default();
        feed.begin(0, 0);
        for revision in 5..=10 {
            feed.push([change(revision, HELD_BYTES_MAX / 4)].into_iter(), 0);
        }
        assert_eq!(feed.lost, Some(8));
        feed.push([change(3, 1)].into_iter(), 6);
        assert_eq!(since(&feed, 4), None);
        push(&mut feed, &[11], 11);
        assert_eq!(
            since(&feed, 10),
            None,
            "changes released with the dropped ones are also unavailable"
        );
        push(&mut feed, &[12], 12);
        assert_eq!(since(&feed, 11), Some((vec![12], 12)));
    }
}
