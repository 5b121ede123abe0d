//! A set of vnodes: small for one vnode, a bitmap for many.

use std::fmt;
use std::iter::repeat_n;

use smallvec::SmallVec;

use crate::{VNODES_MAX, Vnode};

const WORD_BITS: usize = 64;
const PACKED_BYTES_MAX: usize = VNODES_MAX as usize / 8;

type Words = SmallVec<u64, 1>;

/// A set of vnodes.
///
/// The set stores only the bitmap words from the first to the last non-zero one. A set of one vnode, as in nearly every
/// request, takes one word and no allocation.
#[derive(Clone, Default, PartialEq, Eq, Hash)]
pub struct VnodeSet {
    /// The offset of `words` in the full bitmap, in words. 0 for the empty set.
    first: usize,
    /// The first and last words are non-zero, so equal sets have equal representations.
    words: Words,
}

/// The bytes are not a valid packed set.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid packed vnode set of {bytes} bytes")]
pub struct InvalidVnodeSet {
    /// The number of bytes.
    pub bytes: usize,
}

impl VnodeSet {
    /// Returns the empty set.
    pub fn new() -> VnodeSet {
        VnodeSet::default()
    }

    /// Returns a set with one vnode.
    pub fn single(vnode: Vnode) -> VnodeSet {
        let (word, bit) = place(vnode);
        VnodeSet {
            first: word,
            words: Words::from([bit]),
        }
    }

    /// Returns the set of all vnodes of a ring of size `vnodes`.
    pub fn full(vnodes: u32) -> VnodeSet {
        let vnodes = vnodes.min(VNODES_MAX) as usize;
        let mut words = Words::from_iter(repeat_n(u64::MAX, vnodes / WORD_BITS));
        if !vnodes.is_multiple_of(WORD_BITS) {
            words.push((1 << (vnodes % WORD_BITS)) - 1);
        }
        VnodeSet { first: 0, words }
    }

    /// Adds a vnode and returns whether it was newly inserted.
    pub fn insert(&mut self, vnode: Vnode) -> bool {
        let (word, bit) = place(vnode);
        self.reach(word, word + 1);
        let slot = &mut self.words[word - self.first];
        let new = *slot & bit == 0;
        *slot |= bit;
        new
    }

    /// Removes a vnode and returns whether it was present.
    pub fn remove(&mut self, vnode: Vnode) -> bool {
        if !self.contains(vnode) {
            return false;
        }
        let (word, bit) = place(vnode);
        self.words[word - self.first] &= !bit;
        self.trim();
        true
    }

    /// Whether the set contains a vnode.
    pub fn contains(&self, vnode: Vnode) -> bool {
        let (word, bit) = place(vnode);
        self.word(word) & bit != 0
    }

    /// Returns the number of vnodes in the set.
    pub fn len(&self) -> usize {
        self.words
            .iter()
            .map(|word| word.count_ones() as usize)
            .sum()
    }

    /// Whether the set is empty.
    pub fn is_empty(&self) -> bool {
        self.words.is_empty()
    }

    /// Returns the single vnode if the set has exactly one.
    pub fn only(&self) -> Option<Vnode> {
        let mut vnodes = self.iter();
        let first = vnodes.next()?;
        vnodes.next().is_none().then_some(first)
    }

