//! Directories that transactions read whole, again and again: the queue of a lock, say.
//!
//! Each key of a queue is another one, so the engine finds those that are there behind all that were deleted since its last
//! compaction, thousands for a busy lock. Of a small directory that was read once all is remembered, and kept as it is.
//! Derived from the engine: what it says is never different, so that it makes no difference to the state what a replica
//! happens to remember.

use std::collections::BTreeMap;

use bytes::Bytes;
use caucus_api::range::prefix_end;
use caucus_api::shard::{Record, Span};
use foldhash::HashMap;

use super::{record, values};

/// Directories of one of two generations; when the younger is full, the older one goes.
const GENERATION_MAX: usize = 512;
/// A directory with more keys is read from the engine.
const KEYS_MAX: usize = 32;
/// The same for the bytes of its records.
const BYTES_MAX: usize = 4 << 10;

/// All keys of a directory and what is below it.
type Directory = BTreeMap<Bytes, Record>;
type Generation = HashMap<Box<[u8]>, Directory>;

/// See the module.
#[derive(Default)]
pub(super) struct Directories {
    young: Generation,
    old: Generation,
}

/// The directory that a span is, if it is just one.
pub(super) fn directory(span: &Span) -> Option<&Bytes> {
    let is_one = span.range && span.start.ends_with(b"/");
    (is_one && prefix_end(&span.start).is_some_and(|end| end == span.end)).then_some(&span.start)
}

impl Directories {
    /// What is in a directory, if that is remembered.
    pub(super) fn get(&mut self, name: &[u8]) -> Option<&Directory> {
        if let Some((name, known)) = self.old.remove_entry(name) {
            self.insert(name, known);
        }
        self.young.get(name)
    }

    /// Remembers a directory with all that is in it, unless that is much.
    pub(super) fn keep(&mut self, name: &[u8], found: &Directory) {
        if !is_small(found) {
            return;
        }
        // Copies: what they were read from is larger and would be held with them.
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

    /// A key has this record from now on, as the engine has it; `None`: it is deleted, `Some(None)`: it isn't known.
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
        .map(|(key, record)| key.len() + record.value.len());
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
    fn only_a_whole_directory_is_one() {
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
    fn it_follows_all_changes_also_below() {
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
        assert_eq!(names(all.get(b"c/")), None, "nobody has read it");
        all.set(b"a/e", Some(None));
        assert_eq!(names(all.get(b"a/")), None, "it isn't known any more");
    }

    #[test]
    fn large_ones_and_old_ones_are_forgotten() {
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
