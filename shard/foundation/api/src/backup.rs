//! The backup stream format: a sequence of length-prefixed entries.
//!
//! Backups are kept for years, so every later release must be able to read this format. Tags are never reused, and a
//! new kind of entry requires a new backup format version.
//!
//! ```
//! use bytes::BytesMut;
//! use caucus_api::backup::{self, Entry, Kind, Lease};
//!
//! let entry = Entry::from(Kind::Lease(Lease { id: 7, ttl_s: 60, owner: "ann".to_owned() }));
//! let mut stream = BytesMut::new();
//! entry.append(&mut stream);
//! assert_eq!(backup::take(&mut stream)?, Some(entry));
//! assert_eq!(backup::take(&mut stream)?, None);
//! # Ok::<(), backup::BadEntry>(())
//! ```

mod metadata;
mod splits;

use bytes::{Bytes, BytesMut};
use prost::{DecodeError, Message, Oneof, decode_length_delimiter, length_delimiter_len};

pub use self::metadata::{ClusterMetadata, MetadataChunk, MetadataReader, SavedLineage};
pub use self::splits::{SavedDirectory, SavedMode, SavedSplits};
use crate::shard::Item;

/// The highest backup format version that this release reads, and the one that it writes. Format 1 has the entry tags 1
/// to 5.
pub const FORMAT: u32 = 2;
/// The request header in which a client states the highest format that it reads. The default is format 1.
pub const FORMAT_HEADER: &str = "caucus-backup-format";
/// The header with the generation of a cluster's history (deploy/caucus/protocols/backup-chains.md). A response states the current generation,
/// and a request states the one that it requires.
pub const GENERATION_HEADER: &str = "caucus-generation";
/// The request header that makes the writes of a restore conditional. The revision of each entry is then the one at which
/// the restore last wrote that key, or 0.
pub const GUARD_HEADER: &str = "caucus-restore-guard";
/// The revision that exempts an entry from [`GUARD_HEADER`].
pub const ANY_REVISION: u64 = u64::MAX;
/// The TTL of a lease that ended before any backup could list it.
pub const UNKNOWN_TTL_S: u64 = 60;

/// The media type of a stream of entries.
pub const MEDIA_TYPE: &str = "application/vnd.caucus.backup";

/// The maximum size of an attribute that an ordinary write stores in a record: a content type or an ACL.
pub const ORDINARY_ATTRIBUTE_BYTES_MAX: usize = 2 << 20;
/// The maximum total size of a record's larger attributes, which only a restore can store.
pub const LARGE_ATTRIBUTES_BYTES_MAX: usize = 12 << 20;
/// The maximum size of an entry: the data of the largest znode, large attributes, three ordinary ones, and the key with
/// all other fields. No write can therefore make a restored record too large for a backup.
pub const ENTRY_BYTES_MAX: usize = crate::limits::ZNODE_BYTES_MAX
    + LARGE_ATTRIBUTES_BYTES_MAX
    + 3 * ORDINARY_ATTRIBUTE_BYTES_MAX
    + (1 << 20);
/// The maximum size of an entry's length prefix.
const LENGTH_BYTES_MAX: usize = 10;

/// One entry of a backup.
#[derive(Clone, PartialEq, Message)]
pub struct Entry {
    /// The content, or `None` for a kind added by a later release.
    #[prost(oneof = "Kind", tags = "1, 2, 3, 4, 5, 6")]
    pub kind: Option<Kind>,
}

/// The content of an entry.
#[derive(Clone, PartialEq, Oneof)]
pub enum Kind {
    /// A key with its record, valid from its modification revision.
    #[prost(message, tag = "1")]
    Key(Item),
    /// A deleted key.
    #[prost(message, tag = "2")]
    Deleted(Deleted),
    /// A lease. Those before the first key existed at the backup's revision; later ones only describe the leases of keys.
    #[prost(message, tag = "3")]
    Lease(Lease),
    /// The end of a complete stream.
    #[prost(message, tag = "4")]
    End(End),
    /// The end of an incomplete stream, with the error message.
    #[prost(string, tag = "5")]
    Failed(String),
    /// A part of the cluster metadata. Requires format 2.
    #[prost(message, tag = "6")]
    Metadata(MetadataChunk),
}

