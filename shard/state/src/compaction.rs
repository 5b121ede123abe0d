//! The removal of compacted history from one replica's state, in bounded steps.
//!
//! A step that fails with `NoSpace` has written nothing, and the caller repeats it.

use std::ops::Range;

use bytes::Bytes;
use caucus_engine::{Direction, Engine, Error, Space, WriteBatch, keys};
use caucus_ring::Vnode;

use crate::record::corrupt;
use crate::values::StoredRecord;
use crate::{PublishedState, changes};

/// The maximum number of changes examined in one step.
const STEP_RECORDS_MAX: usize = 1000;

/// Records the revision up to which the change index may be incomplete, unless the state already has that marker.
pub fn note_removed(
    engine: &dyn Engine,
    published: &PublishedState,
    storage: keys::StorageId,
) -> Result<(), Error> {
    if changes::is_removal_noted(engine, storage)? {
        return Ok(());
    }
    let through = changes::removed_through(engine, storage)?;
    let mut batch = WriteBatch::new();
    let gate = published.removal_gate().lock();
    changes::note_removed(&mut batch, storage, through.max(gate.marker_min));
    engine.write(batch.essential().unlogged())
}

/// Removes the next changes in a half-open revision range, with the records they replaced. Returns the number of
/// replaced records removed and the revision at which to resume. A step that overlaps a copy removes nothing.
pub fn remove(
    engine: &dyn Engine,
    published: &PublishedState,
    storage: keys::StorageId,
    between: Range<u64>,
) -> Result<(u64, Option<u64>), Error> {
    RemovalStep::read(engine, published, storage, between)?.write(engine, published)
}

/// Removes the next compacted records of keys that a routing rule has relocated. The change index cannot find them,
/// because it names no vnode. Returns the number of records removed and the engine key at which to resume.
pub fn remove_relocated(
    engine: &dyn Engine,
    published: &PublishedState,
    storage: keys::StorageId,
    from: Option<Bytes>,
) -> Result<(u64, Option<Bytes>), Error> {
    let view = published.view();
    let Some(routing) = &view.scope.routing else {
        return Ok((0, None));
    };
    let range = keys::kind_range(storage, keys::state_kind::HISTORY);
    let start = from.unwrap_or(range.start);
    let mut scan = engine.scan(Space::State, &start, &range.end, Direction::Forward)?;
    let (mut batch, mut looked, mut removed, mut next) = (WriteBatch::new(), 0, 0, None);
    while let Some((at, _)) = scan.next()? {
        if looked == STEP_RECORDS_MAX {
            next = Some(at);
            break;
        }
        looked += 1;
        let parsed = keys::parse_history(storage, &at);
        let (vnode, key, until) = parsed.ok_or_else(|| corrupt("the key of a history record"))?;
        if until < view.compacted && routing.vnode(&key) != Vnode(vnode) {
            remove_history_record(engine, storage, (Vnode(vnode), &key[..], until), &mut batch)?;
            removed += 1;
        }
    }
    drop(scan);
    if removed > 0 {
        engine.write(batch.essential().unlogged().deferrable())?;
    }
    Ok((removed, next))
}

/// The deletes of one step.
pub(crate) struct RemovalStep {
    /// The number of the removal gate before the first read.
    gate: u64,
    storage: keys::StorageId,
    start: u64,
    /// The deletes and their compaction marker, or `None` if the range has no changes.
    batch: Option<(WriteBatch, u64)>,
    removed: u64,
    next: Option<u64>,
}

impl RemovalStep {
    pub(crate) fn read(
        engine: &dyn Engine,
        published: &PublishedState,
        storage: keys::StorageId,
        between: Range<u64>,
    ) -> Result<RemovalStep, Error> {
        let mut step = RemovalStep {
            gate: published.removal_gate().lock().passed,
            storage,
            start: between.start,
            batch: None,
            removed: 0,
            next: None,
        };
        let Some(routing) = published.view().scope.routing.clone() else {
            return Ok(step);
        };
        let start = keys::changes(storage, between.start);
        let end = keys::changes(storage, between.end);
        let (mut batch, mut looked, mut through) = (WriteBatch::new(), 0, 0);
        let mut scan = engine.scan(Space::State, &start, &end, Direction::Forward)?;
        while let Some((key, stored)) = scan.next()? {
            let first = changes::first_revision(storage, &key)?;
            if looked >= STEP_RECORDS_MAX {
                step.next = Some(first);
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
                    step.removed += 1;
                }
            }
            if all {
                batch.delete(Space::State, key);
                batch.frees(bytes as u64);
            }
        }
        drop(scan);
        if looked > 0 {
            let through = through.max(changes::removed_through(engine, storage)?);
            step.batch = Some((batch, through));
        }
        Ok(step)
    }

    pub(crate) fn write(
        self,
        engine: &dyn Engine,
        published: &PublishedState,
    ) -> Result<(u64, Option<u64>), Error> {
        let gate = published.removal_gate().lock();
        if gate.passed != self.gate || !gate.passed.is_multiple_of(2) {
            return Ok((0, Some(self.start)));
        }
        if let Some((mut batch, through)) = self.batch {
            changes::note_removed(&mut batch, self.storage, through.max(gate.marker_min));
            // The batch is essential because deletes free space. It can skip the WAL, like the changes of log entries:
            // after a crash the state is from either before or after the deletes. It is deferrable because its
            // tombstones take space until the engine compacts them.
            engine.write(batch.essential().unlogged().deferrable())?;
        }
        Ok((self.removed, self.next))
    }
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
