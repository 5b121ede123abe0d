//! Snapshot reception. Chunks are staged under a new storage id, which replaces the state only after all chunks have
//! arrived and been verified.
//!
//! Chunks bypass the write-ahead log, so each value is written once: by a flush, into a table or a blob file. One flush
//! after the last chunk makes the state durable before the replica's pointer moves to it. A crash before that leaves an
//! unreferenced storage id, which the next start removes.
//!
//! A transfer starts only if the announced size fits on the disk, and ends early if other writes take that space.

use std::sync::Arc;
use std::time::Duration;

use caucus_engine::{Engine, Space, WriteBatch, keys};
use caucus_planted as planted;
use openraft::storage::Snapshot;
use prost::Message;
use xxhash_rust::xxh3::Xxh3;

use super::snapshot_out::{NO_ROOM, add_to_hash};
use super::snapshot_pace::SnapshotProgress;
use crate::metrics;
use crate::run_blocking::run_blocking;
use crate::state::{Places, Raft, Staged, StateSnapshot};
use crate::wire;

/// The receiver checks the engine's backlog and free space after this many bytes, or after a fraction of that space.
const BACKLOG_CHECK_BYTES: u64 = 8 << 20;
const ROOM_CHECK_DIVISOR: u64 = 4;
/// The transfer pauses at this many files in level 0. RocksDB delays all writes of the node at 20 in one column family.
const LEVEL0_FILES_MAX: u64 = 16;
/// The length of one pause, and the number of pauses for one check. Their product is far below the sender's timeout.
const BACKLOG_PAUSE: Duration = Duration::from_millis(50);
const BACKLOG_PAUSES_MAX: u32 = 100;

/// An incoming snapshot transfer.
pub(super) struct Staging {
    engine: Arc<dyn Engine>,
    /// The staged state, or `None` once it is installed or being installed.
    staged: Option<Staged>,
    sequence: u64,
    pairs: u64,
    hash: Xxh3,
    progress: SnapshotProgress,
    /// The bytes received so far, and the number beyond which the next check of the engine is due.
    bytes: u64,
    check_at_bytes: u64,
}

impl Staging {
    pub(super) fn new(
        engine: Arc<dyn Engine>,
        places: &Places,
    ) -> Result<Staging, caucus_engine::Error> {
        Ok(Staging {
            staged: Some(Staged::new(places)?),
            engine,
            sequence: 0,
            pairs: 0,
            hash: Xxh3::new(),
            progress: SnapshotProgress::new("received"),
            bytes: 0,
            check_at_bytes: 0,
        })
    }

    /// Takes the next chunk, and installs the state with the last one. Returns the replica's vote after an installation.
    ///
    /// The blocking thread owns the transfer while it writes, so a cancelled transfer is removed only after its last write.
    pub(super) async fn take(
        mut self,
        raft: &Raft,
        chunk: wire::SnapshotChunk,
    ) -> Result<(Staging, Option<wire::Vote>), String> {
        self.admit(&chunk).await?;
        let (vote, engine) = (chunk.vote, self.engine.clone());
        let stage = move || self.stage(chunk).map(|complete| (self, complete));
        let staged = run_blocking(engine.as_ref(), stage).await;
        let (this, complete) = staged.map_err(|error| error.to_string())??;
        let Some((staged, applied)) = complete else {
            return Ok((this, None));
        };
        let snapshot = Snapshot {
            meta: applied.meta(),
            snapshot: StateSnapshot::Staged(staged),
        };
        let installed = raft
            .install_full_snapshot(vote.into(), snapshot)
            .await
            .map_err(|_| "the replica has stopped".to_owned())?;
        metrics::snapshot("received", "ok");
        Ok((this, Some(installed.vote.into())))
    }

