//! A cache of directories that transactions repeatedly read in full, such as the queue of a lock.
//!
//! Every queue entry has a new key, so an engine scan must skip all tombstones since the engine's last compaction:
//! thousands for a busy lock. A small directory is therefore cached when first read, and kept up to date. The cache
//! always agrees with the engine, so its contents do not affect the replicated state.

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_api::range::prefix_end;
use caucus_api::shard::{Record, Span};
use caucus_ring::{VnodeRanges, route_range};
use foldhash::HashMap;

use super::scope::Routing;
use super::{record, values};

/// The number of directories in each of two generations. When the young generation is full, the old one is evicted.
const GENERATION_MAX: usize = 512;
/// A directory with more keys is read from the engine.
const KEYS_MAX: usize = 32;
/// A directory with more bytes of records is read from the engine.
const BYTES_MAX: usize = 4 << 10;

/// All keys in a directory and its subdirectories.
type Directory = BTreeMap<Bytes, Record>;
type Generation = HashMap<Box<[u8]>, Directory>;

/// The directory cache of one replica.
#[derive(Default)]
pub(super) struct Directories {
    young: Generation,
    old: Generation,
}

/// Returns the directory name if a span covers exactly one directory.
pub(super) fn directory(span: &Span) -> Option<&Bytes> {
    let is_one = span.range && span.start.ends_with(b"/");
    (is_one && prefix_end(&span.start).is_some_and(|end| end == span.end)).then_some(&span.start)
}

/// Whether `named` is in one vnode and has every possible key of the span. The cache ignores vnodes, so it would
/// disagree with the engine about any other read.
pub(super) fn is_whole(span: &Span, named: &VnodeRanges, routing: &Routing) -> bool {
    let (vnodes, start, end) = (named.vnodes(), &span.start, &span.end);
    let has_range =
        |vnode| !named.is_partial(vnode) || VnodeRanges::range(vnode, start, end).is_subset(named);
    vnodes.len() == 1
        && route_range(&routing.rules, &routing.ring, start, end) == *vnodes
        && vnodes.iter().all(has_range)
}

impl Directories {
    /// Returns the contents of a directory, if cached.
    pub(super) fn get(&mut self, name: &[u8]) -> Option<&Directory> {
        if let Some((name, known)) = self.old.remove_entry(name) {
            self.insert(name, known);
        }
        self.young.get(name)
    }

    /// Caches the complete contents of a directory, unless it is too large.
    pub(super) fn keep(&mut self, name: &[u8], found: &Directory) {
        if !is_small(found) {
            return;
        }
        // Copy, because the slices would pin the larger buffers that they were read from.
        let copy = |bytes: &Bytes| Bytes::copy_from_slice(bytes);
        let records = found.iter().map(|(key, record)| {
            let record = Record {
                value: copy(&record.value),
                ..record.clone()
            };
            (copy(key), record)
        });
        self.insert(name.into(), records.collect());
    }

    fn insert(&mut self, name: Box<[u8]>, known: Directory) {
        if self.young.len() >= GENERATION_MAX {
            self.old = std::mem::take(&mut self.young);
        }
        self.young.insert(name, known);
    }

    /// Updates a key with its stored record. `None` means deleted, and `Some(None)` means that the record is unknown.
    pub(super) fn set(&mut self, key: &[u8], stored: Option<Option<&Bytes>>) {
        if self.young.is_empty() && self.old.is_empty() {
            return;
        }
        for (at, _) in key.iter().enumerate().filter(|(_, byte)| **byte == b'/') {
            let name = &key[..=at];
            for generation in [&mut self.young, &mut self.old] {
                let Some(known) = generation.get_mut(name) else {
                    continue;
                };
                let is_known = match stored {
                    None => {
                        known.remove(key);
                        true
                    }
                    Some(Some(stored)) if stored.len() <= BYTES_MAX && !values::is_head(stored) => {
                        match record::decode(Bytes::copy_from_slice(stored)) {
                            Ok(record) => {
                                known.insert(Bytes::copy_from_slice(key), record);
                                is_small(known)
                            }
                            Err(_) => false,
                        }
                    }
                    Some(_) => false,
                };
                if !is_known {
                    generation.remove(name);
                }
            }
        }
    }
}

fn is_small(known: &Directory) -> bool {
    let bytes = known
        .iter()
        .map(|(key, record)| key.len() + record.value.len() + record::attribute_bytes(record));
    known.len() <= KEYS_MAX && bytes.sum::<usize>() <= BYTES_MAX
}

#[cfg(test)]
mod tests {
    use prost::Message;

    use super::*;

    fn stored(value: &'static [u8]) -> Bytes {
        let record = Record {
            value: Bytes::from_static(value),
            ..Record::default()
        };
        record.encode_to_vec().into()
    }

    fn names(known: Option<&Directory>) -> Option<Vec<&[u8]>> {
        known.map(|known| known.keys().map(|key| &key[..]).collect())
    }

    #[test]
    fn only_an_exact_prefix_range_is_a_directory() {
        let span = |start: &'static [u8], end: &'static [u8], range| Span {
            start: Bytes::from_static(start),
            end: Bytes::from_static(end),
            range,
            ..Span::default()
        };
        assert!(directory(&span(b"a/b/", b"a/b0", true)).is_some());
        for other in [
            span(b"a/b/", b"a/b0", false),
            span(b"a/b/", b"a/b1", true),
            span(b"a/b/", b"", true),
            span(b"a/b", b"a/c", true),
            span(b"", b"", true),
        ] {
            assert_eq!(directory(&other), None, "{other:?}");
        }
    }

    #[test]
    fn cache_tracks_changes_including_subdirectories() {
        let mut all = Directories::default();
        all.keep(b"a/", &Directory::new());
        all.keep(b"a/b/", &Directory::new());
        all.set(b"a/b/c", Some(Some(&stored(b"1"))));
        all.set(b"a/d", Some(Some(&stored(b"2"))));
        all.set(b"ab", Some(Some(&stored(b"3"))));
        assert_eq!(names(all.get(b"a/")), Some(vec![&b"a/b/c"[..], b"a/d"]));
        assert_eq!(names(all.get(b"a/b/")), Some(vec![&b"a/b/c"[..]]));
        all.set(b"a/b/c", None);
        assert_eq!(names(all.get(b"a/")), Some(vec![&b"a/d"[..]]));
        assert_eq!(names(all.get(b"a/b/")), Some(Vec::new()));
        assert_eq!(
            names(all.get(b"c/")),
            None,
            "the directory was never cached"
        );
        all.set(b"a/e", Some(None));
        assert_eq!(
            names(all.get(b"a/")),
            None,
            "the directory must be invalidated"
        );
    }

    #[test]
    fn large_and_old_directories_are_evicted() {
        let mut all = Directories::default();
        all.keep(b"a/", &Directory::new());
        for number in 0..=KEYS_MAX {
            assert!(all.get(b"a/").is_some());
            all.set(format!("a/{number}").as_bytes(), Some(Some(&stored(b"1"))));
        }
        assert!(all.get(b"a/").is_none());
        all.keep(b"b/", &Directory::new());
        for number in 0..GENERATION_MAX * 2 {
            all.keep(format!("c/{number}/").as_bytes(), &Directory::new());
        }
        assert!(all.get(b"b/").is_none());
        assert!(all.young.len() <= GENERATION_MAX && all.old.len() <= GENERATION_MAX);
    }
}
