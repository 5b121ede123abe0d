//! History compaction.
//!
//! The group's log records only the compacted revision (`ReplicaView::compacted`), and reads below it are rejected
//! immediately. Each replica removes the older records independently, in small background steps; the removal is not
//! part of the replicated state. The changes of the compacted revision itself are kept, with the records they replaced,
//! because a watch may start there.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use caucus_api::shard::Compact;
use caucus_api::{CommandBody, Failure};
use caucus_engine::{Direction, Engine, Error, Space, WriteBatch, keys};
use caucus_raft::run_blocking;
use caucus_ring::Vnode;

use crate::replica::LocalReplica;
use crate::state::values::StoredRecord;
use crate::state::{Scope, changes};
use crate::watch;

/// The maximum number of changes examined in one step.
const STEP_RECORDS_MAX: usize = 1000;
/// The pause between steps, which lets other writes through.
const STEP_PAUSE: Duration = Duration::from_millis(5);
/// The interval between checks for work.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);

/// Compacts the group's history up to a revision, and returns once the entry is in the log. Fails with `Compacted` if
/// that revision is already compacted.
///
/// Watches are advanced past the revision first. Otherwise an idle watch that has missed nothing would appear to be
/// behind the compacted revision.
pub(crate) async fn compact(
    replica: &LocalReplica,
    term: u64,
    revision: u64,
) -> Result<(), Failure> {
    let compacted = replica.published.compacted();
    if revision <= compacted {
        return Err(Failure::Compacted {
            revision: compacted,
        });
    }
    watch::resolve_up_to(replica, revision).await?;
    let command = CommandBody::Compact(Compact { revision });
    replica.propose(term, command).await.map(drop)
}

/// Removes the compacted records of one replica.
pub(crate) struct Compaction {
    pub(crate) replica: Arc<LocalReplica>,
}

impl Compaction {
    /// Runs for the lifetime of the replica.
    pub(crate) async fn run(self) {
        let (mut noted, mut done, mut before) = (None, (0, 0), (0, 0));
        loop {
            let storage = self.replica.group.view().storage();
            if noted != Some(storage) {
                match self.note(storage).await {
                    Ok(()) => noted = Some(storage),
                    Err(error) => {
                        tracing::warn!(group = self.replica.group.id(), %error, "compaction failed; will retry")
                    }
                }
            }
            tokio::time::sleep(CHECK_INTERVAL).await;
            let now = (
                self.replica.group.view().storage(),
                self.replica.published.compacted(),
            );
            // Remove records one interval late, so that reads in progress can finish.
            let (storage, upto) = std::mem::replace(&mut before, now);
            if noted != Some(now.0) || storage != now.0 || upto == 0 || done == (storage, upto) {
                continue;
            }
            // Granted or prepared writes may still be applied below this revision. A later pass removes the records
            // they replace.
            let has_all = self.replica.published.feed().position() >= upto;
            match self.pass(storage, upto).await {
                Ok(()) if has_all => done = (storage, upto),
                Ok(()) => {}
                // A full disk is temporary, and an engine failure is reported elsewhere.
                Err(error) => {
                    tracing::warn!(group = self.replica.group.id(), %error, "compaction failed; will retry")
                }
            }
        }
    }

    /// Records how much history a newly installed state already lacks, before any further compaction.
    async fn note(&self, storage: keys::StorageId) -> Result<(), Error> {
        let engine = self.replica.group.view().engine().clone();
        let note = move || note_removed(engine.as_ref(), storage);
        let noted = run_blocking(self.replica.group.view().engine().as_ref(), note).await;
        // The runtime is shutting down.
        noted.unwrap_or(Ok(()))
    }

    /// Makes one pass over the changes below `upto`.
    async fn pass(&self, storage: keys::StorageId, upto: u64) -> Result<(), Error> {
        let mut from = 1;
        // If the state is replaced during the pass, the remaining records are deleted with it.
        while self.replica.group.view().storage() == storage {
            let engine = self.replica.group.view().engine().clone();
            let scope = Arc::clone(&self.replica.published.scope());
            let step = move || remove(engine.as_ref(), &scope, storage, from..upto);
            let stepped = run_blocking(self.replica.group.view().engine().as_ref(), step).await;
            let Ok(stepped) = stepped else { return Ok(()) };
            let (removed, next) = stepped?;
            self.replica.meters.compacted.increment(removed);
            let Some(next) = next else { return Ok(()) };
            from = next;
            tokio::time::sleep(STEP_PAUSE).await;
        }
        Ok(())
    }
}

/// Records the revision up to which the change index may be incomplete, unless the state already has that marker.
pub(crate) fn note_removed(engine: &dyn Engine, storage: keys::StorageId) -> Result<(), Error> {
    if changes::is_removal_noted(engine, storage)? {
        return Ok(());
    }
    let through = changes::removed_through(engine, storage)?;
    let mut batch = WriteBatch::new();
    changes::note_removed(&mut batch, storage, through);
    engine.write(batch.essential().unlogged())
}

/// Removes the next changes in a half-open revision range, with the records they replaced. Returns the number of
/// replaced records removed and the revision at which to resume.
pub(crate) fn remove(
    engine: &dyn Engine,
    scope: &Scope,
    storage: keys::StorageId,
    between: Range<u64>,
) -> Result<(u64, Option<u64>), Error> {
    let Some(routing) = &scope.routing else {
        return Ok((0, None));
    };
    let start = keys::changes(storage, between.start);
    let end = keys::changes(storage, between.end);
    let mut batch = WriteBatch::new();
    let (mut removed, mut looked, mut through) = (0, 0, 0);
    let mut next = None;
    {
        let mut scan = engine.scan(Space::State, &start, &end, Direction::Forward)?;
        while let Some((key, stored)) = scan.next()? {
            let first = changes::first_revision(storage, &key)?;
            if looked >= STEP_RECORDS_MAX {
                next = Some(first);
                break;
            }
            let (mut all, bytes) = (true, key.len() + stored.len());
            for change in changes::changed(stored)?.changes {
                let revision = first.saturating_add(change.offset);
                looked += 1;
                if revision >= between.end {
                    all = false;
                    continue;
                }
                through = through.max(revision);
                if change.replaces {
                    let place = (routing.vnode(&change.key), &change.key[..], revision);
                    remove_history_record(engine, storage, place, &mut batch)?;
                    removed += 1;
                }
            }
            if all {
                batch.delete(Space::State, key);
                batch.frees(bytes as u64);
            }
        }
    }
    if looked > 0 {
        let through = through.max(changes::removed_through(engine, storage)?);
        changes::note_removed(&mut batch, storage, through);
        // The batch is essential because deletes free space. It can skip the WAL, like the changes of log entries:
        // after a crash the state is from either before or after the deletes.
        engine.write(batch.essential().unlogged())?;
    }
    Ok((removed, next))
}

/// Removes the record that was replaced at `until`, with its separately stored value.
fn remove_history_record(
    engine: &dyn Engine,
    storage: keys::StorageId,
    (vnode, key, until): (Vnode, &[u8], u64),
    batch: &mut WriteBatch,
) -> Result<(), Error> {
    let at = keys::history(storage, vnode.0, key, until);
    let Some(stored) = engine.get(Space::State, &at)? else {
        return Ok(());
    };
    batch.frees((at.len() + stored.len()) as u64);
    batch.delete(Space::State, at);
    let stored = StoredRecord::decode(vnode, stored)?;
    if let Some(value) = stored.value_key(storage, key) {
        batch.frees(stored.packed_bytes().into());
        batch.delete(Space::State, value);
    }
    Ok(())
}
