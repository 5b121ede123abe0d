//! Scans and counts of a key range in a set of vnodes. Both read only heads, never separately stored values.

pub(crate) mod derived_count;
mod history;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::ops::{ControlFlow, Range};

use bytes::Bytes;
use caucus_api::quota::charged_metadata_bytes;
use caucus_engine::keys;
use caucus_engine::{Direction, Error, Reader, Scan, Space};
use caucus_ring::{Vnode, VnodeRanges};

use self::history::HistoryScan;
use crate::changes;
use crate::record::corrupt;
use crate::scope::Routing;
use crate::values::{self, StoredRecord};
use crate::versions::ReadAt;

/// The maximum read-ahead per vnode, in records.
const AHEAD_MAX: usize = 256;
/// The maximum read-ahead of the first read of a vnode, in records.
const AHEAD_FIRST: usize = 64;
/// The total read-ahead of all vnodes, in bytes of keys and inline values.
const AHEAD_BYTES: usize = 256 << 10;
/// The minimum read-ahead share of one vnode, in bytes.
const AHEAD_BYTES_MIN: usize = 16 << 10;
/// A longer key is truncated in [`FirstKeys`]; its prefix is still a lower bound.
const FIRST_BYTES_MAX: usize = 256;

/// For each vnode, a lower bound of its first key in a range; `None` if it has no key there. Unlisted vnodes are unknown.
pub type FirstKeys = BTreeMap<Vnode, Option<Bytes>>;

/// A key range of a replica's state at some revision.
#[derive(Clone, Copy)]
pub struct KeyRange<'a> {
    /// The engine or snapshot to read.
    pub reader: &'a dyn Reader,
    /// The replica's storage ID.
    pub storage: keys::StorageId,
    /// The vnodes to search, or the ranges of a split vnode.
    pub vnodes: &'a VnodeRanges,
    /// The inclusive start of the range.
    pub start: &'a [u8],
    /// The exclusive end; empty means unbounded.
    pub end: &'a [u8],
    /// The revision to read at.
    pub when: ReadAt,
    /// Enables the use of the change index. `None` during an apply, which indexes its changes only at the end.
    pub routing: Option<&'a Routing>,
}

/// The result of a count.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Totals {
    /// The number of keys.
    pub keys: u64,
    /// The bytes of keys and values.
    pub bytes: u64,
    /// The bytes of metadata that count toward quotas.
    pub metadata_bytes: u64,
}

/// The limits of one read of a vnode.
#[derive(Clone, Copy)]
struct Portion {
    records: usize,
    bytes: usize,
}

impl Portion {
    /// Charges one stored record. Returns `false` if that exhausts the portion.
    fn take(&mut self, bytes: usize) -> bool {
        self.records = self.records.saturating_sub(1);
        self.bytes = self.bytes.saturating_sub(bytes);
        self.records > 0 && self.bytes > 0
    }
}

/// Records of one vnode in key order, and the key from which to continue if the read ended early.
#[derive(Default)]
struct VnodeRecords {
    records: Vec<(Bytes, StoredRecord)>,
    resume: Option<Bytes>,
}

