//! A set of keys and ranges with a fast lookup of the spans that contain a key.
//!
//! Keys are looked up in a hash table. So are prefixes, with one lookup per distinct prefix length; there are few
//! lengths, however many prefixes exist. Other ranges are grouped by the common prefix of their bounds, and only the
//! groups that match a key are scanned.

use std::collections::{BTreeMap, HashMap};

use bytes::Bytes;

use crate::range::prefix_end;
use crate::shard::Span;
use crate::txn::{below, only};

/// Ranges with their values, by the common prefix of their bounds.
type RangesByPrefix<T> = HashMap<Bytes, Vec<(Bytes, Bytes, T)>>;

/// A set of keys and ranges, each with a value.
#[derive(Debug, Clone)]
pub struct Interests<T> {
    keys: HashMap<Bytes, T>,
    prefixes: BTreeMap<usize, HashMap<Bytes, T>>,
    ranges: BTreeMap<usize, RangesByPrefix<T>>,
    range_count: usize,
}

impl<T> Default for Interests<T> {
    fn default() -> Interests<T> {
        Interests {
            keys: HashMap::new(),
            prefixes: BTreeMap::new(),
            ranges: BTreeMap::new(),
            range_count: 0,
        }
    }
}

impl<T> Interests<T> {
    /// Returns the number of spans.
    pub fn len(&self) -> usize {
        let prefixes: usize = self.prefixes.values().map(HashMap::len).sum();
        self.keys.len() + prefixes + self.range_count
    }

    /// Returns whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.prefixes.is_empty() && self.ranges.is_empty()
    }

    /// Returns the value of a span.
    pub fn get_mut(&mut self, span: &Span) -> Option<&mut T> {
        match shape(span) {
            SpanShape::Key => self.keys.get_mut(&span.start),
            SpanShape::Prefix => {
                let prefixes = self.prefixes.get_mut(&span.start.len())?;
                prefixes.get_mut(&span.start)
            }
            SpanShape::Range => {
                let prefix = common_prefix(span);
                let groups = self.ranges.get_mut(&prefix.len())?;
                let mut all = groups.get_mut(prefix)?.iter_mut();
                let found = all.find(|(start, end, _)| *start == span.start && *end == span.end);
                found.map(|(_, _, value)| value)
            }
        }
    }

    /// Adds a span, or replaces its value.
    pub fn insert(&mut self, span: &Span, value: T) {
        if let Some(known) = self.get_mut(span) {
            *known = value;
            return;
        }
        // Copy the keys, because a slice would keep the often much larger source buffer alive.
        let start = Bytes::copy_from_slice(&span.start);
        match shape(span) {
            SpanShape::Key => _ = self.keys.insert(start, value),
            SpanShape::Prefix => {
                let prefixes = self.prefixes.entry(start.len()).or_default();
                prefixes.insert(start, value);
            }
            SpanShape::Range => {
                let end = Bytes::copy_from_slice(&span.end);
                let prefix = start.slice(..common_prefix(span).len());
                let groups = self.ranges.entry(prefix.len()).or_default();
                let group = groups
                    .entry(prefix)
                    .or_insert_with(|| Vec::with_capacity(1));
                group.push((start, end, value));
                self.range_count += 1;
            }
        }
    }

    /// Removes a span and returns its value.
    pub fn remove(&mut self, span: &Span) -> Option<T> {
        match shape(span) {
            SpanShape::Key => self.keys.remove(&span.start),
            SpanShape::Prefix => {
                let length = span.start.len();
                let prefixes = self.prefixes.get_mut(&length)?;
                let removed = prefixes.remove(&span.start);
                if prefixes.is_empty() {
                    self.prefixes.remove(&length);
                }
                removed
            }
            SpanShape::Range => {
                let prefix = common_prefix(span);
                let groups = self.ranges.get_mut(&prefix.len())?;
                let group = groups.get_mut(prefix)?;
                let mut all = group.iter();
                let at =
                    all.position(|(start, end, _)| *start == span.start && *end == span.end)?;
                let removed = group.swap_remove(at).2;
                if group.is_empty() {
                    groups.remove(prefix);
                }
                if groups.is_empty() {
                    self.ranges.remove(&prefix.len());
                }
                self.range_count -= 1;
                Some(removed)
            }
        }
    }

    /// Calls `found` with the value of each span that contains `key`.
    pub fn each<'a>(&'a self, key: &[u8], mut found: impl FnMut(&'a T)) {
        if let Some(value) = self.keys.get(key) {
            found(value);
        }
        for (length, prefixes) in &self.prefixes {
            let Some(prefix) = key.get(..*length) else {
                // The remaining prefixes are even longer.
                break;
            };
            if let Some(value) = prefixes.get(prefix) {
                found(value);
            }
        }
        let lengths = self.ranges.range(..=key.len());
        let groups = lengths.filter_map(|(length, groups)| groups.get(&key[..*length]));
        for (start, end, value) in groups.flatten() {
            if key >= &start[..] && (end.is_empty() || key < &end[..]) {
                found(value);
            }
        }
    }

    /// Iterates over all spans and their values.
    pub fn iter(&self) -> impl Iterator<Item = (Span, &T)> {
        let keys = self.keys.iter().map(|(key, value)| (only(key), value));
        let prefixes = self.prefixes.values().flatten();
        let prefixes = prefixes.map(|(prefix, value)| (below(prefix), value));
        let ranges = self.ranges.values().flat_map(HashMap::values).flatten();
        let ranges = ranges.map(|(start, end, value)| {
            let span = Span {
                start: start.clone(),
                end: end.clone(),
                range: true,
                ..Span::default()
            };
            (span, value)
        });
        keys.chain(prefixes).chain(ranges)
    }
}

