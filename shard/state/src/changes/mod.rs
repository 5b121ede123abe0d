//! The change index: which keys changed at which revision.
//!
//! ```text
//!  CHANGES  first revision ▶ [(revision - first, key)]       one record per log entry
//!           0              ▶ how far this replica has compacted
//! ```
//!
//! History records are sorted by key. To find all changes after a revision, a reader scans this index and then looks up
//! each change in the history. Compaction follows the index too. The revisions of an entry form an exclusive block, so
//! records never overlap. The commit of a cross-group transaction, whose revision comes from outside the block, has its
//! own record.
//!
//! Each replica independently removes the changes below the compacted revision. The changes of that revision itself are
//! kept, so that a watch may start there. Earlier releases remove those too, along with the record at revision 0, so a
//! missing record implies that they are gone.

mod narrow;
mod query;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use bytes::Bytes;
use caucus_api::shard::{CrossGroupCommit, MovedChange};
use caucus_engine::{Direction, Error, Reader, Space, WriteBatch, keys};
use caucus_raft::Txn;
use prost::Message;

pub use self::query::{HistoryPage, HistoryQuery};
use super::record::{self, corrupt};
use crate::feed::FeedChange;
use crate::removal_gate::RemovalGate;

/// The keys that one entry changed.
#[derive(Clone, PartialEq, Message)]
pub struct ChangesRecord {
    /// In ascending order of revisions.
    #[prost(message, repeated, tag = "1")]
    pub changes: Vec<ChangedKey>,
    /// The cross-group transactions among the changes. Earlier releases neither write nor read this field.
    #[prost(message, repeated, tag = "45")]
    pub commits: Vec<CrossGroupCommit>,
}

/// One changed key.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Message)]
pub struct ChangedKey {
    /// The change's revision, relative to the record's revision.
    #[prost(uint64, tag = "1")]
    pub offset: u64,
    /// The key.
    #[prost(bytes = "bytes", tag = "2")]
    pub key: Bytes,
    /// Whether the change replaced a record, which is then in the history under this revision.
    #[prost(bool, tag = "3")]
    pub(crate) replaces: bool,
    /// See [`FeedChange::event_order`]. Always 0 in the records of releases before 0.4.0.
    #[prost(uint32, tag = "4")]
    pub(crate) event_order: u32,
}

/// Records how much history a replica has removed. Stored under revision 0, which no change uses.
#[derive(Clone, PartialEq, Message)]
struct RemovedRecord {
    // Tag 1 is reserved, because earlier releases decode this record as a `ChangesRecord`.
    /// The highest revision whose changes or replaced records may have been removed; 0 if none.
    #[prost(uint64, tag = "2")]
    through: u64,
}

/// Returns the highest revision whose changes may be missing from the index, or 0 if the index is complete.
pub fn removed_through(reader: &dyn Reader, storage: keys::StorageId) -> Result<u64, Error> {
    if let Some(stored) = reader.get(Space::State, &keys::changes(storage, 0))? {
        let removed = RemovedRecord::decode(stored);
        return Ok(removed
            .map_err(|_| corrupt("the compaction marker"))?
            .through);
    }
    // No change at or below the compacted revision is applied after the compaction, so none lies between the two
    // values.
    let position = record::position(reader, storage)?;
    Ok(position.compacted.min(position.highest))
}

/// Adds the compaction marker to the batch that removes the records.
pub fn note_removed(batch: &mut WriteBatch, storage: keys::StorageId, through: u64) {
    let record = RemovedRecord { through };
    let key = keys::changes(storage, 0);
    batch.put(Space::State, key, record.encode_to_vec());
}

/// Whether the replica has a compaction marker.
pub(crate) fn is_removal_noted(
    reader: &dyn Reader,
    storage: keys::StorageId,
) -> Result<bool, Error> {
    let noted = reader.get(Space::State, &keys::changes(storage, 0))?;
    Ok(noted.is_some())
}

