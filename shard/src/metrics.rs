//! The metrics of this crate. Handles are resolved once.

use metrics::{Counter, Gauge, Histogram};

caucus_metrics::table! {
    /// Writes per log entry
    BATCH_WRITES = describe_histogram "caucus_shard_batch_writes" in Count;
    /// Writes by result
    WRITES = describe_counter "caucus_shard_writes_total" in Count by "result";
    /// Reads by result
    READS = describe_counter "caucus_shard_reads_total" in Count by "result";
    /// Reads that shared one leadership confirmation
    READ_ROUND = describe_histogram "caucus_shard_read_round_requests" in Count;
    /// Reads that a follower served, or that needed no leadership confirmation
    LOCAL_READS = describe_counter "caucus_shard_local_reads_total" in Count;
    /// Reads that waited for a write of their key
    READ_WAITS = describe_counter "caucus_shard_read_waits_total" in Count;
    /// Reads that waited for a cross-group transaction
    READ_LOCKED = describe_counter "caucus_shard_locked_reads_total" in Count;
    /// Long listings and history reads by result
    SCANS = describe_counter "caucus_shard_scans_total" in Count by "result";
    /// Scans cancelled because their caller stopped waiting
    SCANS_CANCELLED = describe_counter "caucus_shard_cancelled_scans_total" in Count;
    /// Scans waiting for the node's scan budget
    SCAN_QUEUE = describe_gauge "caucus_shard_scan_queue_requests" in Count;
    /// Share of the time granted to running scans and moves; 1 at full speed or without any
    BACKGROUND_SHARE = describe_gauge "caucus_shard_background_share_ratio" in Count;
    /// Delayed requests that made scans and moves back off
    BACKGROUND_BACKOFFS = describe_counter "caucus_shard_background_backoffs_total" in Count;
    /// Writes that waited for a cross-group transaction
    WRITE_LOCKED = describe_counter "caucus_shard_locked_writes_total" in Count;
    /// Cross-group transaction attempts by result, counted at the coordinator
    TXNS = describe_counter "caucus_shard_transactions_total" in Count by "result";
    /// Latency of committed cross-group transactions
    TXN_SECONDS = describe_histogram "caucus_shard_transaction_seconds" in Seconds;
    /// Small reads after the commit of a cross-group transaction, by result
    DEFERRED_READS = describe_counter "caucus_shard_deferred_reads_total" in Count by "result";
    /// History records removed by compaction
    COMPACTED = describe_counter "caucus_shard_compacted_records_total" in Count;
    /// Routers and moves whose pins delay the removal of compacted history on this node
    HISTORY_PINS = describe_gauge "caucus_shard_history_pins" in Count by "holder";
    /// Times that low disk space or a physical compaction overrode a history pin
    BROKEN_PINS = describe_counter "caucus_shard_broken_history_pins_total" in Count;
    /// Cross-group transactions resolved by recovery after a coordinator failure
    RECOVERED = describe_counter "caucus_shard_recovered_transactions_total" in Count;
    /// Watch reads of history that was no longer in memory
    WATCH_PAST = describe_counter "caucus_shard_watch_past_reads_total" in Count;
    /// Rounds that advanced the resolved revision for watches
    WATCH_MARKS = describe_counter "caucus_shard_watch_marks_total" in Count;
    /// Leases homed in groups that this node leads
    LEASES = describe_gauge "caucus_shard_leases" in Count;
    /// Leases that have ended or started to end, by reason
    LEASES_ENDED = describe_counter "caucus_shard_ended_leases_total" in Count by "reason";
    /// Keepalives that renewed a lease
    KEEPALIVES = describe_counter "caucus_shard_keepalives_total" in Count;
    /// Latency of oracle requests for a block of revisions
    ORACLE_REQUEST_SECONDS = describe_histogram "caucus_shard_ask_seconds" in Seconds;
    /// Oracle requests abandoned after a timeout
    VOID_ORACLE_REQUESTS = describe_counter "caucus_shard_void_asks_total" in Count;
    /// Writes that got their revision without a request to the oracle
    EARLY_GRANTS = describe_counter "caucus_shard_early_grants_total" in Count;
    /// Oracle requests that failed
    FAILED_ORACLE_REQUESTS = describe_counter "caucus_shard_failed_asks_total" in Count;
    /// Writes waiting in the fullest sequencer queue
    WRITE_QUEUE = describe_gauge "caucus_shard_write_queue_requests" in Count;
    /// Reads waiting in the fullest read queue
    READ_QUEUE = describe_gauge "caucus_shard_read_queue_requests" in Count;
    /// Vnodes moved out of groups that this node leads
    MOVED_VNODES = describe_counter "caucus_shard_moved_vnodes_total" in Count;
    /// Bytes sent to other groups by vnode moves
    MOVED_BYTES = describe_counter "caucus_shard_moved_bytes_total" in Bytes;
    /// Time for which moving vnodes were frozen
    MOVE_STILL = describe_histogram "caucus_shard_move_still_seconds" in Seconds;
    /// Steps of the conversion to separately stored values in groups that this node leads
    CONVERSION_STEPS = describe_counter "caucus_shard_conversion_steps_total" in Count;
    /// Estimated data still to convert to separately stored values in groups that this node leads
    UNCONVERTED = describe_gauge "caucus_shard_unconverted_bytes" in Bytes;
    /// Time from proposing a log entry to receiving its result
    ENTRY_SECONDS = describe_histogram "caucus_shard_entry_seconds" in Seconds;
}

