//! Stores, finds and expires the idempotency records of a group.

use bytes::Bytes;
use caucus_api::shard::{MovedRequest, RequestId};
use caucus_engine::{Error, keys};
use caucus_planted as planted;
use caucus_raft::{StateView, Txn};
use prost::Message;

use super::chunk::ChunkPlace;
use super::{
    INDEXED_FROM_MS, IdempotencyId, IdempotencyIndex, IdempotencyKeys, RequestChunk, indexed_time,
    is_indexed,
};
use crate::record::{IdempotencyQueue, IdempotencyState, IdempotentRecord, corrupt};

/// A batch deletes about this many expired records of a queue, and two for each of its writes.
const EXPIRED_MAX: usize = 500;
/// An age of 35 years, which exceeds every window.
const AGE_MS_MAX: u64 = 1 << 40;
/// The approximate size on disk of an index entry.
const INDEX_BYTES: u64 = 32;
/// The size of the records in a chunk, which keeps it out of the engine's blob files.
const CHUNK_BYTES: usize = 1024;
/// Freed bytes are declared in steps, because the engine reclaims space on a full disk only when the deletes pause.
const FREED_STEP_BYTES: u64 = 4 << 20;
/// A smaller batch looks up each ID separately.
const PREFETCHED_WRITES_MIN: usize = 4;

/// The fields of a `Write` that identify its idempotency key.
#[derive(Message)]
struct WriteHead {
    #[prost(message, required, tag = "1")]
    id: RequestId,
    #[prost(uint64, tag = "7")]
    fingerprint: u64,
}

/// The idempotency records of one group.
#[derive(Default)]
pub(crate) struct IdempotencyTable {
    index: IdempotencyIndex,
    /// Until the time is indexed, only the time is in use, and it is not stored.
    state: IdempotencyState,
    /// The legacy records, and the newest of their timestamps.
    legacy: IdempotencyQueue,
    legacy_newest: u64,
    /// The chunk that the current entry is filling, and the size of its records.
    open: RequestChunk,
    open_bytes: usize,
    undeclared_bytes: u64,
    /// IDs of the last batch that have no record.
    absent: foldhash::HashSet<IdempotencyId>,
}

impl IdempotencyTable {
    pub(crate) fn new(index: IdempotencyIndex) -> IdempotencyTable {
        IdempotencyTable {
            index,
            ..IdempotencyTable::default()
        }
    }

    /// Loads the table. Only the legacy records are read.
    pub(crate) fn load(
        &mut self,
        view: &StateView,
        state: Option<IdempotencyState>,
    ) -> Result<(), Error> {
        *self = IdempotencyTable::new(self.index.clone());
        self.state = state.unwrap_or_default();
        let at = |time| keys::idempotent(view.storage(), time, 0, 0);
        let range = at(0)..at(INDEXED_FROM_MS / 2);
        let (mut scan, mut entries) = (view.scan(&range)?, std::collections::HashMap::new());
        while let Some((key, value)) = scan.next()? {
            let chunk = RequestChunk::decode(view.storage(), &key, value)?;
            self.legacy_newest = chunk.place.time;
            for record in &chunk.records {
                self.legacy.add(chunk.place.time, record);
                entries.insert(record.id(), chunk.place.time);
            }
        }
        if planted::is(planted::NAMES_FORGOTTEN_ON_RESTART) {
            entries.clear();
            self.state.horizon_ms = self.state.time_ms;
        }
        *self.index.in_memory() = entries;
        Ok(())
    }

    /// Returns the state to store, once the time is indexed.
    pub(crate) fn state(&self) -> Option<IdempotencyState> {
        is_indexed(self.state.time_ms).then_some(self.state)
    }

    pub(crate) fn summary(&self) -> IdempotencyKeys {
        let (legacy, indexed) = (self.legacy, self.state.queue);
        let filled = [legacy, indexed].into_iter().filter(|it| it.count > 0);
        let oldest = filled
            .map(|it| it.oldest)
            .min_by_key(|time| indexed_time(*time));
        IdempotencyKeys {
            count: (legacy.count + indexed.count) as usize,
            copies: (legacy.copies + indexed.copies) as usize,
            oldest: oldest.unwrap_or(0),
            time: self.time(),
            horizon: self.state.horizon_ms,
        }
    }