/// Indexes the changes of one batch. `block` is the batch's own revision range. `has_others` means that the index may
/// already hold changes that the same transaction made in another group.
pub(super) fn index(
    txn: &mut Txn,
    block: Range<u64>,
    changes: &[FeedChange],
    mut commits: Vec<CrossGroupCommit>,
    has_others: bool,
) -> Result<(), Error> {
    let of = |revision: u64| match block.contains(&revision) {
        true => block.start,
        false => revision,
    };
    // The sorts are stable, so each record keeps the log order.
    let mut changes: Vec<&FeedChange> = changes.iter().collect();
    changes.sort_by_key(|change| of(change.revision));
    commits.sort_by_key(|commit| of(commit.revision));
    let mut commits = commits.into_iter().peekable();
    let mut record = ChangesRecord::default();
    for changes in changes.chunk_by(|one, next| of(one.revision) == of(next.revision)) {
        let first = of(changes[0].revision);
        record.clear();
        record
            .changes
            .extend(changes.iter().map(|change| ChangedKey {
                offset: change.revision - first,
                key: change.key.clone(),
                replaces: change.previous.is_some(),
                event_order: change.event_order,
            }));
        while let Some(commit) = commits.next_if(|commit| of(commit.revision) <= first) {
            if of(commit.revision) == first {
                record.commits.push(commit);
            }
        }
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

/// Imports changes from another group. A change of a transaction that spanned both groups may belong to an existing
/// record.
///
/// Consecutive changes of one record share a single read and write. Returns the number of records written.
pub(super) fn import<'a>(
    txn: &mut Txn,
    changes: impl Iterator<Item = &'a MovedChange>,
) -> Result<usize, Error> {
    let changes: Vec<&MovedChange> = changes.collect();
    let revisions = changes.iter().map(|change| change.revision).collect();
    let mut starts = spanning_records(txn, &revisions)?;
    let (mut open, mut written) = (None::<OpenRecord>, 0);
    for change in changes {
        if let Some(record) = open.take_if(|record| !record.spans(change.revision)) {
            written += record.write(txn);
        }
        let record = match &mut open {
            Some(record) => record,
            None => open.insert(OpenRecord::read(txn, &mut starts, change.revision)?),
        };
        record.add(change);
    }
    Ok(written + open.map_or(0, |record| record.write(txn)))
}

/// Maps each revision that a record spans to that record's first revision. One scan serves all revisions, and reads
/// at most one record for each: opening a scan costs far more than importing a change.
fn spanning_records(txn: &Txn, revisions: &BTreeSet<u64>) -> Result<BTreeMap<u64, u64>, Error> {
    let (storage, mut starts) = (txn.storage(), BTreeMap::new());
    let Some(highest) = revisions.last() else {
        return Ok(starts);
    };
    let start = keys::kind_range(storage, keys::state_kind::CHANGES).start;
    let end = keys::changes(storage, highest.saturating_add(1));
    let mut scan = txn.scan(Space::State, &start, &end, Direction::Reverse)?;
    let mut remaining = revisions.iter().rev().copied().peekable();
    while let Some((key, stored)) = scan.next()? {
        let first = first_revision(storage, &key)?;
        let last = changed(stored)?.changes.last().map(|it| first + it.offset);
        while let Some(revision) = remaining.next_if(|revision| *revision >= first) {
            if last >= Some(revision) {
                starts.insert(revision, first);
            }
        }
        let Some(next) = remaining.peek() else { break };
        scan.seek(&keys::changes(storage, *next));
    }
    Ok(starts)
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
    /// Loads the record that spans a revision, or starts a new one and adds it to `starts`.
    fn read(
        txn: &Txn,
        starts: &mut BTreeMap<u64, u64>,
        revision: u64,
    ) -> Result<OpenRecord, Error> {
        let stored = match starts.get(&revision) {
            Some(first) => txn.get(&keys::changes(txn.storage(), *first))?,
            None => None,
        };
        let first = *starts.entry(revision).or_insert(revision);
        let record = stored.map(changed).transpose()?.unwrap_or_default();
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
                event_order: change.event_order,
            };
            changes.insert(
                changes.partition_point(|known| known.offset <= offset),
                changed,
            );
            self.has_changed = true;
        }
        let (Some(commit), commits) = (&change.commit, &mut self.record.commits) else {
            return;
        };
        match commits.iter_mut().find(|it| it.revision == commit.revision) {
            Some(known) => self.has_changed |= known.add_groups(&commit.groups),
            None => {
                commits.push((**commit).clone());
                self.has_changed = true;
            }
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

/// Records that imported changes are complete only from a revision on.
pub(super) fn import_removed(
    txn: &mut Txn,
    gate: &RemovalGate,
    complete_from: u64,
) -> Result<(), Error> {
    let missing = complete_from.saturating_sub(1);
    gate.raise_marker(missing);
    let storage = txn.storage();
    let through = removed_through(txn, storage)?.max(missing);
    let record = RemovedRecord { through };
    txn.put(keys::changes(storage, 0), record.encode_to_vec());
    Ok(())
}

/// Returns the first revision of the record that may hold `revision`.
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

/// Parses the revision from a record's engine key.
pub fn first_revision(storage: keys::StorageId, key: &[u8]) -> Result<u64, Error> {
    keys::parse_changes(storage, key).ok_or_else(|| corrupt("the key of a change index record"))
}

/// Decodes a record.
pub fn changed(stored: Bytes) -> Result<ChangesRecord, Error> {
    ChangesRecord::decode(stored).map_err(|_| corrupt("a change index record"))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use caucus_engine::memory::MemoryEngine;
    use caucus_raft::StateView;
    use caucus_ring::Vnode;

    use super::*;

    #[test]
    fn import_extends_spanning_records_and_fills_gaps_in_any_order() {
        let mut txn = Txn::new(StateView::new(Arc::new(MemoryEngine::new()), 1));
        let own = |offset| ChangedKey {
            offset,
            ..ChangedKey::default()
        };
        for first in [10, 20, 30] {
            let record = ChangesRecord {
                changes: vec![own(0), own(3)],
                commits: Vec::new(),
            };
            txn.put(keys::changes(1, first), record.encode_to_vec());
        }
        let change = |(number, revision): (usize, u64)| MovedChange {
            revision,
            key: format!("/key/{number}").into(),
            ..MovedChange::default()
        };
        let revisions = [5, 10, 14, 33, 34, 14, 12].into_iter();
        let changes: Vec<MovedChange> = revisions.enumerate().map(change).collect();
        import(&mut txn, changes.iter()).unwrap();
        let size = |first: u64| {
            let stored = txn.get(&keys::changes(1, first)).unwrap()?;
            Some((first, changed(stored).unwrap().changes.len()))
        };
        let sizes: Vec<(u64, usize)> = (0..40).filter_map(size).collect();
        assert_eq!(sizes, [(5, 1), (10, 4), (14, 2), (20, 2), (30, 3), (34, 1)]);
    }

    #[test]
    fn import_writes_each_record_once_regardless_of_transaction_size() {
        for size in [10, 1000] {
            let mut txn = Txn::new(StateView::new(Arc::new(MemoryEngine::new()), 1));
            let change = |number: u64| MovedChange {
                revision: 5 + number / size,
                key: format!("/key/{number}").into(),
                ..MovedChange::default()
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

    #[test]
    fn interleaved_commits_are_indexed_by_revision() {
        let mut txn = Txn::new(StateView::new(Arc::new(MemoryEngine::new()), 1));
        let changes = [10, 7, 11, 3, 3].map(|revision| FeedChange {
            revision,
            key: Bytes::new(),
            vnode: Vnode(0),
            record: None,
            previous: None,
            event_order: 0,
        });
        let commits = [7, 5, 11, 3].map(|revision| CrossGroupCommit {
            revision,
            ..CrossGroupCommit::default()
        });
        index(&mut txn, 10..12, &changes, commits.to_vec(), false).unwrap();
        for (first, offsets, commit) in [
            (3, vec![0_u64, 0], 3_u64),
            (7, vec![0], 7),
            (10, vec![0, 1], 11),
        ] {
            let record = changed(txn.get(&keys::changes(1, first)).unwrap().unwrap()).unwrap();
            assert!(record.changes.iter().map(|it| it.offset).eq(offsets));
            assert!(record.commits.iter().map(|it| it.revision).eq([commit]));
        }
        assert_eq!(txn.into_batch().len(), 3);
    }
}