    /// Iterates over the vnodes in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Vnode> + '_ {
        let words = self.words.iter().enumerate();
        words.flat_map(move |(index, word)| bits(*word, (self.first + index) * WORD_BITS))
    }

    /// Adds all vnodes of `other`.
    pub fn union_with(&mut self, other: &VnodeSet) {
        if other.is_empty() {
            return;
        }
        self.reach(other.first, other.first + other.words.len());
        let skip = other.first - self.first;
        for (mine, theirs) in self.words[skip..].iter_mut().zip(&other.words) {
            *mine |= theirs;
        }
    }

    /// Returns the vnodes that are in both sets.
    #[must_use]
    pub fn intersection(&self, other: &VnodeSet) -> VnodeSet {
        self.map_words(|index, word| word & other.word(index))
    }

    /// Returns the vnodes that are in this set but not in `other`.
    #[must_use]
    pub fn difference(&self, other: &VnodeSet) -> VnodeSet {
        self.map_words(|index, word| word & !other.word(index))
    }

    /// Whether `other` contains every vnode of this set.
    pub fn is_subset(&self, other: &VnodeSet) -> bool {
        let mut words = self.words.iter().zip(self.first..);
        words.all(|(word, index)| word & !other.word(index) == 0)
    }

    /// Encodes the set as a two-byte little-endian byte offset into the full bitmap, followed by the bitmap without
    /// leading or trailing zero bytes. The empty set takes no bytes, and one vnode takes three. Equal sets have equal
    /// encodings. The format must never change.
    pub fn to_packed(&self) -> Vec<u8> {
        let bytes: SmallVec<u8, 16> = self
            .words
            .iter()
            .flat_map(|word| word.to_le_bytes())
            .collect();
        let Some(start) = bytes.iter().position(|b| *b != 0) else {
            return Vec::new();
        };
        let end = bytes
            .iter()
            .rposition(|b| *b != 0)
            .map_or(0, |last| last + 1);
        // At most PACKED_BYTES_MAX, so it fits.
        let offset = (self.first * (WORD_BITS / 8) + start) as u16;
        [&offset.to_le_bytes()[..], &bytes[start..end]].concat()
    }

    /// Decodes the output of [`to_packed`](Self::to_packed) and rejects any other input.
    pub fn from_packed(packed: &[u8]) -> Result<VnodeSet, InvalidVnodeSet> {
        let invalid = InvalidVnodeSet {
            bytes: packed.len(),
        };
        let (offset, bitmap) = match packed {
            [] => return Ok(VnodeSet::new()),
            [low, high, bitmap @ ..] => (usize::from(u16::from_le_bytes([*low, *high])), bitmap),
            [_] => return Err(invalid),
        };
        let trimmed = bitmap.first().is_some_and(|b| *b != 0) && bitmap.last() != Some(&0);
        if !trimmed || offset + bitmap.len() > PACKED_BYTES_MAX {
            return Err(invalid);
        }
        let first = offset / 8;
        let mut words = Words::from_iter(repeat_n(0, (offset + bitmap.len()).div_ceil(8) - first));
        for (index, byte) in bitmap.iter().enumerate() {
            let at = offset + index;
            words[at / 8 - first] |= u64::from(*byte) << (at % 8 * 8);
        }
        Ok(VnodeSet { first, words })
    }

    fn word(&self, index: usize) -> u64 {
        let slot = index
            .checked_sub(self.first)
            .and_then(|at| self.words.get(at));
        slot.copied().unwrap_or(0)
    }

    /// Extends `words` to cover the word indexes `from..to`. The caller must make the first and last words non-zero.
    fn reach(&mut self, from: usize, to: usize) {
        if self.words.is_empty() {
            self.first = from;
        }
        if from < self.first {
            let missing = self.first - from;
            self.words.splice(..0, repeat_n(0, missing));
            self.first = from;
        }
        let length = self.words.len().max(to - self.first);
        self.words.resize(length, 0);
    }

    fn trim(&mut self) {
        let end = self
            .words
            .iter()
            .rposition(|word| *word != 0)
            .map_or(0, |last| last + 1);
        self.words.truncate(end);
        let start = self.words.iter().position(|word| *word != 0).unwrap_or(0);
        self.words.drain(..start);
        self.first = if self.words.is_empty() {
            0
        } else {
            self.first + start
        };
    }

    fn map_words(&self, f: impl Fn(usize, u64) -> u64) -> VnodeSet {
        let words = self.words.iter().enumerate();
        let words = words
            .map(|(index, word)| f(self.first + index, *word))
            .collect();
        let mut set = VnodeSet {
            first: self.first,
            words,
        };
        set.trim();
        set
    }
}

impl FromIterator<Vnode> for VnodeSet {
    fn from_iter<I: IntoIterator<Item = Vnode>>(vnodes: I) -> VnodeSet {
        let mut set = VnodeSet::new();
        set.extend(vnodes);
        set
    }
}

impl Extend<Vnode> for VnodeSet {
    fn extend<I: IntoIterator<Item = Vnode>>(&mut self, vnodes: I) {
        for vnode in vnodes {
            self.insert(vnode);
        }
    }
}

/// Formats the set as ranges: `{0-3,7}`.
impl fmt::Display for VnodeSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("{")?;
        let mut vnodes = self.iter().map(|vnode| vnode.0).peekable();
        let mut separator = "";
        while let Some(start) = vnodes.next() {
            let mut end = start;
            while let Some(next) = vnodes.next_if(|next| *next == end + 1) {
                end = next;
            }
            write!(f, "{separator}{start}")?;
            if end > start {
                write!(f, "-{end}")?;
            }
            separator = ",";
        }
        f.write_str("}")
    }
}

impl fmt::Debug for VnodeSet {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

fn place(vnode: Vnode) -> (usize, u64) {
    let number = usize::from(vnode.0);
    (number / WORD_BITS, 1 << (number % WORD_BITS))
}

fn bits(mut word: u64, base: usize) -> impl Iterator<Item = Vnode> {
    std::iter::from_fn(move || {
        if word == 0 {
            return None;
        }
        let bit = word.trailing_zeros() as usize;
        word &= word - 1;
        // Below VNODES_MAX, because `place` set the bit.
        Some(Vnode((base + bit) as u16))
    })
}
