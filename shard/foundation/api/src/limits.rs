//! Request limits, in bytes unless the name says otherwise.

use std::time::Duration;

/// The maximum size of a key.
pub const KEY_BYTES_MAX: usize = 4 << 10;
/// The maximum size of a value: the most that an etcd put can carry within [`REQUEST_BYTES_MAX`].
pub const VALUE_BYTES_MAX: usize = REQUEST_BYTES_MAX - 8;
/// The maximum size of a znode's data. It covers the `jute.maxbuffer` that Solr recommends.
pub const ZNODE_BYTES_MAX: usize = 10 << 20;
/// The maximum size of a content type.
pub const CONTENT_TYPE_BYTES_MAX: usize = 256;
/// The maximum size of a request, as in etcd.
pub const REQUEST_BYTES_MAX: usize = 3 << 19;
/// The maximum number of operations in one `/v1/batch`.
pub const BATCH_OPERATIONS_MAX: usize = 1024;
/// The maximum number of keys in a page of a listing.
pub const PAGE_KEYS_MAX: usize = 10_000;
/// The default number of keys in a page.
pub const PAGE_KEYS_DEFAULT: usize = 1_000;
/// The maximum size of the keys and values in a page.
pub const PAGE_BYTES_MAX: usize = 4 << 20;
/// The maximum number of revisions in one `If-Match`.
pub const CONDITION_REVISIONS_MAX: usize = 64;
/// The maximum number of keys that one operation of a transaction may touch.
pub const TXN_KEYS_MAX: usize = 100_000;
/// The maximum size of the keys and values that a transaction may read and replace in one group. Every replica holds
/// them in memory at once.
pub const TXN_BYTES_MAX: usize = 64 << 20;
/// The same limit for a series of znode operations. ZooKeeper clients cannot divide a `multi` that deletes large znodes.
pub const SERIES_BYTES_MAX: usize = 192 << 20;
/// The maximum number of operations and compares in a transaction, including nested ones.
pub const TXN_OPERATIONS_MAX: usize = 1024;
/// The maximum nesting depth of transactions.
pub const TXN_DEPTH_MAX: usize = 16;
/// The maximum TTL of a lease in seconds, as in etcd.
pub const LEASE_TTL_S_MAX: u64 = 9_000_000_000;
/// The content type of an integer value.
pub const NUMBER_TYPE: &str = "application/vnd.caucus.integer";
/// The maximum number of time marks that one query selects.
pub const TIME_MARKS_MAX: usize = 10_000;
/// The durations of a reservation to stop a node, in seconds. The shortest outlasts the check that follows it.
pub const STOP_RESERVATION_SECONDS: std::ops::RangeInclusive<u32> = 5..=3600;
/// The maximum time that a change to users or roles waits for the acknowledgements of all nodes. A slower node is
/// partitioned or stalled.
pub const ACCOUNTS_ACK_TIMEOUT: Duration = Duration::from_secs(4);

/// Whether a key may enter a log.
pub fn is_valid_key(key: &[u8]) -> bool {
    (1..=KEY_BYTES_MAX).contains(&key.len())
}

/// Whether a put may enter a log.
pub fn is_valid_put(put: &crate::shard::Put) -> bool {
    put.value.len() <= VALUE_BYTES_MAX
}
