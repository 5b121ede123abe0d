//! A cluster's routing rules, which define by prefix which part of a key is hashed.
//!
//! The rule with the longest matching prefix applies. By default the routing key is the directory, truncated to its
//! first two segments (one if the key does not begin with `/`), and a key without `/` is hashed whole. A subtree such
//! as `/service/batman/` therefore lives in one vnode.
//!
//! A rule's prefix matches from the start of the key and ends with `/`, so it never splits a segment.

use crate::RoutingKey;
use crate::routing::{Braces, braces, count_segments, directory, segments};

/// The number of segments that the default rule keeps of a key that begins with `/`.
pub const SEGMENTS_DEFAULT: u32 = 2;
/// The maximum number of segments that a rule can keep.
pub const SEGMENTS_MAX: u32 = 64;
/// The maximum length of a rule's prefix.
pub const PREFIX_BYTES_MAX: usize = 256;
/// The maximum number of rules in a table.
pub const RULES_MAX: usize = 1024;

/// The part of a key under a prefix that is hashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Rule {
    /// The directory, truncated to this many segments from the start of the key.
    Segments(u32),
    /// The whole directory.
    Directory,
    /// The whole key.
    WholeKey,
    /// The first `{...}` after the prefix, including the braces. Keys without a tag use the default rule. Braces have
    /// no meaning under other rules.
    Tag,
}

/// A rule and the prefix that it applies to.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct RuleEntry {
    /// The key prefix. Ends with `/`.
    pub prefix: Vec<u8>,
    /// The part of each key that is hashed.
    pub rule: Rule,
}

/// The reason why a table of rules is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RulesError {
    /// The table has more than [`RULES_MAX`] rules.
    #[error("too many routing rules: {count}, the maximum is {RULES_MAX}")]
    TooMany {
        /// The number of rules.
        count: usize,
    },
    /// A prefix is empty or splits a segment.
    #[error("routing rule prefix {prefix:?} must end with '/'")]
    PrefixCutsSegment {
        /// The prefix, escaped.
        prefix: String,
    },
    /// A prefix longer than [`PREFIX_BYTES_MAX`].
    #[error("routing rule prefix is too long: {bytes} bytes, the maximum is {PREFIX_BYTES_MAX}")]
    PrefixTooLong {
        /// The length of the prefix.
        bytes: usize,
    },
    /// Two rules for one prefix.
    #[error("duplicate routing rule for the prefix {prefix:?}")]
    Duplicate {
        /// The prefix, escaped.
        prefix: String,
    },
    /// The segment count is zero, too large, or smaller than the prefix's. Segments count from the start of the key,
    /// not from the end of the prefix.
    #[error(
        "the routing rule for {prefix:?} must keep {least} to {SEGMENTS_MAX} segments (counted from the \
         start of the key), not {segments}"
    )]
    Segments {
        /// The prefix, escaped.
        prefix: String,
        /// The requested number of segments.
        segments: u32,
        /// The minimum for this prefix.
        least: usize,
    },
}

/// A valid table of rules with its version. The default is version 0, without
/// entries.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    version: u64,
    /// Sorted by prefix and unique, for binary search.
    entries: Vec<RuleEntry>,
}

impl Rules {
    /// Validates `entries` and builds a table from them.
    pub fn new(version: u64, mut entries: Vec<RuleEntry>) -> Result<Rules, RulesError> {
        if entries.len() > RULES_MAX {
            return Err(RulesError::TooMany {
                count: entries.len(),
            });
        }
        entries.iter().try_for_each(check)?;
        entries.sort_by(|a, b| a.prefix.cmp(&b.prefix));
        if let Some(pair) = entries
            .windows(2)
            .find(|pair| pair[0].prefix == pair[1].prefix)
        {
            return Err(RulesError::Duplicate {
                prefix: escape(&pair[0].prefix),
            });
        }
        Ok(Rules { version, entries })
    }

