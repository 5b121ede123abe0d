//! Key-value separation: a record is stored inline, or as a head whose value is stored separately.
//!
//! ```text
//!  inline   Record
//!  head     0x00 | value bytes u32 | packed bytes u32 | hash u128 | Record without its value
//!  VALUE    vnode | key | mod_revision ▶ the packed value
//! ```
//!
//! A head moves from CURRENT to HISTORY when its key is overwritten or deleted, and the value stays in place. Exactly one head
//! owns a value, and both are written and deleted in the same batch. The hash is that of the whole record, so a vnode's hash
//! does not depend on the layout. No protobuf message starts with a zero byte: older releases reject a head instead of
//! misreading it.

use bytes::{Buf, BufMut, Bytes};
use caucus_api::shard::{MovedKey, Record};
use caucus_engine::{Error, Reader, Space, keys};
use caucus_ring::Vnode;
use prost::Message;
use prost::encoding::{
    WireType, decode_key, decode_varint, encode_key, encode_varint, encoded_len_varint, key_len,
};

use super::packing;
use super::record::{self, corrupt};

const HEAD_MARK: u8 = 0;
const HEAD_BYTES: usize = 1 + 4 + 4 + 16;
/// Field numbers of [`Record`].
const MOD_REVISION_TAG: u32 = 2;
const VALUE_TAG: u32 = 6;

/// A head's description of its value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct ValueRef {
    bytes: u32,
    packed_bytes: u32,
    hash: u128,
}

/// Splits the stored form into the value reference, if it is a head, and the encoded record.
fn parse(stored: &[u8]) -> Result<(Option<ValueRef>, &[u8]), Error> {
    if !is_head(stored) {
        return Ok((None, stored));
    }
    let parts = stored.split_at_checked(HEAD_BYTES);
    let (mut head, record) = parts.ok_or_else(|| corrupt("the head of a record"))?;
    head.advance(1);
    let value = ValueRef {
        bytes: head.get_u32(),
        packed_bytes: head.get_u32(),
        hash: head.get_u128(),
    };
    Ok((Some(value), record))
}

/// Whether the stored form is a head.
pub(crate) fn is_head(stored: &[u8]) -> bool {
    stored.first() == Some(&HEAD_MARK)
}

/// Builds the head of a record whose value packs to `packed_bytes`. `hash` is the [`record::hash`] of the whole record.
pub fn head(record: &Record, packed_bytes: usize, hash: u128) -> Bytes {
    let bare = Record {
        value: Bytes::new(),
        ..record.clone()
    };
    let mut head = Vec::with_capacity(HEAD_BYTES + bare.encoded_len());
    head.put_u8(HEAD_MARK);
    // Values are limited to a few MiB.
    head.put_u32(record.value.len() as u32);
    head.put_u32(packed_bytes as u32);
    head.put_u128(hash);
    bare.encode_raw(&mut head);
    head.into()
}

/// Returns the [`record::hash`] of a record with a non-empty value, without copying that value.
pub(crate) fn hash_in_place(key: &[u8], record: &Record) -> u128 {
    let mut bare = record.clone();
    let value = std::mem::take(&mut bare.value);
    let encoded = bare.encode_to_vec();
    // Fields are encoded in the order of their tags, and these precede the value.
    let leading = Record {
        create_revision: bare.create_revision,
        mod_revision: bare.mod_revision,
        version: bare.version,
        lease: bare.lease,
        content_type: bare.content_type,
        ..Record::default()
    };
    let (before, after) = encoded.split_at(leading.encoded_len());
    let mut prefix = Vec::new();
    encode_key(VALUE_TAG, WireType::LengthDelimited, &mut prefix);
    encode_varint(value.len() as u64, &mut prefix);
    record::hash_parts(key, &[before, &prefix, &value, after])
}

