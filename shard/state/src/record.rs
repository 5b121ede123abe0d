//! The state machine's internal records. The encodings are permanent: tags are never reused, and a test pins the bytes.

use bytes::Bytes;
use caucus_api::shard::{Outcome, Put, Record};
use caucus_api::znode;
use caucus_engine::{Space, keys};
use caucus_planted as planted;
use prost::Message;
use smallvec::SmallVec;
use xxhash_rust::xxh3::{Xxh3, xxh3_128};

/// The `keys::meta` id of the [`GroupRecord`].
pub(super) const META_GROUP: u8 = 16;
/// The `keys::meta` id of the [`PositionRecord`].
pub(super) const META_POSITION: u8 = 17;
/// The `keys::meta` id of the [`ArrivalsRecord`].
pub(super) const META_ARRIVALS: u8 = 18;
/// The `keys::meta` id of the conversion progress in `layout`.
pub(super) const META_LAYOUT: u8 = 19;
/// The `keys::meta` id of the [`RangesRecord`].
pub(super) const META_RANGES: u8 = 20;
/// The `keys::meta` id of the progress in `ingest`.
pub(super) const META_INGEST: u8 = 21;
/// The `keys::meta` id of the staged changes in `ingest`.
pub(super) const META_STAGED: u8 = 22;

/// The maximum size of a key and record that are copied and hashed in one piece.
const COPIED_BYTES_MAX: usize = 1000;

/// The group's identity; written by its first command.
#[derive(Clone, PartialEq, Message)]
pub(super) struct GroupRecord {
    #[prost(bytes = "bytes", tag = "1")]
    pub(super) cluster_id: Bytes,
    #[prost(uint32, tag = "2")]
    pub(super) group: u32,
    #[prost(uint32, tag = "3")]
    pub(super) vnodes: u32,
    #[prost(bytes = "bytes", tag = "4")]
    pub(super) rules: Bytes,
}

/// Returns the cluster ID and the number of vnodes, which are the only settings that a group stores.
pub fn stored_settings(
    reader: &dyn caucus_engine::Reader,
    storage: keys::StorageId,
) -> Result<(Bytes, u32), caucus_engine::Error> {
    let stored = reader.get(Space::State, &keys::meta(storage, META_GROUP))?;
    let record = GroupRecord::decode(stored.unwrap_or_default());
    let record = record.map_err(|_| corrupt("the group record"))?;
    Ok((record.cluster_id, record.vnodes))
}

/// The position of the group.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct PositionRecord {
    /// The highest revision applied.
    #[prost(uint64, tag = "1")]
    pub(super) highest: u64,
    /// The request floor.
    #[prost(uint64, tag = "2")]
    pub(super) floor: u64,
    /// The compacted revision. Records replaced up to it are not retained.
    #[prost(uint64, tag = "3")]
    pub(super) compacted: u64,
    /// The sum of [`VnodeRecord::value_bytes`].
    #[prost(uint64, tag = "4")]
    pub(super) value_bytes: u64,
    /// The history floor if it is above `compacted`; otherwise 0.
    #[prost(uint64, tag = "5")]
    pub(super) history_floor: u64,
    /// Absent until the group's time is indexed; see [`crate::idempotency`].
    #[prost(message, optional, tag = "6")]
    pub(super) idempotency: Option<IdempotencyState>,
    /// The revision below which no pin keeps history.
    #[prost(uint64, tag = "7")]
    pub(super) pins_broken_below: u64,
}

/// The group's time, and the totals of its indexed idempotency records.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct IdempotencyState {
    #[prost(uint64, tag = "1")]
    pub(super) time_ms: u64,
    /// Records with an earlier timestamp have expired, even if they are still stored.
    #[prost(uint64, tag = "2")]
    pub(super) horizon_ms: u64,
    #[prost(message, required, tag = "3")]
    pub(super) queue: IdempotencyQueue,
    /// The number of the last chunk, which wraps around.
    #[prost(uint32, tag = "4")]
    pub(super) last_chunk: u32,
}

/// The totals of some idempotency records.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct IdempotencyQueue {
    #[prost(uint64, tag = "1")]
    pub(super) count: u64,
    /// The number of records with [`IdempotentRecord::is_copy`].
    #[prost(uint64, tag = "2")]
    pub(super) copies: u64,
    /// No record has an earlier timestamp.
    #[prost(uint64, tag = "3")]
    pub(super) oldest: u64,
}

/// Returns the position of the state that a reader sees.
pub(super) fn position(
    reader: &dyn caucus_engine::Reader,
    storage: keys::StorageId,
) -> Result<PositionRecord, caucus_engine::Error> {
    let stored = reader.get(Space::State, &keys::meta(storage, META_POSITION))?;
    stored.map_or(Ok(PositionRecord::default()), |stored| {
        PositionRecord::decode(stored).map_err(|_| corrupt("the position record"))
    })
}

