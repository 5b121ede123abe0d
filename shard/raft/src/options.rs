//! Settings of the groups of a node.

use std::time::Duration;

/// Settings that all groups of a node share.
#[derive(Debug, Clone)]
pub struct Options {
    /// A leader's sign of life, in milliseconds.
    pub heartbeat_interval_ms: u64,
    /// After so many milliseconds an election that brought no leader is repeated; the next pauses are longer.
    pub election_timeout_ms_min: u64,
    /// A leader that its followers haven't heard for so many milliseconds is replaced. Above the other one.
    pub election_timeout_ms_max: u64,
    /// Bytes of entries in one append to a follower; the first entry goes in any case.
    pub append_bytes_max: usize,
    /// Bytes of recent entries that a replica keeps in memory.
    pub tail_bytes_max: usize,
    /// A log longer than this is purged, in bytes.
    pub log_bytes_max: u64,
    /// The rest that a purge leaves for followers that lag, in bytes.
    pub log_bytes_kept: u64,
    /// Bytes of keys and values in one chunk of a snapshot.
    pub snapshot_chunk_bytes: usize,
    /// The rate limit for all snapshots that the node sends; zero is no limit.
    pub snapshot_bytes_per_second: u64,
}

impl Options {
    /// So long after its last sign of life nobody votes against a leader.
    pub(crate) fn lease(&self) -> Duration {
        Duration::from_millis(self.election_timeout_ms_max)
    }

    /// The silence after which health reports count a peer as lost. It outlasts an ordinary election.
    pub(crate) fn contact_timeout(&self) -> Duration {
        (2 * self.lease()).max(Duration::from_millis(1500))
    }
}

impl Default for Options {
    fn default() -> Self {
        Options {
            heartbeat_interval_ms: 250,
            election_timeout_ms_min: 550,
            election_timeout_ms_max: 650,
            append_bytes_max: 2 << 20,
            tail_bytes_max: 1 << 20,
            log_bytes_max: 64 << 20,
            log_bytes_kept: 32 << 20,
            snapshot_chunk_bytes: 256 << 10,
            snapshot_bytes_per_second: 128 << 20,
        }
    }
}