enum SpanShape {
    Key,
    Prefix,
    Range,
}

fn shape(span: &Span) -> SpanShape {
    match span.range {
        false => SpanShape::Key,
        true if is_prefix(&span.start, &span.end) => SpanShape::Prefix,
        true => SpanShape::Range,
    }
}

/// Returns the common prefix of a range's bounds, with which all of its keys begin.
fn common_prefix(span: &Span) -> &[u8] {
    let pairs = span.start.iter().zip(span.end.iter());
    &span.start[..pairs.take_while(|(start, end)| start == end).count()]
}

/// Returns whether a range covers exactly the keys with some prefix.
fn is_prefix(start: &[u8], end: &[u8]) -> bool {
    // Some prefixes have no successor, so their ranges are unbounded.
    prefix_end(start).unwrap_or_default() == end
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(key: &'static str) -> Span {
        Span {
            start: Bytes::from_static(key.as_bytes()),
            ..Span::default()
        }
    }

    fn range(start: &'static [u8], end: &'static [u8]) -> Span {
        Span {
            start: Bytes::from_static(start),
            end: Bytes::from_static(end),
            range: true,
            ..Span::default()
        }
    }

    fn found(interests: &Interests<u32>, key: &[u8]) -> Vec<u32> {
        let mut found = Vec::new();
        interests.each(key, |value| found.push(*value));
        found.sort_unstable();
        found
    }

    #[test]
    fn lookup_finds_all_spans_that_contain_the_key() {
        let mut interests = Interests::default();
        interests.insert(&key("/a/b"), 1);
        interests.insert(&range(b"/a/", b"/a0"), 2);
        interests.insert(&range(b"", b""), 3);
        interests.insert(&range(b"/a/b", b"/x"), 4);
        interests.insert(&range(b"\xff\xff", b""), 5);
        assert_eq!(interests.len(), 5);
        assert_eq!(found(&interests, b"/a/b"), [1, 2, 3, 4]);
        assert_eq!(found(&interests, b"/a/"), [2, 3]);
        assert_eq!(found(&interests, b"/a"), [3]);
        assert_eq!(found(&interests, b"/b"), [3, 4]);
        assert_eq!(found(&interests, b"/x"), [3]);
        assert_eq!(found(&interests, b"\xff\xff\x01"), [3, 5]);
        assert_eq!(found(&interests, b"\xff"), [3]);
        assert_eq!(
            interests.prefixes.len(),
            3,
            "three of the ranges are prefixes"
        );
    }

    #[test]
    fn disjoint_ranges_are_not_scanned_together() {
        let mut interests = Interests::default();
        let span = |number: u32| Span {
            start: format!("/{number:04}a").into(),
            end: format!("/{:04}a", number + 1).into(),
            ..range(b"", b"")
        };
        (0..1000).for_each(|number| interests.insert(&span(number), number));
        let mut groups = interests.ranges.values().flat_map(HashMap::values);
        assert!(groups.all(|group| group.len() < 10));
        for number in (0..1000).rev() {
            assert_eq!(found(&interests, &span(number).start), [number]);
            assert_eq!(interests.remove(&span(number)), Some(number));
            assert_eq!(interests.len(), number as usize);
        }
        assert!(interests.is_empty());
    }

    #[test]
    fn removed_interests_are_not_found() {
        let mut interests = Interests::default();
        let spans = [
            key("k"),
            range(b"k", b"l"),
            range(b"a", b"z0"),
            range(b"", b""),
        ];
        for (number, span) in (0..).zip(&spans) {
            interests.insert(span, number);
        }
        let mut all: Vec<_> = interests
            .iter()
            .map(|(span, value)| (*value, span))
            .collect();
        all.sort_by_key(|(value, _)| *value);
        let expected: Vec<_> = (0..).zip(spans.clone()).collect();
        assert_eq!(all, expected, "iteration returns the inserted spans");
        for (number, span) in (0..).zip(&spans) {
            assert!(found(&interests, b"k").contains(&number));
            assert_eq!(interests.remove(span), Some(number));
            assert_eq!(interests.remove(span), None);
            assert!(!found(&interests, b"k").contains(&number));
        }
        assert!(interests.is_empty());
        assert!(interests.prefixes.is_empty());
    }

    #[test]
    fn range_is_a_prefix_only_if_it_contains_no_other_keys() {
        assert!(is_prefix(b"a", b"b"));
        assert!(is_prefix(b"a\xff", b"b"));
        assert!(is_prefix(b"", b""));
        assert!(is_prefix(b"\xff", b""));
        assert!(!is_prefix(b"a", b""), "an unbounded range is not a prefix");
        assert!(!is_prefix(b"a", b"c"));
        assert!(!is_prefix(b"a", b"b0"));
        assert!(!is_prefix(b"ab", b"b"));
        assert!(!is_prefix(b"", b"a"));
    }
}
