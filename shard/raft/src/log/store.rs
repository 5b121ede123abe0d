//! The log of one replica, which implements openraft's storage trait.

use std::collections::VecDeque;
use std::io;
use std::sync::{Arc, MutexGuard, OnceLock};

use bytes::Bytes;
use caucus_engine::record::CHAIN_START;
use caucus_engine::{Engine, Space, SpaceState, WriteBatch, keys};
use caucus_planted as planted;
use caucus_sync::{Mutex, PublishedU64, RwLock, watch};
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use prost::Message;
use tokio::sync::oneshot;

use super::tail::Tail;
use super::writer::{LogOp, LogOpKind, stopped};
use super::{LogWriterHandle, Mark, Marks, Needed};
use crate::stall::Stalls;
use crate::stop::Stop;
use crate::types::{Entry, EntryPayload, LogId, TypeConfig, Vote};
use crate::wire;

/// The [`keys::log_meta`] record of the vote.
pub(crate) const META_VOTE: u8 = 1;
/// The [`keys::log_meta`] record of the purge position and its hash chain value.
pub(crate) const META_PURGED: u8 = 2;
/// The maximum number of log bytes between two milestones, which map sizes to indexes for purging.
pub(crate) const MILESTONE_BYTES_MAX: u64 = 64 << 10;

/// The identity, storage id and limits of a replica's log.
#[derive(Debug, Clone, Copy)]
pub(crate) struct LogPlace {
    pub(crate) group: u32,
    pub(crate) replica: u64,
    pub(crate) storage: keys::StorageId,
    /// The size of the tail cache.
    pub(crate) tail_bytes_max: usize,
    /// The maximum size of the entries in one read.
    pub(crate) read_bytes_max: usize,
    /// The number of log bytes between two milestones, which is the granularity of a purge by size.
    pub(crate) milestone_bytes: u64,
}

/// The log of one replica. Shared by openraft's core, its readers, the writer and the state machine.
pub(crate) struct Log {
    pub(crate) place: LogPlace,
    pub(crate) engine: Arc<dyn Engine>,
    pub(super) inner: Mutex<Inner>,
    writer: LogWriterHandle,
    marks: Arc<Marks>,
    /// All entries before this index are in the engine, and no entry from this index on is applied.
    written: watch::Sender<u64>,
    pub(crate) outgoing: watch::Sender<Outgoing>,
    /// The entries retained for snapshot transfers.
    pub(crate) needed: Arc<Needed>,
    /// The last index whose changes are in the state.
    applied: PublishedU64,
    /// The last index known to be committed when the log was previously open.
    pub(super) committed: u64,
    /// The error of a failed write. No later write is allowed, because it would leave a gap.
    broken: OnceLock<caucus_engine::Error>,
    /// Whether the replica is being wiped or has been wiped. State writes hold the read lock.
    wiped: RwLock<bool>,
    /// Whether the replica has stopped, and why.
    pub(crate) stop: Stop,
    pub(crate) stalls: Stalls,
}

/// What a leader sends to its followers without a delay.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Outgoing {
    /// The last appended index, written or not.
    pub(crate) appended: u64,
    /// The last committed index for which a follower is waiting.
    pub(crate) announced: u64,
}

#[derive(Debug)]
pub(super) struct Inner {
    pub(super) vote: Option<wire::Vote>,
    /// The vote that may have been sent, or will be once it is durable. It is at or above `vote`.
    pub(super) promised: Option<wire::Vote>,
    pub(super) purged: Option<wire::LogId>,
    pub(super) purged_chain: u64,
    pub(super) last: Option<wire::LogId>,
    pub(super) last_chain: u64,
    /// The last entry that is known to be committed, apart from `purged`.
    pub(super) committed: Option<wire::LogId>,
    pub(super) tail: Tail,
    pub(super) durable: Durable,
    /// The number of truncations since the log was opened.
    pub(super) truncations: u64,
    pub(super) bytes: Bytecount,
}

/// The vote and last entry that are known to be durable.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Durable {
    pub(super) vote: Option<wire::Vote>,
    pub(super) last: Option<wire::LogId>,
}