/// Converts a whole record with a large value to the form in which a move carries it: a head and a packed value.
pub fn pack_record(copied: &mut MovedKey) {
    // A head is no valid record.
    if let Ok(record) = Record::decode(copied.record.clone())
        && record.value.len() >= packing::SEPARATE_BYTES_MIN
    {
        let hash = hash_in_place(&copied.key, &record);
        copied.packed_value = packing::pack(&record.value);
        copied.record = head(&record, copied.packed_value.len(), hash);
    }
}

/// A decoded stored form.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredRecord {
    /// The record. Its value is empty if it is stored separately.
    pub record: Record,
    separate: Option<(Vnode, ValueRef)>,
}

impl From<Record> for StoredRecord {
    fn from(record: Record) -> StoredRecord {
        StoredRecord {
            record,
            separate: None,
        }
    }
}

impl StoredRecord {
    /// Parses a stored record. Fails if the record is corrupt.
    pub fn decode(vnode: Vnode, stored: Bytes) -> Result<StoredRecord, Error> {
        let (value, _) = parse(&stored)?;
        let encoded = match value {
            Some(_) => stored.slice(HEAD_BYTES..),
            None => stored,
        };
        Ok(StoredRecord {
            record: record::decode(encoded)?,
            separate: value.map(|value| (vnode, value)),
        })
    }

    /// Whether the value is stored separately.
    pub(crate) fn is_separate(&self) -> bool {
        self.separate.is_some()
    }

    /// Returns the size of the value, wherever it is stored.
    pub fn value_bytes(&self) -> usize {
        match self.separate {
            Some((_, value)) => value.bytes as usize,
            None => self.record.value.len(),
        }
    }

    /// Returns the size of the separately stored value, or 0 for an inline record.
    pub(crate) fn packed_bytes(&self) -> u32 {
        self.separate.map_or(0, |(_, value)| value.packed_bytes)
    }

    /// Returns the [`record::hash`] of the whole record.
    pub fn hash(&self, key: &[u8]) -> u128 {
        match self.separate {
            Some((_, value)) => value.hash,
            None => record::hash(key, &self.record.encode_to_vec()),
        }
    }

    /// Returns the engine key of the separately stored value.
    pub(crate) fn value_key(&self, storage: keys::StorageId, key: &[u8]) -> Option<Bytes> {
        let (vnode, _) = self.separate?;
        Some(keys::value(storage, vnode.0, key, self.record.mod_revision))
    }

    /// Returns the separately stored value, still packed. In an intact store the value can be missing only for a reader
    /// without a snapshot, if the vnode or the whole state is removed between the two lookups. Its request is then
    /// retried.
    pub fn packed(
        &self,
        reader: &dyn Reader,
        storage: keys::StorageId,
        key: &[u8],
    ) -> Result<Option<Bytes>, Error> {
        let Some(value_key) = self.value_key(storage, key) else {
            return Ok(None);
        };
        let packed = reader.get(Space::State, &value_key)?;
        packed.map(Some).ok_or_else(|| corrupt("a missing value"))
    }

    /// Loads the whole record, including a separately stored value.
    pub fn load(
        mut self,
        reader: &dyn Reader,
        storage: keys::StorageId,
        key: &[u8],
    ) -> Result<Record, Error> {
        if let Some(packed) = self.packed(reader, storage, key)? {
            let value = packing::unpack(&packed).filter(|value| value.len() == self.value_bytes());
            self.record.value = value.ok_or_else(|| corrupt("a packed value"))?;
        }
        Ok(self.record)
    }
}

/// Returns the encoded whole record for a stored form.
pub fn encoded(
    reader: &dyn Reader,
    storage: keys::StorageId,
    (vnode, key): (Vnode, &[u8]),
    stored: Bytes,
) -> Result<Bytes, Error> {
    if !is_head(&stored) {
        return Ok(stored);
    }
    let record = StoredRecord::decode(vnode, stored)?.load(reader, storage, key)?;
    Ok(record.encode_to_vec().into())
}

