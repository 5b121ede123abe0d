//! Reads the replicas of a stopped node without starting them, for offline recovery.

use std::collections::BTreeSet;
use std::ops::Range;
use std::path::Path;

use bytes::Bytes;
use caucus_engine::record::{CHAIN_START, Record, decode_record};
use caucus_engine::{Direction, Error, Reader, Scan, Space, keys};
use prost::Message;

use crate::log::{DIVERGED, META_PURGED, META_VOTE, Mark, Marks, Purged};
use crate::state::{Position, ReplicaStorage, RetentionRecord, applied};
use crate::types::RECOVERY_TERM_GAP_MIN;
use crate::wire::{self, LogId, WireEntry};

/// The storage of one replica on a stopped node.
#[derive(Debug, Clone, Copy)]
pub struct StoredReplica {
    /// The group.
    pub group: u32,
    /// The replica ID.
    pub replica: u64,
    /// The storage ID of the state.
    pub state: keys::StorageId,
    /// Whether the data is set aside, and no longer takes part in the group.
    pub is_set_aside: bool,
    log: keys::StorageId,
    /// The last synced mark of a copy that is set aside.
    mark: Option<Mark>,
}

/// The usable part of a stored log. All bounds are exclusive indexes.
#[derive(Debug, Clone, Default)]
pub struct LogExtent {
    /// The first entry that the log is known to share with the group's history.
    pub start: u64,
    /// The end of the entries that the stored state includes.
    pub applied: u64,
    /// The end of the entries that are known to be committed.
    pub committed: u64,
    /// The end of the intact entries.
    pub end: u64,
    /// The term of the last intact entry.
    pub term: u64,
    /// `term` and `end` without the seals of an unfinished group recovery, which raise the term but add no data.
    pub unsealed: (u64, u64),
    /// The voters of the latest membership: one set, or two during joint consensus.
    pub voters: Vec<BTreeSet<u64>>,
    /// The reason why the log may lack entries that the replica has acknowledged.
    pub damage: Option<String>,
    /// Whether the replica was quarantined because its state differs from that of a quorum.
    pub has_diverged: bool,
}

impl LogExtent {
    /// Whether `other` continues after a group recovery that this log has missed.
    pub fn predates_recovery_of(&self, other: &LogExtent) -> bool {
        other.unsealed.0.saturating_sub(self.unsealed.0) >= RECOVERY_TERM_GAP_MIN
    }
}

impl StoredReplica {
    /// Lists the replicas in a store, and then the copies that are set aside.
    pub fn list(store: &dyn Reader) -> Result<Vec<StoredReplica>, Error> {
        let invalid = || corrupt("a replica's storage pointer is invalid");
        let places = ReplicaStorage::list(store, invalid)?.into_iter();
        let replica = |((group, replica), ReplicaStorage { log, state })| StoredReplica {
            group,
            replica,
            state,
            is_set_aside: false,
            log,
            mark: None,
        };
        let copies = RetentionRecord::load(store)?.copies.into_iter();
        let copies = copies.map(|copy| StoredReplica {
            is_set_aside: true,
            mark: copy.mark,
            ..replica(((copy.group, copy.replica), copy.storage))
        });
        Ok(places.map(replica).chain(copies).collect())
    }

    /// Verifies the entries that follow the state. A corrupt entry ends the usable log. `marks` is the path of the
    /// node's synced mark, which records the commit index.
    pub fn extent(&self, store: &dyn Reader, marks: Option<&Path>) -> Result<LogExtent, Error> {
        let state = applied::read(store, self.state)?;
        let applied = state.last.map_or(0, |last| last.index.saturating_add(1));
        let mut extent = LogExtent {
            start: applied,
            applied,
            committed: applied,
            end: applied,
            term: state.last.map_or(0, |last| last.term),
            voters: voters(&state.membership),
            unsealed: (0, 0),
            damage: None,
            has_diverged: false,
        };
        let verified = self.verify(store, state.last, &mut extent);
        let marked = self.compare_with_mark(store, marks, &mut extent);
        extent.damage = verified.and(marked).err().map(|error| error.to_string());
        extent.unsealed = self.before_seals(store, &extent);
        Ok(extent)
    }

    /// Returns the term and the end before the first seal among the trailing blank entries. A seal skips many terms.
    fn before_seals(&self, store: &dyn Reader, extent: &LogExtent) -> (u64, u64) {
        let (mut unsealed, mut next_term) = ((extent.term, extent.end), extent.term);
        for index in (extent.start.saturating_sub(1)..extent.end).rev() {
            let entry = self.entry(store, extent, index);
            let purged = || {
                // `verify` has reported an unreadable record.
                let purged: Purged = self.meta(store, META_PURGED).ok()??;
                Some(purged.log_id).filter(|id| id.index == index)
            };
            let Some(id) = entry.as_ref().map(|it| it.log_id).or_else(purged) else {
                break;
            };
            if next_term.saturating_sub(id.term) >= RECOVERY_TERM_GAP_MIN {
                unsealed = (id.term, index + 1);
            }
            if entry.is_none_or(|it| it.command.is_some() || it.membership.is_some()) {
                break;
            }
            next_term = id.term;
        }
        unsealed
    }

