//! The index of changes: which keys changed at which revision.
//!
//! ```text
//!  CHANGES  first revision ▶ [(revision - first, key)]       one record a log entry
//!           0              ▶ what this replica has removed
//! ```
//!
//! Records of history are sorted by key; who wants to know what happened after a revision, whatever the
//! key, reads here, and then what each change was in the history. Compaction follows it too. An entry's
//! revisions are one block that no other operation has a revision in, so that records never overlap; only
//! the commit of a transaction over groups, whose revision is from elsewhere, has one of its own.
//!
//! What is let go of is removed by each replica on its own, below the compacted revision: its own changes stay, so
//! that a watch may begin there. Nodes of an earlier release remove them too, and the record under 0 with them;
//! without that record it is taken that they did.

use std::collections::BTreeSet;
use std::ops::Range;

use bytes::Bytes;
use caucus_api::shard::{Event, MovedChange};
use caucus_engine::{Direction, Error, Reader, Space, WriteBatch, keys};
use caucus_planted as planted;
use caucus_raft::Txn;
use caucus_ring::Vnode;
use prost::Message;

use super::record::{self, corrupt};
use super::replica_view::Routing;
use super::values::Stored;
use super::versions::{self, ReadAt};
use crate::watch::Change;

/// The keys that one entry changed.
#[derive(Clone, PartialEq, Message)]
pub(crate) struct ChangesRecord {
    /// In ascending order of revisions.
    #[prost(message, repeated, tag = "1")]
    pub(crate) changes: Vec<ChangedKey>,
}

/// One of them.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(crate) struct ChangedKey {
    /// From the record's own revision.
    #[prost(uint64, tag = "1")]
    pub(crate) offset: u64,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) key: Bytes,
    /// There was a record before, which is in the history under this revision.
    #[prost(bool, tag = "3")]
    pub(crate) replaces: bool,
}

/// The part of the past that a replica has removed; filed under revision 0, which nothing changes
/// at.
#[derive(Clone, PartialEq, Message)]
struct RemovedRecord {
    // 1 is that of a `ChangesRecord`, as which earlier releases read it.
    /// The highest revision whose changes, or what they replaced, may be gone; 0: none.
    #[prost(uint64, tag = "2")]
    through: u64,
}

/// The highest revision at or below which changes may be gone from the index; 0: all are there.
pub(crate) fn removed_through(reader: &dyn Reader, storage: keys::StorageId) -> Result<u64, Error> {
    if let Some(stored) = reader.get(Space::State, &keys::changes(storage, 0))? {
        let removed = RemovedRecord::decode(stored);
        return Ok(removed.map_err(|_| corrupt("what was removed"))?.through);
    }
    // Nothing at or below the compacted revision comes after the compaction, so there is nothing between the two.
    let position = record::position(reader, storage)?;
    Ok(position.compacted.min(position.highest))
}

/// Notes what has been removed, together with its removal.
pub(crate) fn note_removed(batch: &mut WriteBatch, storage: keys::StorageId, through: u64) {
    let record = RemovedRecord { through };
    let key = keys::changes(storage, 0);
    batch.put(Space::State, key, record.encode_to_vec());
}

/// Whether it is noted what the replica has removed.
pub(crate) fn is_removal_noted(
    reader: &dyn Reader,
    storage: keys::StorageId,
) -> Result<bool, Error> {
    let noted = reader.get(Space::State, &keys::changes(storage, 0))?;
    Ok(noted.is_some())
}

/// Writes the index of what one batch changed. `block`: the batch's own revisions. `has_others`: changes of another group, by
/// the same transaction, may be there already.
pub(super) fn index(
    txn: &mut Txn,
    block: Range<u64>,
    changes: &[Change],
    has_others: bool,
) -> Result<(), Error> {
    let of = |change: &Change| match block.contains(&change.revision) {
        true => block.start,
        false => change.revision,
    };
    let mut own = ChangesRecord::default();
    let mut others: Vec<(u64, ChangesRecord)> = Vec::new();
    for change in changes {
        let first = of(change);
        let changed = ChangedKey {
            offset: change.revision - first,
            key: change.key.clone(),
            replaces: change.previous.is_some(),
        };
        if first == block.start {
            own.changes.push(changed);
        } else if let Some((_, record)) = others.iter_mut().find(|(of, _)| *of == first) {
            record.changes.push(changed);
        } else {
            let changes = vec![changed];
            others.push((first, ChangesRecord { changes }));
        }
    }
    if !own.changes.is_empty() {
        others.push((block.start, own));
    }
    for (first, mut record) in others {
        let key = keys::changes(txn.storage(), first);
        if has_others && let Some(stored) = txn.get(&key)? {
            let known = changed(stored)?.changes.into_iter();
            let own: BTreeSet<&ChangedKey> = record.changes.iter().collect();
            let is_new = |known: &ChangedKey| !own.contains(known);
            let known: Vec<ChangedKey> = known.filter(is_new).collect();
            record.changes.extend(known);
            record.changes.sort_by_key(|change| change.offset);
        }
        txn.put(key, record.encode_to_vec());
    }
    Ok(())
}

