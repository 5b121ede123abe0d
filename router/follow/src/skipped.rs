//! The keys of a source that exceed this cluster's limits. They block a promotion until they are deleted.

use bytes::Bytes;
use caucus_accounts::EventGap;
use caucus_api::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use caucus_api::range::{prefix_end, successor};
use caucus_api::shard::{Record, SourceChange};
use prost::Message;
use xxhash_rust::xxh3::xxh3_64;

/// The maximum number of skipped keys that are tracked.
const LISTED_MAX: usize = 64;
/// The number of leading bytes that name a skipped key.
const NAME_BYTES: usize = 64;
/// The maximum number of gaps. The oldest ones merge into a gap of all keys.
const GAPS_MAX: usize = 32;
/// The length above which a gap covers all keys with the same start.
const GAP_KEY_BYTES: usize = 256;

/// Adds the newest gap, which replaces an earlier one of the same keys.
pub(crate) fn add_gap(gaps: &mut Vec<EventGap>, mut gap: EventGap) {
    let is_same = |it: &EventGap| it.start == gap.start && it.end == gap.end;
    if let Some(at) = gaps.iter().position(is_same) {
        gap.revision = gap.revision.max(gaps.remove(at).revision);
    }
    gaps.push(gap);
    if gaps.len() > GAPS_MAX {
        let revision = gaps.remove(0).revision.max(gaps[0].revision);
        gaps[0] = EventGap {
            revision,
            ..EventGap::default()
        };
    }
}

fn gap_of(change: &SourceChange) -> EventGap {
    let start = &change.key[..change.key.len().min(GAP_KEY_BYTES)];
    EventGap {
        start: Bytes::copy_from_slice(start),
        end: match start.len() < change.key.len() {
            true => prefix_end(start).unwrap_or_default(),
            false => successor(start),
        },
        revision: change.revision,
    }
}

/// A key that the copy lacks.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SkippedKey {
    /// The hash of the whole key.
    #[prost(fixed64, tag = "1")]
    pub hash: u64,
    /// The start of the key.
    #[prost(bytes = "bytes", tag = "2")]
    pub start: Bytes,
    /// Whether the key itself is too long, and not its value.
    #[prost(bool, tag = "3")]
    pub is_key_too_long: bool,
}

/// All keys that the copy lacks.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct SkippedKeys {
    /// The first of them.
    #[prost(message, repeated, tag = "1")]
    pub listed: Vec<SkippedKey>,
    /// Whether there have been more. Only a new copy clears this flag.
    #[prost(bool, tag = "2")]
    pub has_more: bool,
}

impl SkippedKeys {
    /// Whether the copy lacks no key.
    pub fn is_empty(&self) -> bool {
        self.listed.is_empty() && !self.has_more
    }

    /// Whether the copy may lack a key because of its size.
    pub(crate) fn may_include(&self, key: &[u8]) -> bool {
        let hash = xxh3_64(key);
        self.has_more || self.listed.iter().any(|it| it.hash == hash)
    }

    /// Records a key's new record or its deletion, and returns whether this cluster can store the result.
    pub(crate) fn admit(&mut self, key: &[u8], record: Option<&Record>) -> bool {
        let is_key_too_long = key.len() > KEY_BYTES_MAX;
        // A znode has a higher limit, which `caucus_api::source` checks.
        let is_large =
            |record: &Record| record.value.len() > VALUE_BYTES_MAX && record.znode.is_none();
        let is_skipped = record.is_some_and(|record| is_key_too_long || is_large(record));
        if is_skipped || !self.listed.is_empty() {
            let hash = xxh3_64(key);
            let known = self.listed.iter().position(|listed| listed.hash == hash);
            match (known, is_skipped) {
                (Some(at), false) => _ = self.listed.remove(at),
                (None, true) if self.listed.len() >= LISTED_MAX => self.has_more = true,
                (None, true) => self.listed.push(SkippedKey {
                    hash,
                    start: Bytes::copy_from_slice(&key[..key.len().min(NAME_BYTES)]),
                    is_key_too_long,
                }),
                (Some(_), true) | (None, false) => {}
            }
        }
        !is_skipped && !is_key_too_long
    }

