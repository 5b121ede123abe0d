//! The metrics of this crate. Handles are resolved once.

use std::time::Duration;

use metrics::{Counter, Histogram};

caucus_metrics::table! {
    /// Latency of writing and syncing one Raft log batch
    SYNC_SECONDS = describe_histogram "caucus_raft_log_sync_seconds" in Seconds;
    /// Appends and votes per Raft log batch
    BATCH_OPS = describe_histogram "caucus_raft_log_batch_operations" in Count;
    /// Bytes written to Raft logs
    BATCH_BYTES = describe_counter "caucus_raft_log_written_bytes_total" in Bytes;
    /// Log entries applied
    APPLY_ENTRIES = describe_counter "caucus_raft_applied_entries_total" in Count;
    /// Log entries per apply batch
    APPLY_ROUND_ENTRIES = describe_histogram "caucus_raft_apply_round_entries" in Count;
    /// Latency of writing one apply batch to the state
    APPLY_SECONDS = describe_histogram "caucus_raft_apply_write_seconds" in Seconds;
    /// Round-trip time of leadership confirmation requests, by peer node
    PEER_SECONDS = describe_histogram "caucus_raft_peer_round_trip_seconds" in Seconds by "node";
    /// Bytes written to the state by applied entries
    APPLY_BYTES = describe_counter "caucus_raft_applied_bytes_total" in Bytes;
    /// Proposals by result
    PROPOSALS = describe_counter "caucus_raft_proposals_total" in Count by "result";
    /// Proposals rejected because no quorum had acknowledged the leader in time
    EXPIRED_LEASES = describe_counter "caucus_raft_expired_leases_total" in Count;
    /// Leadership confirmation rounds, each shared by all waiting reads
    CONFIRM_ROUNDS = describe_counter "caucus_raft_confirm_rounds_total" in Count;
    /// Latency of one leadership confirmation round
    CONFIRM_SECONDS = describe_histogram "caucus_raft_confirm_seconds" in Seconds;
    /// Time without contact after which followers replace their leader (`raft.election_timeout_ms_max`)
    pub(crate) ELECTION_TIMEOUT = describe_gauge "caucus_raft_election_timeout_seconds" in Seconds;
    /// Leader changes seen by the replicas on this node
    LEADER_CHANGES = describe_counter "caucus_raft_leader_changes_total" in Count;
    /// Time a group was paused for a leadership transfer, by result
    TRANSFER_SECONDS = describe_histogram "caucus_raft_transfer_seconds" in Seconds by "result";
    /// Leaderships that this node gave up because of a stall, by cause
    STEPPED_ASIDE = describe_counter "caucus_raft_stepped_aside_total" in Count by "cause";
    /// Snapshots by direction and result
    SNAPSHOTS = describe_counter "caucus_raft_snapshots_total" in Count by "direction" "result";
    /// Bytes of keys and values transferred in snapshots, by direction
    SNAPSHOT_BYTES = describe_counter "caucus_raft_snapshot_bytes_total" in Bytes by "direction";
    /// Duration of sending a snapshot to a lagging replica, by result
    SNAPSHOT_SECONDS = describe_histogram "caucus_raft_snapshot_send_seconds" in Seconds by "result";
    /// Committed entries not yet applied, maximum over the replicas on this node
    pub(crate) GROUP_LAG = describe_gauge "caucus_raft_apply_lag_entries" in Count;
    /// Appended entries not yet committed, maximum over the replicas on this node
    pub(crate) COMMIT_LAG = describe_gauge "caucus_raft_commit_lag_entries" in Count;
    /// Groups that this node leads with a quorum
    pub(crate) LED = describe_gauge "caucus_raft_led_groups" in Count;
    /// Replicas on this node
    pub(crate) REPLICAS = describe_gauge "caucus_raft_replicas" in Count;
    /// Replicas on this node that stopped because of a fault
    pub(crate) STOPPED = describe_gauge "caucus_raft_stopped_replicas" in Count;
    /// Replicas on this node that are quarantined because their logs have lost data
    pub(crate) QUARANTINED = describe_gauge "caucus_raft_doubted_replicas" in Count;
    /// Replica data on this node that is set aside until an operator discards it
    pub(crate) SET_ASIDE = describe_gauge "caucus_raft_set_aside_bytes" in Bytes;
}

