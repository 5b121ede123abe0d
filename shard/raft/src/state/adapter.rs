//! Drives a [`StateMachine`] for openraft.
//!
//! **State changes bypass the WAL.** A crash reverts the state to its last flush, and later entries are reapplied from
//! the Raft log. The log is therefore purged only up to that flush ([`applied::flushed`]). Other writes to the state
//! space, such as storage pointers, go through the engine's WAL.
//!
//! An entry's effects are written only after the entry itself (`Log::wait_written`), and the engine syncs its WAL
//! before a flush completes. A state is therefore never ahead of its log, and this module needs no sync of its own to
//! apply entries. The cost is that a state may be much older after a crash. Reads are unaffected, because each waits
//! for a leadership confirmation.

use std::io;
use std::sync::Arc;

use caucus_engine::{WriteBatch, keys};
use caucus_planted as planted;
use futures::{Stream, StreamExt};
use openraft::RaftSnapshotBuilder;
use openraft::storage::{EntryResponder, RaftStateMachine, Snapshot};
use tokio::time::Instant;

use super::places::{ProtectionCause, ReplicaStorage};
use super::{Places, Position, Staged, StateMachine, StateView, Txn, applied};
use crate::log::{CommandReader, Log, synced};
use crate::types::{
    CommittedLeaderId, Entry, EntryPayload, LogId, Membership, Reply, SnapshotMeta,
    StoredMembership, TypeConfig,
};
use crate::{metrics, wire};

/// The maximum number of entries in one apply round.
const ROUND_ENTRIES_MAX: usize = 256;
/// The number of entries, and the size of their changes, at which an engine batch is full.
const BATCH_ENTRIES_MAX: usize = 32;
const BATCH_BYTES_MAX: usize = 4 << 20;

pub(crate) type OpenraftSnapshot = Snapshot<CommittedLeaderId, Membership, StateSnapshot>;

/// The snapshot data that openraft passes around, which is a reference to a state and never its contents.
pub(crate) enum StateSnapshot {
    /// No data, because only the position was requested.
    Named,
    /// A view of a local state, to be sent.
    View(SnapshotSource),
    /// A received state under its own storage id, to be installed.
    Staged(Staged),
}

/// A consistent view of one replica's state.
#[derive(Clone)]
pub(crate) struct SnapshotSource {
    pub(crate) engine: Arc<dyn caucus_engine::Snapshot>,
    pub(crate) storage: keys::StorageId,
    pub(crate) applied: wire::Applied,
    pub(crate) is_disputed: bool,
}

/// The state of a replica after exactly one log index.
pub struct Checkpoint {
    /// The engine's snapshot, which pins its data on disk until it is dropped.
    pub snapshot: Arc<dyn caucus_engine::Snapshot>,
    /// The storage id of the state.
    pub storage: keys::StorageId,
}

/// Receives a checkpoint, or `None` if the replica has already applied a later entry. The call happens between two
/// entries, so whatever the state machine has published belongs to the checkpoint. The function must not block.
pub type CheckpointSink = Box<dyn FnOnce(Option<Checkpoint>) + Send + Sync>;

/// The changes of an apply round that are not in the engine yet.
struct Gathered {
    txn: Txn,
    entries: usize,
}

impl Gathered {
    fn is_full(&self) -> bool {
        self.entries >= BATCH_ENTRIES_MAX || self.txn.bytes() >= BATCH_BYTES_MAX
    }
}

/// Adapts one replica's state machine to openraft.
pub(crate) struct Adapter {
    machine: Box<dyn StateMachine>,
    view: StateView,
    log: Arc<Log>,
    places: Arc<Places>,
    /// The applied position, including buffered changes.
    applied: wire::Applied,
    gathered: Option<Gathered>,
    /// The index at which a checkpoint is requested.
    checkpoint: Option<(u64, CheckpointSink)>,
    meters: metrics::Apply,
}

impl Adapter {
    pub(crate) fn open(
        mut machine: Box<dyn StateMachine>,
        view: StateView,
        log: Arc<Log>,
        places: Arc<Places>,
    ) -> Result<Adapter, caucus_engine::Error> {
        machine.open(&view)?;
        let applied = applied::read(view.engine().as_ref(), view.storage())?;
        log.note_committed(applied.last);
        let mut adapter = Adapter {
            machine,
            view,
            log,
            places,
            applied,
            gathered: None,
            checkpoint: None,
            meters: metrics::Apply::new(),
        };
        adapter.publish();
        Ok(adapter)
    }

    /// Returns the last applied entry.
    pub(crate) fn applied(&self) -> Option<wire::LogId> {
        self.applied.last
    }

    /// Makes all applied changes visible to readers.
    fn publish(&mut self) {
        if let Some(last) = self.applied.last {
            self.machine.published(position(last));
            self.view.set_term(last.term);
            self.log.set_applied(last.index);
        }
    }

