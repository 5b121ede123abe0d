//! The unit in which idempotency records are stored.

use bytes::Bytes;
use caucus_api::shard::MovedRequest;
use caucus_engine::{Error, keys};
use caucus_raft::Txn;
use prost::Message;

use super::{IdempotencyId, IdempotencyKeys, indexed_time, is_indexed};
use crate::record::{IdempotentRecord, IdempotentRecords, corrupt};

/// The parts of a chunk's engine key.
#[derive(Clone, Copy, Default, PartialEq)]
pub(crate) struct ChunkPlace {
    pub(crate) time: u64,
    /// 0 and the chunk's number, or the ID of a legacy record, which is alone in its chunk.
    pub(super) suffix: (u64, u64),
}

impl ChunkPlace {
    pub(super) fn key(self, storage: keys::StorageId) -> Bytes {
        keys::idempotent(storage, self.time, self.suffix.0, self.suffix.1)
    }
}

/// Records of one log entry with the same timestamp. They share an engine entry, because the cost of flushes and
/// compactions lies mostly in the number of entries.
#[derive(Default)]
pub(crate) struct RequestChunk {
    pub(crate) place: ChunkPlace,
    pub(crate) records: Vec<IdempotentRecord>,
}

impl IdempotentRecord {
    pub(super) fn id(&self) -> IdempotencyId {
        (self.session, self.sequence)
    }
}

impl RequestChunk {
    pub(crate) fn decode(
        storage: keys::StorageId,
        key: &[u8],
        value: Bytes,
    ) -> Result<RequestChunk, Error> {
        let place = keys::parse_idempotent(storage, key);
        let (time, session, sequence) =
            place.ok_or_else(|| corrupt("the key of an idempotency record"))?;
        let records = match is_indexed(time) {
            true => IdempotentRecords::decode(value).map(|it| it.records),
            false => IdempotentRecord::decode(value).map(|it| {
                vec![IdempotentRecord {
                    session,
                    sequence,
                    ..it
                }]
            }),
        };
        let suffix = (session, sequence);
        Ok(RequestChunk {
            place: ChunkPlace { time, suffix },
            records: records.map_err(|_| corrupt("an idempotency record"))?,
        })
    }

    pub(super) fn read(txn: &Txn, place: ChunkPlace) -> Result<RequestChunk, Error> {
        let key = place.key(txn.storage());
        let value = txn
            .get(&key)?
            .ok_or_else(|| corrupt("the index of an idempotency record"))?;
        RequestChunk::decode(txn.storage(), &key, value)
    }

    /// Stores the chunk, or deletes it if it is empty.
    pub(super) fn write(self, txn: &mut Txn) {
        let (key, mut records) = (self.place.key(txn.storage()), self.records);
        match records.first_mut() {
            None => txn.delete(key),
            Some(only) if !is_indexed(self.place.time) => {
                (only.session, only.sequence) = (0, 0);
                txn.put(key, only.encode_to_vec());
            }
            Some(_) => txn.put(key, IdempotentRecords { records }.encode_to_vec()),
        }
    }

    /// Returns the records for another group, unless they have expired. The age comes from the replicated time, because
    /// the clock of a deposed leader can be ahead of its successor's timestamps.
    pub(crate) fn export(self, group: IdempotencyKeys) -> impl Iterator<Item = MovedRequest> {
        let time = indexed_time(self.place.time);
        let live = self
            .records
            .into_iter()
            .filter(move |_| time >= group.horizon);
        live.map(move |record| MovedRequest {
            session: record.session,
            sequence: record.sequence,
            vnode: record.vnode,
            outcome: Some(record.outcome),
            fingerprint: record.fingerprint,
            results: record.results,
            age_ms: group.time.saturating_sub(time),
        })
    }
}