/// The approximate cumulative log size at sampled indexes (milestones).
#[derive(Debug)]
pub(super) struct Bytecount {
    /// The number of bytes between two milestones.
    spacing: u64,
    total: u64,
    milestones: VecDeque<(u64, u64)>,
}

impl Bytecount {
    pub(super) fn new(spacing: u64) -> Bytecount {
        Bytecount {
            spacing,
            total: 0,
            milestones: VecDeque::new(),
        }
    }

    pub(super) fn add(&mut self, index: u64, bytes: u64) {
        self.total += bytes;
        let far = |last: &(u64, u64)| self.total >= last.1 + self.spacing;
        if self.milestones.back().is_none_or(far) {
            self.milestones.push_back((index, self.total));
        }
    }

    fn purge(&mut self, index: u64) {
        while self.milestones.len() > 1 && self.milestones[1].0 <= index {
            self.milestones.pop_front();
        }
    }

    fn truncate_after(&mut self, index: u64) {
        while self.milestones.back().is_some_and(|last| last.0 > index) {
            self.milestones.pop_back();
        }
    }

    fn length(&self) -> u64 {
        self.milestones
            .front()
            .map_or(0, |first| self.total - first.1)
    }

    /// Returns the highest milestone index that is followed by at least `kept` bytes of log.
    fn before(&self, kept: u64) -> Option<u64> {
        let mut milestones = self.milestones.iter();
        Some(milestones.rfind(|(_, bytes)| self.total - bytes >= kept)?.0)
    }
}

impl Log {
    /// Opens the log of a replica, and verifies it against its hash chain and the synced mark.
    pub(crate) fn open(
        place: LogPlace,
        engine: Arc<dyn Engine>,
        writer: LogWriterHandle,
        marks: Arc<Marks>,
    ) -> Result<Arc<Log>, super::read::OpenError> {
        let inner = super::read::load(&place, engine.as_ref())?;
        let mark = marks.get(place.group, place.replica);
        if let Some(mark) = &mark
            && let Some(missing) = mark.missing(inner.vote, inner.last)
            && !planted::is(planted::LOST_TAIL_ACCEPTED)
        {
            return Err(super::read::OpenError::Quarantined(missing));
        }
        let written = inner.last.map_or(0, |last| last.index + 1);
        let appended = inner.last.map_or(0, |last| last.index);
        Ok(Arc::new(Log {
            place,
            engine,
            inner: Mutex::new(inner),
            writer,
            marks,
            written: watch::Sender::new(written),
            outgoing: watch::Sender::new(Outgoing {
                appended,
                announced: 0,
            }),
            needed: Arc::default(),
            applied: PublishedU64::default(),
            committed: mark.map_or(0, |mark| mark.committed),
            broken: OnceLock::new(),
            wiped: RwLock::default(),
            stop: Stop::default(),
            stalls: Stalls::default(),
        }))
    }

