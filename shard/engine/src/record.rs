//! Log record framing, which proves that a record is intact and follows its predecessor.
//!
//! ```text
//! version u8 | crc32c u32 | chain u64 | payload             integers are big endian
//!               └─ covers ─────────────────────▶
//! ```
//!
//! The checksum detects a corrupt record. The hash chain detects an intact record in the wrong position: it covers the
//! payload and the previous record's chain. Two logs with the same chain at an index are therefore identical up to that
//! index, and any gap, swap or splice is detected. The chain is `XXH3-64(payload, seed = previous chain)`, which
//! protects against accidents but not against deliberate collisions.

use bytes::{BufMut, Bytes, BytesMut};
use caucus_planted as planted;
use xxhash_rust::xxh3::Xxh3;

/// The framing version that [`encode_record`] writes.
pub const RECORD_VERSION: u8 = 1;
/// The chain value before the first record of a log.
pub const CHAIN_START: u64 = 0;
/// The number of bytes that the framing adds to a payload.
pub const RECORD_OVERHEAD_BYTES: usize = CHECKED_AT + 8;

/// The offset of the checksummed part.
const CHECKED_AT: usize = 1 + 4;

/// A decoded log record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Record {
    /// The hash of this payload and all previous ones.
    pub chain: u64,
    /// The payload, which shares memory with the frame.
    pub payload: Bytes,
}

impl Record {
    /// Returns whether this record directly follows the one whose chain is `prev_chain`.
    pub fn follows(&self, prev_chain: u64) -> bool {
        self.chain == chain(prev_chain, &[&self.payload])
            || planted::is(planted::RECORD_NOT_CHECKED)
    }
}

/// An invalid record frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RecordError {
    /// The frame is too short.
    #[error("log record of {length} bytes is truncated")]
    Short {
        /// The actual length.
        length: usize,
    },
    /// The frame was written by another release, or its first byte is corrupt.
    #[error("log record has unknown version {version}")]
    Version {
        /// The version in the frame.
        version: u8,
    },
    /// The checksum does not match.
    #[error("log record has a wrong checksum")]
    Checksum,
}

/// Returns the chain value after a record whose payload is the concatenation of the parts.
pub fn chain(prev_chain: u64, payload: &[&[u8]]) -> u64 {
    let mut hash = Xxh3::with_seed(prev_chain);
    for part in payload {
        hash.update(part);
    }
    hash.digest()
}

/// Frames the concatenation of the payload parts. Returns the record and its chain value, which the next record needs.
pub fn encode_record(prev_chain: u64, payload: &[&[u8]]) -> (Bytes, u64) {
    let len = payload.iter().map(|part| part.len()).sum::<usize>();
    let chain = chain(prev_chain, payload);
    let mut record = BytesMut::with_capacity(RECORD_OVERHEAD_BYTES + len);
    record.put_u8(RECORD_VERSION);
    record.put_u32(0);
    record.put_u64(chain);
    for part in payload {
        record.put_slice(part);
    }
    let checksum = crc32c::crc32c(&record[CHECKED_AT..]);
    record[1..CHECKED_AT].copy_from_slice(&checksum.to_be_bytes());
    (record.freeze(), chain)
}

/// Decodes a frame and verifies its checksum. [`Record::follows`] checks its position in the log.
pub fn decode_record(frame: &Bytes) -> Result<Record, RecordError> {
    let short = RecordError::Short {
        length: frame.len(),
    };
    let (version, rest) = frame.split_first().ok_or(short)?;
    if *version != RECORD_VERSION {
        return Err(RecordError::Version { version: *version });
    }
    let (checksum, checked) = rest.split_first_chunk::<4>().ok_or(short)?;
    let (chain, _) = checked.split_first_chunk::<8>().ok_or(short)?;
    let is_whole = crc32c::crc32c(checked) == u32::from_be_bytes(*checksum);
    if !is_whole && !planted::is(planted::RECORD_NOT_CHECKED) {
        return Err(RecordError::Checksum);
    }
    Ok(Record {
        chain: u64::from_be_bytes(*chain),
        payload: frame.slice(RECORD_OVERHEAD_BYTES..),
    })
}
