//! The fail points at which a test can make a node crash, stall for a second or return an error. They are listed in the
//! order of the write path. Each name describes the step that is about to happen or has just happened.

/// A location in the code where a test can inject a fault. It is only a number, like a [`Bug`](crate::Bug).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Point(u8);

impl Point {
    /// Returns the name of the fail point.
    pub fn name(self) -> &'static str {
        DESCRIPTIONS[usize::from(self.0)].0
    }

    /// Whether the fail point can return an error, in addition to crashing and stalling.
    pub fn can_fail(self) -> bool {
        DESCRIPTIONS[usize::from(self.0)].1
    }
}

/// Defines a constant for each fail point, and the list [`POINTS`]. `or fails` marks a step that can return an error.
macro_rules! points {
    ($($(#[$doc:meta])* $constant:ident = $name:literal $(or $fails:ident)?;)*) => {
        #[expect(non_camel_case_types, reason = "the variants are named after the constants")]
        enum Number { $($constant),* }

        $(
            $(#[$doc])*
            pub const $constant: Point = Point(Number::$constant as u8);
        )*

        /// The name of each fail point, and whether it can return an error.
        static DESCRIPTIONS: [(&str, bool); POINTS.len()] = [$(($name, points!(@ $($fails)?))),*];

        /// All fail points.
        pub const POINTS: &[Point] = &[$($constant),*];
    };
    (@) => { false };
    (@ fails) => { true };
}

points! {
    // ---- The log (shard/raft) ----

    /// Entries and votes are about to be written.
    LOG_WRITING = "log-writing" or fails;
    /// Entries and votes are written but not synced.
    LOG_WRITTEN = "log-written";
    /// Entries and votes are synced but not acknowledged.
    LOG_SYNCED = "log-synced";
    /// A vote was granted and is about to be written.
    VOTE_SAVING = "vote-saving";
    /// A log prefix is about to be purged.
    LOG_PURGING = "log-purging";
    /// A log prefix is purged, but the purge is not synced.
    LOG_PURGED = "log-purged";

    // ---- The state (shard/raft) ----

    /// The changes of committed entries are about to be written.
    STATE_APPLYING = "state-applying" or fails;
    /// The changes are written, but no response has been sent.
    STATE_APPLIED = "state-applied";
    /// A snapshot is about to be built.
    SNAPSHOT_BUILDING = "snapshot-building";
    /// The next snapshot chunk is about to be sent.
    SNAPSHOT_SENDING = "snapshot-sending" or fails;
    /// A snapshot chunk has arrived and is being written.
    SNAPSHOT_RECEIVING = "snapshot-receiving" or fails;
    /// The snapshot is fully received, but the replica still has its old state.
    SNAPSHOT_INSTALLING = "snapshot-installing";
    /// The snapshot is installed, but not acknowledged to the sender.
    SNAPSHOT_INSTALLED = "snapshot-installed";

    // ---- Cross-group transactions (shard) ----

    /// The coordinator has started a transaction, but has not contacted any participant.
    TXN_COORDINATOR_PREPARED = "txn-coordinator-prepared";
    /// A participant has applied its Prepare, but has not responded.
    TXN_PARTICIPANT_PREPARED = "txn-participant-prepared";
    /// All participants have prepared, and there is no decision yet.
    TXN_ALL_PREPARED = "txn-all-prepared";
    /// The decision is applied, but has not been sent to the participants or the client.
    TXN_DECIDED = "txn-decided";
    /// A participant has received the decision, but has not acted on it.
    TXN_PARTICIPANT_COMMITTING = "txn-participant-committing";
    /// A participant has applied its Commit, but has not responded.
    TXN_PARTICIPANT_COMMITTED = "txn-participant-committed";
    /// One participant has acknowledged its Commit to the coordinator.
    TXN_ONE_COMMITTED = "txn-one-committed";
    /// All participants have acknowledged, and the decision is about to be removed.
    TXN_ALL_COMMITTED = "txn-all-committed";
    /// A leader has found an abandoned transaction and is about to resolve it.
    TXN_RECOVERING = "txn-recovering";

    // ---- Leases and watches (shard) ----

    /// An expired lease is about to be revoked.
    LEASE_ENDING = "lease-ending" or fails;
    /// The first entry of a lease's revocation is applied.
    LEASE_ENDED = "lease-ended";
    /// A lease is renewed, but the keepalive is not yet acknowledged.
    LEASE_ANSWERING = "lease-answering";
    /// Watch events are about to be sent.
    WATCH_TELLING = "watch-telling" or fails;
    /// A progress notification is about to be sent.
    WATCH_MARKING = "watch-marking" or fails;
    /// A router is about to be notified that its requested revision is compacted.
    WATCH_COMPACTED = "watch-compacted";
    /// A router starts following, or resumes from its position with another leader.
    WATCH_RESUMING = "watch-resuming";

    // ---- Moves of vnodes and ranges (shard) ----

    /// The target group is ready for the keys, and nothing is copied yet.
    MOVE_ADOPTED = "move-adopted";
    /// Most keys are copied, and the source is about to freeze them.
    MOVE_COPIED = "move-copied";
    /// The keys are frozen, and the last pass has not started.
    MOVE_FROZEN = "move-frozen";
    /// The copy is complete, and the catalog has not flipped the owner.
    MOVE_FLIPPING = "move-flipping";
    /// The owner has flipped, and the source has not requested the Take.
    MOVE_FLIPPED = "move-flipped";
    /// The target group serves the keys, and the source still has its copy.
    MOVE_TAKEN = "move-taken";
    /// The source has deleted its copy, and the move has not ended.
    MOVE_DROPPED = "move-dropped";

    // ---- The router ----

    /// A node has responded, but the client has not received the response. Failing here drops the response.
    ROUTER_ANSWERED = "router-answered" or fails;
    /// A newer map has arrived, but is not in use yet.
    ROUTER_MAP = "router-map";
    /// An attempt has failed, and the request is about to be retried or abandoned.
    ROUTER_RETRYING = "router-retrying";
}
