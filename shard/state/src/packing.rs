//! Compression of large values.
//!
//! ```text
//!  packed   codec u8 | value bytes u32 | data          codec 0: the value itself; 1: an LZ4 block
//! ```
//!
//! The leader packs a value before it proposes the write. The log carries the packed bytes, and every replica stores
//! them unchanged. Moves and snapshots also copy the packed form.

use bytes::{BufMut, Bytes};
use caucus_api::buffers::pins_too_much;
use caucus_api::limits::ZNODE_BYTES_MAX;
use caucus_api::shard::{Batch, Command, Put, Write};
use caucus_api::txn::for_each_operation;
use caucus_api::{CommandBody, TxnOp, WriteAction};
use lz4_flex::block;
use prost::Message;
use prost::encoding::{self, DecodeContext, WireType};

/// Values of at least this size are packed and stored separately. A smaller one costs less to copy than to look up.
pub(crate) const SEPARATE_BYTES_MIN: usize = 1024;

const RAW: u8 = 0;
const LZ4: u8 = 1;
const HEADER_BYTES: usize = 1 + 4;

/// The field numbers of `Command.batch`, `Batch.writes`, `Write.prepare` and `Write.settle`.
const BATCH_TAG: u32 = 2;
const WRITES_TAG: u32 = 2;
const PREPARE_TAG: u32 = 16;
const SETTLE_TAG: u32 = 23;

/// Packs a value. The result is at most one header longer than the value.
pub(crate) fn pack(value: &[u8]) -> Bytes {
    let mut packed = vec![0; HEADER_BYTES + block::get_maximum_output_size(value.len())];
    let (mut header, data) = packed.split_at_mut(HEADER_BYTES);
    let (codec, bytes) = match block::compress_into(value, data) {
        Ok(bytes) if bytes < value.len() => (LZ4, bytes),
        Ok(_) | Err(_) => {
            data[..value.len()].copy_from_slice(value);
            (RAW, value.len())
        }
    };
    header.put_u8(codec);
    header.put_u32(value.len() as u32);
    packed.truncate(HEADER_BYTES + bytes);
    packed.shrink_to_fit();
    packed.into()
}

/// Unpacks a value. Returns `None` if the bytes are invalid.
pub(crate) fn unpack(packed: &Bytes) -> Option<Bytes> {
    let (codec, rest) = packed.split_first()?;
    let (bytes, data) = rest.split_first_chunk()?;
    let bytes = u32::from_be_bytes(*bytes) as usize;
    let value: Bytes = match *codec {
        RAW => packed.slice(HEADER_BYTES..),
        LZ4 if bytes <= ZNODE_BYTES_MAX => decompress(data, bytes)?.into(),
        _ => return None,
    };
    (value.len() == bytes).then_some(value)
}

/// Decompresses a block with the reference library, because `lz4_flex` copies overlapping matches one byte at a time.
fn decompress(data: &[u8], bytes: usize) -> Option<Vec<u8>> {
    lz4::block::decompress(data, Some(i32::try_from(bytes).ok()?)).ok()
}

/// Returns an encoded write in its log form, with each large value packed.
pub fn pack_write(encoded: &Bytes) -> Bytes {
    with_packed_values(encoded).map_or_else(|| encoded.clone(), |it| it.encode_to_vec().into())
}

/// Encodes the command of a batch, with each write as [`pack_write`] returns it. A packed value is copied only once.
pub fn pack_batch(mut batch: Batch) -> Bytes {
    if batch.writes.iter().all(|it| it.len() < SEPARATE_BYTES_MIN) {
        let command = Some(CommandBody::Batch(batch));
        return Command { command }.encode_to_vec().into();
    }
    let writes = std::mem::take(&mut batch.writes);
    let packed: Vec<Option<Write>> = writes.iter().map(with_packed_values).collect();
    let sizes = writes
        .iter()
        .zip(&packed)
        .map(|(plain, packed)| match packed {
            Some(write) => encoding::message::encoded_len(WRITES_TAG, write),
            None => encoding::bytes::encoded_len(WRITES_TAG, plain),
        });
    let bytes = batch.encoded_len() + sizes.sum::<usize>();
    let prefix_bytes = encoding::key_len(BATCH_TAG) + prost::length_delimiter_len(bytes);
    let mut command: Vec<u8> = Vec::with_capacity(prefix_bytes + bytes);
    encoding::encode_key(BATCH_TAG, WireType::LengthDelimited, &mut command);
    encoding::encode_varint(bytes as u64, &mut command);
    batch.encode_raw(&mut command);
    for (plain, packed) in writes.iter().zip(&packed) {
        match packed {
            Some(write) => encoding::message::encode(WRITES_TAG, write, &mut command),
            None => encoding::bytes::encode(WRITES_TAG, plain, &mut command),
        }
    }
    command.into()
}