    pub(super) fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().expect("the mutex is not poisoned")
    }

    /// Returns whether this replica has promised its vote neither to a replica other than `leader` in `term`, nor to
    /// any replica in a later term. See `net::read_index`.
    pub(crate) fn supports_leader(&self, term: u64, leader: u64) -> bool {
        let inner = self.lock();
        inner
            .promised
            .is_none_or(|vote| vote.term < term || (vote.term == term && vote.replica == leader))
    }

    /// The latest term in which this replica has promised its vote.
    pub(crate) fn promised_term(&self) -> Option<u64> {
        self.lock().promised.map(|vote| vote.term)
    }

    /// Returns whether the log has never had an entry other than the initial membership. See `net::blank`.
    pub(crate) fn is_blank(&self) -> bool {
        self.lock().last.is_none_or(|last| last.index == 0)
    }

    /// Records that the state includes all changes up to `index`.
    pub(crate) fn set_applied(&self, index: u64) {
        self.applied.set(index);
        self.lock().tail.set_applied(index);
    }

    /// Returns the last index whose changes are visible to readers.
    pub(crate) fn applied(&self) -> u64 {
        self.applied.get()
    }

    /// Makes a leader tell its followers now that the entry at `index` is committed.
    pub(crate) fn announce_commit(&self, index: u64) {
        self.outgoing.send_if_modified(|it| {
            let rises = index > it.announced;
            it.announced = it.announced.max(index);
            rises
        });
    }

    /// Whether the entry at `index` is in the engine.
    pub(crate) fn is_written(&self, index: u64) -> bool {
        *self.written.borrow() > index
    }

    /// Waits until the entry at `index` is in the engine.
    pub(crate) async fn wait_written(&self, index: u64) -> io::Result<()> {
        let mut written = self.written.subscribe();
        let seen = written.wait_for(|written| *written > index).await;
        seen.map(|_| ()).map_err(|_| stopped())
    }

    /// Returns the last entry, written or not.
    pub(crate) fn last(&self) -> Option<wire::LogId> {
        self.lock().last
    }

    /// Marks all entries as written, for a test suite that applies entries without appending them.
    #[cfg(test)]
    pub(crate) fn pretend_written(&self) {
        self.written.send_replace(u64::MAX);
    }

    pub(super) fn set_written(&self, index: u64) {
        self.written.send_if_modified(|written| {
            let rises = index >= *written;
            *written = (index + 1).max(*written);
            rises
        });
        self.lock().tail.set_written(Some(index));
    }

    /// Records that `last` is durable. `truncations` is the truncation count at the time of the append: an entry that
    /// has since been truncated says nothing about the current log.
    pub(super) fn set_durable(&self, last: wire::LogId, truncations: u64) {
        let mut inner = self.lock();
        if inner.truncations == truncations {
            inner.durable.last = Some(last);
        }
    }

    pub(crate) fn broken(&self) -> Option<&caucus_engine::Error> {
        self.broken.get()
    }

    /// Runs a state write unless the replica is wiped. openraft's state machine worker may outlive its core.
    pub(crate) fn unless_wiped(
        &self,
        write: impl FnOnce() -> Result<(), caucus_engine::Error>,
    ) -> Result<(), caucus_engine::Error> {
        match *self.wiped.read().expect("the lock is not poisoned") {
            true => Err(caucus_engine::Error::Closed),
            false => write(),
        }
    }

    /// Blocks all further writes to the log and the state, and waits for queued ones to finish. Call this after
    /// openraft has stopped.
    pub(crate) async fn give_up(self: &Arc<Self>) {
        *self.wiped.write().expect("the lock is not poisoned") = true;
        self.set_broken(&caucus_engine::Error::Closed);
        // The writer runs in order, so this is a barrier: all earlier operations are written or rejected first.
        if let Ok(refused) = self.queue(WriteBatch::new()).await {
            let _ = refused.await;
        }
        self.wake_waiters();
    }

    /// Rejects all further writes to this log. The next append stops the replica.
    pub(crate) fn set_broken(&self, error: &caucus_engine::Error) {
        // Keep the first error, because later ones follow from it.
        let _ = self.broken.set(error.clone());
        self.stop.note_storage(error);
    }

    /// Wakes a state machine that waits for a write which has failed, so that it ends. The log must be broken.
    fn wake_waiters(&self) {
        caucus_sync::invariant!(
            self.broken().is_some(),
            "an entry must be written before it is applied (shard/protocols/log.md)"
        );
        self.written.send_replace(u64::MAX);
    }

    /// The disk space of this node for its group. A disk on which deletes must wait counts as full.
    pub(crate) fn space(&self) -> SpaceState {
        match self.engine.delays_deletes() {
            true => SpaceState::Full,
            false => self.engine.space(),
        }
    }

    /// Returns the log size since the last purge, and the index up to which a purge leaves about `kept` bytes.
    pub(crate) fn purgeable(&self, kept: u64) -> (u64, Option<u64>) {
        let inner = self.lock();
        (inner.bytes.length(), inner.bytes.before(kept))
    }

    /// Records the current durable position in the synced marks.
    pub(crate) fn mark(&self) {
        let inner = self.lock();
        self.marks.note(self.mark_of(&inner));
    }

    /// Persists a mark that includes a lost entry, so that the log cannot be opened again.
    pub(crate) async fn mark_lost(&self, missing: wire::LogId) -> io::Result<()> {
        let mark = self.mark_of(&self.lock());
        self.marks.note(Mark {
            last: Some(missing),
            ..mark
        });
        self.marks.clone().flush().await
    }

    fn mark_of(&self, inner: &Inner) -> Mark {
        let last = inner.durable.last;
        Mark {
            group: self.place.group,
            replica: self.place.replica,
            vote: inner.durable.vote,
            last,
            purged: inner.purged,
            // An entry committed by other replicas may be applied before it is durable here.
            committed: last.map_or(0, |last| last.index.min(self.applied())),
        }
    }

    /// Encodes appended entries and adds them to the tail cache, which makes them readable.
    fn stage_entries(
        &self,
        entries: impl IntoIterator<Item = Entry>,
    ) -> (WriteBatch, Option<wire::LogId>, u64) {
        let mut inner = self.lock();
        let mut batch = WriteBatch::new();
        for mut entry in entries {
            let id = wire::LogId::from(entry.log_id);
            let (record, chain) = wire::log_record(&entry, inner.last_chain);
            let bytes = record.len();
            // The command may pin a much larger network buffer. The record ends with the same bytes.
            if let EntryPayload::Normal(command) = &mut entry.payload {
                command.0 = record.slice(bytes - command.0.len()..);
            }
            batch.put(
                Space::Log,
                keys::entry(self.place.storage, id.index),
                record,
            );
            inner.tail.push(entry, chain, bytes);
            inner.bytes.add(id.index, bytes as u64);
            inner.last = Some(id);
            inner.last_chain = chain;
        }
        (batch, inner.last, inner.truncations)
    }

    async fn push(self: &Arc<Self>, batch: WriteBatch, kind: LogOpKind) -> io::Result<()> {
        let log = self.clone();
        self.writer.push(LogOp { log, batch, kind }).await
    }

    /// Queues a batch, and returns the wait for its write.
    async fn queue(
        self: &Arc<Self>,
        batch: WriteBatch,
    ) -> io::Result<impl Future<Output = io::Result<()>> + use<>> {
        let (done, written) = oneshot::channel();
        self.push(batch, LogOpKind::Written(done)).await?;
        Ok(async { written.await.map_err(|_| stopped())? })
    }

    async fn truncate(self: &Arc<Self>, kept: Option<wire::LogId>) -> io::Result<()> {
        let storage = self.place.storage;
        let from = kept.map_or(0, |kept| kept.index + 1);
        if self.lock().last.is_none_or(|last| last.index < from) {
            return Ok(());
        }
        let chain = match kept {
            Some(kept) => self.chain_at(kept.index)?,
            None => CHAIN_START,
        };
        let mark = {
            let mut inner = self.lock();
            inner.tail.truncate_after(kept.map(|kept| kept.index));
            inner
                .bytes
                .truncate_after(kept.map_or(0, |kept| kept.index));
            inner.last = kept;
            inner.last_chain = chain;
            inner.truncations += 1;
            if inner.durable.last.is_some_and(|last| last.index >= from) {
                inner.durable.last = kept;
            }
            self.mark_of(&inner)
        };
        // The mark must be lowered before the log is truncated; see `mark`.
        self.marks.note(mark);
        self.marks.clone().flush().await?;
        let mut batch = WriteBatch::new();
        batch.delete_range(Space::Log, keys::entries_from(storage, from));
        self.queue(batch).await?.await?;
        self.written
            .send_modify(|written| *written = from.min(*written));
        // The entries that replace the truncated ones must stay cached until they are written.
        self.lock().tail.set_written(kept.map(|kept| kept.index));
        Ok(())
    }

    async fn purge(self: &Arc<Self>, upto: wire::LogId) -> io::Result<()> {
        let storage = self.place.storage;
        let (purged, last, chain) = {
            let inner = self.lock();
            (inner.purged, inner.last, inner.purged_chain)
        };
        if purged.is_some_and(|purged| purged.index >= upto.index) {
            return Ok(());
        }
        let known = last.is_some_and(|last| last.index > upto.index);
        let chain = match known {
            true if self.holds(0..upto.index + 1)? => self.chain_at(upto.index)?,
            // The log begins after `upto`, so its first entry still follows the previous chain value.
            true => chain,
            // Beyond the end of the log (after a snapshot), the chain restarts.
            false => CHAIN_START,
        };
        {
            let mut inner = self.lock();
            inner.purged = Some(upto);
            inner.purged_chain = chain;
            inner.tail.purge(upto.index);
            inner.bytes.purge(upto.index);
            if !known {
                inner.last = Some(upto);
                inner.last_chain = chain;
            }
        }
        let mut batch = WriteBatch::new();
        let purged = Purged {
            log_id: upto,
            chain,
        };
        batch.put(
            Space::Log,
            keys::log_meta(storage, META_PURGED),
            purged.encode_to_vec(),
        );
        batch.delete_range(Space::Log, keys::entry_range(storage, 0..upto.index + 1));
        planted::at(planted::LOG_PURGING);
        let written = self.queue(batch).await?;
        let purged = async { written.await.inspect(|()| planted::at(planted::LOG_PURGED)) };
        if known {
            // openraft's core sends no heartbeats while it waits. A failed write breaks the log, which stops the replica.
            tokio::spawn(purged);
        } else {
            purged.await?;
            self.set_written(upto.index);
        }
        Ok(())
    }
}

