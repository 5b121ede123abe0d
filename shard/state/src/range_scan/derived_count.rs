//! Counts the keys of a range without visiting them.
//!
//! ```text
//!  count now          = the vnode's key count − its keys outside the range
//!  count at revision  = count now − keys created since + keys deleted since
//! ```
//!
//! This derivation is cheap for a whole directory at a recent revision. A scan is cheaper for a small part of a
//! directory, or at an old revision. Neither cost is known in advance, so both run in lockstep until one finishes.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use caucus_engine::keys::{self, state_kind};
use caucus_engine::{Direction, Error, Scan, Space};
use caucus_ring::Vnode;

use super::history::KEY_BYTES_MAX;
use super::{FirstKeys, KeyRange, is_before};
use crate::budget::{Budget, Interrupted};
use crate::changes;
use crate::key_counts::KeyCounts;
use crate::versions::{self, ReadAt};

/// The number of records that the scan reads before a derivation starts.
const FREE_RECORDS: usize = 64;
/// The number of records that the scan reads for each one that the derivation reads. The ratio bounds the waste of a
/// derivation that does not finish.
const RECORD_COST: usize = 4;
/// The same ratio for opening a scan or looking up a key.
const SEEK_COST: usize = 32;

/// The reason that the scan of a count ended early.
enum ScanStop {
    Derived(u64),
    Interrupted(Interrupted),
}

impl From<Error> for ScanStop {
    fn from(error: Error) -> ScanStop {
        ScanStop::Interrupted(error.into())
    }
}

impl KeyRange<'_> {
    /// Returns the number of keys, of which `counted` precede `start`. `counts` must belong to the state that the reader
    /// sees.
    pub(crate) fn count_keys(
        self,
        (counted, start): (u64, &[u8]),
        known: &FirstKeys,
        counts: &KeyCounts,
        budget: &mut Budget,
    ) -> Result<u64, Interrupted> {
        let (mut scanned, mut derived) = (0_usize, None::<DerivedCount<'_>>);
        let mut spend = |bytes: usize| -> Result<(), ScanStop> {
            budget.spend(bytes).map_err(ScanStop::Interrupted)?;
            scanned += 1;
            if scanned == FREE_RECORDS {
                derived = DerivedCount::open(self, known, counts)?;
            }
            let Some(running) = &mut derived else {
                return Ok(());
            };
            match running.advance(scanned, budget) {
                Ok(None) => Ok(()),
                Ok(Some(total)) => Err(ScanStop::Derived(total)),
                Err(interrupted) => Err(ScanStop::Interrupted(interrupted)),
            }
        };
        let rest = KeyRange { start, ..self };
        match rest.count::<ScanStop>(known, &mut spend) {
            Ok(totals) => Ok(counted + totals.keys),
            Err(ScanStop::Derived(total)) => Ok(total),
            Err(ScanStop::Interrupted(interrupted)) => Err(interrupted),
        }
    }
}

