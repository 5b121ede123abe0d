//! The hinted node of each directory.
//!
//! The client does not know the routing rules. Each hint names the prefix that it covers, and the longest cached prefix of a
//! key applies. A wrong guess costs one hop, and its response carries the hint that corrects it.
//!
//! A hint does not name the ranges of a split directory, because a split point can be a key that the client may not read. The
//! lowest key for which the client has received a hint marks the start of each range instead.

use std::collections::HashMap;

use super::ParsedHint;

/// The approximate size at which the cache is emptied. It holds about 25,000 directories with short names.
const BYTES_MAX: usize = 4 << 20;
/// The approximate size of an entry without its keys.
const ENTRY_BYTES: usize = 128;
/// The number of ranges at which a directory is learned again. A split has at most half as many.
const RANGES_MAX: usize = 130;

/// The ranges of a directory in ascending order, each with its lowest known key and its node. Never empty.
type HintedRanges = Vec<(Box<[u8]>, u32)>;

#[derive(Default)]
pub(super) struct HintedDirectories {
    by_prefix: HashMap<Box<[u8]>, HintedRanges>,
    bytes: usize,
}

impl std::fmt::Debug for HintedDirectories {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} directories", self.by_prefix.len())
    }
}

/// Returns the prefixes at which a routing key can end, longest first: the key, its directories and its hash tags.
fn prefixes(key: &[u8]) -> impl Iterator<Item = &[u8]> {
    let is_end = |end: &usize| *end == key.len() || matches!(key[end - 1], b'/' | b'}');
    (1..=key.len()).rev().filter(is_end).map(|end| &key[..end])
}

fn size(prefix: &[u8], ranges: &HintedRanges) -> usize {
    let ranges = ranges.iter().map(|(start, _)| ENTRY_BYTES + start.len());
    prefix.len() + ranges.sum::<usize>()
}

impl HintedDirectories {
    pub(super) fn node(&self, key: &[u8]) -> Option<u32> {
        let ranges = prefixes(key).find_map(|prefix| self.by_prefix.get(prefix))?;
        let passed = ranges.partition_point(|(start, _)| **start <= *key);
        Some(ranges[passed.saturating_sub(1)].1)
    }

    pub(super) fn insert(&mut self, key: &[u8], hint: &ParsedHint<'_>) {
        let prefix = &key[..hint.prefix_bytes];
        // A longer prefix comes from an earlier routing rule, and would hide this one.
        for longer in prefixes(key).take_while(|longer| longer.len() > prefix.len()) {
            self.remove(longer);
        }
        let known = self.remove(prefix);
        let known = known.filter(|ranges| hint.is_split && ranges.len() < RANGES_MAX);
        let mut ranges = known.unwrap_or_default();
        let start = if hint.is_split { key } else { &[] };
        ranges.retain(|(known, _)| **known != *start);
        let at = ranges.partition_point(|(known, _)| **known < *start);
        ranges.insert(at, (start.into(), hint.node));
        ranges.dedup_by_key(|(_, node)| *node);
        if self.bytes + size(prefix, &ranges) > BYTES_MAX {
            *self = HintedDirectories::default();
        }
        self.bytes += size(prefix, &ranges);
        self.by_prefix.insert(prefix.into(), ranges);
    }

    fn remove(&mut self, prefix: &[u8]) -> Option<HintedRanges> {
        let ranges = self.by_prefix.remove(prefix)?;
        self.bytes -= size(prefix, &ranges);
        Some(ranges)
    }

    /// Removes the directories that name a node.
    pub(super) fn forget(&mut self, node: u32) {
        let names_node = |ranges: &HintedRanges| ranges.iter().any(|range| range.1 == node);
        for (prefix, ranges) in self.by_prefix.extract_if(|_, ranges| names_node(ranges)) {
            self.bytes -= size(&prefix, &ranges);
        }
    }
}