/// A deleted key, the payload of [`Kind::Deleted`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Deleted {
    /// The key.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The revision of the deletion.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
}

/// A lease, the payload of [`Kind::Lease`].
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Lease {
    /// The lease id.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The TTL in seconds.
    #[prost(uint64, tag = "2")]
    pub ttl_s: u64,
    /// The user that owns the lease; empty if it has no owner.
    #[prost(string, tag = "3")]
    pub owner: String,
}

/// The end marker, the payload of [`Kind::End`].
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct End {
    /// The revision up to which the backup is complete.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
}

impl From<Kind> for Entry {
    fn from(kind: Kind) -> Entry {
        Entry { kind: Some(kind) }
    }
}

impl Entry {
    /// Appends the entry to `out`, with its length prefix.
    pub fn append(&self, out: &mut BytesMut) {
        let length = self.encoded_len();
        out.reserve(length + length_delimiter_len(length));
        let written = self.encode_length_delimited(out);
        written.expect("the buffer has enough capacity");
    }

    /// Decodes a length-prefixed entry.
    ///
    /// # Errors
    ///
    /// Fails if the bytes are not a valid entry.
    pub fn read(whole: Bytes) -> Result<Entry, BadEntry> {
        Ok(Entry::decode_length_delimited(whole)?)
    }
}

/// An invalid entry in a backup stream.
#[derive(Debug, thiserror::Error)]
pub enum BadEntry {
    /// The entry is longer than [`ENTRY_BYTES_MAX`].
    #[error("an entry has {0} bytes, which exceeds the maximum entry size")]
    TooLong(usize),
    /// The entry cannot be decoded.
    #[error("an entry is malformed: {0}")]
    Malformed(#[from] DecodeError),
    /// A metadata chunk does not continue the previous chunk.
    #[error("a chunk of the cluster metadata is missing or out of sequence")]
    MisplacedChunk,
}

/// Returns the size of the first entry in the buffer, including its length prefix, or `None` if the entry is
/// incomplete.
///
/// # Errors
///
/// Fails if the length prefix is invalid. The rest of the stream is then unreadable.
pub fn first(arrived: &[u8]) -> Result<Option<usize>, BadEntry> {
    let length = match decode_length_delimiter(arrived) {
        Ok(length) => length,
        Err(_) if arrived.len() < LENGTH_BYTES_MAX => return Ok(None),
        Err(error) => return Err(error.into()),
    };
    if length > ENTRY_BYTES_MAX {
        return Err(BadEntry::TooLong(length));
    }
    let length = length_delimiter_len(length) + length;
    Ok((length <= arrived.len()).then_some(length))
}

/// Removes and returns the first entry in the buffer, or `None` if the entry is incomplete.
///
/// # Errors
///
/// Fails if the entry is invalid. The rest of the stream is then unreadable.
pub fn take(arrived: &mut BytesMut) -> Result<Option<Entry>, BadEntry> {
    match first(arrived)? {
        Some(length) => Entry::read(arrived.split_to(length).freeze()).map(Some),
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_decoded_for_any_chunk_size() {
        let entries = [
            Entry::from(Kind::Lease(Lease {
                id: 7,
                ttl_s: 60,
                owner: "ann".to_owned(),
            })),
            Entry::from(Kind::Deleted(Deleted {
                key: Bytes::from(vec![b'k'; 300]),
                revision: 9,
            })),
            Entry::from(Kind::End(End { revision: 9 })),
        ];
        let mut whole = BytesMut::new();
        for entry in &entries {
            entry.append(&mut whole);
        }
        for piece in [1, 7, 100, 1000] {
            let mut arrived = BytesMut::new();
            let mut found = Vec::new();
            for part in whole.chunks(piece) {
                arrived.extend_from_slice(part);
                while let Some(entry) = take(&mut arrived).unwrap() {
                    found.push(entry);
                }
            }
            assert_eq!(found, entries);
            assert!(arrived.is_empty());
        }
    }

    #[test]
    fn invalid_length_prefix_fails_immediately() {
        let mut endless = BytesMut::from(&[0xff; 16][..]);
        assert!(take(&mut endless).is_err());
        let mut long = BytesMut::from(&[0xff, 0xff, 0xff, 0x7f][..]);
        assert!(take(&mut long).is_err());
    }
}