/// The state of one vnode in the group.
#[derive(Clone, PartialEq, Message)]
pub(super) struct VnodeRecord {
    /// The number of live keys.
    #[prost(uint64, tag = "1")]
    pub(super) keys: u64,
    /// The sum of the 128-bit hashes of the live records, little endian.
    #[prost(bytes = "vec", tag = "2")]
    pub(super) hash: Vec<u8>,
    /// One of 1 (owned), 2 (arriving), 3 (frozen), 4 (left) and 5 (closed).
    #[prost(uint32, tag = "3")]
    pub(super) state: u32,
    /// The highest move id seen.
    #[prost(uint64, tag = "4")]
    pub(super) move_id: u64,
    /// The packed size of the separately stored values of the vnode's live keys.
    #[prost(uint64, tag = "5")]
    pub(super) value_bytes: u64,
}

/// The states within the vnodes that a split has divided.
#[derive(Clone, PartialEq, Message)]
pub(super) struct RangesRecord {
    /// Sorted by vnode and key.
    #[prost(message, repeated, tag = "1")]
    pub(super) ranges: Vec<RangeRecord>,
}

/// The state of a vnode from one key up to the next range. The [`VnodeRecord`] has the state before the first range.
#[derive(Clone, PartialEq, Message)]
pub(super) struct RangeRecord {
    #[prost(uint32, tag = "1")]
    pub(super) vnode: u32,
    #[prost(bytes = "vec", tag = "2")]
    pub(super) start: Vec<u8>,
    #[prost(uint32, tag = "3")]
    pub(super) state: u32,
    #[prost(uint64, tag = "4")]
    pub(super) move_id: u64,
}

/// The vnode records that one apply round changed. Kept until the vnode records themselves are written.
#[derive(Clone, PartialEq, Message)]
pub(super) struct JournalRecord {
    #[prost(message, repeated, tag = "1")]
    pub(super) changes: Vec<VnodeChange>,
}

/// One vnode's record at the end of that round.
#[derive(Clone, PartialEq, Message)]
pub(super) struct VnodeChange {
    #[prost(uint32, tag = "1")]
    pub(super) vnode: u32,
    #[prost(message, required, tag = "2")]
    pub(super) record: VnodeRecord,
}

/// [`VnodeRecord::state`] of a vnode that is served.
pub(super) const OWNED: u32 = 1;
/// The vnode is being copied from another group.
pub(super) const ARRIVING: u32 = 2;
/// The vnode is frozen for a move to another group.
pub(super) const FROZEN: u32 = 3;
/// The vnode has left this group.
pub(super) const LEFT: u32 = 4;
/// The vnode is frozen until new routing rules take effect. `move_id` holds their version.
pub(super) const CLOSED: u32 = 5;

/// The incoming vnode moves of the group.
#[derive(Clone, PartialEq, Message)]
pub(super) struct ArrivalsRecord {
    #[prost(message, repeated, tag = "1")]
    pub(super) arrivals: Vec<Arrival>,
    /// The last move whose vnodes the group took.
    #[prost(uint64, tag = "2")]
    pub(super) taken: u64,
    /// The last move whose vnodes the group dropped.
    #[prost(uint64, tag = "3")]
    pub(super) left: u64,
}

/// One incoming move.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Arrival {
    #[prost(uint64, tag = "1")]
    pub(super) number: u64,
    /// The packed vnode set.
    #[prost(bytes = "bytes", tag = "2")]
    pub(super) vnodes: Bytes,
    /// The only sender whose content is accepted.
    #[prost(uint64, tag = "3")]
    pub(super) sender: u64,
    /// The number of the next expected part.
    #[prost(uint64, tag = "4")]
    pub(super) next: u64,
    /// Whether all parts have arrived.
    #[prost(bool, tag = "5")]
    pub(super) is_complete: bool,
    /// The highest compacted revision that came with the parts.
    #[prost(uint64, tag = "6")]
    pub(super) compacted: u64,
    /// The highest history floor that came with the parts.
    #[prost(uint64, tag = "7")]
    pub(super) history_floor: u64,
    /// The checkpoint of the last part. Empty if the copy cannot be resumed.
    #[prost(bytes = "bytes", tag = "8")]
    pub(super) checkpoint: Bytes,
    /// The highest revision of a change that the copy may lack. `None` if an earlier release has sent the copy.
    #[prost(uint64, optional, tag = "9")]
    pub(super) omitted_through: Option<u64>,
}

/// The request ids that one log entry executed, with their outcomes.
#[derive(Clone, PartialEq, Message)]
pub(super) struct DedupRecord {
    #[prost(message, repeated, tag = "1")]
    pub(super) items: Vec<DedupItem>,
}

