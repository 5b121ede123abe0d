//! The configuration of a case: its operations, bounds and protocol variants.

/// The number of keys.
pub(crate) const NK: usize = 3;
/// The maximum number of operations.
pub(crate) const NO: usize = 6;
/// The maximum number of revisions kept per key.
pub(crate) const H: usize = 6;
/// The maximum number of in-flight proposals.
pub(crate) const Q: usize = 3;
/// The maximum number of transactions.
pub(crate) const NT: usize = 2;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreOp {
    None,
    /// A write of one key.
    W(u8),
    /// A single-group transaction that reads the first key and writes the second. Both are in group 1.
    RW(u8, u8),
    /// A linearizable read of a key through a router.
    R(u8, u8),
    /// A linearizable read of a directory: a mask of keys in one group, read atomically.
    D(u8, u8),
    /// A snapshot read of a mask of keys through a router.
    S(u8, u8),
    /// A cross-group transaction that reads and writes x and y.
    T,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ReadWait {
    /// Reads do not wait, and see only the applied state.
    None,
    /// Reads wait for grants up to `at_least`, as in the naive protocol.
    AtLeast,
    /// Reads wait for all writes of the key that were outstanding when the read arrived.
    Key,
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct StoreModel {
    /// The client operations.
    pub(crate) ops: [StoreOp; NO],
    /// The number of routers. With one, all clients share the highest revision seen.
    pub(crate) routers: u8,
    /// The maximum number of leader changes in each group.
    pub(crate) changes: [u8; 2],
    /// The maximum number of times that a write is sent.
    pub(crate) tries: u8,
    /// The maximum number of attempts per transaction.
    pub(crate) attempts: u8,
    /// The maximum number of in-flight proposals per group.
    pub(crate) qcap: u8,
    // The protocol variants.
    pub(crate) wait: ReadWait,
    /// Whether a read reports the maximum of `at_least` and the group's last applied revision. Otherwise the key's
    /// revision replaces the latter.
    pub(crate) reply_max_applied: bool,
    /// Whether the guard considers only the keys that the write accesses.
    pub(crate) guard_key: bool,
    /// Whether `apply` rejects a write whose revision is not above every revision applied in the group.
    pub(crate) guard: bool,
    /// Whether reads also wait for grants that are requested but not yet received.
    pub(crate) waits_for_requested: bool,
    /// Whether a snapshot read at R waits for grants at or below R.
    pub(crate) snap_grants: bool,
    /// Whether a snapshot read confirms leadership.
    pub(crate) snap_index: bool,
    /// Whether reads wait for the locks of prepared transactions.
    pub(crate) locks_read: bool,
    /// Whether a write that encounters a lock is parked and later executed with its old revision.
    pub(crate) parked: bool,
    /// Whether the commit revision is requested before all participants are prepared.
    pub(crate) early_c: bool,
    /// Whether recovery aborts without a record in the coordinator's log.
    pub(crate) abort_free: bool,
    /// Whether a leader that steps down assumes that its proposals are lost and serves the waiting reads.
    pub(crate) deposed_dead: bool,
    /// Whether a grant survives a leader change and is used when the same node leads again.
    pub(crate) keep_grant: bool,
    /// Whether operations may use a block that was requested before they arrived.
    pub(crate) prefetch: bool,
    /// Whether a transaction is acknowledged directly after Decide.
    pub(crate) acknowledge_early: bool,
    /// Whether the decision is removed once all participants have acknowledged it.
    pub(crate) gc: bool,
    /// Whether participants keep tombstones of aborted attempts.
    pub(crate) tomb: bool,
    /// Whether the coordinator prepares first, and must still be prepared to decide a commit.
    pub(crate) coord_first: bool,
    /// Whether a yes vote counts only as the response to the current driver's own request.
    pub(crate) fresh_votes: bool,
    /// Whether a new coordinator leader may resume a prepared transaction.
    pub(crate) resume: bool,
    /// Whether a Prepare message may be lost.
    pub(crate) lossy: bool,
    /// Whether participants never query the coordinator for the outcome.
    pub(crate) no_recovery: bool,
    // Watches.
    pub(crate) watch: bool,
    /// Whether prepared transactions hold back the resolved revision.
    pub(crate) f_prepared: bool,
    /// Whether outstanding grants hold back the resolved revision.
    pub(crate) f_requested: bool,
    /// Whether an on-demand progress notification confirms leadership.
    pub(crate) f_index: bool,
    /// Wrong: the router delivers events without waiting for the other stream.
    pub(crate) eager_merge: bool,
    /// Whether a group also reports its last applied revision as progress, without checking outstanding grants.
    pub(crate) f_passive: bool,
    // The move of x.
    pub(crate) mv: bool,
    /// How a move aborts: 0 never, 1 in the target's log first, 2 by unfreezing the source first.
    pub(crate) mv_abort: u8,
    /// Whether the target takes ownership only if the content is complete.
    pub(crate) own_complete: bool,
    /// Whether prepared transactions drain before the last content is sent.
    pub(crate) own_drain: bool,
    /// The floor to which taking ownership raises the target's last revision: 0 none, 1 the last revision of x, 2 a
    /// revision granted after the freeze.
    pub(crate) own_floor: u8,
    /// Whether deduplication entries move with the vnode.
    pub(crate) mv_dedupe: bool,
    /// Whether each participant records the transaction's request id, rather than only the coordinator.
    pub(crate) dedupe_parts: bool,
    /// Whether a frozen source rejects reads.
    pub(crate) freeze_reads: bool,
    /// Wrong: the watch resumes at the target's stream position.
    pub(crate) mv_resub_target: bool,
    /// Whether only the owner of a vnode may report its progress.
    pub(crate) mv_watch_sub: bool,
}

/// The naive protocol, without the rules that the counterexamples require.
pub(crate) const NAIVE: StoreModel = StoreModel {
    ops: [StoreOp::None; NO],
    routers: 2,
    changes: [1, 1],
    tries: 2,
    attempts: 1,
    qcap: 2,
    wait: ReadWait::AtLeast,
    reply_max_applied: true,
    guard_key: false,
    guard: false,
    waits_for_requested: true,
    snap_grants: true,
    snap_index: true,
    locks_read: true,
    parked: false,
    early_c: false,
    abort_free: false,
    deposed_dead: false,
    keep_grant: false,
    prefetch: false,
    acknowledge_early: false,
    gc: false,
    tomb: true,
    coord_first: false,
    fresh_votes: false,
    resume: true,
    lossy: false,
    no_recovery: false,
    watch: false,
    f_prepared: true,
    f_requested: true,
    f_index: true,
    eager_merge: false,
    f_passive: true,
    mv: false,
    mv_abort: 0,
    own_complete: true,
    own_drain: true,
    own_floor: 0,
    mv_dedupe: true,
    dedupe_parts: false,
    freeze_reads: true,
    mv_resub_target: false,
    mv_watch_sub: true,
};

/// The actual protocol.
pub(crate) const CORRECT: StoreModel = StoreModel {
    wait: ReadWait::Key,
    reply_max_applied: false,
    guard: true,
    coord_first: true,
    own_floor: 2,
    dedupe_parts: true,
    mv_abort: 1,
    ..NAIVE
};
