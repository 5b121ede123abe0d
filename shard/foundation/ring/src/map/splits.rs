//! Split directories: key ranges that belong to another group than the rest of their vnode.
//!
//! ```text
//!   vnode 7    ""          /pods/      /pods/h      /pods/q      /pods0
//!              ├── group 1 ───────────┼── group 4 ──┼── group 2 ──┼── group 1 ──▶
//! ```
//!
//! A key keeps its vnode, and therefore its place in the storage engine. A split or a merge is an ordinary move of some
//! ranges of that vnode. The owner in the map's table keeps all other keys and the vnode's leases.

use std::collections::BTreeMap;

use crate::{GroupId, Rules, Vnode, VnodeRanges, VnodeSet};

/// The maximum number of split or pinned directories.
pub const SPLIT_DIRECTORIES_MAX: usize = 256;
/// The maximum number of ranges in the target of one directory.
pub const SPLIT_RANGES_MAX: usize = 64;
/// The maximum number of ranges of all directories together, because every router holds them.
pub const ALL_SPLIT_RANGES_MAX: usize = 4096;
/// The maximum length of a directory's prefix, and of the first key of a range.
pub const SPLIT_KEY_BYTES_MAX: usize = 256;

/// Recipes and ZooKeeper trees need all keys of a directory in one group.
const RESERVED_PREFIX: &[u8] = b"/@";

/// All split or pinned directories.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Splits {
    /// Whether hot or large directories are split automatically. An upgraded cluster starts with `false`.
    pub is_auto: bool,
    /// Sorted by vnode and prefix. No prefix extends another one in the same vnode.
    pub directories: Vec<SplitDirectory>,
}

/// A directory that is split, is being split or merged, or is pinned.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitDirectory {
    /// The routing key of the directory, which ends with `/`.
    pub prefix: Vec<u8>,
    /// The vnode of the directory.
    pub vnode: Vnode,
    /// The party that decides the ranges.
    pub mode: SplitMode,
    /// The current ranges. Adjacent ranges have different groups. Keys before the first range belong to the vnode's owner.
    pub ranges: Vec<SplitRange>,
    /// The ranges that moves are establishing. An empty list merges the directory.
    pub target: Option<Vec<SplitRange>>,
}

/// A range of a directory, which ends at the next range or with the directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitRange {
    /// The first key.
    pub start: Vec<u8>,
    /// The owner.
    pub group: GroupId,
}

/// The party that decides the ranges of a directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SplitMode {
    /// The planner splits and merges the directory.
    Auto,
    /// An operator has chosen the ranges, and the planner keeps them.
    Manual,
    /// An operator has required a single group.
    Pinned,
}

/// The reason why a prefix cannot be split.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SplitError {
    /// The keys under the prefix are not hashed by exactly that prefix.
    #[error(
        "{prefix:?} is not a directory: its routing key is {routing_key:?}, and only a routing key that ends with '/' can be split"
    )]
    NoDirectory {
        /// The prefix, escaped.
        prefix: String,
        /// The routing key of the prefix, escaped.
        routing_key: String,
    },
    /// The prefix contains keys of recipes or ZooKeeper trees.
    #[error("{0:?} cannot be split: recipes and ZooKeeper trees under `/@` must stay in one group")]
    Reserved(String),
    /// A prefix or a split point is too long.
    #[error("a prefix or split point must be at most {SPLIT_KEY_BYTES_MAX} bytes long, not {0}")]
    TooLong(usize),
    /// A split point belongs to another directory.
    #[error("the split point {0:?} is not in the directory")]
    Outside(String),
    /// The split points are not strictly ascending.
    #[error("the split points must be distinct and in ascending order")]
    Unordered,
    /// Another recorded directory in the same vnode contains the prefix, or lies under it.
    #[error(
        "the directory overlaps another split or pinned directory in vnode {0}: merge that directory first"
    )]
    Overlaps(Vnode),
}