    /// Fails if a chunk, or the state that the first chunk announces, does not fit on the disk.
    pub(super) async fn admit(&mut self, chunk: &wire::SnapshotChunk) -> Result<(), String> {
        let chunk_bytes = chunk.encoded_len() as u64;
        let (needed, room, fits) = if chunk.sequence == 0 {
            let room = self.engine.stats().bulk_room_bytes.unwrap_or(u64::MAX);
            let needed = chunk.state_bytes.max(chunk_bytes);
            if let Some(staged) = &self.staged {
                staged.refusals.record(chunk.to.group, needed, room);
            }
            let staged = self.staged.as_mut();
            (needed, room, staged.is_none_or(|it| it.claim(needed, room)))
        } else if self.bytes + chunk_bytes > self.check_at_bytes {
            let room = self.yield_to_compaction(chunk_bytes).await;
            (chunk_bytes, room, chunk_bytes <= room)
        } else {
            return Ok(());
        };
        self.check_at_bytes = self.bytes + BACKLOG_CHECK_BYTES.min(room / ROOM_CHECK_DIVISOR);
        if !fits {
            return Err(format!(
                "{NO_ROOM}: {needed} bytes are needed, and all transfers share {room}"
            ));
        }
        Ok(())
    }

    /// Pauses while compactions lag, so that the transfer does not stall the writes of other replicas, and while a compaction
    /// may have borrowed the space for a chunk. Returns the room on the disk.
    async fn yield_to_compaction(&mut self, chunk_bytes: u64) -> u64 {
        let mut room = 0;
        for _ in 0..BACKLOG_PAUSES_MAX {
            let stats = self.engine.stats();
            room = stats.bulk_room_bytes.unwrap_or(u64::MAX);
            let is_stalled = stats.writes_stopped || stats.delayed_write_bytes > 0;
            if !is_stalled && stats.level0_files < LEVEL0_FILES_MAX && chunk_bytes <= room {
                break;
            }
            tokio::time::sleep(BACKLOG_PAUSE).await;
        }
        room
    }

    /// Stores the next chunk. After the last chunk, verifies the snapshot, makes it durable and returns it.
    pub(super) fn stage(
        &mut self,
        chunk: wire::SnapshotChunk,
    ) -> Result<Option<(Staged, wire::Applied)>, String> {
        let Some(staged) = self
            .staged
            .as_mut()
            .filter(|_| chunk.sequence == self.sequence)
        else {
            return Err(format!(
                "received chunk {} but expected chunk {}",
                chunk.sequence, self.sequence
            ));
        };
        self.sequence += 1;
        let earlier_bytes = std::mem::replace(&mut self.bytes, self.progress.add(&chunk));
        staged.release(self.bytes - earlier_bytes);
        // The sender's group stores its values separately, but no replica of this node may have applied that step yet.
        let is_large = |pair: &wire::Pair| pair.key.first() == Some(&keys::state_kind::VALUE);
        if chunk.pairs.iter().any(is_large) {
            self.engine.enable_blob_files();
        }
        let prefix = keys::prefix_range(staged.storage()).start;
        let mut batch = WriteBatch::with_capacity(chunk.pairs.len());
        // Tests cannot corrupt a snapshot in transit, so the planted bug also drops a pair.
        let lost = usize::from(planted::is(planted::SNAPSHOT_NOT_CHECKED));
        for pair in chunk.pairs.iter().skip(lost) {
            add_to_hash(&mut self.hash, pair);
            let key = [&prefix[..], &pair.key[..]].concat();
            batch.put(Space::State, key, pair.value.clone());
        }
        self.pairs += chunk.pairs.len() as u64;
        self.engine
            .write(batch.essential().unlogged())
            .map_err(|error| error.to_string())?;
        if planted::fails(planted::SNAPSHOT_RECEIVING) {
            return Err("injected failure".to_owned());
        }
        let Some(end) = chunk.end else {
            return Ok(None);
        };
        let adds_up = (end.pairs, end.hash) == (self.pairs, self.hash.digest());
        if !adds_up && !planted::is(planted::SNAPSHOT_NOT_CHECKED) {
            return Err(
                "snapshot verification failed: the pair count or hash does not match".to_owned(),
            );
        }
        self.engine.flush().map_err(|error| error.to_string())?;
        let Some(mut staged) = self.staged.take() else {
            return Err("this transfer has ended".to_owned());
        };
        staged.is_disputed = end.is_disputed;
        Ok(Some((staged, end.applied)))
    }
}

impl Drop for Staging {
    fn drop(&mut self) {
        if self.staged.is_some() {
            metrics::snapshot("received", "error");
        }
    }
}
