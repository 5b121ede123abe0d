//! Raft options.

use std::time::Duration;

/// The options that all groups of a node share.
#[derive(Debug, Clone)]
pub struct Options {
    /// The heartbeat interval in milliseconds.
    pub heartbeat_interval_ms: u64,
    /// The time in milliseconds after which a failed election is retried. Later retries back off.
    pub election_timeout_ms_min: u64,
    /// The time in milliseconds without contact after which followers replace their leader. It must exceed the minimum.
    pub election_timeout_ms_max: u64,
    /// The maximum size of the entries in one append to a follower. The first entry is always sent.
    pub append_bytes_max: usize,
    /// The size of a replica's in-memory cache of recent entries.
    pub tail_bytes_max: usize,
    /// The log size in bytes above which the log is purged.
    pub log_bytes_max: u64,
    /// The log size in bytes that a purge retains for lagging followers.
    pub log_bytes_kept: u64,
    /// The size of the keys and values in one snapshot chunk.
    pub snapshot_chunk_bytes: usize,
    /// The rate limit for all snapshots that the node sends; zero is no limit.
    pub snapshot_bytes_per_second: u64,
}

impl Options {
    /// Returns the time after the last contact with the leader during which no replica votes against it.
    pub(crate) fn lease(&self) -> Duration {
        Duration::from_millis(self.election_timeout_ms_max)
    }

    /// The silence after which a peer counts as lost, and the stall after which a leader steps aside. It outlasts an
    /// ordinary election.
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
