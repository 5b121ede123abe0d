//! The metrics of this crate. Handles are resolved once.

use caucus_api::placement::RebalanceProgress;
use metrics::{Counter, Gauge, Histogram};

caucus_metrics::table! {
    /// Revisions granted
    GRANTED = describe_counter "caucus_oracle_granted_revisions_total" in Count;
    /// Blocks of revisions granted
    GRANTS = describe_counter "caucus_oracle_grants_total" in Count;
    /// Requests that shared one quorum round of the oracle
    ROUND_REQUESTS = describe_histogram "caucus_oracle_round_requests" in Count;
    /// Latency of oracle requests, from arrival to response
    GRANT_SECONDS = describe_histogram "caucus_oracle_grant_seconds" in Seconds;
    /// Raises of the oracle's ceiling, by result
    RAISES = describe_counter "caucus_oracle_ceiling_raises_total" in Count by "result";
    /// Requests waiting for a quorum round of the oracle
    QUEUED = describe_gauge "caucus_oracle_queued_requests" in Count;
    /// Marks that map revisions to times, as stored by this node's placement replica
    TIME_MARKS = describe_gauge "caucus_placement_time_marks" in Count;
    /// Automatic rebuilds of corrupt replicas that this node has started as the placement leader
    REBUILDS = describe_counter "caucus_placement_replica_rebuilds_total" in Count;
    /// Moves of contended vnodes into one group that this node has started as the placement leader
    COLOCATIONS = describe_counter "caucus_placement_colocation_moves_total" in Count;
    /// Bytes that moves and replica copies have sent since rebalancing was last idle; 0 except on the placement leader
    COPIED = describe_gauge "caucus_placement_copied_bytes" in Bytes;
    /// Estimated bytes that the running and queued copies have left to send; 0 except on the placement leader
    REMAINING = describe_gauge "caucus_placement_remaining_bytes" in Bytes;
    /// Time that the remaining bytes need at the rate of the last 30 s; 0 if unknown, and on nodes other than the placement leader
    REMAINING_SECONDS = describe_gauge "caucus_placement_remaining_seconds" in Seconds;
}

/// Counts a move that colocates contended vnodes.
pub(crate) fn count_colocation() {
    metrics::counter!(COLOCATIONS).increment(1);
}

/// Counts an automatic rebuild.
pub(crate) fn count_rebuild() {
    metrics::counter!(REBUILDS).increment(1);
}

pub(crate) fn set_time_marks(marks: usize) {
    metrics::gauge!(TIME_MARKS).set(marks as f64);
}

pub(crate) fn set_progress(progress: &RebalanceProgress) {
    metrics::gauge!(COPIED).set(progress.copied_bytes as f64);
    metrics::gauge!(REMAINING).set(progress.remaining_bytes as f64);
    metrics::gauge!(REMAINING_SECONDS).set(progress.remaining_seconds.unwrap_or(0) as f64);
}

pub(crate) struct Oracle {
    pub(crate) granted: Counter,
    pub(crate) grants: Counter,
    pub(crate) round_requests: Histogram,
    pub(crate) grant_seconds: Histogram,
    pub(crate) raised: Counter,
    pub(crate) raise_failed: Counter,
    pub(crate) queued: Gauge,
}

impl Oracle {
    pub(crate) fn new() -> Oracle {
        Oracle {
            granted: metrics::counter!(GRANTED),
            grants: metrics::counter!(GRANTS),
            round_requests: metrics::histogram!(ROUND_REQUESTS),
            grant_seconds: metrics::histogram!(GRANT_SECONDS),
            raised: metrics::counter!(RAISES, "result" => "applied"),
            raise_failed: metrics::counter!(RAISES, "result" => "failed"),
            queued: metrics::gauge!(QUEUED),
        }
    }
}