/// Decodes a write and packs its large values. Returns `None` if it has none.
fn with_packed_values(encoded: &Bytes) -> Option<Write> {
    if encoded.len() < SEPARATE_BYTES_MIN {
        return None;
    }
    let mut write = Write::decode(encoded.clone()).ok()?;
    let mut has_packed = false;
    for_each_put(&mut write, &mut |put| {
        if put.value.len() >= SEPARATE_BYTES_MIN {
            put.packed_value = pack(&std::mem::take(&mut put.value));
            has_packed = true;
        }
    });
    has_packed.then_some(write)
}

/// Whether an encoded write is a Prepare or a Settle. The test decodes no field.
fn is_retained(mut encoded: &[u8]) -> bool {
    while !encoded.is_empty()
        && let Ok((tag, wire_type)) = encoding::decode_key(&mut encoded)
        && encoding::skip_field(wire_type, tag, &mut encoded, DecodeContext::default()).is_ok()
    {
        if matches!(tag, PREPARE_TAG | SETTLE_TAG) {
            return true;
        }
    }
    false
}

/// The values of the write that is being applied, each with the packed form that it had in the log.
#[derive(Default)]
pub(super) struct PackedValues(Vec<(Bytes, Bytes)>);

impl PackedValues {
    /// Decodes a write from the log and unpacks its values. Returns `None` if it is malformed.
    pub(super) fn decode(&mut self, encoded: &Bytes) -> Option<Write> {
        self.0.clear();
        let mut write = Write::decode(encoded.clone()).ok()?;
        let mut is_valid = true;
        for_each_put(&mut write, &mut |put| {
            let packed = std::mem::take(&mut put.packed_value);
            if packed.is_empty() {
                return;
            }
            match unpack(&packed) {
                Some(value) => {
                    put.value = value.clone();
                    self.0.push((value, packed));
                }
                None => is_valid = false,
            }
        });
        is_valid.then_some(write)
    }

    /// Like [`decode`](Self::decode). The state retains parts of a Prepare or a Settle until the transaction ends, so a
    /// small one is copied out of its entry.
    pub(super) fn decode_unpinned(&mut self, encoded: &Bytes, entry_bytes: usize) -> Option<Write> {
        match pins_too_much(encoded.len(), entry_bytes) && is_retained(encoded) {
            true => self.decode(&Bytes::copy_from_slice(encoded)),
            false => self.decode(encoded),
        }
    }

    /// Returns the packed form of a value. Execution shares the buffer of a put's value, so the address identifies it.
    /// A value of any other origin, such as an append or a prepared transaction, is packed here.
    pub(super) fn packed(&self, value: &Bytes) -> Bytes {
        let mut known = self.0.iter();
        match known.find(|(known, _)| std::ptr::eq::<[u8]>(&known[..], &value[..])) {
            Some((_, packed)) => packed.clone(),
            None => pack(value),
        }
    }

    /// Releases the buffers of the last write.
    pub(super) fn clear(&mut self) {
        self.0.clear();
    }
}