pub(crate) struct Meters {
    pub(crate) batch_writes: Histogram,
    pub(crate) written: Counter,
    pub(crate) refused: Counter,
    pub(crate) failed: Counter,
    pub(crate) read: Counter,
    pub(crate) unread: Counter,
    pub(crate) read_round: Histogram,
    pub(crate) local_reads: Counter,
    pub(crate) read_waits: Counter,
    pub(crate) read_locked: Counter,
    pub(crate) scans_admitted: Counter,
    pub(crate) scans_rejected: Counter,
    pub(crate) scans_cancelled: Counter,
    pub(crate) scans_waiting: Gauge,
    pub(crate) background_share: Gauge,
    pub(crate) background_backoffs: Counter,
    pub(crate) write_locked: Counter,
    pub(crate) committed: Counter,
    pub(crate) aborted: Counter,
    pub(crate) conflicts: Counter,
    pub(crate) deferred_completed: Counter,
    pub(crate) deferred_failed: Counter,
    pub(crate) deferred_forgotten: Counter,
    pub(crate) recovered: Counter,
    pub(crate) compacted: Counter,
    pub(crate) watch_past: Counter,
    pub(crate) watch_marks: Counter,
    pub(crate) leases_expired: Counter,
    pub(crate) leases_revoked: Counter,
    pub(crate) keepalives: Counter,
    pub(crate) txn_seconds: Histogram,
    pub(crate) oracle_request_seconds: Histogram,
    pub(crate) void_requests: Counter,
    pub(crate) early_grants: Counter,
    pub(crate) entry_seconds: Histogram,
    pub(crate) moved_vnodes: Counter,
    pub(crate) moved_bytes: Counter,
    pub(crate) move_still: Histogram,
    pub(crate) conversion_steps: Counter,
    pub(crate) unconverted_bytes: Gauge,
}

impl Meters {
    pub(crate) fn new() -> Meters {
        Meters {
            batch_writes: metrics::histogram!(BATCH_WRITES),
            written: metrics::counter!(WRITES, "result" => "done"),
            refused: metrics::counter!(WRITES, "result" => "refused"),
            failed: metrics::counter!(WRITES, "result" => "failed"),
            read: metrics::counter!(READS, "result" => "done"),
            unread: metrics::counter!(READS, "result" => "failed"),
            read_round: metrics::histogram!(READ_ROUND),
            local_reads: metrics::counter!(LOCAL_READS),
            read_waits: metrics::counter!(READ_WAITS),
            read_locked: metrics::counter!(READ_LOCKED),
            scans_admitted: metrics::counter!(SCANS, "result" => "admitted"),
            scans_rejected: metrics::counter!(SCANS, "result" => "rejected"),
            scans_cancelled: metrics::counter!(SCANS_CANCELLED),
            scans_waiting: metrics::gauge!(SCAN_QUEUE),
            background_share: metrics::gauge!(BACKGROUND_SHARE),
            background_backoffs: metrics::counter!(BACKGROUND_BACKOFFS),
            write_locked: metrics::counter!(WRITE_LOCKED),
            committed: metrics::counter!(TXNS, "result" => "committed"),
            aborted: metrics::counter!(TXNS, "result" => "aborted"),
            conflicts: metrics::counter!(TXNS, "result" => "conflict"),
            deferred_completed: metrics::counter!(DEFERRED_READS, "result" => "completed"),
            deferred_failed: metrics::counter!(DEFERRED_READS, "result" => "failed"),
            deferred_forgotten: metrics::counter!(DEFERRED_READS, "result" => "forgotten"),
            recovered: metrics::counter!(RECOVERED),
            compacted: metrics::counter!(COMPACTED),
            watch_past: metrics::counter!(WATCH_PAST),
            watch_marks: metrics::counter!(WATCH_MARKS),
            leases_expired: metrics::counter!(LEASES_ENDED, "reason" => "expired"),
            leases_revoked: metrics::counter!(LEASES_ENDED, "reason" => "revoked"),
            keepalives: metrics::counter!(KEEPALIVES),
            txn_seconds: metrics::histogram!(TXN_SECONDS),
            oracle_request_seconds: metrics::histogram!(ORACLE_REQUEST_SECONDS),
            void_requests: metrics::counter!(VOID_ORACLE_REQUESTS),
            early_grants: metrics::counter!(EARLY_GRANTS),
            entry_seconds: metrics::histogram!(ENTRY_SECONDS),
            moved_vnodes: metrics::counter!(MOVED_VNODES),
            moved_bytes: metrics::counter!(MOVED_BYTES),
            move_still: metrics::histogram!(MOVE_STILL),
            conversion_steps: metrics::counter!(CONVERSION_STEPS),
            unconverted_bytes: metrics::gauge!(UNCONVERTED),
        }
    }
}

/// Returns the gauge of leases in all groups that this node leads.
pub(crate) fn leases() -> Gauge {
    metrics::gauge!(LEASES)
}

pub(crate) fn history_pins(holder: &'static str) -> Gauge {
    metrics::gauge!(HISTORY_PINS, "holder" => holder)
}

pub(crate) fn count_broken_pins(count: usize) {
    metrics::counter!(BROKEN_PINS).increment(count as u64);
}

pub(crate) fn count_oracle_failure() {
    metrics::counter!(FAILED_ORACLE_REQUESTS).increment(1);
}

pub(crate) fn queues() -> (Gauge, Gauge) {
    (metrics::gauge!(WRITE_QUEUE), metrics::gauge!(READ_QUEUE))
}