/// Adds changes that happened in another group. One may belong to a record that is there: that of a transaction over both.
///
/// Consecutive changes of one record share a single read and write of it. Returns the number of records written.
pub(super) fn import<'a>(
    txn: &mut Txn,
    changes: impl Iterator<Item = &'a MovedChange>,
) -> Result<usize, Error> {
    let (mut open, mut written) = (None::<OpenRecord>, 0);
    for change in changes {
        if let Some(record) = open.take_if(|record| !record.spans(change.revision)) {
            written += record.write(txn);
        }
        let record = match &mut open {
            Some(record) => record,
            None => open.insert(OpenRecord::read(txn, change.revision)?),
        };
        record.add(change);
    }
    Ok(written + open.map_or(0, |record| record.write(txn)))
}

/// A record that an import is extending.
struct OpenRecord {
    first: u64,
    record: ChangesRecord,
    /// The offset and key of each of its changes.
    known: BTreeSet<(u64, Bytes)>,
    has_changed: bool,
}

impl OpenRecord {
    /// The record that spans a revision, or a new one.
    fn read(txn: &Txn, revision: u64) -> Result<OpenRecord, Error> {
        let first = record_start(txn, txn.storage(), revision)?;
        let stored = txn.get(&keys::changes(txn.storage(), first))?;
        let stored = stored.map(changed).transpose()?.unwrap_or_default();
        let last = stored.changes.last().map(|last| first + last.offset);
        let (first, record) = match last >= Some(revision) {
            true => (first, stored),
            false => (revision, ChangesRecord::default()),
        };
        let known = record.changes.iter();
        Ok(OpenRecord {
            first,
            known: known
                .map(|known| (known.offset, known.key.clone()))
                .collect(),
            record,
            has_changed: false,
        })
    }

    fn spans(&self, revision: u64) -> bool {
        let last = self.record.changes.last();
        last.is_some_and(|last| (self.first..=self.first + last.offset).contains(&revision))
    }

    fn add(&mut self, change: &MovedChange) {
        let offset = change.revision - self.first;
        if self.known.insert((offset, change.key.clone())) {
            let changes = &mut self.record.changes;
            let changed = ChangedKey {
                offset,
                key: change.key.clone(),
                replaces: change.replaces,
            };
            changes.insert(
                changes.partition_point(|known| known.offset <= offset),
                changed,
            );
            self.has_changed = true;
        }
    }

    /// Returns the number of records written.
    fn write(self, txn: &mut Txn) -> usize {
        if self.has_changed {
            let key = keys::changes(txn.storage(), self.first);
            txn.put(key, self.record.encode_to_vec());
        }
        usize::from(self.has_changed)
    }
}

/// Notes that changes of other groups' vnodes have come only from a revision on: that up to which either group was compacted.
pub(super) fn import_removed(txn: &mut Txn, compacted: u64) -> Result<(), Error> {
    let storage = txn.storage();
    let through = removed_through(txn, storage)?.max(compacted.saturating_sub(1));
    let record = RemovedRecord { through };
    txn.put(keys::changes(storage, 0), record.encode_to_vec());
    Ok(())
}

/// The beginning of the record that can hold a revision.
pub(crate) fn record_start(
    reader: &dyn Reader,
    storage: keys::StorageId,
    revision: u64,
) -> Result<u64, Error> {
    let start = keys::kind_range(storage, keys::state_kind::CHANGES).start;
    let end = keys::changes(storage, revision.saturating_add(1));
    let mut scan = reader.scan(Space::State, &start, &end, Direction::Reverse)?;
    match scan.next()? {
        Some((key, _)) => first_revision(storage, &key),
        None => Ok(revision),
    }
}

/// The revision that a record is filed under.
pub(crate) fn first_revision(storage: keys::StorageId, key: &[u8]) -> Result<u64, Error> {
    keys::parse_changes(storage, key).ok_or_else(|| corrupt("the key of a record of changes"))
}