/// Checks that a prefix is a directory that may be split at the given ranges.
pub fn check_split(rules: &Rules, prefix: &[u8], ranges: &[SplitRange]) -> Result<(), SplitError> {
    let escaped = |bytes: &[u8]| bytes.escape_ascii().to_string();
    let lengths = ranges.iter().map(|range| range.start.len());
    let longest = lengths.fold(prefix.len(), usize::max);
    if longest > SPLIT_KEY_BYTES_MAX {
        return Err(SplitError::TooLong(longest));
    }
    let is_inside = |key: &[u8]| key.starts_with(prefix) && rules.routing_key(key).0 == prefix;
    // The second key reveals a rule that hashes whole keys.
    let keys = [prefix.to_vec(), [prefix, b"key"].concat()];
    let outside = keys.iter().find(|key| !is_inside(key));
    if outside.is_some() || !prefix.ends_with(b"/") {
        let key = outside.unwrap_or(&keys[0]);
        return Err(SplitError::NoDirectory {
            prefix: escaped(prefix),
            routing_key: escaped(rules.routing_key(key).0),
        });
    }
    if prefix.starts_with(RESERVED_PREFIX) || RESERVED_PREFIX.starts_with(prefix) {
        return Err(SplitError::Reserved(escaped(prefix)));
    }
    if let Some(range) = ranges.iter().find(|range| !is_inside(&range.start)) {
        return Err(SplitError::Outside(escaped(&range.start)));
    }
    match ranges.is_sorted_by(|one, other| one.start < other.start) {
        true => Ok(()),
        false => Err(SplitError::Unordered),
    }
}

/// Returns the group of the range that contains a key of the directory, or `None` before the first range.
fn group_at(ranges: &[SplitRange], key: &[u8]) -> Option<GroupId> {
    let passed = ranges.partition_point(|range| &range.start[..] <= key);
    Some(ranges[passed.checked_sub(1)?].group)
}

impl SplitDirectory {
    /// Returns the first key after the directory.
    pub fn end(&self) -> Vec<u8> {
        // The prefix ends with '/', and '0' is the next byte.
        [&self.prefix[..self.prefix.len() - 1], b"0"].concat()
    }

    /// Returns ranges that cover the whole directory. `owner` is the owner of the vnode.
    pub fn layout(&self, owner: GroupId) -> Vec<SplitRange> {
        let first = SplitRange {
            start: self.prefix.clone(),
            group: owner,
        };
        let is_covered = group_at(&self.ranges, &self.prefix).is_some();
        let first = (!is_covered).then_some(first);
        first.into_iter().chain(self.ranges.clone()).collect()
    }

    /// Returns the keys that must still move to reach the target, by source and destination group.
    pub fn remaining_moves(&self, owner: GroupId) -> BTreeMap<(GroupId, GroupId), VnodeRanges> {
        let mut moves = BTreeMap::<_, VnodeRanges>::new();
        let Some(target) = &self.target else {
            return moves;
        };
        let starts = self.starts(target.iter().map(|range| &range.start[..]));
        let end = self.end();
        for (start, end) in starts.iter().zip(starts[1..].iter().chain([&end])) {
            let [from, to] = [&self.ranges, target].map(|of| group_at(of, start).unwrap_or(owner));
            if from != to {
                let moved = moves.entry((from, to)).or_default();
                moved.insert_range(self.vnode, start, end);
            }
        }
        moves
    }

    /// Records that keys now belong to the group `to`, and that the vnode's owner has changed from `before` to `after`.
    pub fn assign(
        &mut self,
        moved: &VnodeRanges,
        to: GroupId,
        (before, after): (GroupId, GroupId),
    ) {
        let bounds = moved.ranges(self.vnode);
        let starts = self.starts(bounds.flat_map(|(start, end)| [start, end]));
        let mut ranges: Vec<SplitRange> = Vec::new();
        for start in starts {
            let group = match moved.contains(self.vnode, &start) {
                true => to,
                false => group_at(&self.ranges, &start).unwrap_or(before),
            };
            if ranges.last().map_or(after, |last| last.group) != group {
                ranges.push(SplitRange { start, group });
            }
        }
        self.ranges = ranges;
    }

    /// Returns the prefix, the starts of the ranges, and those of `more` that lie in the directory, in ascending order.
    fn starts<'a>(&'a self, more: impl Iterator<Item = &'a [u8]>) -> Vec<Vec<u8>> {
        let own = self.ranges.iter().map(|range| &range.start[..]);
        let all = own.chain(more).chain([&self.prefix[..]]);
        let inside = all.filter(|key| key.starts_with(&self.prefix));
        let mut starts: Vec<Vec<u8>> = inside.map(<[u8]>::to_vec).collect();
        starts.sort_unstable();
        starts.dedup();
        starts
    }

    fn is_valid(&self, is_group: &dyn Fn(GroupId) -> bool) -> bool {
        let is_inside =
            |range: &SplitRange| range.start.starts_with(&self.prefix) && is_group(range.group);
        let is_valid = |ranges: &Vec<SplitRange>| {
            ranges.iter().all(is_inside) && ranges.is_sorted_by(|a, b| a.start < b.start)
        };
        self.prefix.ends_with(b"/") && is_valid(&self.ranges) && self.target.iter().all(is_valid)
    }
}

