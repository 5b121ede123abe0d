//! Finds the records of a range that were live at a revision and have since been replaced or deleted.
//!
//! There are two ways to find them. A walk through HISTORY costs as much as the range's retained history. A search of
//! the change index costs as much as the group's writes since the revision. Neither cost is known in advance, so the
//! scan advances both in lockstep and switches to the index if that finishes first. The total is proportional to the
//! smaller cost, so a listing at a recent revision is not slowed by keys that were deleted earlier.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use caucus_engine::keys;
use caucus_engine::{Direction, Error, Scan, Space};
use caucus_ring::Vnode;

use super::{Cursor, KeyRange, Portion, VnodeRecords, is_before};
use crate::changes;
use crate::record::corrupt;
use crate::values::StoredRecord;
use crate::versions::ReadAt;

/// The number of walk steps that cost less than opening the index.
const FREE_STEPS: usize = 32;
/// The number of changes that take about as long to read as one walk step.
const CHANGES_PER_STEP: usize = 4;
/// The index search is abandoned if it yields more bytes of keys than this.
pub(super) const KEY_BYTES_MAX: usize = 8 << 20;

/// A scan of the history of one range at one revision.
pub(super) struct HistoryScan<'a> {
    range: KeyRange<'a>,
    revision: u64,
    cursor: Cursor<'a>,
    steps: usize,
    index: Index<'a>,
}

/// The state of the search in the change index.
enum Index<'a> {
    Unopened,
    Reading(IndexSearch<'a>),
    /// All keys of the range that were replaced or deleted after the revision.
    Complete(BTreeSet<(Vnode, Bytes)>),
    Unusable,
}

struct IndexSearch<'a> {
    scan: Box<dyn Scan + Send + 'a>,
    keys: BTreeSet<(Vnode, Bytes)>,
    key_bytes: usize,
    changes_read: usize,
}