/// The purge position of a log, as stored.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Purged {
    #[prost(message, required, tag = "1")]
    pub(crate) log_id: wire::LogId,
    #[prost(fixed64, tag = "2")]
    pub(crate) chain: u64,
}

/// openraft's handle on a [`Log`].
#[derive(Clone)]
pub(crate) struct LogHandle(pub(crate) Arc<Log>);

impl RaftLogStorage<TypeConfig> for LogHandle {
    type LogReader = LogHandle;

    async fn get_log_state(&mut self) -> io::Result<LogState<TypeConfig>> {
        let inner = self.0.lock();
        Ok(LogState {
            last_purged_log_id: inner.purged.map(Into::into),
            last_log_id: inner.last.map(Into::into),
        })
    }

    async fn read_committed(&mut self) -> io::Result<Option<LogId>> {
        let committed = self.0.stop.observe(self.0.committed())?;
        self.0.note_committed(committed.map(Into::into));
        Ok(committed)
    }

    /// The synced mark persists the commit index later.
    async fn save_committed(&mut self, committed: Option<LogId>) -> io::Result<()> {
        self.0.note_committed(committed.map(Into::into));
        Ok(())
    }

    async fn get_log_reader(&mut self) -> LogHandle {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let vote = wire::Vote::from(*vote);
        // The promise must be recorded before the vote takes any effect; see `supports_leader`.
        self.0.lock().promised = Some(vote);
        planted::at(planted::VOTE_SAVING);
        let mut batch = WriteBatch::new();
        batch.put(
            Space::Log,
            keys::log_meta(self.0.place.storage, META_VOTE),
            Bytes::from(vote.encode_to_vec()),
        );
        let (done, durable) = oneshot::channel();
        self.0.push(batch, LogOpKind::Vote(vote, done)).await?;
        durable.await.map_err(|_| stopped())??;
        self.0.lock().vote = Some(vote);
        Ok(())
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<TypeConfig>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + Send,
        I::IntoIter: Send,
    {
        let (batch, last, truncations) = self.0.stage_entries(entries);
        let Some(last) = last else {
            callback.io_completed(Ok(()));
            return Ok(());
        };
        let append = LogOpKind::Append {
            last,
            truncations,
            done: callback,
        };
        self.0.push(batch, append).await?;
        // The task that is woken last runs first, and the followers' writes take longer than the local one.
        self.0.outgoing.send_modify(|it| it.appended = last.index);
        Ok(())
    }

    async fn truncate_after(&mut self, last: Option<LogId>) -> io::Result<()> {
        let truncated = self.0.truncate(last.map(Into::into)).await;
        self.0.stop.observe(truncated)
    }

    async fn purge(&mut self, upto: LogId) -> io::Result<()> {
        let purged = self.0.purge(upto.into()).await;
        self.0.stop.observe(purged)
    }
}