    /// Returns a snapshot of the current state for sending.
    pub(crate) fn snapshot(&mut self) -> io::Result<OpenraftSnapshot> {
        planted::at(planted::SNAPSHOT_BUILDING);
        self.write()?;
        let storage = self.view.storage();
        let id = (self.log.place.group, self.log.place.replica);
        let source = SnapshotSource {
            is_disputed: self.places.is_disputed(id),
            engine: self.view.engine().snapshot(),
            storage,
            applied: self.applied.clone(),
        };
        Ok(Snapshot {
            meta: source.applied.meta(),
            snapshot: StateSnapshot::View(source),
        })
    }

    /// Implements [`crate::Group::checkpoint`].
    pub(crate) fn request_checkpoint(&mut self, index: u64, sink: CheckpointSink) {
        self.checkpoint = Some((index, sink));
        // An error has already marked the log as broken, which stops the replica.
        let _ = self.serve_checkpoint();
    }

    /// Serves the requested checkpoint if its entry is applied.
    fn serve_checkpoint(&mut self) -> io::Result<()> {
        let applied = self.applied.last.map(|last| last.index);
        let due = self
            .checkpoint
            .take_if(|(index, _)| Some(*index) <= applied);
        let Some((index, sink)) = due else {
            return Ok(());
        };
        self.write()?;
        sink((Some(index) == applied).then(|| Checkpoint {
            snapshot: self.view.engine().snapshot(),
            storage: self.view.storage(),
        }));
        Ok(())
    }

    /// Applies one round of entries.
    async fn round(&mut self, items: Vec<EntryResponder<TypeConfig>>) -> io::Result<()> {
        let Some((last, _)) = items.last() else {
            return Ok(());
        };
        let last = last.log_id.index;
        while planted::are_applies_held() {
            tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        }
        if !self.log.is_written(last) {
            self.log.wait_written(last).await?;
        }
        if let Some(error) = self.log.broken() {
            return Err(io::Error::other(error.clone()));
        }
        let (mut replies, mut commands) = (Vec::new(), CommandReader::new(last));
        let mut items = items.into_iter().peekable();
        while let Some((entry, responder)) = items.next() {
            let entry = commands.complete(&self.log, entry)?;
            let reply = self.apply_one(entry, responder.is_some())?;
            replies.extend(responder.map(|responder| (responder, reply)));
            self.serve_checkpoint()?;
            let is_full = self.gathered.as_ref().is_some_and(Gathered::is_full);
            if !is_full && items.peek().is_some() {
                continue;
            }
            self.write()?;
            planted::at(planted::STATE_APPLIED);
            for (responder, reply) in replies.drain(..) {
                responder.send(reply);
            }
        }
        Ok(())
    }

    /// Writes the buffered changes. After an error, no more entries are applied, because they would follow a gap, and
    /// no snapshot is served, because the state lacks changes that `applied` includes.
    fn write(&mut self) -> io::Result<()> {
        if let Some(error) = self.log.broken() {
            return Err(io::Error::other(error.clone()));
        }
        let Some(gathered) = self.gathered.take() else {
            return Ok(());
        };
        self.write_gathered(gathered).map_err(|error| {
            tracing::error!(%error, "failed to write the state");
            self.log.set_broken(&error);
            io::Error::other(error)
        })
    }

    fn write_gathered(&mut self, gathered: Gathered) -> Result<(), caucus_engine::Error> {
        let Gathered { mut txn, entries } = gathered;
        let is_followed = self.machine.is_followed();
        self.machine.finish(&mut txn)?;
        let mut batch = txn.into_batch();
        applied::put(&mut batch, self.view.storage(), &self.applied);
        let (engine, log) = (self.view.engine().clone(), self.log.clone());
        if planted::is(planted::APPLIED_BEFORE_STATE) {
            let mut first = WriteBatch::new();
            applied::put(&mut first, self.view.storage(), &self.applied);
            engine.write(first.essential())?;
        }
        let bytes = batch.size_bytes();
        let begun = Instant::now();
        let batch = batch.essential().unlogged();
        log.unless_wiped(|| {
            let written = match planted::fails(planted::STATE_APPLYING) {
                true => Err(caucus_engine::Error::Closed),
                false => engine.write(batch),
            };
            written.inspect_err(|_| self.machine.write_failed())?;
            self.meters.round(entries, bytes, begun.elapsed());
            self.publish();
            Ok(())
        })?;
        if is_followed {
            self.log.announce_commit(self.log.applied());
        }
        Ok(())
    }