/// A resumable derivation of the number of keys in a range.
pub(crate) struct DerivedCount<'a> {
    range: KeyRange<'a>,
    /// The parts of the range that may have keys at its revision, as vnode, start and end, in ascending order.
    parts: Vec<(Vnode, Bytes, &'a [u8])>,
    /// The unread engine ranges, each with the amount that one of its records adds to the total.
    terms: Vec<(Range<Bytes>, i128)>,
    /// The scan of the term that is being read.
    term: Option<(Box<dyn Scan + Send + 'a>, i128)>,
    /// The unread part of the change index.
    index: Option<Box<dyn Scan + Send + 'a>>,
    /// The unexamined keys of the last index record that changed after the revision.
    changed: Vec<Bytes>,
    /// The changed keys that the total accounts for, and their size.
    corrected: BTreeSet<Bytes>,
    corrected_bytes: usize,
    total: i128,
    /// The work so far, in records of the competing scan.
    cost: usize,
}

impl<'a> DerivedCount<'a> {
    /// Returns `None` if no vnode of the range has a count, or if the change index does not reach back to the revision.
    pub(crate) fn open(
        range: KeyRange<'a>,
        known: &FirstKeys,
        counts: &KeyCounts,
    ) -> Result<Option<DerivedCount<'a>>, Error> {
        let starts = range.starts(known).into_iter();
        let parts = starts.filter_map(|(vnode, from, end)| Some((vnode, from?, end)));
        let parts: Vec<(Vnode, Bytes, &'a [u8])> = parts.collect();
        if parts.iter().all(|part| counts.get(part.0).is_none()) {
            return Ok(None);
        }
        let mut index = None;
        if let ReadAt::Revision(revision) = range.when {
            index = range.open_changes(revision)?;
            if index.is_none() {
                return Ok(None);
            }
        }
        let (mut total, mut terms) = (0_i128, Vec::<(Range<Bytes>, i128)>::new());
        for of_vnode in parts.chunk_by(|one, other| one.0 == other.0) {
            let vnode = of_vnode[0].0;
            let inside = of_vnode
                .iter()
                .map(|(_, from, end)| keys::current_between(range.storage, vnode.0, from, end));
            let Some(count) = counts.get(vnode) else {
                terms.extend(inside.map(|part| (part, 1_i128)));
                continue;
            };
            total += i128::from(count);
            let mut outside = keys::vnode_range(range.storage, state_kind::CURRENT, vnode.0);
            for Range { start, end } in inside {
                terms.push((std::mem::replace(&mut outside.start, end)..start, -1));
            }
            terms.push((outside, -1));
        }
        Ok(Some(DerivedCount {
            range,
            parts,
            terms,
            term: None,
            index,
            changed: Vec::new(),
            corrected: BTreeSet::new(),
            corrected_bytes: 0,
            total,
            cost: 0,
        }))
    }

    /// Continues until the total cost reaches `cost_max`. Returns the count once it is known.
    pub(crate) fn advance(
        &mut self,
        cost_max: usize,
        budget: &mut Budget,
    ) -> Result<Option<u64>, Interrupted> {
        while self.cost < cost_max && self.corrected_bytes <= KEY_BYTES_MAX {
            if !self.read_terms(budget)? && !self.read_changes(budget)? {
                return Ok(u64::try_from(self.total).ok());
            }
        }
        Ok(None)
    }

    /// Takes one step toward the current count. Returns `false` if none remains.
    fn read_terms(&mut self, budget: &mut Budget) -> Result<bool, Interrupted> {
        let Some((scan, amount)) = &mut self.term else {
            let Some((Range { start, end }, amount)) = self.terms.pop() else {
                return Ok(false);
            };
            let reader = self.range.reader;
            let scan = reader.scan(Space::State, &start, &end, Direction::Forward)?;
            self.term = Some((scan, amount));
            self.cost += SEEK_COST;
            return Ok(true);
        };
        match scan.next()? {
            Some((key, stored)) => {
                budget.spend(key.len() + stored.len())?;
                self.total += *amount;
                self.cost += RECORD_COST;
            }
            None => self.term = None,
        }
        Ok(true)
    }

    /// Takes one step through the changes after the revision. Returns `false` if none remains.
    fn read_changes(&mut self, budget: &mut Budget) -> Result<bool, Interrupted> {
        self.cost += RECORD_COST;
        if let Some(key) = self.changed.pop() {
            self.correct(&key, budget)?;
            return Ok(true);
        }
        let next = self.index.as_mut().map(|index| index.next()).transpose()?;
        let Some((at, stored)) = next.flatten() else {
            self.index = None;
            return Ok(false);
        };
        budget.spend(stored.len())?;
        let first = changes::first_revision(self.range.storage, &at)?;
        for change in changes::changed(stored)?.changes {
            if !self.range.when.shows(first.saturating_add(change.offset)) {
                self.changed.push(change.key);
            }
        }
        Ok(true)
    }

    /// Counts a changed key as it was at the revision. The records decide that, because the index does not tell an
    /// update from a deletion.
    fn correct(&mut self, key: &[u8], budget: &mut Budget) -> Result<(), Interrupted> {
        let Some(vnode) = self.vnode_if_inside(key) else {
            return Ok(());
        };
        // Copy, because the key is a slice of a larger buffer.
        if !self.corrected.insert(Bytes::copy_from_slice(key)) {
            return Ok(());
        }
        self.corrected_bytes += key.len();
        let range = self.range;
        for (when, amount) in [(ReadAt::Now, -1_i128), (range.when, 1)] {
            self.cost += SEEK_COST;
            if let Some(found) = versions::find(range.reader, range.storage, vnode, key, when)? {
                budget.spend(key.len() + found.record.value.len())?;
                self.total += amount;
            }
        }
        Ok(())
    }

    fn vnode_if_inside(&self, key: &[u8]) -> Option<Vnode> {
        let vnode = self.range.routing?.vnode(key);
        let parts = &self.parts;
        let after = parts.partition_point(|part| (part.0, &part.1[..]) <= (vnode, key));
        let (of, _, end) = parts[..after].last()?;
        (*of == vnode && is_before(key, end)).then_some(vnode)
    }
}