impl<'a> HistoryScan<'a> {
    /// Opens a scan. Returns `None` if the range needs no history.
    pub(super) fn open(range: KeyRange<'a>) -> Result<Option<HistoryScan<'a>>, Error> {
        let ReadAt::Revision(revision) = range.when else {
            return Ok(None);
        };
        let (from, until) = range.engine_bounds(keys::history_between);
        let scan = range
            .reader
            .scan(Space::State, &from, &until, Direction::Forward)?;
        Ok(Some(HistoryScan {
            range,
            revision,
            cursor: Cursor::new(scan),
            steps: 0,
            index: Index::Unopened,
        }))
    }

    /// Reads a part of the range in one vnode. An empty end means unbounded.
    pub(super) fn read(
        &mut self,
        vnode: Vnode,
        keys: (&[u8], &[u8]),
        portion: Portion,
    ) -> Result<VnodeRecords, Error> {
        if !matches!(self.index, Index::Complete(_))
            && let Some(found) = self.walk(vnode, keys, portion)?
        {
            return Ok(found);
        }
        self.look_up(vnode, keys, portion)
    }

    /// Takes each key's first record that ends above the revision, if it existed at that revision. Returns `None` if
    /// the index search finishes first.
    fn walk(
        &mut self,
        vnode: Vnode,
        (from, until): (&[u8], &[u8]),
        mut portion: Portion,
    ) -> Result<Option<VnodeRecords>, Error> {
        let storage = self.range.storage;
        let Range { start, end } = keys::history_between(storage, vnode.0, from, until);
        let (mut found, mut skipped) = (VnodeRecords::default(), None);
        self.cursor.seek(start);
        while let Some((at, stored)) = self.cursor.next_before(&end)? {
            self.steps += 1;
            if self.steps > FREE_STEPS && self.advance_index()? {
                return Ok(None);
            }
            let parsed = keys::parse_history(storage, &at);
            let (_, key, ended) = parsed.ok_or_else(|| corrupt("the key of a history record"))?;
            if ended <= self.revision {
                // A seek costs several steps, so it pays off only for a key with several old records.
                if skipped.as_ref() == Some(&key) {
                    self.seek_version(vnode, &key);
                }
                skipped = Some(key);
                continue;
            }
            self.cursor
                .seek(keys::history_range(storage, vnode.0, &key).end);
            if !self.add(&mut found, &mut portion, (vnode, key.into()), Some(stored))? {
                break;
            }
        }
        Ok(Some(found))
    }

    /// Reads the keys that the index search found.
    fn look_up(
        &mut self,
        vnode: Vnode,
        (from, until): (&[u8], &[u8]),
        mut portion: Portion,
    ) -> Result<VnodeRecords, Error> {
        let mut found = VnodeRecords::default();
        let Index::Complete(named) = &self.index else {
            return Ok(found);
        };
        let named = named.range((vnode, Bytes::copy_from_slice(from))..);
        let named = named.take_while(|(of, key)| *of == vnode && is_before(key, until));
        let named: Vec<Bytes> = named
            .map(|(_, key)| key.clone())
            .take(portion.records)
            .collect();
        for key in named {
            self.seek_version(vnode, &key);
            let end = keys::history_range(self.range.storage, vnode.0, &key).end;
            let stored = self.cursor.next_before(&end)?.map(|(_, stored)| stored);
            if !self.add(&mut found, &mut portion, (vnode, key), stored)? {
                break;
            }
        }
        Ok(found)
    }

    fn seek_version(&mut self, vnode: Vnode, key: &[u8]) {
        let above = self.revision.saturating_add(1);
        let at = keys::history(self.range.storage, vnode.0, key, above);
        self.cursor.seek(at);
    }

    /// Adds a record that ended above the revision, unless it also began above it. Returns `false` if the portion is
    /// exhausted.
    fn add(
        &self,
        found: &mut VnodeRecords,
        portion: &mut Portion,
        (vnode, key): (Vnode, Bytes),
        stored: Option<Bytes>,
    ) -> Result<bool, Error> {
        let has_room = portion.take(key.len() + stored.as_ref().map_or(0, Bytes::len));
        if !has_room {
            found.resume = Some(keys::successor(&key));
        }
        let stored = stored.map(|stored| StoredRecord::decode(vnode, stored));
        if let Some(stored) = stored.transpose()?
            && stored.record.mod_revision <= self.revision
        {
            found.records.push((key, stored));
        }
        Ok(has_room)
    }

    /// Reads changes in proportion to the walk's progress. Returns `true` at the end of the index.
    fn advance_index(&mut self) -> Result<bool, Error> {
        if matches!(self.index, Index::Unopened) {
            self.index = self.open_index()?;
        }
        let (Index::Reading(search), Some(routing)) = (&mut self.index, self.range.routing) else {
            return Ok(false);
        };
        while search.changes_read < CHANGES_PER_STEP * self.steps {
            let Some((at, stored)) = search.scan.next()? else {
                self.index = Index::Complete(std::mem::take(&mut search.keys));
                return Ok(true);
            };
            let first = changes::first_revision(self.range.storage, &at)?;
            for change in changes::changed(stored)?.changes {
                search.changes_read += 1;
                let key = &change.key[..];
                let is_later = first.saturating_add(change.offset) > self.revision;
                let is_inside = key >= self.range.start && is_before(key, self.range.end);
                if change.replaces && is_later && is_inside {
                    // Copy, because the key is a slice of a larger buffer.
                    let named = (routing.vnode(key), Bytes::copy_from_slice(key));
                    search.key_bytes += usize::from(search.keys.insert(named)) * key.len();
                }
            }
        }
        if search.key_bytes > KEY_BYTES_MAX {
            self.index = Index::Unusable;
        }
        Ok(false)
    }

    fn open_index(&self) -> Result<Index<'a>, Error> {
        let Some(scan) = self.range.open_changes(self.revision)? else {
            return Ok(Index::Unusable);
        };
        Ok(Index::Reading(IndexSearch {
            scan,
            keys: BTreeSet::new(),
            key_bytes: 0,
            changes_read: 0,
        }))
    }
}
