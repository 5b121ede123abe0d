//! The records of requests with a client's idempotency key, which a group retains for a time window (shard/protocols/request-ids.md).
//!
//! ```text
//!  IDEMPOTENT         timestamp | 0 | chunk number    ▶  records: ID, home vnode, fingerprint, outcome, results
//!  IDEMPOTENCY_INDEX  session | sequence              ▶  timestamp u64 | chunk number u32
//!  IDEMPOTENT         timestamp | session | sequence  ▶  one legacy record
//! ```
//!
//! Time comes from the log, so every replica expires a record at the same entry. No record is evicted within its window,
//! because a retry would then execute twice.
//!
//! Earlier releases counted the group's time from 0, and wrote *legacy records*, which have no index on disk. The first entry
//! with an *indexed time*, which counts from [`INDEXED_FROM_MS`], switches the group to indexed records. Legacy records are
//! not converted: their index stays in memory until they have expired.

mod chunk;
mod index;
mod pages;
mod queue;
mod table;

pub(crate) use self::chunk::RequestChunk;
pub(crate) use self::index::IdempotencyIndex;
pub use self::pages::list_requests;
pub(crate) use self::table::IdempotencyTable;
pub use crate::replica_view::IdempotencyKeys;

/// The origin of the indexed time. The time of earlier releases never reaches it. The distance lets a new group give a
/// timestamp to a record that is older than the group.
pub const INDEXED_FROM_MS: u64 = 1 << 48;

/// Converts any time of a group to the indexed time.
pub fn indexed_time(time_ms: u64) -> u64 {
    match time_ms < INDEXED_FROM_MS / 2 {
        true => time_ms + INDEXED_FROM_MS,
        false => time_ms,
    }
}

/// Whether a time is an indexed one. The timestamp of an imported record can precede the origin.
pub fn is_indexed(time_ms: u64) -> bool {
    indexed_time(time_ms) == time_ms
}

/// A session and a sequence number, which together are the hash of an idempotency key.
type IdempotencyId = (u64, u64);

impl IdempotencyKeys {
    /// Whether a stored record has expired once the horizon is at least `horizon`.
    pub fn has_expired(&self, horizon: u64) -> bool {
        let horizon = horizon.max(self.horizon);
        self.count > 0 && indexed_time(self.oldest) < indexed_time(horizon)
    }
}
