//! Finds the watches of a follower whose events would differ from those of its source (router/protocols/follower-mode.md).

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_accounts::{EventGap, Following};

/// The keys of a watch, as in its specification, and its first revision.
pub(crate) struct WatchedHistory {
    pub(crate) start: Bytes,
    pub(crate) end: Option<Bytes>,
    pub(crate) from: u64,
}

impl WatchedHistory {
    fn overlaps(&self, gap: &EventGap) -> bool {
        let reaches_gap = match &self.end {
            Some(end) => end.is_empty() || gap.start < *end,
            None => gap.start <= self.start,
        };
        self.from <= gap.revision && reaches_gap && (gap.end.is_empty() || self.start < gap.end)
    }

    /// Returns the first revision after the gaps that affect the watch, if there are any.
    fn restart(&self, gaps: &[EventGap]) -> Option<u64> {
        let affecting = gaps.iter().filter(|gap| self.overlaps(gap));
        affecting.map(|gap| gap.revision.saturating_add(1)).max()
    }
}

/// The watches of one stream that have a gap, or may get one.
#[derive(Default)]
pub(crate) struct GapTracker {
    /// The serial number of the last examined record.
    serial: u64,
    exposed: BTreeMap<u64, WatchedHistory>,
    /// The watches that must end, each with the revision from which a new one can start.
    pub(crate) broken: BTreeMap<u64, u64>,
}

impl GapTracker {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.exposed.is_empty() && self.broken.is_empty()
    }

    pub(crate) fn add(&mut self, watch: u64, history: WatchedHistory, record: &Following) {
        if let Some(revision) = history.restart(&record.facts().gaps) {
            self.broken.insert(watch, revision);
        } else if record.is_active {
            self.exposed.insert(watch, history);
        }
    }

    pub(crate) fn remove(&mut self, watch: u64) {
        self.exposed.remove(&watch);
        self.broken.remove(&watch);
    }

    pub(crate) fn update(&mut self, record: &Following) {
        if std::mem::replace(&mut self.serial, record.serial) == record.serial {
            return;
        }
        let (gaps, broken) = (record.facts().gaps, &mut self.broken);
        self.exposed.retain(|watch, history| {
            broken.extend(history.restart(&gaps).map(|revision| (*watch, revision)));
            record.is_active
        });
    }
}

#[cfg(test)]
mod tests {
    use caucus_accounts::FollowerFacts;
    use prost::Message as _;

    use super::*;

    #[test]
    fn a_gap_ends_the_open_and_the_later_watches_that_cover_it() {
        let mut facts = FollowerFacts::default();
        facts.gaps.push(EventGap {
            start: "k".into(),
            end: "k\0".into(),
            revision: 7,
        });
        let following = Following {
            is_active: true,
            ..Following::default()
        };
        let promoted = Following {
            serial: 1,
            state: facts.encode_to_vec().into(),
            ..Following::default()
        };
        for (start, end, from, expected) in [
            ("k", None, 7, Some(8)),
            ("k", None, 8, None),
            ("j", None, 1, None),
            ("k1", None, 1, None),
            ("a", Some("k"), 1, None),
            ("a", Some("l"), 1, Some(8)),
            ("a", Some(""), 1, Some(8)),
        ] {
            for at_start in [&following, &promoted] {
                let (start, end) = (Bytes::from(start), end.map(Bytes::from));
                let mut tracker = GapTracker::default();
                tracker.add(1, WatchedHistory { start, end, from }, at_start);
                tracker.update(&promoted);
                assert_eq!(tracker.broken.remove(&1), expected);
                assert!(tracker.is_empty());
            }
        }
    }
}