pub(crate) struct LogWriter {
    sync_seconds: Histogram,
    ops: Histogram,
    bytes: Counter,
}

impl LogWriter {
    pub(crate) fn new() -> LogWriter {
        LogWriter {
            sync_seconds: metrics::histogram!(SYNC_SECONDS),
            ops: metrics::histogram!(BATCH_OPS),
            bytes: metrics::counter!(BATCH_BYTES),
        }
    }

    pub(crate) fn batch(&self, ops: usize, bytes: usize) {
        self.ops.record(ops as f64);
        self.bytes.increment(bytes as u64);
    }

    pub(crate) fn synced(&self, took: Duration) {
        self.sync_seconds.record(took.as_secs_f64());
    }
}

pub(crate) struct Apply {
    entries: Counter,
    round: Histogram,
    write_seconds: Histogram,
    bytes: Counter,
}

impl Apply {
    pub(crate) fn new() -> Apply {
        Apply {
            entries: metrics::counter!(APPLY_ENTRIES),
            round: metrics::histogram!(APPLY_ROUND_ENTRIES),
            write_seconds: metrics::histogram!(APPLY_SECONDS),
            bytes: metrics::counter!(APPLY_BYTES),
        }
    }

    pub(crate) fn round(&self, entries: usize, bytes: usize, write: Duration) {
        self.entries.increment(entries as u64);
        self.round.record(entries as f64);
        self.write_seconds.record(write.as_secs_f64());
        self.bytes.increment(bytes as u64);
    }
}

pub(crate) struct GroupMeters {
    pub(crate) proposed: Counter,
    pub(crate) refused: Counter,
    pub(crate) unknown: Counter,
    /// The subset of rejected proposals whose cause was an expired leader lease.
    pub(crate) expired: Counter,
    pub(crate) confirms: Counter,
    pub(crate) confirm_seconds: Histogram,
    pub(crate) leader_changes: Counter,
}

impl GroupMeters {
    pub(crate) fn new() -> GroupMeters {
        GroupMeters {
            proposed: metrics::counter!(PROPOSALS, "result" => "applied"),
            refused: metrics::counter!(PROPOSALS, "result" => "refused"),
            unknown: metrics::counter!(PROPOSALS, "result" => "unknown"),
            expired: metrics::counter!(EXPIRED_LEASES),
            confirms: metrics::counter!(CONFIRM_ROUNDS),
            confirm_seconds: metrics::histogram!(CONFIRM_SECONDS),
            leader_changes: metrics::counter!(LEADER_CHANGES),
        }
    }
}

/// Returns the round-trip histogram of one peer node.
pub(crate) fn peer(node: u32) -> Histogram {
    metrics::histogram!(PEER_SECONDS, "node" => node.to_string())
}

/// Records a leadership transfer attempt.
pub(crate) fn transfer(took: Duration, is_done: bool) {
    let result = if is_done { "done" } else { "failed" };
    metrics::histogram!(TRANSFER_SECONDS, "result" => result).record(took.as_secs_f64());
}

pub(crate) fn stepped_aside(cause: &'static str) {
    metrics::counter!(STEPPED_ASIDE, "cause" => cause).increment(1);
}

/// Records a completed or failed snapshot transfer.
pub(crate) fn snapshot_sent(took: Duration, is_done: bool) {
    let result = if is_done { "ok" } else { "error" };
    metrics::histogram!(SNAPSHOT_SECONDS, "result" => result).record(took.as_secs_f64());
    snapshot("sent", result);
}

pub(crate) fn snapshot(direction: &'static str, result: &'static str) {
    metrics::counter!(SNAPSHOTS, "direction" => direction, "result" => result).increment(1);
}

pub(crate) fn snapshot_bytes(direction: &'static str) -> Counter {
    metrics::counter!(SNAPSHOT_BYTES, "direction" => direction)
}
