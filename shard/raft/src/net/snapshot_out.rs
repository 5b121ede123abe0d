//! Snapshot sending. The state is scanned from an engine snapshot in chunks, and is never held in memory in full.

use std::time::Duration;

use bytes::Bytes;
use caucus_engine::{Direction, Space, keys};
use caucus_metrics::BackgroundTask;
use caucus_peer::{CallError, Lane, Service};
use caucus_planted as planted;
use futures::stream::{self, StreamExt, TryStreamExt};
use openraft::errors::{NetworkError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{NetSnapshot, RPCOption};
use openraft::raft::SnapshotResponse;
use prost::Message;
use tokio::time::Instant;
use xxhash_rust::xxh3::Xxh3;

use super::send::{Dialer, rpc_error};
use super::snapshot_pace::SnapshotProgress;
use super::snapshot_size::ScannedSize;
use crate::log::Sending;
use crate::metrics;
use crate::run_blocking::run_blocking;
use crate::state::{OpenraftSnapshot, SnapshotSource, StateSnapshot};
use crate::types::{TypeConfig, Vote};
use crate::wire;

/// The maximum number of unacknowledged bytes, enough for the default rate at a 30 ms round trip.
const WINDOW_BYTES: usize = 4 << 20;
/// The minimum and maximum number of chunks in the window. The receiver queues 64 in every release.
const WINDOW_CHUNKS_MIN: usize = 4;
const WINDOW_CHUNKS_MAX: usize = 16;
/// The time allowed for the receiver to write a chunk or install the snapshot.
const CHUNK_TIMEOUT: Duration = Duration::from_secs(60);
/// The start of the reason with which a receiver refuses a snapshot that does not fit on its disk.
pub(super) const NO_ROOM: &str = "the snapshot does not fit on the receiver's disk";
/// The pause after that refusal is this multiple of the attempt's duration, within these limits.
const NO_ROOM_PAUSE_FACTOR: u32 = 4;
const NO_ROOM_PAUSE_MIN: Duration = Duration::from_secs(10);
const NO_ROOM_PAUSE_MAX: Duration = Duration::from_secs(60);

type SnapshotSendError = StreamingError<TypeConfig>;

impl NetSnapshot<TypeConfig> for Dialer {
    type SnapshotData = StateSnapshot;

    async fn full_snapshot(
        &mut self,
        vote: Vote,
        snapshot: OpenraftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<TypeConfig>, SnapshotSendError> {
        let StateSnapshot::View(source) = snapshot.snapshot else {
            return Err(StreamingError::Network(NetworkError::from_string(
                "a staged snapshot cannot be sent",
            )));
        };
        // A node refuses the snapshot of a replica that is not running, but only after a window of chunks has been sent.
        let silence = self.factory.acked.silence(self.to.replica);
        if silence.is_none_or(|silence| silence > self.factory.heartbeat_timeout) {
            return Err(StreamingError::Unreachable(Unreachable::from_string(
                "the replica is not responding to heartbeats",
            )));
        }
        let last = source.applied.last.map_or(0, |last| last.index);
        let sending = self.factory.log.needed.behind(self.to.replica, last);
        let response = tokio::select! {
            closed = cancel => Err(StreamingError::Closed(closed)),
            sent = send(self, vote, source, &sending) => sent,
        }?;
        sending.complete();
        Ok(response)
    }
}

async fn send(
    dialer: &Dialer,
    vote: Vote,
    source: SnapshotSource,
    sending: &Sending,
) -> Result<SnapshotResponse<TypeConfig>, SnapshotSendError> {
    let begun = Instant::now();
    dialer.check_space()?;
    let peer = dialer.peer()?;
    let lane = peer.own_lane().await.map_err(failure)?;
    // The receiver keeps its staged copy until the link closes, also if this future is cancelled.
    let closing = lane.link().close_on_drop();
    let sent = announce_and_send(dialer, vote, source, sending, &lane).await;
    drop(closing);
    metrics::snapshot_sent(begun.elapsed(), sent.is_ok());
    if let Err(error) = &sent {
        BackgroundTask::Membership.retries(format_args!("snapshot: {error}"));
    }
    if lacks_room(&sent) {
        let pause = NO_ROOM_PAUSE_FACTOR * begun.elapsed();
        tokio::time::sleep(pause.clamp(NO_ROOM_PAUSE_MIN, NO_ROOM_PAUSE_MAX)).await;
    }
    sent
}

fn lacks_room<T>(sent: &Result<T, SnapshotSendError>) -> bool {
    matches!(sent, Err(error) if error.to_string().contains(NO_ROOM))
}

/// Announces a size that costs no read, but includes deleted data and the blob files of all groups. If the receiver lacks the
/// room for that size, a scan measures the state for a second attempt.
async fn announce_and_send(
    dialer: &Dialer,
    vote: Vote,
    source: SnapshotSource,
    sending: &Sending,
    lane: &Lane,
) -> Result<SnapshotResponse<TypeConfig>, SnapshotSendError> {
    let (engine, range) = (
        dialer.factory.log.engine.clone(),
        keys::prefix_range(source.storage),
    );
    let sizes = run_blocking(source.engine.as_ref(), move || {
        let table_bytes = engine.sizes(Space::State, &[range]).iter().sum::<u64>();
        (table_bytes, table_bytes + engine.stats().blob_bytes)
    });
    let (table_bytes, estimate) = sizes.await.map_err(|error| other(&error))?;
    let reader = |state_bytes| {
        let chunk_bytes = dialer.factory.snapshot_chunk_bytes;
        ChunkReader {
            state_bytes,
            ..ChunkReader::new(dialer.to, vote.into(), source.clone(), chunk_bytes)
        }
    };
    let sent = send_chunks(dialer, reader(estimate), sending, lane).await;
    if !lacks_room(&sent) {
        return sent;
    }
    let measured = measure(dialer, reader(0), table_bytes, estimate).await?;
    if measured >= estimate {
        return sent;
    }
    send_chunks(dialer, reader(measured), sending, lane).await
}

/// Returns the disk space that the state needs, or `u64::MAX` if it reaches the estimate. The scan shares the rate limit of
/// transfers, and a recent result replaces it.
async fn measure(
    dialer: &Dialer,
    mut scan: ChunkReader,
    table_bytes: u64,
    estimate: u64,
) -> Result<u64, SnapshotSendError> {
    let factory = &dialer.factory;
    if let Some(bytes) = factory.state_size.get(estimate) {
        return Ok(bytes);
    }
    let (started, mut bytes) = (Instant::now(), 0);
    let mut size = ScannedSize::new(table_bytes);
    while let Some((chunk, rest)) = scan.read().await? {
        factory.snapshot_rate.admit(chunk.encoded_len()).await;
        size.add(&chunk.pairs);
        (scan, bytes) = (rest, size.bytes());
        if bytes >= estimate {
            bytes = u64::MAX;
            break;
        }
    }
    factory.state_size.record(bytes, estimate, started);
    Ok(bytes)
}

async fn send_chunks(
    dialer: &Dialer,
    reader: ChunkReader,
    sending: &Sending,
    lane: &Lane,
) -> Result<SnapshotResponse<TypeConfig>, SnapshotSendError> {
    let chunk_bytes = dialer.factory.snapshot_chunk_bytes;
    let window = (WINDOW_BYTES / chunk_bytes.max(1)).clamp(WINDOW_CHUNKS_MIN, WINDOW_CHUNKS_MAX);
    let rate = dialer.factory.snapshot_rate.clone();
    let mut progress = SnapshotProgress::new("sent");
    let chunks = stream::try_unfold((reader, rate), |(reader, rate)| async move {
        let read = reader.read().await?;
        if let Some((chunk, _)) = &read {
            rate.admit(chunk.encoded_len()).await;
        }
        Ok::<_, SnapshotSendError>(read.map(|(chunk, reader)| (chunk, (reader, rate))))
    });
    let responses = chunks
        .map(|chunk| {
            let pending = chunk.map(|chunk| {
                sending.set_sent_bytes(progress.add(&chunk));
                lane.request(Service::RaftSnapshot, Bytes::from(chunk.encode_to_vec()))
            });
            async move {
                let answer = pending?.map_err(failure)?;
                let answer = tokio::time::timeout(CHUNK_TIMEOUT, answer).await;
                let body = answer.map_err(|error| other(&error))?.map_err(failure)?;
                wire::SnapshotResponse::decode(body).map_err(|error| other(&error))
            }
        })
        .buffered(window);
    let last = responses
        .try_fold(None, |_, response| async move {
            match response.accepted {
                true => Ok(Some(response)),
                false => Err(StreamingError::Network(NetworkError::from_string(
                    response.reason,
                ))),
            }
        })
        .await?;
    let vote = last.and_then(|last| last.vote).ok_or_else(|| {
        StreamingError::Network(NetworkError::from_string("the snapshot was not installed"))
    })?;
    Ok(SnapshotResponse::new(vote.into()))
}

fn failure(error: CallError) -> SnapshotSendError {
    rpc_error(error).into()
}

fn other<E: std::error::Error + 'static>(error: &E) -> SnapshotSendError {
    StreamingError::Network(NetworkError::new(error))
}

/// Splits a state into snapshot chunks.
pub(super) struct ChunkReader {
    to: wire::To,
    vote: wire::Vote,
    source: SnapshotSource,
    next: Bytes,
    chunk_bytes: usize,
    /// The size that the first chunk announces.
    state_bytes: u64,
    sequence: u64,
    pairs: u64,
    hash: Xxh3,
    ended: bool,
}

impl ChunkReader {
    pub(super) fn new(
        to: wire::To,
        vote: wire::Vote,
        source: SnapshotSource,
        chunk_bytes: usize,
    ) -> ChunkReader {
        ChunkReader {
            to,
            vote,
            next: keys::prefix_range(source.storage).start,
            source,
            chunk_bytes,
            state_bytes: 0,
            sequence: 0,
            pairs: 0,
            hash: Xxh3::new(),
            ended: false,
        }
    }

    /// Reads the next chunk on a blocking thread.
    async fn read(
        mut self,
    ) -> Result<Option<(wire::SnapshotChunk, ChunkReader)>, SnapshotSendError> {
        let engine = self.source.engine.clone();
        let read = run_blocking(engine.as_ref(), move || {
            let chunk = self.next();
            (self, chunk)
        });
        let (reader, chunk) = read.await.map_err(|error| other(&error))?;
        let chunk = chunk.map_err(|error| other(&error))?;
        Ok(chunk.map(|chunk| (chunk, reader)))
    }

    pub(super) fn next(&mut self) -> Result<Option<wire::SnapshotChunk>, caucus_engine::Error> {
        if self.ended {
            return Ok(None);
        }
        if planted::fails(planted::SNAPSHOT_SENDING) {
            return Err(caucus_engine::Error::Closed);
        }
        let range = keys::prefix_range(self.source.storage);
        let prefix = range.start.len();
        let mut scan =
            self.source
                .engine
                .scan(Space::State, &self.next, &range.end, Direction::Forward)?;
        let mut pairs = Vec::new();
        let mut bytes = 0;
        while bytes < self.chunk_bytes {
            let Some((key, value)) = scan.next()? else {
                self.ended = true;
                break;
            };
            let is_dedup = key.get(prefix) == Some(&keys::state_kind::DEDUP);
            if is_dedup && planted::is(planted::DEDUP_NOT_IN_SNAPSHOT) {
                continue;
            }
            bytes += key.len() + value.len();
            if bytes >= self.chunk_bytes {
                self.next = keys::successor(&key);
            }
            let pair = wire::Pair {
                key: key.slice(prefix..),
                value,
            };
            add_to_hash(&mut self.hash, &pair);
            pairs.push(pair);
        }
        self.pairs += pairs.len() as u64;
        let end = self.ended.then(|| wire::SnapshotEnd {
            applied: self.source.applied.clone(),
            pairs: self.pairs,
            hash: self.hash.digest(),
            is_disputed: self.source.is_disputed,
        });
        let chunk = wire::SnapshotChunk {
            to: self.to,
            vote: self.vote,
            sequence: self.sequence,
            pairs,
            end,
            state_bytes: std::mem::take(&mut self.state_bytes),
        };
        self.sequence += 1;
        Ok(Some(chunk))
    }
}

/// Adds a pair to the hash of a transfer. Length prefixes make the key and value boundaries unambiguous.
pub(super) fn add_to_hash(hash: &mut Xxh3, pair: &wire::Pair) {
    hash.update(&(pair.key.len() as u64).to_le_bytes());
    hash.update(&pair.key);
    hash.update(&(pair.value.len() as u64).to_le_bytes());
    hash.update(&pair.value);
}
