//! The planted bugs, listed in the order of the write path: log, state, oracle, sequencer, reads, transactions,
//! watches, leases, router and follower mode.

use crate::Bug;

/// Defines a constant for each bug, and the list [`ALL`].
macro_rules! bugs {
    ($($(#[$doc:meta])* $constant:ident = $name:literal, breaks $breaks:tt, seen by $seen:tt;)*) => {
        #[expect(non_camel_case_types, reason = "the variants are named after the constants")]
        enum Number { $($constant),* }

        $(
            $(#[$doc])*
            pub const $constant: Bug = Bug(Number::$constant as u8);
        )*

        /// The name, the broken invariants and the checkers of each bug.
        pub(crate) static DESCRIPTIONS: [(&str, &[u8], &[&str]); ALL.len()] = [$(($name, &$breaks, &$seen)),*];

        /// All bugs that can be planted.
        pub const ALL: [Bug; [$(Number::$constant as u8),*].len()] = [$($constant),*];
    };
}

bugs! {
    // ---- The log and the state (shard/raft, shard/engine) ----

    /// A vote is acknowledged before it is synced. After a power loss, a replica votes twice in a term, and two leaders
    /// are elected.
    VOTE_NOT_SYNCED = "vote-not-synced", breaks [3, 11], seen by ["last", "replay", "hash"];
    /// Entries count as durable before they are synced, so a power loss discards acknowledged writes.
    APPEND_NOT_SYNCED = "append-not-synced", breaks [3], seen by ["last", "replay"];
    /// The leader counts entries as replicated as soon as they are sent to followers.
    ACKED_BEFORE_QUORUM = "acked-before-quorum", breaks [3], seen by ["last", "replay"];
    /// The applied index is written in a separate batch before the state, so a crash between the two loses the entries'
    /// effects (etcd #13766).
    APPLIED_BEFORE_STATE = "applied-before-state", breaks [11], seen by ["hash", "replay"];
    /// The log is purged up to the applied state instead of the flushed state, so the entries in between cannot be
    /// replayed after a crash.
    PURGED_BEFORE_FLUSHED = "purged-before-flushed", breaks [3, 11], seen by ["last", "replay", "hash"];
    /// An initial member of the placement group that lost its disk votes as if it were new.
    LOST_DISK_VOTES = "lost-disk-votes", breaks [1, 3], seen by ["replay", "last"];
    /// A log that lost its tail is accepted as complete, so the replica votes and counts toward quorums again.
    LOST_TAIL_ACCEPTED = "lost-tail-accepted", breaks [3], seen by ["last", "replay"];
    /// A replica stays stopped after a transient I/O error.
    REPLICA_NOT_RESTARTED = "replica-not-restarted", breaks [13], seen by ["liveness"];
    /// A corrupt log record is used without verification.
    RECORD_NOT_CHECKED = "record-not-checked", breaks [11], seen by ["hash", "replay"];
    /// Each snapshot chunk loses data in transit, and the snapshot is installed although it does not match what was
    /// sent.
    SNAPSHOT_NOT_CHECKED = "snapshot-not-checked", breaks [11], seen by ["hash"];
    /// A snapshot omits the deduplication table, so its recipient executes retries again.
    DEDUP_NOT_IN_SNAPSHOT = "dedup-not-in-snapshot", breaks [5, 11], seen by ["once", "hash"];

    // ---- Leadership (shard/raft) ----

    /// A leadership confirmation joins a round that is already running, which proves nothing about the time since that
    /// round started (etcd #20418).
    CONFIRMED_BY_EARLIER_ROUND = "confirmed-by-earlier-round", breaks [4], seen by ["replay", "windows"];
    /// A new leader serves reads before it has applied an entry of its own term.
    CONFIRMED_BEFORE_OWN_ENTRY = "confirmed-before-own-entry", breaks [4], seen by ["replay", "windows"];

    /// Leadership is transferred to a lagging voter, which leaves the group without a leader for a whole election.
    TRANSFER_TO_ONE_BEHIND = "transfer-to-one-behind", breaks [14], seen by ["lead"];
    /// A leader keeps its group although its disk hangs or its port is closed.
    STALLED_LEADER_STAYS = "stalled-leader-stays", breaks [13], seen by ["liveness"];
    /// A node does not connect through a relay when its link to a peer is cut.
    CUT_LINK_NOT_RELAYED = "cut-link-not-relayed", breaks [13], seen by ["liveness"];
    /// A link that has reached the wrong node through a stale name stays open.
    RECIPIENT_NOT_CHECKED = "recipient-not-checked", breaks [13], seen by ["liveness"];

    // ---- Membership changes (shard) ----

    /// A replica becomes a voter before it has caught up.
    VOTER_BEFORE_CAUGHT_UP = "voter-before-caught-up", breaks [3], seen by ["hash", "last"];
    /// A replica is deleted as soon as a map schedules its removal, without confirming that it has left the group.
    WIPED_BY_OLD_MAP = "wiped-by-old-map", breaks [3], seen by ["hash", "last"];
    /// A removed and wiped replica is recreated from a stale map, and votes.
    REPLICA_BORN_TWICE = "replica-born-twice", breaks [3], seen by ["last", "replay", "hash"];
    /// A placement replica uses its node id as its replica id, although an earlier replica may have used that id.
    PLACEMENT_ID_IS_NODE_ID = "placement-id-is-node-id", breaks [1, 3], seen by ["replay", "last"];
    /// A replica skips a log entry that its release does not recognize.
    UNKNOWN_ENTRY_SKIPPED = "unknown-entry-skipped", breaks [11], seen by ["hash"];

    // ---- Group recovery (node, placement) ----
    /// A group recovery does not fence the lost nodes, so they return as a second quorum.
    NO_FENCING = "no-fencing", breaks [1, 3], seen by ["recovery"];
    /// A group recovery starts no generation, so the lost nodes that no survivor knows return as a second cluster.
    FENCE_BY_LIST = "fence-by-list", breaks [1, 3], seen by ["recovery"];
    /// A group recovery finds nodes only through stale maps, and misses a running node with a newer replica.
    SURVEY_BY_MAP = "survey-by-map", breaks [3], seen by ["recovery"];
    /// A group recovery does not reconcile the attached keys with their leases, so locks outlive their leases.
    LEASES_NOT_RECONCILED = "leases-not-reconciled", breaks [9], seen by ["recovery"];
    /// A recovered placement group continues from its survivor's ceiling, below revisions that the lost quorum granted.
    REVISIONS_REPEAT = "revisions-repeat", breaks [1], seen by ["recovery"];

    // ---- Vnode moves (shard) ----

    /// The target of a move also accepts content from a deposed leader of the source.
    CONTENT_NOT_FENCED = "content-not-fenced", breaks [3, 4], seen by ["last", "replay"];
    /// A new leader does not resume the deletion of an aborted move's copy.
    PURGE_NOT_RESUMED = "purge-not-resumed", breaks [9], seen by ["hash"];
    /// After a move, an idle watch across groups resumes at its last event, which may be compacted.
    IDLE_WATCH_REWOUND = "idle-watch-rewound", breaks [8], seen by ["watched"];
    /// A router assigns the events of a late response to its watches by newer routing rules.
    EVENTS_BY_NEWER_RULES = "events-by-newer-rules", breaks [8], seen by ["watched"];
    /// Watchers of a vnode are not notified that it has moved.
    LEFT_NOT_TOLD = "left-not-told", breaks [8], seen by ["watched"];
    /// A group that receives vnodes keeps its in-memory ring of recent changes, which lacks their changes.
    RING_KEPT_AT_TAKE = "ring-kept-at-take", breaks [8], seen by ["watched"];
    /// A lease whose home vnode moves does not record that some of its keys stay in the old group.
    HOME_LEAVES_KEYS = "home-leaves-keys", breaks [9], seen by ["lease", "last"];
    /// A group that receives vnodes takes no new revision, so revisions granted to it before the move apply to them.
    TAKE_WITHOUT_NEW_REVISION = "take-without-new-revision", breaks [1, 4], seen by ["replay"];
    /// New routing rules take effect while the keys that they relocate are still being read and written.
    RULE_BEFORE_CLOSED = "rule-before-closed", breaks [3, 4], seen by ["replay", "last"];
    /// A coordinator that lacks the request's routing rules strips values according to its own rules, so a key is
    /// stored empty.
    PARTS_BY_OTHER_RULES = "parts-by-other-rules", breaks [3, 4], seen by ["replay", "watched"];

    // ---- Directory splits (shard, router) ----

    /// A group serves a listing, a watch or an evaluation if it owns any part of each named vnode, so the keys of the
    /// ranges that have moved are missing.
    PARTIAL_VNODE_SERVED = "partial-vnode-served", breaks [7, 8], seen by ["last", "watched"];
    /// A default listing of a split directory reads each group at its own revision, so it is not a snapshot.
    SPLIT_LISTING_NOT_ATOMIC = "split-listing-not-atomic", breaks [7, 4], seen by ["last"];
    /// Request IDs do not move with a range, so its new group executes a retry again.
    RANGE_LEAVES_REQUESTS = "range-leaves-requests", breaks [5], seen by ["once", "replay"];
    /// The freeze of a range does not wait for the prepared transactions that access it, so their writes are lost.
    RANGE_FROZEN_UNDER_TXN = "range-frozen-under-txn", breaks [3, 4], seen by ["replay", "last", "elle"];

    // ---- The oracle (placement) ----

    /// A deposed oracle keeps granting the revisions left from its term.
    GRANTED_WITHOUT_QUORUM = "granted-without-quorum", breaks [1, 4], seen by ["replay"];
    /// The oracle accepts one follower's confirmation, regardless of the number of voters.
    BACKED_BY_TOO_FEW = "backed-by-too-few", breaks [1, 4], seen by ["replay"];
    /// The oracle accepts the confirmation of a follower that has voted in a later term.
    BACKED_IN_ANY_TERM = "backed-in-any-term", breaks [1, 4], seen by ["replay"];
    /// A re-elected leader resumes from its old counter, although another leader has granted higher revisions since.
    GRANTS_KEPT_OVER_TERMS = "grants-kept-over-terms", breaks [1, 4], seen by ["replay"];
    /// A ceiling is used as soon as it is proposed, so after a crash the next leader grants the same revisions again.
    GRANTED_ABOVE_CEILING = "granted-above-ceiling", breaks [1], seen by ["replay"];

    // ---- The sequencer and the checks in apply (shard) ----

    /// Writes join a revision request that is already in flight, so a write can be ordered before one that completed
    /// before it started.
    JOINS_AFTER_ASK = "joins-after-ask", breaks [4], seen by ["replay"];
    /// An early grant from the oracle's node is used although the receiver has voted in a later term.
    EARLY_GRANT_NOT_CONFIRMED = "early-grant-not-confirmed", breaks [1, 4], seen by ["replay"];
    /// An early grant is used although a read of its keys has arrived since the read mark.
    EARLY_GRANT_PASSES_READS = "early-grant-passes-reads", breaks [4, 7], seen by ["replay", "plain"];
    /// An early grant is used although the leader has resolved its revision.
    EARLY_GRANT_BELOW_RESOLVED = "early-grant-below-resolved", breaks [8], seen by ["watched", "replay"];
    /// A write is applied although its group has already applied a higher revision.
    OVERTAKEN_IS_APPLIED = "overtaken-is-applied", breaks [2, 8], seen by ["replay", "watched"];
    /// The deduplication table keeps only a few entries, and does not record what it has evicted.
    DEDUP_FORGOTTEN_EARLY = "dedup-forgotten-early", breaks [5], seen by ["once", "replay"];
    /// A replica loses its idempotency keys on restart.
    NAMES_FORGOTTEN_ON_RESTART = "names-forgotten-on-restart", breaks [5, 11], seen by ["once", "hash"];

    // ---- Reads (shard, router) ----

    /// A replica that believes that it leads serves reads without confirming its leadership.
    READ_NOT_CONFIRMED = "read-not-confirmed", breaks [4], seen by ["replay", "windows"];
    /// A read falls back to the local state when leadership cannot be confirmed (keystone #1302).
    READ_FALLS_BACK = "read-falls-back", breaks [4], seen by ["replay", "windows"];
    /// A read of the latest state does not wait for in-flight writes of its keys.
    READ_PASSES_WRITES = "read-passes-writes", breaks [4], seen by ["replay"];
    /// A follower serves reads before it has applied the index that the leader has named.
    FOLLOWER_READS_BEHIND = "follower-reads-behind", breaks [4], seen by ["replay", "windows"];
    /// The leader names a follower's read index without waiting for in-flight writes of the keys.
    READ_INDEX_PASSES_WRITES = "read-index-passes-writes", breaks [4], seen by ["replay"];
    /// A read that overlaps the oracle request is returned, although the oracle has granted more than was predicted.
    PREDICTION_NOT_CHECKED = "prediction-not-checked", breaks [4], seen by ["plain"];
    /// A replica serves a global read without a round, although it has not resolved the last granted revision.
    GLOBAL_READ_UNRESOLVED = "global-read-unresolved", breaks [4], seen by ["replay", "windows"];
    /// A cached record is not invalidated when it changes.
    KNOWN_RECORD_KEPT = "known-record-kept", breaks [4], seen by ["replay"];
    /// A read at a revision does not wait for outstanding grants below it.
    SNAPSHOT_READ_PASSES_GRANTS = "snapshot-read-passes-grants", breaks [7, 4], seen by ["replay", "elle"];
    /// A read does not wait for prepared transactions on its keys.
    READ_PASSES_PREPARED = "read-passes-prepared", breaks [4, 7], seen by ["replay", "elle"];
    /// A read also waits for transactions that were prepared after it arrived, so overlapping transactions starve it.
    READ_WAITS_FOR_LATER_TXNS = "read-waits-for-later-txns", breaks [14], seen by ["fairness"];

    // ---- Cross-group transactions (shard) ----

    /// A single-key write ignores the locks of prepared transactions.
    LOCKS_IGNORED = "locks-ignored", breaks [4], seen by ["replay", "elle"];
    /// A decision waits for a lock regardless of the order of home keys, so two transactions deadlock.
    WAITS_OUT_OF_KEY_ORDER = "waits-out-of-key-order", breaks [12], seen by ["lock_liveness"];
    /// A Prepare overtakes the waiting writes to its keys, so overlapping shared locks starve them.
    PREPARE_PASSES_WAITERS = "prepare-passes-waiters", breaks [12], seen by ["lock_liveness"];
    /// A Commit without a revision of its own does not raise the group's highest revision.
    COMMIT_LEAVES_HIGHEST = "commit-leaves-highest", breaks [2, 8], seen by ["replay", "watched"];
    /// A Prepare does not record the group's highest revision, so a delayed duplicate commits again.
    PREPARE_WITHOUT_FLOOR = "prepare-without-floor", breaks [2, 5], seen by ["replay", "watched"];
    /// Prepared transactions survive a restart, but their locks do not.
    LOCKS_FORGOTTEN_ON_RESTART = "locks-forgotten-on-restart", breaks [4, 11], seen by ["hash", "replay"];
    /// A replica loses its prepared transactions on restart, and so misses their writes when they commit.
    PREPARED_FORGOTTEN_ON_RESTART = "prepared-forgotten-on-restart", breaks [4, 11], seen by ["hash", "replay"];
    /// The client receives "committed" while the outcome of the decision entry is unknown.
    TOLD_BEFORE_DECIDED = "told-before-decided", breaks [3, 4], seen by ["last", "replay"];
    /// The decision is removed before all participants have acknowledged it, so the remaining ones abort.
    DECISION_FORGOTTEN_EARLY = "decision-forgotten-early", breaks [4], seen by ["replay", "elle"];
    /// A new leader discards a decision of its predecessor during recovery, so the participants abort.
    DECISION_DROPPED_IN_RECOVERY = "decision-dropped-in-recovery", breaks [4], seen by ["replay", "elle"];
    /// An attempt that the coordinator's leader is about to decide is reported as aborted, because it has no record
    /// yet.
    DRIVER_NOT_ASKED = "driver-not-asked", breaks [4], seen by ["replay", "elle"];
    /// A compare on a key's creation revision always succeeds, so a stale fencing token is accepted.
    FENCING_NOT_COMPARED = "fencing-not-compared", breaks [10, 4], seen by ["replay", "locks"];

    // ---- Watches (shard, router) ----

    /// Events are released although a prepared transaction may still commit below them.
    EVENTS_BEFORE_RESOLVED = "events-before-resolved", breaks [8], seen by ["watched"];
    /// A progress notification does not wait for in-flight grants (etcd #15220).
    MARK_PASSES_GRANTS = "mark-passes-grants", breaks [8], seen by ["watched"];
    /// A progress notification is sent without confirming leadership.
    MARK_NOT_CONFIRMED = "mark-not-confirmed", breaks [8], seen by ["watched"];
    /// A watch that resumes at another leader skips one revision.
    RESUMED_TOO_FAR = "resumed-too-far", breaks [8], seen by ["watched"];
    /// Deletions are missing from the events that are replayed from the change index (etcd #18089).
    DELETES_NOT_REPLAYED = "deletes-not-replayed", breaks [8], seen by ["watched"];
    /// Only the first of a revision's changes in a group is delivered.
    REVISION_CUT = "revision-cut", breaks [8], seen by ["watched"];
    /// A watch silently skips compacted revisions (etcd #17529).
    COMPACTION_NOT_TOLD = "compaction-not-told", breaks [8], seen by ["watched"];
    /// A multi-group watch does not wait for lagging groups.
    GROUPS_NOT_MERGED = "groups-not-merged", breaks [8], seen by ["watched"];

    // ---- Leases and locks (shard) ----

    /// A new leader gives leases only half of their promised TTL.
    LEASE_SHORTENED_BY_NEW_LEADER = "lease-shortened-by-new-leader", breaks [9], seen by ["lease", "locks"];
    /// A renewal after a checkpoint is not logged, so a new leader uses the stale checkpoint.
    RENEWAL_NOT_LOGGED = "renewal-not-logged", breaks [9], seen by ["lease", "locks"];
    /// A deposed leader acknowledges keepalives (etcd #15247).
    KEEPALIVE_NOT_CONFIRMED = "keepalive-not-confirmed", breaks [9], seen by ["lease", "locks"];
    /// A keepalive succeeds for a lease that is being revoked (etcd, fixed in 3.4.38).
    KEEPALIVE_OF_ENDING = "keepalive-of-ending", breaks [9], seen by ["lease", "locks"];
    /// A lease operation from a deposed leader is executed under the current leader (etcd #12528).
    LEASE_STEP_OF_OLD_TERM = "lease-step-of-old-term", breaks [9], seen by ["lease"];
    /// The time in which a leader could not receive keepalives counts against its leases.
    LEASE_EXPIRED_BY_STALL = "lease-expired-by-stall", breaks [13], seen by ["liveness"];
    /// A leader suspends expiry for as long as its quorum is slow, although it confirms keepalives.
    SLOW_QUORUM_SUSPENDS_EXPIRY = "slow-quorum-suspends-expiry", breaks [9], seen by ["liveness"];
    /// The deletion of a lease's keys joins the end of a lock queue, so all waiting transactions pass the lease's fence.
    LEASE_END_QUEUES_LAST = "lease-end-queues-last", breaks [9], seen by ["lock_liveness"];
    /// Revoking a lease does not delete its keys in other groups.
    LEASE_LEAVES_KEYS = "lease-leaves-keys", breaks [9], seen by ["lease", "replay"];
    /// Fencing tokens wrap around after a while.
    TOKEN_RESTARTS = "token-restarts", breaks [10], seen by ["locks", "replay"];

    // ---- Operator commands (placement, shard/raft) ----

    /// The catalog rejects the replacement of one of seven replicas. The controller proposes nothing else, and reports nothing.
    REPAIR_EXCEEDS_REPLICA_LIMIT = "repair-exceeds-replica-limit", breaks [14], seen by ["liveness"];
    /// A node with a full disk receives new replicas.
    FULL_DISK_TAKES_REPLICAS = "full-disk-takes-replicas", breaks [13], seen by ["liveness"];
    /// A new group is placed on silent nodes. It cannot be removed, the status omits it, and lease listings wait for it.
    GROUP_ON_DEAD_NODES = "group-on-dead-nodes", breaks [13], seen by ["liveness"];
    /// A leader changes the voters without a fresh response from a quorum of the new ones.
    UNCONFIRMED_VOTERS = "unconfirmed-voters", breaks [13], seen by ["liveness"];

    // ---- Races between threads (shard), which only random pauses expose ----

    /// A group that receives vnodes publishes its new scope before it resets the feed, which lacks their changes.
    SCOPE_BEFORE_FEED = "scope-before-feed", breaks [8], seen by ["watched"];
    /// A group that receives vnodes publishes them with its earlier revision, and an absent key is read again at that revision.
    REVISION_OF_EARLIER_VIEW = "revision-of-earlier-view", breaks [4], seen by ["replay"];
    /// A read checks the locks of one view, and reads the records of a later one.
    LOCKS_OF_EARLIER_VIEW = "locks-of-earlier-view", breaks [4], seen by ["replay"];

    // ---- Offline recovery (deploy/caucus/recover) ----

    /// Offline recovery keeps a cross-group transaction although the surviving replica of a participant lacks it.
    HALF_TRANSACTION_RECOVERED = "half-transaction-recovered", breaks [4], seen by ["recovery"];

    // ---- The router ----

    /// A write that received no response is retried under a new request id.
    RETRIED_UNDER_NEW_ID = "retried-under-new-id", breaks [5], seen by ["once", "replay"];
    /// A write with an unknown outcome is reported as not applied.
    UNKNOWN_TOLD_AS_FAILED = "unknown-told-as-failed", breaks [3, 5], seen by ["last", "replay"];
    /// A cancellation interrupts the steps that must complete together, so a lock's queue keeps the entry of a client that
    /// has left.
    CANCELLED_STEPS_DROPPED = "cancelled-steps-dropped", breaks [10], seen by ["cancellation"];
    /// A cancelled retry removes the queue entry that the original request has returned as held.
    CANCELLED_RETRY_RELEASES = "cancelled-retry-releases", breaks [10], seen by ["cancellation"];
    /// A durable consumer skips the messages that retention has removed, and a resumed stream ignores the topic's
    /// generation. Neither reports the gap.
    TOPIC_GAP_HIDDEN = "topic-gap-hidden", breaks [8], seen by ["watched"];
    /// The collector removes history up to the floor, although a hold needs it.
    HOLD_IGNORED = "hold-ignored", breaks [7], seen by ["holds"];
    /// A cross-group listing at one revision reads each group's latest state instead.
    LISTING_NOT_AT_REVISION = "listing-not-at-revision", breaks [7, 4], seen by ["replay", "elle"];

    // ---- The ZooKeeper server ----

    /// `getChildren` repeats a child that has children, if a sibling such as `a-b` sorts between the keys `a` and `a/`.
    CHILD_LISTED_TWICE = "child-listed-twice", breaks [7], seen by ["replay"];
    /// `setData` overflows the version of a restored record, which stops every replica.
    ZNODE_VERSION_OVERFLOWS = "znode-version-overflows", breaks [11], seen by ["replay"];
    /// Each step of a `multiRead` reads the latest state instead of one common revision.
    MULTI_READ_NOT_ATOMIC = "multi-read-not-atomic", breaks [4], seen by ["replay"];
    /// `setWatches` drops the watch of a znode that the client may not read at that moment.
    UNREADABLE_WATCH_DROPPED = "unreadable-watch-dropped", breaks [8], seen by ["watched"];

    // ---- Follower mode (router/follow, shard) ----

    /// A planned promotion neither fences the source nor confirms the fence, so both stores accept writes.
    SOURCE_NOT_FENCED = "source-not-fenced", breaks [1, 3], seen by ["follow"];
    /// A group commits the source's changes when it stages them, so half of a transaction is visible.
    STAGED_CHANGES_VISIBLE = "staged-changes-visible", breaks [4], seen by ["follow"];
    /// A forced promotion skips no revisions, so it repeats those that the source has assigned above the frontier.
    PROMOTION_REPEATS_REVISIONS = "promotion-repeats-revisions", breaks [1], seen by ["follow"];
}
