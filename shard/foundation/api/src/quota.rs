//! The accounting of metadata, on which routers and groups agree.

/// The size of a record's content type and znode metadata that counts toward no quota.
const FREE_METADATA_BYTES: u64 = 512;

/// Returns the part of a record's metadata that counts toward quotas. A tree's journal is free, because deletions write it.
#[inline]
pub fn charged_metadata_bytes(key: &[u8], bytes: u64) -> u64 {
    match bytes <= FREE_METADATA_BYTES || crate::znode::is_journal(key) {
        true => 0,
        false => bytes - FREE_METADATA_BYTES,
    }
}
