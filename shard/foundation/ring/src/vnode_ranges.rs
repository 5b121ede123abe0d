//! A set of vnodes, each of which is either whole or restricted to key ranges. Groups own, move and serve such sets.
//!
//! A key belongs to the set if its vnode does, and if the key lies in one of that vnode's ranges. The leases of a vnode
//! go with its empty key, which no [split](crate::Splits) ever moves on its own.

use std::collections::BTreeMap;
use std::fmt;

use crate::{InvalidVnodeSet, Vnode, VnodeSet};

/// The first bytes of a packed set with ranges. They are no valid offset of a packed [`VnodeSet`].
const RANGES_MARK: [u8; 2] = [0xff, 0xff];

/// Strictly ascending keys at which membership toggles. A key is a member if an odd number of them are at or below it.
type KeyBounds = Vec<Vec<u8>>;

/// The bounds of a whole vnode.
static WHOLE: [Vec<u8>; 1] = [Vec::new()];

/// A set of whole or partial vnodes. Equal sets have equal representations.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct VnodeRanges {
    /// The whole and the partial vnodes.
    vnodes: VnodeSet,
    /// The bounds of the partial vnodes; neither empty nor whole.
    partial: BTreeMap<Vnode, KeyBounds>,
}

impl From<VnodeSet> for VnodeRanges {
    fn from(vnodes: VnodeSet) -> VnodeRanges {
        VnodeRanges {
            vnodes,
            partial: BTreeMap::new(),
        }
    }
}

impl VnodeRanges {
    /// Returns the empty set.
    pub fn new() -> VnodeRanges {
        VnodeRanges::default()
    }

    /// Returns the keys of a vnode in `[start, end)`. An empty `end` means unbounded.
    pub fn range(vnode: Vnode, start: &[u8], end: &[u8]) -> VnodeRanges {
        let mut set = VnodeRanges::new();
        set.insert_range(vnode, start, end);
        set
    }

    /// Adds a whole vnode.
    pub fn insert(&mut self, vnode: Vnode) {
        self.vnodes.insert(vnode);
        self.partial.remove(&vnode);
    }

    /// Adds the keys of a vnode in `[start, end)`. An empty `end` means unbounded.
    pub fn insert_range(&mut self, vnode: Vnode, start: &[u8], end: &[u8]) {
        let added = combine(self.bounds(vnode), &bounds_of(start, end), |a, b| a || b);
        self.set(vnode, added);
    }

    /// Removes the keys of a vnode outside `[start, end)`.
    pub fn clip(&mut self, vnode: Vnode, start: &[u8], end: &[u8]) {
        let clipped = combine(self.bounds(vnode), &bounds_of(start, end), |a, b| a && b);
        self.set(vnode, clipped);
    }

    /// Returns the vnodes of which the set has at least a part.
    pub fn vnodes(&self) -> &VnodeSet {
        &self.vnodes
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.vnodes.is_empty()
    }

    /// Whether the set has only a part of a vnode.
    pub fn is_partial(&self, vnode: Vnode) -> bool {
        self.partial.contains_key(&vnode)
    }

    /// Whether the set contains a key, which must belong to `vnode`.
    pub fn contains(&self, vnode: Vnode, key: &[u8]) -> bool {
        match self.partial.get(&vnode) {
            Some(bounds) => bounds.partition_point(|bound| &bound[..] <= key) % 2 == 1,
            None => self.vnodes.contains(vnode),
        }
    }

    /// Whether the set contains the leases whose home is a vnode.
    pub fn has_leases(&self, vnode: Vnode) -> bool {
        self.contains(vnode, b"")
    }

    /// Returns the vnodes whose leases are in the set. The owner table of the map lists the group that has them.
    pub fn homes(&self) -> VnodeSet {
        let mut homes = self.vnodes.clone();
        for vnode in self
            .partial
            .keys()
            .filter(|vnode| !self.has_leases(**vnode))
        {
            homes.remove(*vnode);
        }
        homes
    }

