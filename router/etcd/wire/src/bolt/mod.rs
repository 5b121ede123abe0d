//! Reads and sequentially writes bbolt databases, etcd's storage format.
//!
//! ```text
//!  page 0, 1: meta ─▶ root: the bucket names ─▶ branches ─▶ leaves: keys and values, in order
//!  page 2: the freelist
//! ```
//!
//! Numbers are little-endian, as on all machines that etcd supports.

mod auth;
mod read;
mod write;

pub use auth::{AUTH_ENABLED_KEY, AUTH_REVISION_KEY, RoleRecord, UserRecord};
pub use read::{BoltError, BucketIter, Database};
pub use write::{BoltLayout, Entries};

/// The page size of databases written by this module. Other databases may have larger pages.
const PAGE_BYTES: usize = 4096;
const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;
/// The size of a page header, and of each element header.
const HEADER_BYTES: usize = 16;
/// The number of bytes of a meta page that its checksum covers.
const META_BYTES: usize = 56;
const BRANCH: u16 = 0x01;
const LEAF: u16 = 0x02;
const META: u16 = 0x04;
const FREE: u16 = 0x10;
/// The flag of a leaf element whose value is a bucket.
const IS_BUCKET: u32 = 0x01;

/// A lease as etcd stores it in the `lease` bucket.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct LeaseRecord {
    /// The lease id.
    #[prost(int64, tag = "1")]
    pub id: i64,
    /// The TTL, in seconds.
    #[prost(int64, tag = "2")]
    pub ttl: i64,
}

/// FNV-1a.
fn checksum(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entries(count: usize, value: usize) -> Vec<(Vec<u8>, Vec<u8>)> {
        let entry = |number: usize| {
            let key = format!("key-{number:08}").into_bytes();
            (key, vec![number as u8; (number * 37) % (value + 1)])
        };
        (0..count).map(entry).collect()
    }

    #[test]
    fn written_database_round_trips() {
        for (count, value) in [(0, 0), (1, 10), (1000, 0), (5000, 100), (300, 20_000)] {
            let (large, small) = (entries(count, value), entries(3, 10));
            let none = Vec::new();
            let plan = BoltLayout::new(vec![("large", &large), ("none", &none), ("small", &small)]);
            let mut file = tempfile::tempfile().unwrap();
            plan.write(&mut file).unwrap();
            assert_eq!(file.metadata().unwrap().len(), plan.bytes());
            let database = Database::open(file).unwrap();
            for (name, wanted) in [("large", &large), ("none", &none), ("small", &small)] {
                let found = database.bucket(name).unwrap().expect("the bucket exists");
                let found: Vec<_> = found.collect::<Result<_, _>>().unwrap();
                assert!(found == *wanted, "{name} of {count}");
            }
            assert!(database.bucket("other").unwrap().is_none());
        }
    }

    /// Reading terminates on any file content.
    #[test]
    fn reading_a_corrupt_database_terminates() {
        use std::os::unix::fs::FileExt as _;

        let entries = entries(3000, 30);
        let plan = BoltLayout::new(vec![("large", &entries)]);
        let mut file = tempfile::tempfile().unwrap();
        plan.write(&mut file).unwrap();
        let mut state = 1_u64;
        for _ in 0..2000 {
            state = state
                .wrapping_mul(6_364_136_223_846_793_005)
                .wrapping_add(1);
            // Corrupt mostly page headers and element headers.
            let page = (state >> 33) % (plan.bytes() / PAGE_BYTES as u64);
            let at = page * PAGE_BYTES as u64 + (state >> 20) % 64;
            let mut before = [0];
            file.read_exact_at(&mut before, at).unwrap();
            file.write_all_at(&[(state >> 50) as u8], at).unwrap();
            if let Ok(database) = Database::open(file.try_clone().unwrap())
                && let Ok(Some(found)) = database.bucket("large")
            {
                assert!(found.take(10_000_000).count() < 10_000_000);
            }
            file.write_all_at(&before, at).unwrap();
        }
    }

    #[test]
    fn non_database_file_is_rejected() {
        use std::io::Write as _;

        for bytes in [&b""[..], b"text", &[0; 10_000]] {
            let mut file = tempfile::tempfile().unwrap();
            file.write_all(bytes).unwrap();
            assert!(Database::open(file).is_err());
        }
    }
}