impl Splits {
    /// Looks up a directory by its prefix.
    pub fn directory(&self, prefix: &[u8]) -> Option<&SplitDirectory> {
        self.directories.iter().find(|known| known.prefix == prefix)
    }

    /// Returns the directories of a vnode.
    pub fn in_vnode(&self, vnode: Vnode) -> &[SplitDirectory] {
        let first = self.directories.partition_point(|one| one.vnode < vnode);
        let rest = &self.directories[first..];
        &rest[..rest.partition_point(|one| one.vnode == vnode)]
    }

    /// Whether several groups share a vnode.
    pub fn is_split(&self, vnode: Vnode) -> bool {
        let mut directories = self.in_vnode(vnode).iter();
        directories.any(|directory| !directory.ranges.is_empty())
    }

    /// Returns the vnodes that several groups share.
    pub fn vnodes(&self) -> VnodeSet {
        let split = self.directories.iter().filter(|one| !one.ranges.is_empty());
        split.map(|directory| directory.vnode).collect()
    }

    /// Returns the group of the range that contains a key, or `None` if the key belongs to the owner of its vnode.
    pub fn owner(&self, vnode: Vnode, key: &[u8]) -> Option<GroupId> {
        let mut directories = self.in_vnode(vnode).iter();
        let directory = directories.find(|directory| key.starts_with(&directory.prefix))?;
        group_at(&directory.ranges, key)
    }

    /// Returns the number of current and target ranges of all directories.
    pub fn range_count(&self) -> usize {
        let count =
            |one: &SplitDirectory| one.ranges.len() + one.target.as_ref().map_or(0, Vec::len);
        self.directories.iter().map(count).sum()
    }

    /// Whether a group owns a range.
    pub fn has_ranges_in(&self, group: GroupId) -> bool {
        let mut ranges = self.directories.iter().flat_map(|one| &one.ranges);
        ranges.any(|range| range.group == group)
    }

    /// Partitions a set of keys by owner. `owners` is the vnode owner table. No subset is empty.
    pub fn partition(
        &self,
        owners: &[GroupId],
        keys: &VnodeRanges,
    ) -> BTreeMap<GroupId, VnodeRanges> {
        let mut by_group = BTreeMap::<GroupId, VnodeRanges>::new();
        for vnode in keys.vnodes().iter() {
            let owner = owners.get(usize::from(vnode.0));
            let owner = owner.copied().unwrap_or(GroupId::PLACEMENT);
            if !self.is_split(vnode) && !keys.is_partial(vnode) {
                by_group.entry(owner).or_default().insert(vnode);
                continue;
            }
            let mut rest = keys.within(&VnodeSet::single(vnode));
            for directory in self.in_vnode(vnode) {
                let (ranges, end) = (&directory.ranges, directory.end());
                let ends = ranges.iter().skip(1).map(|next| &next.start).chain([&end]);
                for (range, end) in ranges.iter().zip(ends) {
                    let mut part = rest.clone();
                    part.clip(vnode, &range.start, end);
                    rest = rest.difference(&part);
                    by_group.entry(range.group).or_default().union_with(&part);
                }
            }
            by_group.entry(owner).or_default().union_with(&rest);
        }
        by_group.retain(|_, keys| !keys.is_empty());
        by_group
    }

    /// Returns the prefix of a directory that is malformed, out of order, or names an unknown vnode or group.
    pub fn first_invalid(&self, vnodes: u32, is_group: &dyn Fn(GroupId) -> bool) -> Option<&[u8]> {
        let is_in_order = |one: &SplitDirectory, next: &SplitDirectory| {
            let is_apart = one.prefix < next.prefix && !next.prefix.starts_with(&one.prefix);
            one.vnode < next.vnode || one.vnode == next.vnode && is_apart
        };
        let mut pairs = self.directories.windows(2);
        let unordered = pairs.find(|pair| !is_in_order(&pair[0], &pair[1]));
        let mut all = self.directories.iter();
        let malformed = all.find(|one| u32::from(one.vnode.0) >= vnodes || !one.is_valid(is_group));
        let invalid = malformed.or(unordered.map(|pair| &pair[1]))?;
        Some(&invalid.prefix)
    }
}
