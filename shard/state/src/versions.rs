//! Reads the records of a group, currently or at a revision.
//!
//! ```text
//!  CURRENT  key            ▶ record                      valid from its mod_revision on
//!  HISTORY  key | until    ▶ record                      valid from its mod_revision to before `until`
//! ```
//!
//! A record that is replaced or deleted at revision r moves to HISTORY with `until` = r. At most one record of a key is
//! therefore valid at any revision: the current one, or else the first in HISTORY whose `until` is higher. There are no
//! tombstones, the current value costs one lookup, and compaction at c drops each record with `until` ≤ c
//! independently. (Valid-time intervals follow Snodgrass, The Temporal Query Language TQuel, 1987.) A large value is
//! stored separately from its record; see `values`.

use std::ops::Range;

use caucus_api::limits::PAGE_BYTES_MAX;
use caucus_api::shard::{KeyChange, Record};
use caucus_api::znode::metadata_charge;
use caucus_engine::{Direction, Error, Reader, Space, keys};
use caucus_ring::Vnode;

use super::record::corrupt;
use super::values::StoredRecord;

/// The point in time of a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadAt {
    /// The current state.
    Now,
    /// The state at a revision, which must not be compacted.
    Revision(u64),
}

impl ReadAt {
    /// Whether a record written at `mod_revision` already existed at this point.
    pub(super) fn shows(self, mod_revision: u64) -> bool {
        match self {
            ReadAt::Now => true,
            ReadAt::Revision(revision) => mod_revision <= revision,
        }
    }
}

/// The part of a record that an operation needs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Needs {
    /// Everything but the value, which may be left empty.
    Head,
    /// The whole record.
    Value,
}

impl Needs {
    /// Requests the value only if `needs_value` is set.
    pub fn value_if(needs_value: bool) -> Needs {
        match needs_value {
            true => Needs::Value,
            false => Needs::Head,
        }
    }
}

/// Returns the record of a key.
pub fn get(
    reader: &dyn Reader,
    storage: keys::StorageId,
    vnode: Vnode,
    key: &[u8],
    when: ReadAt,
) -> Result<Option<Record>, Error> {
    let found = read(reader, (storage, vnode), key, when, Needs::Value)?;
    Ok(found.map(|found| found.record))
}

/// Like [`find`], but loads the whole record if the value is needed.
pub fn read(
    reader: &dyn Reader,
    (storage, vnode): (keys::StorageId, Vnode),
    key: &[u8],
    when: ReadAt,
    needs: Needs,
) -> Result<Option<StoredRecord>, Error> {
    match (find(reader, storage, vnode, key, when)?, needs) {
        (Some(found), Needs::Value) => Ok(Some(found.load(reader, storage, key)?.into())),
        (found, _) => Ok(found),
    }
}

/// Like [`get`], but a separately stored value is not read.
pub fn find(
    reader: &dyn Reader,
    storage: keys::StorageId,
    vnode: Vnode,
    key: &[u8],
    when: ReadAt,
) -> Result<Option<StoredRecord>, Error> {
    let stored = reader.get(Space::State, &keys::current(storage, vnode.0, key))?;
    if let Some(stored) = stored {
        let stored = StoredRecord::decode(vnode, stored)?;
        if when.shows(stored.record.mod_revision) {
            return Ok(Some(stored));
        }
    }
    let ReadAt::Revision(revision) = when else {
        return Ok(None);
    };
    let start = keys::history(storage, vnode.0, key, revision.saturating_add(1));
    let end = keys::history_range(storage, vnode.0, key).end;
    let mut scan = reader.scan(Space::State, &start, &end, Direction::Forward)?;
    let Some((_, stored)) = scan.next()? else {
        return Ok(None);
    };
    let stored = StoredRecord::decode(vnode, stored)?;
    Ok(when.shows(stored.record.mod_revision).then_some(stored))
}

/// Returns one page of a key's changes, newest first, and whether there are more. `between` runs from the exclusive
/// upper revision down to the compacted revision.
pub fn changes(
    reader: &dyn Reader,
    storage: keys::StorageId,
    vnode: Vnode,
    key: &[u8],
    between: Range<u64>,
    limit: usize,
) -> Result<(Vec<KeyChange>, bool), Error> {
    let (below, compacted) = (between.start, between.end);
    let mut changes: Vec<KeyChange> = Vec::new();
    let (mut bytes, mut more) = (0, false);
    // The start revision of the next newer record. A record that ends before it was deleted.
    let mut above = None;
    // Returns whether the page is full.
    let mut add = |stored: Option<StoredRecord>, revision: u64| {
        if revision < below {
            bytes += stored
                .as_ref()
                .map_or(0, |it| it.value_bytes().max(metadata_charge(&it.record)));
            more = changes.len() >= limit || (bytes > PAGE_BYTES_MAX && !changes.is_empty());
            if !more {
                let record = stored.map(|stored| stored.load(reader, storage, key));
                let record = record.transpose()?;
                changes.push(KeyChange { revision, record });
            }
        }
        Ok::<_, Error>(more)
    };
    if let Some(stored) = find(reader, storage, vnode, key, ReadAt::Now)? {
        let revision = stored.record.mod_revision;
        above = Some(revision);
        if add(Some(stored), revision)? {
            return Ok((changes, more));
        }
    }
    let range = keys::history_range(storage, vnode.0, key);
    // A later page starts at the first record that ends at or above `below`, not at the newest one.
    let from = keys::history(storage, vnode.0, key, below);
    let mut later = reader.scan(Space::State, &from, &range.end, Direction::Forward)?;
    let end = later
        .next()?
        .map_or(range.end, |(at, _)| keys::successor(&at));
    let mut scan = reader.scan(Space::State, &range.start, &end, Direction::Reverse)?;
    while let Some((stored_key, stored)) = scan.next()? {
        let until = until(storage, &stored_key)?;
        if until <= compacted {
            break;
        }
        let stored = StoredRecord::decode(vnode, stored)?;
        if above != Some(until) && add(None, until)? {
            break;
        }
        let revision = stored.record.mod_revision;
        above = Some(revision);
        if add(Some(stored), revision)? {
            break;
        }
    }
    Ok((changes, more))
}

fn until(storage: keys::StorageId, key: &[u8]) -> Result<u64, Error> {
    let (_, _, until) =
        keys::parse_history(storage, key).ok_or_else(|| corrupt("the key of a history record"))?;
    Ok(until)
}
