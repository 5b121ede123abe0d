//! Verifies the framing and the checksums of a manifest's records.
//!
//! RocksDB takes a record whose length points beyond the end of the file for a torn tail. It ignores all later records,
//! and deletes the tables that they list. The first invalid record is therefore corruption in two cases:
//!
//! - The record starts below the mark, and is not merely unfinished. The mark can lie inside a record, because it is the
//!   file's length at an arbitrary moment, so the rest of that record may be torn.
//! - The record's checksum matches with another length. A torn write cannot cause that, so this case needs no mark.

use crate::rocks::wal::{BLOCK_BYTES, HEADER_BYTES, record_bytes};
use std::io::{self, Read};
use std::ops::RangeInclusive;

/// The offset of the type in a header. The checksum covers the type and the payload, but not the length.
const TYPE_AT: usize = 6;
/// The types in a manifest: a whole record, and a first, middle or last fragment.
const TYPES: RangeInclusive<u8> = 1..=4;

/// Returns the offset of the first corrupt record of a manifest whose first `marked` bytes were synced.
pub(super) fn first_corrupt(mut manifest: impl Read, marked: u64) -> io::Result<Option<u64>> {
    let mut block = Vec::with_capacity(BLOCK_BYTES);
    let mut start = 0;
    loop {
        block.clear();
        let mut next = manifest.by_ref().take(BLOCK_BYTES as u64);
        if next.read_to_end(&mut block)? == 0 {
            return Ok(None);
        }
        if let Some(at) = first_invalid(&block) {
            let (offset, record) = (start + at as u64, &block[at..]);
            let synced = marked.saturating_sub(offset);
            let is_torn = may_be_torn(record, BLOCK_BYTES - at, synced);
            return Ok((!is_torn || matches_with_any_length(record)).then_some(offset));
        }
        start += block.len() as u64;
    }
}

/// Returns the offset of a block's first invalid record. A rest without room for a header is padding, or the file's end.
fn first_invalid(block: &[u8]) -> Option<usize> {
    let mut at = 0;
    while at + HEADER_BYTES <= block.len() {
        let rest = &block[at..];
        match rest.get(..record_bytes(rest)) {
            Some(record) if has_checksum(record, crc32c::crc32c(&record[TYPE_AT..])) => {
                at += record.len();
            }
            Some(_) | None => return Some(at),
        }
    }
    None
}

/// Whether the first `synced` bytes of `record` can be the start of an unfinished record of at most `room` bytes.
fn may_be_torn(record: &[u8], room: usize, synced: u64) -> bool {
    let bytes = record_bytes(record);
    synced < HEADER_BYTES as u64
        || (TYPES.contains(&record[TYPE_AT]) && bytes <= room && synced < bytes as u64)
}

/// Whether a prefix of `record` has the checksum in its header.
fn matches_with_any_length(record: &[u8]) -> bool {
    let mut crc = 0;
    record[TYPE_AT..].iter().any(|byte| {
        crc = crc32c::crc32c_append(crc, &[*byte]);
        has_checksum(record, crc)
    })
}

fn has_checksum(record: &[u8], crc: u32) -> bool {
    record.starts_with(&masked(crc))
}

/// Returns a checksum in the form that RocksDB stores.
fn masked(crc: u32) -> [u8; 4] {
    crc.rotate_right(15).wrapping_add(0xa282_ead8).to_le_bytes()
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// Returns a valid record of `bytes` bytes, including its header.
    pub(in crate::rocks::manifest) fn record(bytes: usize) -> Vec<u8> {
        let length = u16::try_from(bytes - HEADER_BYTES).expect("the record fits in a block");
        let mut checked = vec![7; bytes - TYPE_AT];
        checked[0] = 1;
        let crc = masked(crc32c::crc32c(&checked));
        [&crc[..], &length.to_le_bytes()[..], &checked[..]].concat()
    }

    fn corrupt(manifest: &[u8], marked: usize) -> Option<u64> {
        first_corrupt(manifest, marked as u64).expect("read")
    }

    #[test]
    fn every_flipped_bit_below_the_mark_is_corruption() {
        let whole = record(20).repeat(3);
        for bit in 0..whole.len() * 8 {
            let mut flipped = whole.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            let start = bit / 8 / 20 * 20;
            assert_eq!(corrupt(&flipped, 60), Some(start as u64), "{bit}");
        }
    }

    #[test]
    fn flipped_length_beyond_the_mark_is_corruption() {
        for start in [0, 20, 40] {
            let mut flipped = record(20).repeat(3);
            flipped[start + 5] ^= 0x40;
            assert_eq!(corrupt(&flipped, 0), Some(start as u64));
        }
    }

    #[test]
    fn torn_tail_is_accepted_wherever_the_mark_lies() {
        let whole = record(20).repeat(3);
        for marked in 0..=whole.len() {
            for kept in marked..=whole.len() {
                assert_eq!(corrupt(&whole[..kept], marked), None, "{marked} {kept}");
                for filler in [0, 0xa5] {
                    let mut torn = whole.clone();
                    torn[kept..].fill(filler);
                    assert_eq!(corrupt(&torn, marked), None, "{marked} {kept}");
                }
            }
        }
    }

    #[test]
    fn zeroed_record_is_found_after_the_end_of_a_block() {
        for left in 0..=HEADER_BYTES {
            let end = match left {
                HEADER_BYTES => record(HEADER_BYTES),
                _ => vec![0; left],
            };
            let mut manifest = [record(BLOCK_BYTES - left), end, record(20)].concat();
            assert_eq!(corrupt(&manifest, manifest.len()), None);
            manifest[BLOCK_BYTES..].fill(0);
            assert_eq!(corrupt(&manifest, BLOCK_BYTES), None);
            assert_eq!(corrupt(&manifest, manifest.len()), Some(BLOCK_BYTES as u64));
        }
    }

    #[test]
    fn fuzz_manifest_records() {
        let seed = [record(9), record(20)].concat();
        caucus_fuzz::Fuzzer::new([seed]).run(|bytes| corrupt(bytes, bytes.len()).is_none());
    }
}
