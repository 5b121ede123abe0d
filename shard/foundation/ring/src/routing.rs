//! The routing key: the slice of a key that is hashed, and how it is extracted.
//!
//! A `/` ends a segment, except that a leading `/` only starts the first one. Empty segments count: `//a/b` has an
//! empty segment and the segment `a`.
//!
//! Each extraction method is a function of a *prefix*. It returns the routing key of all keys with that prefix, or
//! reports that the prefix does not determine one. Whole keys use the same function with a fallback, so key routing and
//! range routing cannot disagree.

use std::fmt;
use std::hash::{Hash, Hasher};

/// The part of a key that is hashed. Always a slice of the key.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RoutingKey<'k>(pub(crate) &'k [u8]);

impl<'k> RoutingKey<'k> {
    /// Returns the bytes of the routing key.
    pub fn as_bytes(&self) -> &'k [u8] {
        self.0
    }
}

impl Hash for RoutingKey<'_> {
    fn hash<H: Hasher>(&self, state: &mut H) {
        state.write(self.0);
    }
}

impl fmt::Display for RoutingKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.0.escape_ascii())
    }
}

impl fmt::Debug for RoutingKey<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "RoutingKey({self})")
    }
}

/// Returns a key's directory: everything up to and including its last `/`. A key without `/` is returned whole.
pub(crate) fn directory(key: &[u8]) -> &[u8] {
    match key.iter().rposition(|&b| b == b'/') {
        Some(last) => &key[..=last],
        None => key,
    }
}

/// Returns the first `count` segments if `prefix` contains them in full. All keys with that prefix then share them.
pub(crate) fn segments(prefix: &[u8], count: usize) -> Option<&[u8]> {
    let slashes = count + usize::from(prefix.first() == Some(&b'/'));
    let (last, _) = prefix
        .iter()
        .enumerate()
        .filter(|(_, b)| **b == b'/')
        .nth(slashes.checked_sub(1)?)?;
    Some(&prefix[..=last])
}

/// Returns the number of complete segments in `prefix`.
pub(crate) fn count_segments(prefix: &[u8]) -> usize {
    let slashes = prefix.iter().filter(|b| **b == b'/').count();
    slashes - usize::from(prefix.first() == Some(&b'/'))
}

/// The content of the first pair of braces.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Braces<'k> {
    /// `{tag}`, including the braces. No suffix can change the tag.
    Tag(&'k [u8]),
    /// `{}` comes first, so there is no tag regardless of the suffix.
    Empty,
    /// No complete pair of braces so far.
    Open,
}

/// Parses the first `{` and the first `}` after it, as Redis Cluster does for hash tags.
pub(crate) fn braces(text: &[u8]) -> Braces<'_> {
    let Some(open) = text.iter().position(|&b| b == b'{') else {
        return Braces::Open;
    };
    match text[open..].iter().position(|&b| b == b'}') {
        Some(1) => Braces::Empty,
        Some(length) => Braces::Tag(&text[open..=open + length]),
        None => Braces::Open,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directories() {
        for (key, expected) in [
            ("/service/batman/leader", "/service/batman/"),
            ("/a", "/"),
            ("/", "/"),
            ("a/b", "a/"),
            ("a", "a"),
            ("", ""),
        ] {
            assert_eq!(directory(key.as_bytes()), expected.as_bytes(), "{key}");
        }
    }

    #[test]
    fn complete_segments_of_a_prefix() {
        for (prefix, count, expected) in [
            ("/service/batman/x", 2, Some("/service/batman/")),
            ("/service/batman/", 2, Some("/service/batman/")),
            ("/service/batman", 2, None),
            ("/service/", 1, Some("/service/")),
            ("//a/b", 2, Some("//a/")),
            ("a/b/c", 1, Some("a/")),
            ("a", 1, None),
            ("", 1, None),
        ] {
            let got = segments(prefix.as_bytes(), count);
            assert_eq!(got, expected.map(str::as_bytes), "{prefix} {count}");
        }
        for (prefix, expected) in [("/", 0), ("/a/", 1), ("a/", 1), ("a/b/", 2), ("//", 1)] {
            assert_eq!(count_segments(prefix.as_bytes()), expected, "{prefix}");
        }
    }

    #[test]
    fn first_braces_determine_the_tag() {
        for (text, expected) in [
            ("x{a}y{b}", Braces::Tag(b"{a}")),
            ("x}{a}", Braces::Tag(b"{a}")),
            ("{{a}}", Braces::Tag(b"{{a}")),
            ("{}{a}", Braces::Empty),
            ("x{a", Braces::Open),
            ("x", Braces::Open),
        ] {
            assert_eq!(braces(text.as_bytes()), expected, "{text}");
        }
    }
}
