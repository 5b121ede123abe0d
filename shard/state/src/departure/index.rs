//! Finds the changes of the moving keys in the change index, which all vnodes of a group share.
//!
//! Every change begins or ends a version of its key. The first pass therefore takes the revisions from the moving records,
//! and reads only the index records of those revisions.

use std::ops::Range;

use bytes::Bytes;
use caucus_api::shard::MovedChange;
use caucus_engine::keys::{self, state_kind};
use caucus_engine::{Direction, Error, Space};

use super::Departure;
use super::part::MovePart;
use crate::record::corrupt;
use crate::{changes, values};

/// The first pass scans the whole index for a move of more versions. Their import costs as much as a scan of tens of
/// millions of changes.
const SEARCHED_VERSIONS_MAX: usize = 200_000;

/// The method by which a pass reads the change index.
pub(super) enum IndexAccess {
    /// The first pass has not reached the index yet.
    Undecided,
    /// The pass reads every record.
    Scan,
    /// The pass reads the records of these revisions, which are in descending order.
    Lookups(Vec<u64>),
}

impl Departure {
    /// Reads the next records of a range by lookups. Returns `false` if the range must be scanned instead.
    pub(super) fn look_up_changes(
        &mut self,
        part: &mut MovePart,
        range: &Range<Bytes>,
    ) -> Result<bool, Error> {
        if range.start[size_of::<keys::StorageId>()] != state_kind::CHANGES {
            return Ok(false);
        }
        if matches!(self.index, IndexAccess::Undecided) {
            self.index = self.choose_access()?;
        }
        if matches!(self.index, IndexAccess::Scan) {
            return Ok(false);
        }
        let (storage, snapshot) = (self.moment.storage, self.moment.snapshot.clone());
        let mut scan = snapshot.scan(Space::State, &range.start, &range.end, Direction::Reverse)?;
        while !part.is_full() {
            let Some(revision) = self.next_lookup(u64::MAX) else {
                self.ranges.pop_front();
                break;
            };
            let at = keys::changes(storage, revision);
            if at < self.ranges[0].start {
                continue;
            }
            scan.seek(&at);
            if let Some((key, value)) = scan.next()?
                && key >= self.ranges[0].start
            {
                self.record(part, &key, value)?;
                self.read_changes(part)?;
                self.ranges[0].start = keys::successor(&key);
            }
        }
        Ok(true)
    }

    /// Takes the lowest remaining revision, unless it is above `through`.
    fn next_lookup(&mut self, through: u64) -> Option<u64> {
        match &mut self.index {
            IndexAccess::Lookups(revisions) => revisions.pop_if(|it| *it <= through),
            IndexAccess::Undecided | IndexAccess::Scan => None,
        }
    }

    fn choose_access(&mut self) -> Result<IndexAccess, Error> {
        let (storage, snapshot) = (self.moment.storage, self.moment.snapshot.clone());
        let ranges = self.vnodes.iter().flat_map(|(vnode, start, end)| {
            [keys::current_between, keys::history_between]
                .map(|of| of(storage, vnode.0, start, end))
        });
        let (mut revisions, mut versions) = (Vec::new(), 0);
        for Range { start, end } in ranges {
            let mut scan = snapshot.scan(Space::State, &start, &end, Direction::Forward)?;
            while let Some((key, stored)) = scan.next()? {
                versions += 1;
                if versions > SEARCHED_VERSIONS_MAX {
                    return Ok(IndexAccess::Scan);
                }
                revisions.push(values::summary(&stored)?.mod_revision);
                if key[size_of::<keys::StorageId>()] == state_kind::HISTORY {
                    let parsed = keys::parse_history(storage, &key);
                    let (_, _, until) = parsed.ok_or_else(|| corrupt("a history key"))?;
                    revisions.push(until);
                }
            }
        }
        revisions.retain(|revision| self.admit_change(*revision));
        revisions.sort_unstable_by(|one, other| other.cmp(one));
        revisions.dedup();
        Ok(IndexAccess::Lookups(revisions))
    }

    /// Queues the moving changes of an index record.
    pub(super) fn note_changes(&mut self, key: &[u8], value: Bytes) -> Result<(), Error> {
        let first = changes::first_revision(self.moment.storage, key)?;
        let sent = first.saturating_sub(1).min(self.moment.through);
        self.progress.revision = self.progress.revision.max(sent);
        let record = changes::changed(value)?;
        let last = first + record.changes.last().map_or(0, |it| it.offset);
        while self.next_lookup(last).is_some() {}
        for of_revision in record
            .changes
            .chunk_by(|one, other| one.offset == other.offset)
        {
            let revision = first + of_revision[0].offset;
            if !self.history.contains(&revision) {
                continue;
            }
            let is_moving = |key: &[u8]| self.vnodes.contains(self.routing.vnode(key), key);
            let moving = Vec::from_iter(of_revision.iter().filter(|change| is_moving(&change.key)));
            if moving.is_empty() {
                continue;
            }
            let mut commits = record.commits.iter();
            let mut commit = commits.find(|it| it.revision == revision).cloned();
            if moving.len() < of_revision.len() {
                // The move makes this a cross-group transaction, even if it ran in one group.
                let commit = commit.get_or_insert_default();
                commit.revision = revision;
                commit.add_groups(&[self.groups.0]);
            }
            self.changes
                .extend(moving.into_iter().map(|change| MovedChange {
                    revision,
                    key: change.key.clone(),
                    replaces: change.replaces,
                    event_order: change.event_order,
                    commit: commit.take().map(Box::new),
                }));
        }
        Ok(())
    }
}