    /// Returns the encoding of a log entry, for a comparison with another log. Returns `None` if it is purged or unreadable.
    pub fn encoded_entry(
        &self,
        store: &dyn Reader,
        extent: &LogExtent,
        index: u64,
    ) -> Option<Vec<u8>> {
        Some(self.entry(store, extent, index)?.encode_to_vec())
    }

    fn entry(&self, store: &dyn Reader, extent: &LogExtent, index: u64) -> Option<WireEntry> {
        if !(extent.start..extent.end).contains(&index) {
            return None;
        }
        // An unreadable entry proves nothing, like a purged one.
        let mut entries = self.commands(store, index..index + 1).ok()?;
        Some(entries.next_entry().ok()??.1)
    }

    fn verify(
        &self,
        store: &dyn Reader,
        applied: Option<LogId>,
        extent: &mut LogExtent,
    ) -> Result<(), Error> {
        let purged: Option<Purged> = self.meta(store, META_PURGED)?;
        let start = purged.map_or(0, |purged| purged.log_id.index.saturating_add(1));
        if start > extent.applied {
            return Err(corrupt("the log begins after the end of the state"));
        }
        let mut chain = Some(purged.map_or(CHAIN_START, |purged| purged.chain));
        if let Some(applied) = applied.filter(|_| start < extent.applied) {
            // After a crash during a snapshot installation, the log can end before the state or conflict with it.
            let mut entries = self.commands(store, applied.index..extent.applied)?;
            chain = match entries.next_entry() {
                Ok(Some((_, entry))) if entry.log_id != applied => return Ok(()),
                Ok(Some((record, _))) => {
                    extent.start = start;
                    Some(record.chain)
                }
                // The state does not need this entry, and each later record has its own checksum.
                Ok(None) | Err(_) => None,
            };
        }
        let mut entries = self.commands(store, extent.applied..u64::MAX)?;
        while let Some((record, entry)) = entries.next_entry()? {
            let LogId { term, index } = entry.log_id;
            let follows = chain.is_none_or(|chain| record.follows(chain));
            if index != extent.end || term < extent.term || !follows {
                return Err(corrupt(format!(
                    "the log record at {index} does not follow the previous record"
                )));
            }
            (extent.end, extent.term, chain) = (index + 1, term, Some(record.chain));
            if let Some(membership) = &entry.membership {
                extent.voters = voters(membership);
            }
        }
        Ok(())
    }

    fn compare_with_mark(
        &self,
        store: &dyn Reader,
        marks: Option<&Path>,
        extent: &mut LogExtent,
    ) -> Result<(), Error> {
        let mark = match self.is_set_aside {
            true => self.mark,
            false => Marks::open(marks.map(Path::to_owned))?.get(self.group, self.replica),
        };
        let Some(mark) = mark else {
            return Ok(());
        };
        extent.committed = mark
            .committed
            .saturating_add(1)
            .clamp(extent.applied, extent.end);
        extent.has_diverged = mark.last == Some(DIVERGED);
        let term = extent.term;
        let last = extent.end.checked_sub(1).map(|index| LogId { term, index });
        let missing = mark.missing(self.meta(store, META_VOTE)?, last);
        missing.map_or(Ok(()), |missing| Err(corrupt(missing)))
    }

    fn meta<M: Message + Default>(&self, store: &dyn Reader, id: u8) -> Result<Option<M>, Error> {
        let stored = store.get(Space::Log, &keys::log_meta(self.log, id))?;
        stored.map(M::decode).transpose().map_err(corrupt)
    }

    /// Reads the commands of the entries with an index in `range`.
    pub fn commands<'a>(
        &self,
        store: &'a dyn Reader,
        range: Range<u64>,
    ) -> Result<StoredCommands<'a>, Error> {
        let Range { start, end } = keys::entry_range(self.log, range);
        let scan = store.scan(Space::Log, &start, &end, Direction::Forward)?;
        Ok(StoredCommands(scan))
    }
}

/// A scan of a stored log.
pub struct StoredCommands<'a>(Box<dyn Scan + Send + 'a>);

impl StoredCommands<'_> {
    /// Returns the next command. Blank entries and membership changes are skipped.
    pub fn next_command(&mut self) -> Result<Option<(Position, Bytes)>, Error> {
        while let Some((_, entry)) = self.next_entry()? {
            let LogId { term, index } = entry.log_id;
            if let Some(command) = entry.command {
                return Ok(Some((Position { term, index }, command)));
            }
        }
        Ok(None)
    }

    fn next_entry(&mut self) -> Result<Option<(Record, WireEntry)>, Error> {
        let Some((_, frame)) = self.0.next()? else {
            return Ok(None);
        };
        let record = decode_record(&frame).map_err(corrupt)?;
        let entry = WireEntry::decode(record.payload.clone()).map_err(corrupt)?;
        Ok(Some((record, entry)))
    }
}

fn voters(membership: &wire::Membership) -> Vec<BTreeSet<u64>> {
    let configs = membership.configs.iter();
    configs
        .map(|voters| voters.replicas.iter().copied().collect())
        .collect()
}

fn corrupt(cause: impl ToString) -> Error {
    Error::Corruption {
        context: cause.to_string(),
    }
}
