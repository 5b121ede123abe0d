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
    /// Whether the TTL is a default. Only Caucus writes this field, and etcd ignores it.
    #[prost(bool, tag = "1000")]
    pub is_ttl_unknown: bool,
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

    #[test]
    fn a_zeroed_or_misplaced_page_is_an_error() {
        use std::io::Write as _;

        let (keys, mut intact) = (entries(300, 10), Vec::<u8>::new());
        BoltLayout::new(vec![("key", &keys)])
            .write(&mut intact)
            .unwrap();
        let first_leaf = &intact[3 * PAGE_BYTES..4 * PAGE_BYTES];
        for page in 4..intact.len() / PAGE_BYTES {
            for content in [&[0_u8; PAGE_BYTES][..], first_leaf] {
                let mut bytes = intact.clone();
                bytes[page * PAGE_BYTES..][..PAGE_BYTES].copy_from_slice(content);
                let mut file = tempfile::tempfile().unwrap();
                file.write_all(&bytes).unwrap();
                let database = Database::open(file).unwrap();
                let read = database.bucket("key").and_then(|bucket| {
                    bucket
                        .into_iter()
                        .flatten()
                        .try_for_each(|entry| entry.map(drop))
                });
                assert!(matches!(read, Err(BoltError::Page(_))), "page {page}");
            }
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