    /// Iterates over the ranges of a vnode in ascending order, as start and end. An empty end means unbounded.
    pub fn ranges(&self, vnode: Vnode) -> impl Iterator<Item = (&[u8], &[u8])> {
        let pairs = self.bounds(vnode).chunks(2);
        pairs.map(|pair| (&pair[0][..], pair.get(1).map_or(&[][..], |end| &end[..])))
    }

    /// Iterates over all ranges, ordered by vnode and then by key.
    pub fn iter(&self) -> impl Iterator<Item = (Vnode, &[u8], &[u8])> {
        self.vnodes.iter().flat_map(move |vnode| {
            let ranges = self.ranges(vnode);
            ranges.map(move |(start, end)| (vnode, start, end))
        })
    }

    /// Adds all keys of `other`.
    pub fn union_with(&mut self, other: &VnodeRanges) {
        let partial = self.combine_partial(other, |a, b| a || b);
        self.vnodes.union_with(&other.vnodes);
        self.set_all(partial);
    }

    /// Returns the keys that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &VnodeRanges) -> VnodeRanges {
        let mut set = VnodeRanges::from(self.vnodes.intersection(&other.vnodes));
        set.set_all(self.combine_partial(other, |a, b| a && b));
        set
    }

    /// Returns the keys that are in this set but not in `other`.
    #[must_use]
    pub fn difference(&self, other: &VnodeRanges) -> VnodeRanges {
        let mut set = VnodeRanges::from(self.vnodes.difference(&other.vnodes));
        set.set_all(self.combine_partial(other, |a, b| a && !b));
        set
    }

    /// Returns the part of the set that lies in some vnodes.
    #[must_use]
    pub fn within(&self, vnodes: &VnodeSet) -> VnodeRanges {
        let partial = self.partial.iter();
        let partial = partial.filter(|(vnode, _)| vnodes.contains(**vnode));
        VnodeRanges {
            vnodes: vnodes.intersection(&self.vnodes),
            partial: partial.map(|(vnode, own)| (*vnode, own.clone())).collect(),
        }
    }

    /// Whether `other` contains every key of this set.
    pub fn is_subset(&self, other: &VnodeRanges) -> bool {
        let covers = |(vnode, theirs): (&Vnode, &KeyBounds)| {
            combine(self.bounds(*vnode), theirs, |a, b| a && !b).is_empty()
        };
        let shared = other.partial.iter();
        let mut shared = shared.filter(|(vnode, _)| self.vnodes.contains(**vnode));
        self.vnodes.is_subset(&other.vnodes) && shared.all(covers)
    }

    /// Encodes the set. A set of whole vnodes has the encoding of a [`VnodeSet`]. The format must never change:
    ///
    /// ```text
    /// ff ff | length, packed vnodes | for each partial vnode: vnode, number of bounds | for each bound: length, key
    /// ```
    ///
    /// All numbers have four bytes and are little endian.
    pub fn to_packed(&self) -> Vec<u8> {
        let vnodes = self.vnodes.to_packed();
        if self.partial.is_empty() {
            return vnodes;
        }
        let number = |number: usize| (number as u32).to_le_bytes();
        let mut packed = [&RANGES_MARK[..], &number(vnodes.len()), &vnodes].concat();
        for (vnode, bounds) in &self.partial {
            packed.extend(number(vnode.0.into()));
            packed.extend(number(bounds.len()));
            for bound in bounds {
                packed.extend(number(bound.len()));
                packed.extend(bound);
            }
        }
        packed
    }

    /// Decodes the output of [`to_packed`](Self::to_packed) and rejects any other input.
    pub fn from_packed(packed: &[u8]) -> Result<VnodeRanges, InvalidVnodeSet> {
        match packed.strip_prefix(&RANGES_MARK) {
            None => VnodeSet::from_packed(packed).map(VnodeRanges::from),
            Some(rest) => unpack(rest).ok_or(InvalidVnodeSet {
                bytes: packed.len(),
            }),
        }
    }

    /// Returns the packed [`VnodeSet`] within the output of [`to_packed`](Self::to_packed), without decoding any range.
    pub fn packed_vnodes(packed: &[u8]) -> &[u8] {
        let rest = packed.strip_prefix(&RANGES_MARK);
        rest.and_then(|mut rest| take_bytes(&mut rest))
            .unwrap_or(packed)
    }

    fn bounds(&self, vnode: Vnode) -> &[Vec<u8>] {
        match self.partial.get(&vnode) {
            Some(bounds) => bounds,
            None if self.vnodes.contains(vnode) => &WHOLE,
            None => &[],
        }
    }

    fn set(&mut self, vnode: Vnode, bounds: KeyBounds) {
        if bounds.is_empty() {
            self.vnodes.remove(vnode);
            self.partial.remove(&vnode);
        } else if bounds == WHOLE {
            self.insert(vnode);
        } else {
            self.vnodes.insert(vnode);
            self.partial.insert(vnode, bounds);
        }
    }

    fn set_all(&mut self, vnodes: Vec<(Vnode, KeyBounds)>) {
        for (vnode, bounds) in vnodes {
            self.set(vnode, bounds);
        }
    }

    /// Combines the vnodes that are partial in either set.
    fn combine_partial(
        &self,
        other: &Self,
        keep: fn(bool, bool) -> bool,
    ) -> Vec<(Vnode, KeyBounds)> {
        let vnodes = self.partial.keys().chain(other.partial.keys()).copied();
        let combined = |vnode| combine(self.bounds(vnode), other.bounds(vnode), keep);
        vnodes.map(|vnode| (vnode, combined(vnode))).collect()
    }
}