    fn time(&self) -> u64 {
        match self.state() {
            Some(state) => state.time_ms,
            None if self.legacy.count > 0 => self.legacy_newest,
            None => 0,
        }
    }

    /// Sets the time for the records of an entry. The clock of a leader that had not applied its whole log may lag.
    pub(crate) fn advance(&mut self, time_ms: u64) {
        self.state.time_ms = match is_indexed(time_ms) {
            true => time_ms.max(indexed_time(self.time())),
            false => time_ms.max(self.time()),
        };
    }

    /// Expires the records before a time. With an indexed time, the deletions are bounded, but outnumber the `writes`.
    pub(crate) fn expire(
        &mut self,
        txn: &mut Txn,
        before: u64,
        writes: usize,
    ) -> Result<(), Error> {
        if self.state().is_none() {
            while self.legacy.count > 0 && self.legacy.oldest < before {
                let expired = self.legacy.take_before(txn, before, EXPIRED_MAX)?;
                self.remove_chunks(txn, expired);
            }
            return Ok(());
        }
        let horizon = self.state.horizon_ms.max(before.min(self.state.time_ms));
        self.state.horizon_ms = horizon;
        let (limit, legacy_horizon) = (
            EXPIRED_MAX + 2 * writes,
            horizon.saturating_sub(INDEXED_FROM_MS),
        );
        let mut expired = self.state.queue.take_before(txn, horizon, limit)?;
        expired.extend(self.legacy.take_before(txn, legacy_horizon, limit)?);
        self.remove_chunks(txn, expired);
        Ok(())
    }

    /// Looks up the IDs of a batch's encoded writes together, which costs the engine less than separate lookups.
    pub(crate) fn prefetch(&mut self, txn: &Txn, writes: &[Bytes]) -> Result<(), Error> {
        self.absent.clear();
        if writes.len() < PREFETCHED_WRITES_MIN || self.state.queue.count == 0 {
            return Ok(());
        }
        let heads = writes
            .iter()
            .filter_map(|it| WriteHead::decode(&it[..]).ok());
        let keyed = heads.filter(|it| it.fingerprint != 0);
        let ids = Vec::from_iter(keyed.map(|it| (it.id.session, it.id.sequence)));
        if !ids.is_empty() {
            self.absent.extend(self.index.absent(txn, ids)?);
        }
        Ok(())
    }

    /// Expires all records. An indexed time jumps, so that every later import falls above the horizon.
    pub(crate) fn clear(&mut self, txn: &mut Txn) -> Result<(), Error> {
        let Some(state) = self.state() else {
            return self.expire(txn, u64::MAX, 0);
        };
        self.state.time_ms = state.time_ms.saturating_add(AGE_MS_MAX);
        self.expire(txn, state.time_ms.saturating_add(1), 0)
    }

    /// Returns the unexpired record of a request.
    pub(crate) fn get(&self, txn: &Txn, id: &RequestId) -> Result<Option<IdempotentRecord>, Error> {
        let found = self.find(txn, (id.session, id.sequence))?;
        Ok(found.and_then(|(place, record)| self.is_live(place.time).then_some(record)))
    }

    /// Records an executed request, which has no unexpired record.
    pub(crate) fn record(&mut self, txn: &mut Txn, record: IdempotentRecord) -> Result<(), Error> {
        // The later deletion of an expired record with this ID would remove the new index entry.
        if self.summary().has_expired(self.state.horizon_ms)
            && let Some((place, expired)) = self.find(txn, record.id())?
        {
            self.remove_record(txn, place, &expired)?;
        }
        self.insert(txn, self.state.time_ms, record);
        Ok(())
    }

    /// Writes the open chunk. Every entry that adds records must end with this call.
    pub(crate) fn close_chunk(&mut self, txn: &mut Txn) {
        if std::mem::take(&mut self.open_bytes) > 0 {
            std::mem::take(&mut self.open).write(txn);
        }
    }