    fn apply_one(&mut self, entry: Entry, wanted: bool) -> io::Result<Reply> {
        let id = wire::LogId::from(entry.log_id);
        // The storage test suite of openraft applies entries with gaps.
        caucus_sync::invariant!(
            cfg!(test)
                || planted::any()
                || self
                    .applied
                    .last
                    .is_none_or(|last| last.index + 1 == id.index),
            "entries must be applied in index order, without gaps (shard/protocols/log.md)"
        );
        let gathered = self.gathered.get_or_insert_with(|| Gathered {
            txn: Txn::new(self.view.clone()),
            entries: 0,
        });
        gathered.entries += 1;
        self.applied.last = Some(id);
        match entry.payload {
            EntryPayload::Blank => Ok(Reply::none()),
            EntryPayload::Normal(payload) => self
                .machine
                .apply(&mut gathered.txn, position(id), payload.0, wanted)
                .map_err(io::Error::other),
            EntryPayload::Membership(membership) => {
                let stored = StoredMembership::new(Some(entry.log_id), membership);
                self.applied.membership = (&stored).into();
                Ok(Reply::none())
            }
        }
    }

    async fn install(&mut self, staged: Staged) -> Result<(), caucus_engine::Error> {
        self.checkpoint = None;
        let (group, replica) = (self.log.place.group, self.log.place.replica);
        if staged.is_disputed && self.applied.last.is_some() {
            self.places
                .protect((group, replica), ProtectionCause::Dispute, true)?;
        }
        let storage = staged.storage();
        let old = self.view.storage();
        let place = ReplicaStorage {
            log: self.log.place.storage,
            state: storage,
        };
        let engine = self.view.engine().clone();
        if self.places.retention().protects((group, replica)) {
            // The old state is set aside without the log that could restore its unflushed part.
            applied::flush(&engine).await?;
        }
        planted::at(planted::SNAPSHOT_INSTALLING);
        self.log.unless_wiped(|| {
            staged.keep();
            self.places.replace_state((group, replica), old, place)
        })?;
        self.view.swap(storage);
        synced(engine.as_ref()).await?;
        self.log.clone().unless_wiped(|| {
            self.machine.open(&self.view)?;
            self.applied = applied::read(engine.as_ref(), storage)?;
            self.publish();
            Ok(())
        })?;
        // Readers use the old state until the new one is published. After a failure, the node's next start removes it.
        self.places.release_state(old);
        planted::at(planted::SNAPSHOT_INSTALLED);
        Ok(())
    }
}

fn position(id: wire::LogId) -> Position {
    Position {
        term: id.term,
        index: id.index,
    }
}

/// A snapshot builder that only records the flushed position of the state, up to which openraft may purge the log.
pub(crate) struct Builder(Option<io::Result<OpenraftSnapshot>>);

impl RaftSnapshotBuilder<TypeConfig> for Builder {
    type SnapshotData = StateSnapshot;

    async fn build_snapshot(&mut self) -> io::Result<OpenraftSnapshot> {
        let built = self.0.take();
        built.ok_or_else(|| io::Error::other("the snapshot builder was already used"))?
    }
}

impl RaftStateMachine<TypeConfig> for Adapter {
    type SnapshotData = StateSnapshot;
    type SnapshotBuilder = Builder;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok((
            self.applied.last.map(Into::into),
            self.applied.membership.clone().into(),
        ))
    }

    async fn apply<S>(&mut self, entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<TypeConfig>>> + Unpin + Send,
    {
        let mut rounds = entries.ready_chunks(ROUND_ENTRIES_MAX);
        while let Some(round) = rounds.next().await {
            let items = round.into_iter().collect::<io::Result<Vec<_>>>()?;
            let applied = self.round(items).await;
            self.log.stop.observe(applied)?;
        }
        Ok(())
    }

    async fn try_create_snapshot_builder(&mut self, _force: bool) -> Option<Builder> {
        Some(self.get_snapshot_builder().await)
    }

    async fn get_snapshot_builder(&mut self) -> Builder {
        planted::at(planted::SNAPSHOT_BUILDING);
        let flushed = applied::flushed(&self.view).map_err(io::Error::other);
        let flushed = self.log.stop.observe(flushed);
        Builder(Some(flushed.map(|flushed| Snapshot {
            meta: flushed.meta(),
            snapshot: StateSnapshot::Named,
        })))
    }

    async fn install_snapshot(
        &mut self,
        _meta: &SnapshotMeta,
        snapshot: StateSnapshot,
    ) -> io::Result<()> {
        let installed = match snapshot {
            StateSnapshot::Staged(staged) => self.install(staged).await.map_err(io::Error::other),
            StateSnapshot::Named | StateSnapshot::View(_) => {
                Err(io::Error::other("only a staged snapshot can be installed"))
            }
        };
        self.log.stop.observe(installed)
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<OpenraftSnapshot>> {
        let snapshot = self.snapshot()?;
        Ok(Some(snapshot).filter(|snapshot| snapshot.meta.last_log_id.is_some()))
    }
}