fn bounds_of(start: &[u8], end: &[u8]) -> KeyBounds {
    match end {
        [] => vec![start.to_vec()],
        _ if start < end => vec![start.to_vec(), end.to_vec()],
        _ => Vec::new(),
    }
}

/// Returns the bounds of the keys for which `keep` holds, given their membership in both inputs.
fn combine(one: &[Vec<u8>], other: &[Vec<u8>], keep: fn(bool, bool) -> bool) -> KeyBounds {
    let (mut bounds, mut passed) = (KeyBounds::new(), (0, 0));
    while let Some(key) = one
        .get(passed.0)
        .into_iter()
        .chain(other.get(passed.1))
        .min()
    {
        passed.0 += usize::from(one.get(passed.0) == Some(key));
        passed.1 += usize::from(other.get(passed.1) == Some(key));
        if keep(passed.0 % 2 == 1, passed.1 % 2 == 1) != (bounds.len() % 2 == 1) {
            bounds.push(key.clone());
        }
    }
    bounds
}

fn unpack(mut rest: &[u8]) -> Option<VnodeRanges> {
    let mut set = VnodeRanges::from(VnodeSet::from_packed(take_bytes(&mut rest)?).ok()?);
    while !rest.is_empty() {
        let vnode = Vnode(take_number(&mut rest)?.try_into().ok()?);
        let mut bounds = KeyBounds::new();
        for _ in 0..take_number(&mut rest)? {
            bounds.push(take_bytes(&mut rest)?.to_vec());
        }
        let is_next = set
            .partial
            .keys()
            .next_back()
            .is_none_or(|last| *last < vnode);
        let is_partial = !bounds.is_empty() && bounds != WHOLE;
        if !(is_next
            && is_partial
            && set.vnodes.contains(vnode)
            && bounds.is_sorted_by(|a, b| a < b))
        {
            return None;
        }
        set.partial.insert(vnode, bounds);
    }
    (!set.partial.is_empty()).then_some(set)
}

fn take_number(rest: &mut &[u8]) -> Option<usize> {
    let (number, after) = rest.split_first_chunk()?;
    *rest = after;
    u32::from_le_bytes(*number).try_into().ok()
}

fn take_bytes<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let length = take_number(rest)?;
    rest.split_off(..length)
}

/// Formats the whole vnodes, and then each range: `{0-3} 7:[/a/m,/a0)`.
impl fmt::Debug for VnodeRanges {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let partial: VnodeSet = self.partial.keys().copied().collect();
        write!(f, "{}", self.vnodes.difference(&partial))?;
        for (vnode, start, end) in self.within(&partial).iter() {
            write!(
                f,
                " {vnode}:[{},{})",
                start.escape_ascii(),
                end.escape_ascii()
            )?;
        }
        Ok(())
    }
}
