//! Options of the data groups of a node.

use std::num::NonZeroUsize;
use std::time::Duration;

/// Options that all data groups of a node share.
#[derive(Debug, Clone)]
pub struct Options {
    /// The maximum number of writes per log entry.
    pub batch_writes_max: usize,
    /// The maximum bytes of writes per log entry. The first write is always included.
    pub batch_bytes_max: usize,
    /// The capacity of each lane of a group's sequencer queue.
    pub queue_writes_max: usize,
    /// The maximum number of reads waiting for a group's leadership confirmation.
    pub queue_reads_max: usize,
    /// The capacity of the cache of recently read records, which all groups share.
    pub read_cache_bytes: usize,
    /// The number of threads per scan class on a node. More threads than cores only cost memory.
    pub long_reads_max: usize,
    /// The number of cores to which the throttle's share of scans applies; 0 counts as 1.
    pub scan_cores: u32,
    /// The wall clock, in ms of Unix time. Only the `mtime` of znodes depends on it.
    pub unix_ms: Option<fn() -> u64>,
    /// A clock that only reads of history advance. The simulator sets it, and a scan then lasts as long as it measures.
    pub simulated_scan_time: Option<fn() -> Duration>,
    /// The maximum number of in-flight log entries per group.
    pub entries_in_flight_max: usize,
    /// While an entry is in flight, the next batch waits for this many writes or for `pipelined_bytes_min`.
    pub pipelined_writes_min: usize,
    /// While an entry is in flight, the next batch waits for this many bytes or for `pipelined_writes_min`.
    pub pipelined_bytes_min: usize,
    /// The timeout after which an oracle request is abandoned; see `Sequencer`. A group with a slower oracle extends
    /// it; see `AdaptiveTimeout`.
    pub oracle_timeout: Duration,
    /// The latency from which a grant counts as slow. Early grants start after a series of slow grants.
    pub slow_grant: Duration,
    /// The time for which the waiters of one lock holder may reserve their keys (shard/protocols/transactions.md).
    pub reservation_timeout: Duration,
    /// The minimum retention of idempotency keys (`Idempotency-Key`).
    pub idempotency_window: Duration,
    /// The maximum number of idempotency keys per group. At the limit, new keys are rejected until old ones expire. The
    /// copies that come with a key range do not count. `None` sets no limit.
    pub idempotency_keys_max: Option<usize>,
    /// The rate limit, in bytes per second, that the node's moves share while their vnodes are still served.
    pub move_bytes_per_second: u64,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            batch_writes_max: 1024,
            batch_bytes_max: 1 << 20,
            queue_writes_max: 16_384,
            queue_reads_max: 16_384,
            read_cache_bytes: 2 << 20,
            long_reads_max: std::thread::available_parallelism().map_or(2, NonZeroUsize::get),
            scan_cores: 1,
            unix_ms: None,
            simulated_scan_time: None,
            entries_in_flight_max: 2,
            pipelined_writes_min: 64,
            pipelined_bytes_min: 512 << 10,
            oracle_timeout: Duration::from_millis(50),
            slow_grant: Duration::from_micros(1500),
            reservation_timeout: Duration::from_secs(1),
            idempotency_window: Duration::from_secs(3600),
            idempotency_keys_max: None,
            move_bytes_per_second: 128 << 20,
        }
    }
}
