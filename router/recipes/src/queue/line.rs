//! The in-memory state of a queue. This module does no I/O.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use bytes::Bytes;
use caucus_api::shard::{Item, Record};
use caucus_ring::Revision;

use super::HoldMode;

/// A queue's entries, ordered by create revision.
#[derive(Debug)]
pub(crate) struct QueueOrder {
    share: fn(&Record) -> HoldMode,
    entries: BTreeMap<u64, OrderedEntry>,
    /// The create revision of each key.
    created: HashMap<Bytes, u64>,
    /// The mode and the create revision of each entry.
    modes: BTreeSet<(HoldMode, u64)>,
}

#[derive(Debug)]
struct OrderedEntry {
    key: Bytes,
    mode: HoldMode,
    modified: u64,
}

/// The position of an entry at one revision.
#[derive(Debug)]
pub(super) struct EntryPosition {
    pub(super) revision: Revision,
    pub(super) mode: HoldMode,
    /// The entry's mod revision.
    pub(super) modified: u64,
    /// The number of earlier keys.
    pub(super) ahead: usize,
    /// The keys and create revisions of its [blockers](QueueOrder::blockers).
    pub(super) blockers: Vec<(Bytes, u64)>,
    /// The highest create revision in the queue.
    pub(super) newest: u64,
    /// While no key is added, a blocked entry stays blocked if the queue has at least this number of keys.
    pub(super) blocking_keys_min: usize,
}

/// The end of the queue at which a search starts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum SearchFrom {
    Front,
    Back,
}

impl SearchFrom {
    pub(super) fn opposite(self) -> SearchFrom {
        match self {
            SearchFrom::Front => SearchFrom::Back,
            SearchFrom::Back => SearchFrom::Front,
        }
    }
}

impl QueueOrder {
    /// Creates an empty queue.
    pub(crate) fn new(share: fn(&Record) -> HoldMode) -> QueueOrder {
        QueueOrder {
            share,
            entries: BTreeMap::new(),
            created: HashMap::new(),
            modes: BTreeSet::new(),
        }
    }

    /// Creates a queue with these entries.
    pub(crate) fn of(share: fn(&Record) -> HoldMode, items: &[Item]) -> QueueOrder {
        let mut line = QueueOrder::new(share);
        for item in items {
            line.set(&item.key, item.record.as_ref());
        }
        line
    }

    /// Applies a change to a key, and returns the create revision of the entry that it removed, if any.
    pub(super) fn set(&mut self, key: &Bytes, record: Option<&Record>) -> Option<u64> {
        let now = record.map(|record| record.create_revision);
        // Copy, because the slice would pin a page of the listing.
        let key = Bytes::copy_from_slice(key);
        let before = match now {
            Some(created) => self.created.insert(key.clone(), created),
            None => self.created.remove(&key),
        };
        let gone = before.filter(|before| Some(*before) != now);
        if let Some(gone) = gone
            && let Some(entry) = self.entries.remove(&gone)
        {
            self.modes.remove(&(entry.mode, gone));
        }
        if let (Some(created), Some(record)) = (now, record) {
            let mode = (self.share)(record);
            let entry = OrderedEntry {
                key,
                mode,
                modified: record.mod_revision,
            };
            if let Some(replaced) = self.entries.insert(created, entry) {
                self.modes.remove(&(replaced.mode, created));
            }
            self.modes.insert((mode, created));
        }
        gone
    }

    /// Whether the queue contains the entry.
    pub(crate) fn has(&self, created: u64) -> bool {
        self.entries.contains_key(&created)
    }

    /// Returns the create revision of a key, or `None` if the queue does not contain it.
    pub(super) fn create_revision(&self, key: &Bytes) -> Option<u64> {
        self.created.get(key).copied()
    }