    /// Returns the version, which increases with each change to the table.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// Returns the entries, sorted by prefix.
    pub fn entries(&self) -> &[RuleEntry] {
        &self.entries
    }

    /// Returns the part of `key` that is hashed.
    pub fn routing_key<'k>(&self, key: &'k [u8]) -> RoutingKey<'k> {
        let entry = self.longest(key);
        RoutingKey(
            settled(entry, key).unwrap_or_else(|| match entry.map(|entry| entry.rule) {
                Some(Rule::WholeKey) => key,
                None | Some(Rule::Segments(_) | Rule::Directory) => directory(key),
                // A key without a tag uses the default rule.
                Some(Rule::Tag) => settled(None, key).unwrap_or_else(|| directory(key)),
            }),
        )
    }

    /// Returns the prefixes whose rule differs in `others`.
    pub fn changed<'r>(&'r self, others: &'r Rules) -> impl Iterator<Item = &'r [u8]> {
        let gone = self.entries.iter();
        let gone = gone.filter(|entry| !others.entries.contains(entry));
        let new = others.entries.iter();
        let new = new.filter(|entry| !self.entries.contains(entry));
        gone.chain(new).map(|entry| entry.prefix.as_slice())
    }

    /// Returns the entry with the longest prefix that `text` starts with.
    pub(crate) fn longest(&self, text: &[u8]) -> Option<&RuleEntry> {
        if self.entries.is_empty() {
            return None;
        }
        let reach = &text[..text.len().min(PREFIX_BYTES_MAX)];
        let ends = (0..reach.len()).rev().filter(|&at| reach[at] == b'/');
        ends.filter_map(|at| {
            let found = self
                .entries
                .binary_search_by(|entry| entry.prefix.as_slice().cmp(&reach[..=at]));
            found.ok().map(|index| &self.entries[index])
        })
        .next()
    }

    /// Returns the entries whose prefix strictly extends `prefix`.
    pub(crate) fn inside<'s>(&'s self, prefix: &'s [u8]) -> impl Iterator<Item = &'s RuleEntry> {
        let first = self
            .entries
            .partition_point(|entry| entry.prefix.as_slice() <= prefix);
        self.entries[first..]
            .iter()
            .take_while(move |entry| entry.prefix.starts_with(prefix))
    }
}

/// Returns the routing key that all keys with `prefix` share under `entry` (`None` for the default rule), if there is
/// one.
pub(crate) fn settled<'k>(entry: Option<&RuleEntry>, prefix: &'k [u8]) -> Option<&'k [u8]> {
    let Some(entry) = entry else {
        let absolute = prefix.first()? == &b'/';
        return segments(
            prefix,
            if absolute {
                SEGMENTS_DEFAULT as usize
            } else {
                1
            },
        );
    };
    match entry.rule {
        Rule::Segments(count) => segments(prefix, count as usize),
        Rule::Directory | Rule::WholeKey => None,
        Rule::Tag => match braces(&prefix[entry.prefix.len()..]) {
            Braces::Tag(tag) => Some(tag),
            Braces::Empty => settled(None, prefix),
            Braces::Open => None,
        },
    }
}

fn check(entry: &RuleEntry) -> Result<(), RulesError> {
    let prefix = &entry.prefix;
    if prefix.last() != Some(&b'/') {
        return Err(RulesError::PrefixCutsSegment {
            prefix: escape(prefix),
        });
    }
    if prefix.len() > PREFIX_BYTES_MAX {
        return Err(RulesError::PrefixTooLong {
            bytes: prefix.len(),
        });
    }
    let Rule::Segments(segments) = entry.rule else {
        return Ok(());
    };
    let least = count_segments(prefix).max(1);
    if segments > SEGMENTS_MAX || (segments as usize) < least {
        return Err(RulesError::Segments {
            prefix: escape(prefix),
            segments,
            least,
        });
    }
    Ok(())
}

fn escape(bytes: &[u8]) -> String {
    bytes.escape_ascii().to_string()
}
