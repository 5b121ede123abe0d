//! Format levels: the versions of the data that nodes store and exchange.

/// A format level that this release knows.
///
/// A node writes the formats of a level only after the whole cluster has reached that level. Until then, any node can be
/// downgraded to the previous release.
///
/// Stored data and messages carry the level as a plain [`number`](Self::number), because a newer release may report a level
/// that has no variant here. [`PendingChanges::supports`](crate::PendingChanges::supports) tests the cluster's level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u32)]
pub enum FormatLevel {
    /// The formats of the first release.
    Initial = 1,
    /// Replicas and vnodes can move, nodes can leave, and routing rules can change.
    Moves = 2,
    /// The cluster stores users, roles, quotas and restored keys.
    Accounts = 3,
    /// The cluster stores znodes.
    ZooKeeper = 4,
    /// The coordinator of a cross-group transaction decides it without a prepare step in its own group.
    Settle = 5,
    /// Leases record their owner, and roles record the compaction privilege.
    Privileges = 6,
    /// Groups compress large values and store them separately from their keys.
    SeparateValues = 7,
    /// Groups can be recovered after a quorum loss, replicas can be rebuilt in place, and revisions have times.
    Recovery = 8,
    /// Key ranges of a directory can belong to different groups.
    Splits = 9,
    /// ZooKeeper requests have a zxid each and may be larger, users can have SASL credentials, and alarms can be raised.
    Zxids = 10,
    /// The steps of a cross-group transaction, except its decision, need no revision.
    UnnumberedSteps = 11,
    /// The formats of release 0.4.0. The cluster records restores and imports, has history holds, and can follow
    /// another store.
    HoldsAndFollowing = 12,
    /// The formats of release 0.5.0.
    ///
    /// - Catalog: it records rebalancing plans, their outcomes and pending node removals. One entry applies a
    ///   conditional account change, or aborts rebalancing. Roles have cost and connection limits.
    /// - Membership: a group of seven has room for a replica's successor. The catalog rolls back the removal of a voter,
    ///   retires a group that has not started, and ends a rebuild on a failed node. Nodes report an exhausted disk reserve.
    /// - Moves: the leader chooses how many moved records one entry deletes.
    /// - Requests: routers record responses. The outcome of a transaction holds its branches and small results. The
    ///   duplicate check precedes a participant's refusal and the refusal for a moved lease. The byte limit ignores
    ///   unused values, and JSON comparisons ignore whitespace.
    /// - Quotas: the catalog holds 10,000 quotas and 20,000 roles, and its deltas omit a long list of unchanged quotas.
    ///   Counts include large metadata.
    /// - Leases: the deletion of a lease's keys has the wait-die age of the lease. A participant checks the home of a
    ///   lease only for its own puts.
    /// - Users: new or copied users and their leases record an incarnation, and idempotency keys depend on the user. Attaches
    ///   and revocations name the checked grant. Imports of znodes obey ACLs, and record their importer.
    /// - Recipes: leaders serve latches. The deletion of a large topic writes a tombstone, and a fetched range stores
    ///   the gap that it has reported. The patterns of a schema may use Annex B of ECMA-262.
    /// - ZooKeeper: batches carry the `mtime` for puts of znodes, and `setData` clears the content type. A session's
    ///   secret depends on its tree. A sequential create with the path `/` waits for locks on the new child.
    ///   Large ACLs count toward the byte limit of a transaction.
    /// - Fencing: a group recovery starts a generation, which handshakes and probes compare. Registered nodes greet each other.
    /// - Replicas: a node sets aside the data that a group recovery or a mismatch would delete, and reports its size.
    ///   Snapshots and confirmations of removals carry a mismatch, which also aborts automatic moves.
    /// - Lineage: followers store and exchange their lineage, and store a divergence and their rivals. Backups have the lineage.
    /// - Promotions: a follower stores omitted accounts, whether an attempt has begun to fence, and whether a detach has
    ///   made it a primary. A hand-over has account digests.
    /// - Secrets: a follower counts its obsolete secrets, and nodes erase them.
    /// - Clients of followers: groups list and copy idempotency records, and the catalog adopts the inputs of their IDs.
    ///   A follower stores and sends the gaps in its events, and stores whether a copy replaces one of the same source.
    /// - Comparisons: a transaction compares lease IDs as signed numbers.
    /// - Lag: a follower stores the time at which its copy was current.
    /// - Connections: nodes report the limits that they have reached.
    /// - Activity: nodes exchange the usage of their users.
    /// - History: the catalog stores the pause of compaction after a group recovery, skipped revisions and the last full
    ///   restore. A clock that falls far behind does not replace time marks at once.
    /// - Restores: the catalog records each run. The import of a znode updates the child count of a protected parent.
    /// - Reconciliation: groups report the state that they share, and consistency checks compare it. A recovered catalog
    ///   adopts the replication factor, and defers its skip of revisions in follower mode.
    Release0_5 = 13,
    /// The formats of release 0.6.0.
    ///
    /// - Requests: idempotency records have an index on disk, and keep their age in moves and promotions. A group stores
    ///   its time, and deletes expired records in bounded steps. Nodes report their limit on these records.
    ///   Fingerprints cover the canonical query.
    /// - History: the catalog stores the retention clock and its samples of revisions.
    /// - Transactions: a group that only contributes small reads stays out of two-phase commit.
    /// - Leases: the end of a lease ignores the copies of a move, and only a serving home reports a lease as missing.
    ///   Revocations have request IDs. A listing marks frozen keys.
    /// - Peers: a link checks its recipient.
    /// - Promotions: a demoted primary stores its standby as a rival. A deposition does not pause rebalancing.
    /// - Services: the leader of a group owns the checks of its instances, and sends probes to routers. Registrations
    ///   write no index, and nodes report impaired checks. An instance's options and maintenance have their own key.
    /// - Configuration: a version records its user, and a schema declares the formats of the files that it covers.
    Release0_6 = 14,
    /// The formats of release 0.7.0.
    Release0_7 = 15,
}

impl FormatLevel {
    /// The lowest level at which this release serves.
    pub const FLOOR: FormatLevel = FormatLevel::Release0_6;
    /// The highest level that this release supports.
    pub const LATEST: FormatLevel = FormatLevel::Release0_7;

    /// The number that represents the level on disk and on the wire.
    pub const fn number(self) -> u32 {
        self as u32
    }

    /// The release that has introduced the level.
    pub const fn release(self) -> &'static str {
        match self {
            FormatLevel::Release0_6 => "0.6.0",
            FormatLevel::Release0_7 => "0.7.0",
            _ => "",
        }
    }
}