impl<'a> KeyRange<'a> {
    /// Opens a scan in key order. `wanted` is the number of records that the caller expects to read.
    pub fn scan(self, wanted: usize, known: &FirstKeys) -> Result<RangeScan<'a>, Error> {
        let starts = self.starts(known);
        let count = (wanted / starts.len().max(1)).saturating_add(2);
        let mut heads = Vec::with_capacity(starts.len());
        let mut parts = Vec::with_capacity(starts.len());
        for (vnode, from, end) in starts {
            heads.extend(from.clone().map(|from| Reverse((from, parts.len()))));
            parts.push(VnodeCursor {
                vnode,
                end,
                ahead: VecDeque::new(),
                first: from.clone(),
                from,
                is_opened: false,
                count: count.min(AHEAD_FIRST),
            });
        }
        Ok(RangeScan {
            range: self,
            current: Cursor::new(self.open_current()?),
            history: HistoryScan::open(self)?,
            parts,
            heads: heads.into(),
        })
    }

    /// Counts the keys. `spend` receives the stored size of each record, and can interrupt the count.
    pub fn count<E: From<Error>>(
        self,
        known: &FirstKeys,
        spend: &mut dyn FnMut(usize) -> Result<(), E>,
    ) -> Result<Totals, E> {
        let mut totals = Totals::default();
        let (mut current, mut history) = (self.open_current()?, HistoryScan::open(self)?);
        let portion = Portion {
            records: AHEAD_MAX,
            bytes: AHEAD_BYTES,
        };
        for (vnode, mut from, end) in self.starts(known) {
            if let Some(from) = &from {
                let range = keys::current_between(self.storage, vnode.0, from, end);
                current.seek(&range.start);
                self.count_current(&mut *current, &range.end, &mut totals, spend)?;
            }
            while let (Some(history), Some(start)) = (&mut history, from) {
                let found = history.read(vnode, (&start, end), portion)?;
                for (key, stored) in found.records {
                    spend(key.len() + stored.record.value.len())?;
                    totals.keys += 1;
                    totals.bytes += (key.len() + stored.value_bytes()) as u64;
                    let metadata = values::metadata_bytes(&stored.record);
                    totals.metadata_bytes += charged_metadata_bytes(&key, metadata);
                }
                from = found.resume;
            }
        }
        Ok(totals)
    }

    fn count_current<E: From<Error>>(
        &self,
        scan: &mut dyn Scan,
        end: &[u8],
        totals: &mut Totals,
        spend: &mut dyn FnMut(usize) -> Result<(), E>,
    ) -> Result<(), E> {
        let prefix_bytes = keys::current(self.storage, 0, b"").len();
        let mut add = |key: &[u8], stored: &[u8]| {
            let summary = values::summary(stored)?;
            if self.when.shows(summary.mod_revision) {
                totals.keys += 1;
                totals.bytes += (key.len() - prefix_bytes) as u64 + summary.value_bytes;
                totals.metadata_bytes +=
                    charged_metadata_bytes(&key[prefix_bytes..], summary.metadata_bytes);
            }
            spend(key.len() + stored.len())
        };
        let mut result = Ok(());
        scan.visit(&mut |key, stored| {
            if key >= end {
                return ControlFlow::Break(());
            }
            result = add(key, stored);
            match result {
                Ok(()) => ControlFlow::Continue(()),
                Err(_) => ControlFlow::Break(()),
            }
        })?;
        result
    }

    /// Returns the nonempty parts of the range, as vnode, start and end. Only a split vnode can have several.
    fn parts(&self) -> impl Iterator<Item = (Vnode, &'a [u8], &'a [u8])> + use<'a> {
        let (first, last) = (self.start, self.end);
        self.vnodes.iter().filter_map(move |(vnode, start, end)| {
            let end = if !end.is_empty() && is_before(end, last) {
                end
            } else {
                last
            };
            let start = start.max(first);
            is_before(start, end).then_some((vnode, start, end))
        })
    }

    /// Returns each part with the key from which it must be read, or `None` if it is known to have no key.
    fn starts(&self, known: &FirstKeys) -> Vec<(Vnode, Option<Bytes>, &'a [u8])> {
        let common = Bytes::copy_from_slice(self.start);
        let starts = self.parts().map(|(vnode, start, end)| {
            let start = match start == self.start {
                true => common.clone(),
                false => Bytes::copy_from_slice(start),
            };
            let from = match known.get(&vnode) {
                Some(first) => first.clone().map(|first| first.max(start)),
                None => Some(start),
            };
            (vnode, from.filter(|from| is_before(from, end)), end)
        });
        starts.collect()
    }

    /// Returns the engine keys at which the first part begins and the last part ends.
    fn engine_bounds(
        &self,
        between: fn(keys::StorageId, u16, &[u8], &[u8]) -> Range<Bytes>,
    ) -> (Bytes, Bytes) {
        let mut parts = self.parts();
        let first = parts.next().unwrap_or((Vnode(0), b"", b"\0"));
        let last = parts.last().unwrap_or(first);
        let [first, last] =
            [first, last].map(|(vnode, start, end)| between(self.storage, vnode.0, start, end));
        (first.start, last.end)
    }

    /// Opens the change index at the first record that may have a change after a revision. Returns `None` if the index
    /// may lack such a change.
    fn open_changes(&self, revision: u64) -> Result<Option<Box<dyn Scan + Send + 'a>>, Error> {
        let (reader, storage) = (self.reader, self.storage);
        if self.routing.is_none() || changes::removed_through(reader, storage)? > revision {
            return Ok(None);
        }
        let first = changes::record_start(reader, storage, revision.saturating_add(1))?;
        let start = keys::changes(storage, first.max(1));
        let end = keys::kind_range(storage, keys::state_kind::CHANGES).end;
        let scan = reader.scan(Space::State, &start, &end, Direction::Forward)?;
        Ok(Some(scan))
    }

    /// Opens one scan for all vnodes, because opening a scan costs more than seeking. The scan ends with the range,
    /// because a step beyond it could traverse many tombstones.
    fn open_current(&self) -> Result<Box<dyn Scan + Send + 'a>, Error> {
        let (from, until) = self.engine_bounds(keys::current_between);
        self.reader
            .scan(Space::State, &from, &until, Direction::Forward)
    }
}