    /// Returns the holders in order: the longest prefix of the queue whose entries can hold concurrently.
    pub(crate) fn holders(&self) -> impl Iterator<Item = u64> + '_ {
        let mut before = 0_u32;
        // Use the lowest permit count so far, so that a later entry cannot raise the limit.
        let mut places = u32::MAX;
        let first = self.entries.values().next().map(|entry| entry.mode);
        let holders = self.entries.iter().take_while(move |(_, entry)| {
            let share = &entry.mode;
            if let HoldMode::Permit { of } = share {
                places = places.min(*of);
            }
            let fits = match (first, share) {
                // The first entry always holds.
                _ if before == 0 => true,
                (Some(HoldMode::Shared), HoldMode::Shared) => true,
                (Some(HoldMode::Permit { .. }), HoldMode::Permit { .. }) => before < places,
                (_, _) => false,
            };
            before += 1;
            fits
        });
        holders.map(|(created, _)| *created)
    }

    /// Whether the entry is a holder.
    pub(crate) fn holds(&self, created: u64) -> bool {
        let mut holders = self.holders();
        // Holders are in ascending order.
        holders.find(|holder| *holder >= created) == Some(created)
    }

    /// Returns the distinct modes of the earlier entries, oldest first. Each mode costs one lookup.
    pub(super) fn modes_ahead(&self, created: u64) -> Vec<HoldMode> {
        let (mut ahead, mut next) = (BTreeMap::new(), self.modes.first());
        while let Some(&(mode, oldest)) = next {
            if oldest < created {
                ahead.insert(oldest, mode);
            }
            next = self.modes.range((mode, u64::MAX)..).next();
        }
        ahead.into_values().collect()
    }

    /// Returns the lowest create revision of a key.
    pub(super) fn oldest(&self) -> Option<u64> {
        // Keys that one transaction created share an entry.
        match self.entries.len() == self.created.len() {
            true => self.entries.keys().next().copied(),
            false => self.created.values().min().copied(),
        }
    }

    /// Returns the number of keys.
    pub(super) fn key_count(&self) -> usize {
        self.created.len()
    }

    /// Returns the position of an entry, or `None` if the queue does not contain it. `revision` is that of the queue.
    pub(super) fn position(
        &self,
        created: u64,
        from: SearchFrom,
        revision: Revision,
    ) -> Option<EntryPosition> {
        let entry = self.entries.get(&created)?;
        let blockers = self.blockers(created, entry.mode, from).into_iter();
        Some(EntryPosition {
            revision,
            mode: entry.mode,
            modified: entry.modified,
            ahead: self.created.values().filter(|it| **it < created).count(),
            blockers: blockers
                .map(|it| (self.entries[&it].key.clone(), it))
                .collect(),
            newest: *self.entries.keys().next_back()?,
            blocking_keys_min: self.blocking_keys_min(created, entry.mode),
        })
    }

    /// Every key that leaves may be an earlier entry, and as many of those as the entry has permits must remain.
    fn blocking_keys_min(&self, created: u64, mode: HoldMode) -> usize {
        let HoldMode::Permit { of } = mode else {
            return self.key_count();
        };
        let earlier = self.entries.range(..created).count();
        self.key_count() - earlier.saturating_sub(of as usize)
    }

    /// Returns a few earlier entries that keep an entry from holding while they all exist. The result is empty if the
    /// entry is a holder, or would be one.
    pub(super) fn blockers(&self, created: u64, mode: HoldMode, from: SearchFrom) -> Vec<u64> {
        let mut earlier = self.entries.range(..created);
        let (mut permits, mut places) = (Vec::new(), u32::MAX);
        loop {
            let next = match from {
                SearchFrom::Front => earlier.next(),
                SearchFrom::Back => earlier.next_back(),
            };
            let Some((other, entry)) = next else {
                return Vec::new();
            };
            match (mode, entry.mode) {
                (HoldMode::Shared, HoldMode::Shared) => {}
                (HoldMode::Permit { of: own }, HoldMode::Permit { of }) => {
                    places = places.min(own).min(of);
                    permits.push(*other);
                    if permits.len() >= places as usize {
                        return permits;
                    }
                }
                (_, _) => return vec![*other],
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes `w` as exclusive, `r` as shared, and a digit as a semaphore's number of permits.
    fn share(record: &Record) -> HoldMode {
        match record.value[0] {
            b'w' => HoldMode::Exclusive,
            b'r' => HoldMode::Shared,
            digit => HoldMode::Permit {
                of: u32::from(digit - b'0'),
            },
        }
    }

    fn record(created: u64, value: u8) -> Record {
        Record {
            create_revision: created,
            value: vec![value].into(),
            ..Record::default()
        }
    }

    fn line(text: &str) -> QueueOrder {
        let mut line = QueueOrder::new(share);
        for (at, letter) in text.bytes().enumerate() {
            let key = Bytes::from(format!("k{at}"));
            line.set(&key, Some(&record(at as u64 + 1, letter)));
        }
        line
    }

    #[test]
    fn the_longest_compatible_prefix_holds() {
        for (text, holders) in [
            ("", 0),
            ("w", 1),
            ("www", 1),
            ("rrr", 3),
            ("rrwr", 2),
            ("wrr", 1),
            ("2222", 2),
            ("3232", 2),
            ("3w33", 1),
            ("1", 1),
            ("0", 1),
        ] {
            let line = line(text);
            assert_eq!(line.holders().count(), holders, "{text}");
            for at in 1..=text.len() as u64 {
                assert_eq!(line.holds(at), at <= holders as u64, "{text} {at}");
            }
        }
    }

    /// Covers all queues of five entries.
    #[test]
    fn blockers_alone_keep_an_entry_from_holding() {
        let letters = b"wr123";
        for number in 0..5_usize.pow(5) {
            let letter = |at| char::from(letters[number / 5_usize.pow(at) % 5]);
            let text: String = (0..5).map(letter).collect();
            for from in [SearchFrom::Front, SearchFrom::Back] {
                let mut line = line(&text);
                let blockers = line.blockers(5, line.entries[&5].mode, from);
                assert_eq!(blockers.is_empty(), line.holds(5), "{text} {from:?}");
                for other in (1..5).filter(|other| !blockers.contains(other)) {
                    line.set(&Bytes::from(format!("k{}", other - 1)), None);
                }
                assert_eq!(blockers.is_empty(), line.holds(5), "{text} {from:?}");
            }
        }
    }

    #[test]
    fn only_the_waiters_ahead_can_leave_without_freeing_a_permit() {
        let line = line("22222");
        let keys_min = |created| line.blocking_keys_min(created, HoldMode::Permit { of: 2 });
        assert_eq!([3, 4, 5].map(keys_min), [5, 4, 3]);
        assert_eq!(line.blocking_keys_min(5, HoldMode::Exclusive), 5);
    }

    #[test]
    fn removing_an_entry_promotes_the_next() {
        let mut line = line("wrrw");
        assert_eq!(line.set(&Bytes::from("k0"), None), Some(1));
        assert_eq!(line.holders().collect::<Vec<_>>(), [2, 3]);
        assert_eq!(line.set(&Bytes::from("k1"), None), Some(2));
        // A deleted and recreated key is a new entry at the end.
        assert_eq!(
            line.set(&Bytes::from("k2"), Some(&record(9, b'r'))),
            Some(3)
        );
        assert_eq!(line.holders().collect::<Vec<_>>(), [4]);
        assert!(!line.has(3) && line.has(9));
        // An overwritten key is the same entry.
        assert_eq!(line.set(&Bytes::from("k2"), Some(&record(9, b'w'))), None);
        assert_eq!(line.set(&Bytes::from("unknown"), None), None);
        assert_eq!(line.set(&Bytes::from("k3"), None), Some(4));
        assert!(line.holds(9));
    }

    #[test]
    fn the_modes_ahead_follow_removals_and_overwrites() {
        let (mut line, two) = (line("2r2w3"), HoldMode::Permit { of: 2 });
        assert!(line.modes_ahead(1).is_empty());
        assert_eq!(line.modes_ahead(4), [two, HoldMode::Shared]);
        line.set(&Bytes::from("k0"), None);
        line.set(&Bytes::from("k1"), Some(&record(2, b'w')));
        assert_eq!(line.modes_ahead(5), [HoldMode::Exclusive, two]);
    }

    #[test]
    fn the_oldest_key_survives_the_removal_of_a_key_with_its_revision() {
        let mut line = line("ww");
        line.set(&Bytes::from("twin"), Some(&record(1, b'w')));
        for (removed, oldest) in [("k0", Some(1)), ("twin", Some(2)), ("k1", None)] {
            line.set(&Bytes::from(removed), None);
            assert_eq!(line.oldest(), oldest, "{removed}");
        }
    }

    #[test]
    fn a_queued_key_does_not_pin_its_page() {
        let (page, mut line) = (Bytes::from(vec![b'k'; 100]), QueueOrder::new(share));
        line.set(&page.slice(..2), Some(&record(1, b'w')));
        assert!(page.is_unique() && line.has(1));
    }
}