/// One executed request id.
#[derive(Clone, PartialEq, Message)]
pub(super) struct DedupItem {
    #[prost(fixed64, tag = "1")]
    pub(super) session: u64,
    #[prost(uint64, tag = "2")]
    pub(super) sequence: u64,
    /// The home vnode: the item moves with it.
    #[prost(uint32, tag = "3")]
    pub(super) vnode: u32,
    #[prost(message, required, tag = "4")]
    pub(super) outcome: Outcome,
    /// The stored results of a transaction: an encoded `TxnDone`.
    #[prost(bytes = "bytes", tag = "5")]
    pub(super) results: Bytes,
}

/// The outcome of a request with an idempotency key.
#[derive(Clone, PartialEq, Message)]
pub(super) struct IdempotentRecord {
    /// The home vnode: the record moves with it.
    #[prost(uint32, tag = "1")]
    pub(super) vnode: u32,
    #[prost(fixed64, tag = "2")]
    pub(super) fingerprint: u64,
    #[prost(message, required, tag = "3")]
    pub(super) outcome: Outcome,
    /// Whether the record came with a key range.
    #[prost(bool, tag = "4")]
    pub(super) is_copy: bool,
    /// The stored results of a transaction: an encoded `TxnDone`.
    #[prost(bytes = "bytes", tag = "5")]
    pub(super) results: Bytes,
    /// The request's ID. A legacy record has it only in its engine key.
    #[prost(fixed64, tag = "6")]
    pub(super) session: u64,
    #[prost(fixed64, tag = "7")]
    pub(super) sequence: u64,
}

/// A chunk of idempotency records.
#[derive(Clone, PartialEq, Message)]
pub(super) struct IdempotentRecords {
    #[prost(message, repeated, tag = "1")]
    pub(super) records: Vec<IdempotentRecord>,
}

/// The progress of a session.
#[derive(Clone, Copy, PartialEq, Message)]
pub(super) struct SessionRecord {
    #[prost(uint64, tag = "1")]
    pub(super) finished_below: u64,
    /// The highest stamp reported with the session's progress.
    #[prost(uint64, tag = "2")]
    pub(super) stamp: u64,
}

/// Returns the create revision of a record first written at `revision`. The two differ only under a planted bug.
pub(super) fn created(revision: u64, lease: u64) -> u64 {
    match lease != 0 && planted::is(planted::TOKEN_RESTARTS) {
        true => revision % 1000 + 1,
        false => revision,
    }
}

/// Returns the error for a state record that cannot be decoded.
pub(super) fn corrupt(what: &str) -> caucus_engine::Error {
    caucus_engine::Error::Corruption {
        context: format!("{what} in a group's state"),
    }
}

/// Decodes a complete user record. For the stored form, see `StoredRecord` in `values`.
pub fn decode(bytes: Bytes) -> Result<Record, caucus_engine::Error> {
    Record::decode(bytes).map_err(|_| corrupt("a record"))
}

/// Returns the memory of a record's variable-size fields other than its value.
pub(super) fn attribute_bytes(record: &Record) -> usize {
    record.content_type.len() + znode::metadata_bytes(record)
}

/// Returns the contribution of one live record to its vnode's hash.
pub fn hash(key: &[u8], record: &[u8]) -> u128 {
    // Copying a small record costs less than setting up a streaming hasher.
    if key.len() + record.len() <= COPIED_BYTES_MAX {
        let mut joined = SmallVec::<u8, 512>::new();
        joined.reserve_exact(size_of::<u32>() + key.len() + record.len());
        joined.extend_from_slice_copy(&(key.len() as u32).to_le_bytes());
        joined.extend_from_slice_copy(key);
        joined.extend_from_slice_copy(record);
        return xxh3_128(&joined);
    }
    hash_parts(key, &[record])
}

/// Like [`hash`], for a record that is the concatenation of the parts.
pub(super) fn hash_parts(key: &[u8], parts: &[&[u8]]) -> u128 {
    let mut hash = Xxh3::new();
    hash.update(&(key.len() as u32).to_le_bytes());
    hash.update(key);
    parts.iter().for_each(|part| hash.update(part));
    hash.digest128()
}

/// Returns the version of a key after a put: the previous version plus one, unless the put restores a version.
pub(super) fn next_version(put: &Put, old: Option<u64>) -> u64 {
    match put.version {
        0 => old.map_or(1, |old| old.saturating_add(1)),
        restored => restored,
    }
}

/// Returns the create revision of a key after a put: the previous one, unless the key is new or the put restores one.
pub(super) fn create_revision(put: &Put, old: Option<u64>, revision: u64) -> u64 {
    match put.create_revision {
        0 => old.unwrap_or_else(|| created(revision, put.lease)),
        restored => restored,
    }
}