    /// Reduces changes to what this cluster can store, and returns the gaps that this leaves in its events.
    pub(crate) fn reduce(&mut self, changes: &mut Vec<SourceChange>) -> Vec<EventGap> {
        let mut gaps = Vec::new();
        changes.retain_mut(|change| {
            let listed = self.listed.len();
            let is_stored = self.admit(&change.key, change.record.as_ref());
            // The deletion of a skipped key has no event either.
            if !is_stored || change.record.is_none() && self.listed.len() < listed {
                // The key's previous value must not remain in place of an oversized one.
                change.record = None;
                add_gap(&mut gaps, gap_of(change));
            }
            change.key.len() <= KEY_BYTES_MAX
        });
        gaps
    }

    /// Returns the reasons why these keys block a promotion.
    pub(crate) fn blockers(&self) -> Vec<String> {
        let listed = self.listed.iter().map(|key| {
            let excess = match key.is_key_too_long {
                true => "is longer than 4 KiB",
                false => "has a value of more than 1.5 MiB",
            };
            let start = key.start.escape_ascii();
            format!("the key that starts with \"{start}\" {excess}: delete it in the source")
        });
        let more = "further keys have exceeded the limits: delete them in the source, and follow it again with `--discard`";
        listed
            .chain(self.has_more.then(|| more.to_owned()))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(value_bytes: usize) -> Record {
        Record {
            value: vec![0; value_bytes].into(),
            ..Record::default()
        }
    }

    #[test]
    fn an_oversized_key_blocks_until_it_is_deleted_or_shrinks() {
        let (mut skipped, long) = (SkippedKeys::default(), [b'k'; KEY_BYTES_MAX + 1]);
        assert!(skipped.admit(&long[1..], Some(&record(VALUE_BYTES_MAX))));
        assert!(skipped.is_empty());
        for _ in 0..2 {
            assert!(!skipped.admit(&long, Some(&record(1))));
            assert!(!skipped.admit(b"large", Some(&record(VALUE_BYTES_MAX + 1))));
        }
        assert_eq!(skipped.blockers().len(), 2);
        assert!(!skipped.admit(&long, None));
        assert!(skipped.admit(b"large", Some(&record(1))));
        assert!(skipped.is_empty());
    }

    #[test]
    fn each_change_without_its_true_event_leaves_a_gap() {
        let (mut skipped, large) = (SkippedKeys::default(), Some(VALUE_BYTES_MAX + 1));
        let sizes = [Some(1), large, large, None, large, Some(1), None];
        let counts = sizes.map(|size| {
            let change = SourceChange {
                key: "k".into(),
                record: size.map(record),
                ..SourceChange::default()
            };
            skipped.reduce(&mut vec![change]).len()
        });
        assert_eq!(counts, [0, 1, 1, 1, 1, 0, 0]);
    }

    #[test]
    fn the_oldest_gaps_merge() {
        let change = |byte: u8| SourceChange {
            revision: byte.into(),
            key: vec![byte; KEY_BYTES_MAX + 1].into(),
            ..SourceChange::default()
        };
        let mut changes = Vec::from_iter((1..=40).map(change));
        let gaps = SkippedKeys::default().reduce(&mut changes);
        assert!(changes.is_empty() && gaps[0].start.is_empty() && gaps[0].end.is_empty());
        assert_eq!((gaps.len(), gaps[0].revision), (GAPS_MAX, 9));
        assert!(gaps[1].start < change(10).key && change(10).key < gaps[1].end);
    }

    #[test]
    fn the_list_is_bounded_and_remembers_its_overflow() {
        let mut skipped = SkippedKeys::default();
        let key = |number: usize| [&[b'k'; KEY_BYTES_MAX][..], &number.to_be_bytes()].concat();
        for number in 0..=LISTED_MAX {
            skipped.admit(&key(number), Some(&record(1)));
        }
        assert_eq!(skipped.listed.len(), LISTED_MAX);
        for number in 0..=LISTED_MAX {
            skipped.admit(&key(number), None);
        }
        assert_eq!((skipped.is_empty(), skipped.blockers().len()), (false, 1));
    }
}