/// Whether a key is before `end`; an empty `end` is unbounded.
fn is_before(key: &[u8], end: &[u8]) -> bool {
    end.is_empty() || key < end
}

/// A scan that skips seeks to its current position, such as the start of the next vnode after the end of one.
struct Cursor<'a> {
    scan: Box<dyn Scan + Send + 'a>,
    /// The scan has passed everything up to this key.
    passed: Bytes,
    /// The result of a step that the caller has not consumed.
    peeked: Option<Option<(Bytes, Bytes)>>,
}

impl<'a> Cursor<'a> {
    fn new(scan: Box<dyn Scan + Send + 'a>) -> Cursor<'a> {
        Cursor {
            scan,
            passed: Bytes::new(),
            peeked: None,
        }
    }

    fn seek(&mut self, key: Bytes) {
        let precedes = |next: &Option<(Bytes, Bytes)>| next.as_ref().is_none_or(|n| key <= n.0);
        if !(self.passed < key && self.peeked.as_ref().is_some_and(precedes)) {
            self.scan.seek(&key);
            self.peeked = None;
        }
        self.passed = key;
    }

    /// Returns the next pair if its key is before `end`.
    fn next_before(&mut self, end: &[u8]) -> Result<Option<(Bytes, Bytes)>, Error> {
        let next = match self.peeked.take() {
            Some(peeked) => peeked,
            None => self.scan.next()?,
        };
        match next {
            Some((key, value)) if key < end => {
                self.passed = key.clone();
                Ok(Some((key, value)))
            }
            other => {
                self.peeked = Some(other);
                Ok(None)
            }
        }
    }
}

/// The records of a range in ascending key order: a merge of its vnodes, each of which is read only when the merge reaches it.
pub struct RangeScan<'a> {
    range: KeyRange<'a>,
    current: Cursor<'a>,
    history: Option<HistoryScan<'a>>,
    parts: Vec<VnodeCursor<'a>>,
    /// The next key of each vnode that may have one, or a lower bound of it if nothing is read ahead.
    heads: BinaryHeap<Reverse<(Bytes, usize)>>,
}

/// The state of one vnode, or of one range of a split vnode, in a merge.
struct VnodeCursor<'a> {
    vnode: Vnode,
    /// The exclusive end; empty means unbounded.
    end: &'a [u8],
    ahead: VecDeque<(Bytes, StoredRecord)>,
    /// The key from which to read next; `None` at the end.
    from: Option<Bytes>,
    /// The entry for [`FirstKeys`].
    first: Option<Bytes>,
    is_opened: bool,
    /// The number of records that are read at a time.
    count: usize,
}