/// Builds the record that a put writes.
pub(super) fn successor(
    put: Put,
    old: Option<&Record>,
    revision: u64,
    unix_ms: Option<u64>,
) -> Record {
    let znode = old.and_then(|old| old.znode.as_ref());
    Record {
        create_revision: create_revision(&put, old.map(|old| old.create_revision), revision),
        mod_revision: revision,
        version: next_version(&put, old.map(|old| old.version)),
        lease: put.lease,
        content_type: put.content_type,
        value: put.value,
        lease_grant: put.lease_grant,
        znode: znode.map(|znode| znode::changed(znode, revision, unix_ms).into()),
        directory: None,
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::OutcomeKind;

    use super::*;

    #[test]
    fn the_encoding_of_the_idempotency_state_is_stable() {
        let queue = IdempotencyQueue {
            count: 3,
            copies: 4,
            oldest: 5,
        };
        let position = PositionRecord {
            idempotency: Some(IdempotencyState {
                time_ms: 1,
                horizon_ms: 2,
                last_chunk: 6,
                queue,
            }),
            ..PositionRecord::default()
        };
        assert_eq!(
            position.encode_to_vec(),
            [50, 14, 8, 1, 16, 2, 26, 6, 8, 3, 16, 4, 24, 5, 32, 6]
        );
        let records = vec![IdempotentRecord {
            session: 1,
            sequence: 2,
            ..IdempotentRecord::default()
        }];
        assert_eq!(
            IdempotentRecords { records }.encode_to_vec(),
            [
                10, 20, 26, 0, 49, 1, 0, 0, 0, 0, 0, 0, 0, 57, 2, 0, 0, 0, 0, 0, 0, 0
            ]
        );
        assert_eq!(
            keys::idempotency_index(1, 2, 3)[..],
            *b"\0\0\0\x01\x0f\0\0\0\0\0\0\0\x02\0\0\0\0\0\0\0\x03"
        );
    }

    #[test]
    fn encodings_are_stable() {
        let position = PositionRecord {
            highest: 300,
            floor: 5,
            compacted: 4,
            ..PositionRecord::default()
        };
        assert_eq!(position.encode_to_vec(), [8, 172, 2, 16, 5, 24, 4]);
        let with_floor = PositionRecord {
            history_floor: 9,
            ..position
        };
        assert_eq!(with_floor.encode_to_vec(), [8, 172, 2, 16, 5, 24, 4, 40, 9]);
        let vnode = VnodeRecord {
            keys: 2,
            hash: vec![1, 2],
            state: OWNED,
            move_id: 0,
            value_bytes: 0,
        };
        assert_eq!(vnode.encode_to_vec(), [8, 2, 18, 2, 1, 2, 24, 1]);
        let group = GroupRecord {
            cluster_id: Bytes::from_static(&[7, 8]),
            group: 5,
            vnodes: 4096,
            rules: Bytes::from_static(&[8, 3]),
        };
        assert_eq!(
            group.encode_to_vec(),
            [10, 2, 7, 8, 16, 5, 24, 128, 32, 34, 2, 8, 3]
        );
        let journal = JournalRecord {
            changes: vec![VnodeChange {
                vnode: 300,
                record: vnode,
            }],
        };
        assert_eq!(
            journal.encode_to_vec(),
            [10, 13, 8, 172, 2, 18, 8, 8, 2, 18, 2, 1, 2, 24, 1]
        );
        let session = SessionRecord {
            finished_below: 300,
            stamp: 5,
        };
        assert_eq!(session.encode_to_vec(), [8, 172, 2, 16, 5]);
        let item = DedupItem {
            results: Bytes::new(),
            session: 1,
            sequence: 2,
            vnode: 3,
            outcome: Outcome {
                kind: OutcomeKind::Put as i32,
                revision: 9,
                create_revision: 9,
                version: 1,
                found_revision: 0,
            },
        };
        let dedup = DedupRecord { items: vec![item] };
        assert_eq!(
            dedup.encode_to_vec(),
            [
                10, 23, 9, 1, 0, 0, 0, 0, 0, 0, 0, 16, 2, 24, 3, 34, 8, 8, 1, 16, 9, 24, 9, 32, 1
            ]
        );
        assert_eq!(hash(b"key", b"record"), 0x18478109c7ce786d00c2cd038ced8247);
    }

    #[test]
    fn one_shot_hash_matches_streaming_hash_at_every_size() {
        for size in 0..COPIED_BYTES_MAX + 10 {
            let record: Vec<u8> = (0..size).map(|at| at as u8).collect();
            let mut pieces = Xxh3::new();
            pieces.update(b"\x03\0\0\0key");
            pieces.update(&record);
            assert_eq!(hash(b"key", &record), pieces.digest128(), "{size}");
        }
    }
}