    /// Records a request that another group executed. `is_copy` is set for the move of a key range.
    pub(crate) fn import(
        &mut self,
        txn: &mut Txn,
        request: &MovedRequest,
        is_copy: bool,
    ) -> Result<(), Error> {
        let has_index = self.state().is_some();
        let age_ms = if has_index {
            request.age_ms.min(AGE_MS_MAX)
        } else {
            0
        };
        let (id, time) = (
            (request.session, request.sequence),
            self.state.time_ms - age_ms,
        );
        if !self.is_live(time) {
            return Ok(());
        }
        let outcome = request.outcome.unwrap_or_default();
        if let Some((place, known)) = self.find(txn, id)? {
            // A key can have expired and been used again while its vnode was in another group.
            let is_superseded = has_index && known.outcome.revision < outcome.revision;
            if self.is_live(place.time) && !is_superseded {
                return Ok(());
            }
            self.remove_record(txn, place, &known)?;
        }
        let record = IdempotentRecord {
            session: request.session,
            sequence: request.sequence,
            vnode: request.vnode,
            fingerprint: request.fingerprint,
            outcome,
            is_copy: is_copy || request.vnode == caucus_api::standby::ANY_VNODE,
            results: request.results.clone(),
        };
        self.insert(txn, time, record);
        Ok(())
    }

    fn is_live(&self, time: u64) -> bool {
        indexed_time(time) >= self.state.horizon_ms
    }

    fn find(
        &self,
        txn: &Txn,
        id: IdempotencyId,
    ) -> Result<Option<(ChunkPlace, IdempotentRecord)>, Error> {
        if self.absent.contains(&id) {
            return Ok(None);
        }
        let Some(place) = self.index.get(txn, txn.storage(), id)? else {
            return Ok(None);
        };
        let records = match self.open_bytes > 0 && place == self.open.place {
            true => self.open.records.clone(),
            false => RequestChunk::read(txn, place)?.records,
        };
        let record = records.into_iter().find(|it| it.id() == id);
        let record = record.ok_or_else(|| corrupt("the index of an idempotency record"))?;
        Ok(Some((place, record)))
    }

    fn queue(&mut self, time: u64) -> &mut IdempotencyQueue {
        match is_indexed(time) {
            true => &mut self.state.queue,
            false => &mut self.legacy,
        }
    }

    fn insert(&mut self, txn: &mut Txn, time: u64, record: IdempotentRecord) {
        let (id, bytes) = (record.id(), record.encoded_len());
        if !is_indexed(time) {
            self.close_chunk(txn);
            self.open.place = ChunkPlace { time, suffix: id };
            self.legacy_newest = time;
        } else if time != self.open.place.time || self.open_bytes + bytes > CHUNK_BYTES {
            self.close_chunk(txn);
            self.state.last_chunk = self.state.last_chunk.wrapping_add(1);
            let suffix = (0, self.state.last_chunk.into());
            self.open.place = ChunkPlace { time, suffix };
        }
        self.absent.remove(&id);
        self.index.insert(txn, id, self.open.place);
        self.queue(time).add(time, &record);
        self.open.records.push(record);
        self.open_bytes += bytes;
    }

    fn remove_chunks(&mut self, txn: &mut Txn, chunks: Vec<RequestChunk>) {
        for chunk in chunks {
            txn.delete(chunk.place.key(txn.storage()));
            for record in &chunk.records {
                self.unindex(txn, chunk.place.time, record);
            }
        }
    }

    fn remove_record(
        &mut self,
        txn: &mut Txn,
        place: ChunkPlace,
        record: &IdempotentRecord,
    ) -> Result<(), Error> {
        self.close_chunk(txn);
        let mut chunk = RequestChunk::read(txn, place)?;
        chunk.records.retain(|it| it.id() != record.id());
        chunk.write(txn);
        self.unindex(txn, place.time, record);
        Ok(())
    }

    fn unindex(&mut self, txn: &mut Txn, time: u64, record: &IdempotentRecord) {
        self.index.remove(txn, record.id(), time);
        self.queue(time).remove(record);
        self.undeclared_bytes += INDEX_BYTES + record.encoded_len() as u64;
        if self.undeclared_bytes >= FREED_STEP_BYTES {
            txn.frees(std::mem::take(&mut self.undeclared_bytes));
        }
    }
}