/// Reads a record.
pub(crate) fn changed(stored: Bytes) -> Result<ChangesRecord, Error> {
    ChangesRecord::decode(stored).map_err(|_| corrupt("a record of changes"))
}

/// The part of the past that is wanted.
pub(crate) struct Past<'a> {
    pub(crate) reader: &'a dyn Reader,
    pub(crate) storage: keys::StorageId,
    pub(crate) routing: &'a Routing,
    /// Whether a key is wanted, and if so, with the record before.
    pub(crate) wants: &'a (dyn Fn(&[u8], Vnode) -> Option<bool> + Sync),
    /// Changes above the start, up to and with the end, all of which are applied.
    pub(crate) between: Range<u64>,
    /// Stop after so many bytes...
    pub(crate) bytes_max: usize,
    /// ... or so many changes, wanted or not.
    pub(crate) looked_max: usize,
}

impl Past<'_> {
    /// Events in the order of revisions, and the revision up to which none is missing.
    pub(crate) fn read(&self) -> Result<(Vec<Event>, u64), Error> {
        let (after, through) = (self.between.start, self.between.end);
        let first = record_start(self.reader, self.storage, after.saturating_add(1))?;
        let start = keys::changes(self.storage, first);
        let end = keys::changes(self.storage, through.saturating_add(1));
        let mut scan = self
            .reader
            .scan(Space::State, &start, &end, Direction::Forward)?;
        let mut events: Vec<Event> = Vec::new();
        let (mut bytes, mut looked) = (0, 0);
        let mut last = after;
        while let Some((key, stored)) = scan.next()? {
            let first = first_revision(self.storage, &key)?;
            for change in changed(stored)?.changes {
                let revision = first.saturating_add(change.offset);
                if revision <= after || revision > through {
                    continue;
                }
                if revision > last {
                    if bytes >= self.bytes_max || looked >= self.looked_max {
                        return Ok((events, last));
                    }
                    last = revision;
                }
                looked += 1;
                let vnode = self.routing.vnode(&change.key);
                if let Some(with_previous) = (self.wants)(&change.key, vnode) {
                    let event = self.event(revision, (vnode, change.key), with_previous)?;
                    if event.record.is_empty() && planted::is(planted::DELETES_NOT_REPLAYED) {
                        continue;
                    }
                    bytes += event.key.len() + event.record.len() + event.previous.len();
                    events.push(event);
                }
            }
        }
        Ok((events, through))
    }

    fn event(
        &self,
        revision: u64,
        (vnode, key): (Vnode, Bytes),
        with_previous: bool,
    ) -> Result<Event, Error> {
        let at = ReadAt::Revision(revision);
        let record = versions::get(self.reader, self.storage, vnode, &key, at)?;
        let previous = match with_previous {
            true => {
                let past = keys::history(self.storage, vnode.0, &key, revision);
                self.reader.get(Space::State, &past)?
            }
            false => None,
        };
        let whole = |stored| {
            let record = Stored::decode(vnode, stored)?.load(self.reader, self.storage, &key)?;
            Ok::<Bytes, Error>(record.encode_to_vec().into())
        };
        let previous = previous.map(whole).transpose()?;
        Ok(Event {
            revision,
            key,
            record: record.map_or_else(Bytes::new, |record| record.encode_to_vec().into()),
            previous: previous.unwrap_or_default(),
        })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use caucus_engine::memory::MemoryEngine;
    use caucus_raft::StateView;

    use super::*;

    #[test]
    fn an_import_writes_each_record_once_whatever_the_size_of_its_transaction() {
        for size in [10, 1000] {
            let mut txn = Txn::new(StateView::new(Arc::new(MemoryEngine::new()), 1));
            let change = |number: u64| MovedChange {
                revision: 5 + number / size,
                key: format!("/key/{number}").into(),
                replaces: false,
            };
            let changes: Vec<MovedChange> = (0..3 * size).map(change).collect();
            let (first_half, second_half) = changes.split_at(changes.len() / 2);
            assert_eq!(import(&mut txn, first_half.iter()).unwrap(), 2);
            assert_eq!(import(&mut txn, second_half.iter()).unwrap(), 2);
            assert_eq!(import(&mut txn, changes.iter()).unwrap(), 0, "a repetition");
            for (revision, expected) in (5..).zip(changes.chunks(size as usize)) {
                let stored = txn.get(&keys::changes(1, revision)).unwrap().unwrap();
                let stored = changed(stored).unwrap().changes.into_iter();
                assert!(
                    stored
                        .map(|one| one.key)
                        .eq(expected.iter().map(|one| one.key.clone()))
                );
            }
        }
    }
}