impl RangeScan<'_> {
    /// Returns the next key and its record.
    pub fn next_record(&mut self) -> Result<Option<(Bytes, StoredRecord)>, Error> {
        while let Some(Reverse((_, part))) = self.heads.pop() {
            let next = self.parts[part].ahead.pop_front();
            if next.is_none() {
                self.read_ahead(part)?;
            }
            self.enqueue(part);
            if next.is_some() {
                return Ok(next);
            }
        }
        Ok(None)
    }

    /// Continues after all keys that begin with `prefix`.
    pub(crate) fn skip_past(&mut self, prefix: &[u8]) {
        let end = keys::prefix_end(prefix);
        if end.is_empty() {
            return self.heads.clear();
        }
        while let Some(Reverse((head, index))) = self.heads.peek()
            && *head < end
        {
            let index = *index;
            self.heads.pop();
            let part = &mut self.parts[index];
            while part.ahead.front().is_some_and(|(key, _)| *key < end) {
                part.ahead.pop_front();
            }
            part.is_opened = true;
            let from = part.from.take().map(|from| from.max(end.clone()));
            part.from = from.filter(|from| is_before(from, part.end));
            self.enqueue(index);
        }
    }

    /// Returns the first keys that the scan found. They are valid for any scan of the same revision that starts at the
    /// same key or a later one.
    pub(crate) fn into_first_keys(self) -> FirstKeys {
        // An entry describes a whole vnode.
        let parts = self.parts.into_iter();
        let parts = parts.filter(|part| !self.range.vnodes.is_partial(part.vnode));
        parts.map(|part| (part.vnode, part.first)).collect()
    }

    fn enqueue(&mut self, index: usize) {
        let part = &self.parts[index];
        let head = part.ahead.front().map(|(key, _)| key);
        if let Some(head) = head.or(part.from.as_ref()) {
            self.heads.push(Reverse((head.clone(), index)));
        }
    }

    fn read_ahead(&mut self, index: usize) -> Result<(), Error> {
        let portion = Portion {
            records: self.parts[index].count,
            bytes: (AHEAD_BYTES / self.parts.len()).max(AHEAD_BYTES_MIN),
        };
        let VnodeCursor { vnode, end, .. } = self.parts[index];
        let Some(from) = self.parts[index].from.take() else {
            return Ok(());
        };
        let mut found = self.read_current(vnode, (&from, end), portion)?;
        if let Some(history) = &mut self.history {
            // History is read only as far as the current records were.
            let until = found.resume.as_deref().unwrap_or(end);
            let replaced = history.read(vnode, (&from, until), portion)?;
            if let Some(resume) = replaced.resume {
                found.records.retain(|(key, _)| *key < resume);
                found.resume = Some(resume);
            }
            found.records.extend(replaced.records);
            found.records.sort_by(|one, other| one.0.cmp(&other.0));
        }
        let part = &mut self.parts[index];
        part.ahead = found.records.into();
        part.from = found.resume.filter(|from| is_before(from, end));
        part.count = (2 * part.count).min(AHEAD_MAX);
        if !std::mem::replace(&mut part.is_opened, true) {
            let first = part
                .ahead
                .front()
                .map(|(key, _)| key)
                .or(part.from.as_ref());
            // Copy, because the key is a slice of a larger buffer.
            let prefix =
                |key: &Bytes| Bytes::copy_from_slice(&key[..key.len().min(FIRST_BYTES_MAX)]);
            part.first = first.map(prefix);
        }
        Ok(())
    }

    fn read_current(
        &mut self,
        vnode: Vnode,
        (from, until): (&[u8], &[u8]),
        mut portion: Portion,
    ) -> Result<VnodeRecords, Error> {
        let KeyRange { storage, when, .. } = self.range;
        let Range { start, end } = keys::current_between(storage, vnode.0, from, until);
        let mut found = VnodeRecords::default();
        self.current.seek(start);
        while let Some((at, stored)) = self.current.next_before(&end)? {
            let parsed = keys::parse_current(storage, &at);
            let (_, key) = parsed.ok_or_else(|| corrupt("the key of a record"))?;
            let has_room = portion.take(key.len() + stored.len());
            let stored = StoredRecord::decode(vnode, stored)?;
            if when.shows(stored.record.mod_revision) {
                found.records.push((at.slice_ref(key), stored));
            }
            if !has_room {
                found.resume = Some(keys::successor(key));
                break;
            }
        }
        Ok(found)
    }
}