/// Returns the length of [`encoded`] without reading the value.
pub(crate) fn encoded_len(stored: &[u8]) -> Result<usize, Error> {
    let (value, record) = parse(stored)?;
    let field = |value: ValueRef| {
        key_len(VALUE_TAG) + encoded_len_varint(value.bytes.into()) + value.bytes as usize
    };
    Ok(record.len() + value.map_or(0, field))
}

/// The fields that a count needs.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Summary {
    pub mod_revision: u64,
    pub value_bytes: u64,
    pub metadata_bytes: u64,
}

/// Returns the size of a record's content type and znode metadata, as in its [`Summary`].
pub(crate) fn metadata_bytes(record: &Record) -> u64 {
    let znode = record.znode.as_deref().map_or(0, Message::encoded_len);
    let directory = record.directory.as_deref().map_or(0, Message::encoded_len);
    (record.content_type.len() + znode + directory) as u64
}

/// Summarizes a stored form without allocating.
pub(crate) fn summary(stored: &[u8]) -> Result<Summary, Error> {
    let (value, encoded) = parse(stored)?;
    let mut summary = summarize(encoded).ok_or_else(|| corrupt("a record"))?;
    if let Some(value) = value {
        summary.value_bytes = value.bytes.into();
    }
    Ok(summary)
}

fn summarize(mut encoded: &[u8]) -> Option<Summary> {
    let mut summary = Summary::default();
    while !encoded.is_empty() {
        let (tag, wire_type) = decode_key(&mut encoded).ok()?;
        let number = decode_varint(&mut encoded).ok()?;
        match wire_type {
            WireType::Varint if tag == MOD_REVISION_TAG => summary.mod_revision = number,
            WireType::Varint => {}
            WireType::LengthDelimited => {
                encoded = encoded.get(usize::try_from(number).ok()?..)?;
                if tag == VALUE_TAG {
                    summary.value_bytes = number;
                } else {
                    summary.metadata_bytes += number;
                }
            }
            // A record has no field of another type.
            _ => return None,
        }
    }
    Some(summary)
}

#[cfg(test)]
mod tests {
    use caucus_api::shard::{Directory, Znode};

    use super::*;

    #[test]
    fn head_encoding_is_stable() {
        let record = Record {
            mod_revision: 9,
            value: vec![7; 0x0102].into(),
            ..Record::default()
        };
        let head = head(&record, 0x0304, 0x0506);
        let expected = [&[0, 0, 0, 1, 2, 0, 0, 3, 4][..], &[0; 14], &[5, 6, 16, 9]].concat();
        assert_eq!(head, expected);
        assert!(
            record::decode(head.clone()).is_err(),
            "an older release must reject a head"
        );
        let stored = StoredRecord::decode(Vnode(3), head).unwrap();
        let key = b"\0\0\0\x01\x0e\0\x03a\0\x01\0\0\0\0\0\0\0\x09";
        assert_eq!(stored.value_key(1, b"a").unwrap(), key[..]);
        assert!(StoredRecord::decode(Vnode(3), Bytes::from_static(&[0; 24])).is_err());
    }

    #[test]
    fn both_forms_of_a_record_with_every_field_have_the_same_summary_length_and_hash() {
        let record = Record {
            create_revision: 1,
            mod_revision: 300,
            version: 3,
            lease: u64::MAX,
            content_type: "text/plain".to_owned(),
            value: vec![7; 2000].into(),
            lease_grant: 5,
            znode: Some(Znode::default().into()),
            directory: Some(Directory::default().into()),
        };
        let expected = Summary {
            mod_revision: 300,
            value_bytes: 2000,
            metadata_bytes: metadata_bytes(&record),
        };
        let inline = record.encode_to_vec();
        assert_eq!(summary(&inline), Ok(expected));
        assert_eq!(summary(&head(&record, 30, 0)), Ok(expected));
        assert!(summary(&inline[..100]).is_err());
        assert_eq!(encoded_len(&inline), Ok(inline.len()));
        assert_eq!(encoded_len(&head(&record, 30, 0)), Ok(inline.len()));
        assert_eq!(hash_in_place(b"k", &record), record::hash(b"k", &inline));
    }
}
