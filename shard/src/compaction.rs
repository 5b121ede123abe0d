//! Letting go of the past.
//!
//! The group's log says only up to where nothing is kept (`ReplicaView::compacted`); readers are refused
//! below that at once. What lies below is removed by each replica on its own, in small steps beside
//! everything else: it is no part of the state that replicas agree on. The changes of that revision itself stay,
//! with what they replaced: a watch may begin there.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use caucus_api::shard::Compact;
use caucus_api::{CommandBody, Failure};
use caucus_engine::{Direction, Engine, Error, Space, WriteBatch, keys};
use caucus_raft::run_blocking;
use caucus_ring::Vnode;

use crate::replica::Replica;
use crate::state::values::Stored;
use crate::state::{Scope, changes};
use crate::watch;

/// Changes looked at in one step.
const STEP_RECORDS_MAX: usize = 1000;
/// Between steps, so that other writes come between.
const STEP_PAUSE: Duration = Duration::from_millis(5);
/// Between looks for more to do.
const TURN: Duration = Duration::from_secs(5);

/// Lets a group forget what was replaced up to a revision; answers when that is in its log. Fails with
/// `Compacted` if it has forgotten that much already.
///
/// Those who watch are brought past the revision first: else a quiet watch, which has missed nothing, would seem to be
/// behind what is kept.
pub(crate) async fn compact(replica: &Replica, term: u64, revision: u64) -> Result<(), Failure> {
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

/// Removes old records of one replica.
pub(crate) struct Compaction {
    pub(crate) replica: Arc<Replica>,
}

impl Compaction {
    /// Runs as long as the replica does.
    pub(crate) async fn run(self) {
        let (mut noted, mut done, mut before) = (None, (0, 0), (0, 0));
        loop {
            let storage = self.replica.group.view().storage();
            if noted != Some(storage) {
                match self.note(storage).await {
                    Ok(()) => noted = Some(storage),
                    Err(error) => {
                        tracing::warn!(group = self.replica.group.id(), %error, "compaction waits")
                    }
                }
            }
            tokio::time::sleep(TURN).await;
            let now = (
                self.replica.group.view().storage(),
                self.replica.published.compacted(),
            );
            // Who is just reading what was let go of gets it to the end: it goes a turn later.
            let (storage, upto) = std::mem::replace(&mut before, now);
            if noted != Some(now.0) || storage != now.0 || upto == 0 || done == (storage, upto) {
                continue;
            }
            // What is granted or prepared and not applied yet may lie below: what that replaces comes later.
            let has_all = self.replica.published.feed().position() >= upto;
            match self.pass(storage, upto).await {
                Ok(()) if has_all => done = (storage, upto),
                Ok(()) => {}
                // Space comes back, and a failed engine is told of elsewhere.
                Err(error) => {
                    tracing::warn!(group = self.replica.group.id(), %error, "compaction waits")
                }
            }
        }
    }

    /// Notes what a state that is new here has lost already, before anything more is compacted.
    async fn note(&self, storage: keys::StorageId) -> Result<(), Error> {
        let engine = self.replica.group.view().engine().clone();
        let note = move || note_removed(engine.as_ref(), storage);
        let noted = run_blocking(self.replica.group.view().engine().as_ref(), note).await;
        // The runtime ends.
        noted.unwrap_or(Ok(()))
    }

    /// Once through what changed below that revision.
    async fn pass(&self, storage: keys::StorageId, upto: u64) -> Result<(), Error> {
        let mut from = 1;
        // The state may have been replaced meanwhile: then the rest goes with it.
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

/// Notes in a state without such a note what may be gone from its index of changes.
pub(crate) fn note_removed(engine: &dyn Engine, storage: keys::StorageId) -> Result<(), Error> {
    if changes::is_removal_noted(engine, storage)? {
        return Ok(());
    }
    let through = changes::removed_through(engine, storage)?;
    let mut batch = WriteBatch::new();
    changes::note_removed(&mut batch, storage, through);
    engine.write(batch.essential().unlogged())
}

/// Removes the next changes between two revisions, the upper one excluded, with what they replaced: how many records
/// that were replaced, and the revision to go on at.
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
                    remove_past(engine, storage, place, &mut batch)?;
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
        // Deletes are how space is made. After a crash the state is as it was before them, or has them too: what entries
        // change isn't logged either.
        engine.write(batch.essential().unlogged())?;
    }
    Ok((removed, next))
}

/// Removes the record that was replaced at `until`, with its separately stored value.
fn remove_past(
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
    let stored = Stored::decode(vnode, stored)?;
    if let Some(value) = stored.value_key(storage, key) {
        batch.frees(stored.packed_bytes().into());
        batch.delete(Space::State, value);
    }
    Ok(())
}