fn for_each_put(write: &mut Write, visit: &mut dyn FnMut(&mut Put)) {
    let tree = match &mut write.action {
        Some(WriteAction::Put(put)) => return visit(put),
        Some(WriteAction::Txn(tree) | WriteAction::Own(tree)) => Some(tree),
        Some(WriteAction::Prepare(prepare)) => prepare.txn.as_mut(),
        Some(WriteAction::Settle(settle)) => {
            let prepare = settle.prepare.as_mut();
            prepare.and_then(|prepare| prepare.txn.as_mut())
        }
        Some(
            WriteAction::Delete(_)
            | WriteAction::Decide(_)
            | WriteAction::Commit(_)
            | WriteAction::Abort(_)
            | WriteAction::Forget(_)
            | WriteAction::Take(_),
        )
        | None => None,
    };
    let Some(tree) = tree else { return };
    for_each_operation(tree, &mut |operation| match operation {
        TxnOp::Place(place) => place.put.iter_mut().for_each(&mut *visit),
        TxnOp::Sequence(sequence) => sequence.put.iter_mut().for_each(&mut *visit),
        TxnOp::Txn(_)
        | TxnOp::Range(_)
        | TxnOp::Remove(_)
        | TxnOp::Change(_)
        | TxnOp::Lease(_)
        | TxnOp::Znodes(_) => {}
    });
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::{Participant, Prepare, Settle};
    use caucus_fuzz::allocated_bytes;
    use xxhash_rust::xxh3::xxh3_64;

    use super::*;

    #[test]
    fn packed_format_is_stable() {
        let lz4 = Bytes::from_static(b"\x01\0\0\0\x19\x1fa\x01\0\0\x50aaaaa");
        assert_eq!(unpack(&lz4).unwrap(), [b'a'; 25][..]);
        assert_eq!(pack(b"abc"), b"\0\0\0\0\x03abc"[..]);
    }

    #[test]
    fn packing_round_trips_and_adds_at_most_a_header() {
        let noise = (0..500_u64).flat_map(|at| xxh3_64(&at.to_be_bytes()).to_be_bytes());
        for (value, packed_max) in [(noise.collect(), 4005), (vec![7; 4000], 50)] {
            let packed = pack(&value);
            assert!(packed.len() <= packed_max, "{}", packed.len());
            assert_eq!(unpack(&packed).unwrap(), value);
            assert_eq!(unpack(&packed.slice(..packed.len() - 1)), None);
        }
        for invalid in [&b""[..], b"\x02\0\0\0\0", b"\x01\xff\xff\xff\xff\0"] {
            assert_eq!(unpack(&Bytes::from_static(invalid)), None);
        }
    }

    #[test]
    fn a_replica_stores_the_bytes_that_the_leader_packed() {
        let write = Write {
            action: Some(WriteAction::Put(Put {
                value: vec![7; 4000].into(),
                ..Put::default()
            })),
            ..Write::default()
        };
        let logged = pack_write(&write.encode_to_vec().into());
        assert!(logged.len() < 100);
        let mut values = PackedValues::default();
        let decoded = values.decode(&logged).unwrap();
        assert_eq!(decoded, write);
        let Some(WriteAction::Put(put)) = decoded.action else {
            panic!("a put");
        };
        let is_logged = |packed: Bytes| logged.as_ptr_range().contains(&packed.as_ptr());
        assert!(is_logged(values.packed(&put.value)));
        assert!(!is_logged(values.packed(&put.value.slice(1..))));
    }

    #[test]
    fn fuzz_packed_values() {
        let corpus = [pack(b"short"), pack(&b"compressible ".repeat(20))];
        caucus_fuzz::Fuzzer::new(corpus)
            .run(|bytes| unpack(&Bytes::copy_from_slice(bytes)).is_some());
    }

    fn encoded(action: WriteAction) -> Bytes {
        let write = Write {
            key: Bytes::from_static(b"key"),
            action: Some(action),
            ..Write::default()
        };
        write.encode_to_vec().into()
    }

    #[test]
    fn a_packed_batch_holds_the_packed_writes_in_order() {
        let writes = [1, 4000, 1020, 70_000, 0].map(|bytes| {
            encoded(WriteAction::Put(Put {
                value: vec![7; bytes].into(),
                ..Put::default()
            }))
        });
        for count in 0..=writes.len() {
            let mut batch = Batch {
                first_revision: 5,
                writes: writes[..count].to_vec(),
                level: 15,
                ..Batch::default()
            };
            let logged = Command::decode(pack_batch(batch.clone())).unwrap();
            batch.writes = batch.writes.iter().map(pack_write).collect();
            assert_eq!(logged.command, Some(CommandBody::Batch(batch)));
        }
    }

    #[test]
    fn only_retained_writes_are_copied_and_each_is_decoded_once() {
        let prepare = Prepare {
            participants: vec![Participant::default(); 100],
            ..Prepare::default()
        };
        let settle = Settle {
            prepare: Some(prepare.clone()),
            parts: Vec::new(),
        };
        for (action, is_shared) in [
            (WriteAction::Prepare(prepare), false),
            (WriteAction::Settle(settle), false),
            (WriteAction::Put(Put::default()), true),
        ] {
            let (logged, mut values) = (encoded(action), PackedValues::default());
            let key = values.decode_unpinned(&logged, 1 << 20).unwrap().key;
            assert_eq!(logged.as_ptr_range().contains(&key.as_ptr()), is_shared);
            let once = allocated_bytes(|| _ = values.decode(&logged));
            let unpinned = allocated_bytes(|| _ = values.decode_unpinned(&logged, 1 << 20));
            assert!(unpinned < once + 1000, "{unpinned} against {once}");
        }
    }
}
