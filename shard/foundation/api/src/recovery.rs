//! The messages of a group recovery (router/protocols/group-recovery.md). A router sends them to single nodes, because the groups that
//! they concern have no leader. Tags must never change.

use bytes::Bytes;
pub use caucus_lineage::{ForkKind, Lineage};
use prost::{Message, Oneof};

/// One step of a recovery, for one node. Every step is safe to repeat.
#[derive(Clone, PartialEq, Message)]
pub struct RecoveryRequest {
    /// The node that the step is meant for. Another node at the same address rejects it.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    /// The step.
    #[prost(oneof = "RecoveryStep", tags = "2, 3, 4, 5, 6, 7, 20, 40, 41")]
    pub step: Option<RecoveryStep>,
    /// The generation that the step's recovery starts.
    #[prost(message, optional, tag = "21")]
    pub lineage: Option<Lineage>,
}

impl RecoveryRequest {
    /// Whether a node with this `newest` generation must reject the step, because a later recovery has started.
    pub fn is_superseded_by(&self, newest: Option<&Lineage>) -> bool {
        let both = self.lineage.as_ref().zip(newest);
        both.is_some_and(|(own, newest)| own.rank() < newest.rank())
    }
}

/// The steps of a recovery, in their order.
#[derive(Clone, PartialEq, Oneof)]
pub enum RecoveryStep {
    /// Requests a [`NodeSurvey`], with the cluster map if that is newer than this epoch.
    #[prost(uint64, tag = "2")]
    Inspect(u64),
    /// Durably records that the node survives into a new generation.
    #[prost(message, tag = "20")]
    PrepareGeneration(Lineage),
    /// Durably fences the lost nodes.
    #[prost(message, tag = "3")]
    Fence(LostNodes),
    /// Makes the node set a replica aside when it leaves its group, instead of deleting it.
    #[prost(message, tag = "40")]
    Protect(GroupMember),
    /// Makes the survivor of a data group commit and apply its whole log.
    #[prost(message, tag = "4")]
    Seal(ForcedReplica),
    /// Requests the node's copy of the users and roles, if that is newer than this version.
    #[prost(uint64, tag = "5")]
    Accounts(u64),
    /// Proposes the catalog change, if the node leads the placement group.
    #[prost(message, tag = "6")]
    Record(CatalogRecovery),
    /// Makes a survivor the only member of its group.
    #[prost(message, tag = "7")]
    Resume(ForcedReplica),
    /// Deletes the data that the node has set aside, at an operator's request.
    #[prost(message, tag = "41")]
    DiscardSetAside(()),
}

/// The nodes that are declared lost.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct LostNodes {
    /// The node IDs.
    #[prost(uint32, repeated, tag = "1")]
    pub nodes: Vec<u32>,
    /// The prepared generation that the node enters, which also fences unknown nodes.
    #[prost(message, optional, tag = "2")]
    pub lineage: Option<Lineage>,
}

/// The replica from which a group continues.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ForcedReplica {
    /// The group.
    #[prost(uint32, tag = "1")]
    pub group: u32,
    /// The replica.
    #[prost(uint64, tag = "2")]
    pub replica: u64,
    /// The group continues in a term above this one.
    #[prost(uint64, tag = "3")]
    pub term_min: u64,
    /// The step is rejected unless the replica's membership entry still has this index.
    #[prost(uint64, tag = "4")]
    pub membership_index: u64,
    /// For the placement group: the oracle's new ceiling.
    #[prost(uint64, tag = "5")]
    pub ceiling: u64,
    /// For the placement group: the catalog change.
    #[prost(message, optional, tag = "6")]
    pub catalog: Option<CatalogRecovery>,
}

/// The change that a recovery makes in the catalog. It is stored in the log of the placement group.
#[derive(Clone, PartialEq, Eq, Message)]
#[prost(skip_debug)]
pub struct CatalogRecovery {
    /// The nodes that are declared lost.
    #[prost(uint32, repeated, tag = "1")]
    pub lost_nodes: Vec<u32>,
    /// The only remaining member of each recovered group.
    #[prost(message, repeated, tag = "2")]
    pub survivors: Vec<GroupMember>,
    /// The first unused replica ID when the recovery was planned. A group with a later voter is left unchanged.
    #[prost(uint64, tag = "3")]
    pub next_replica: u64,
    /// If the placement group is recovered: the newest cluster map of any node, which replaces the catalog's content.
    #[prost(bytes = "bytes", tag = "4")]
    pub map: Bytes,
    /// The storage IDs of the surviving nodes, which the map lacks.
    #[prost(message, repeated, tag = "5")]
    pub storages: Vec<NodeStorage>,
    /// The newest users and roles of any node; empty if the surviving placement replica has them.
    #[prost(bytes = "bytes", tag = "6")]
    pub accounts: Bytes,
    /// The vnode moves that the lost quorum may have flipped.
    #[prost(uint64, repeated, tag = "7")]
    pub flipped_moves: Vec<u64>,
}

/// Omits the accounts, which contain password hashes.
impl std::fmt::Debug for CatalogRecovery {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("CatalogRecovery")
            .field("lost_nodes", &self.lost_nodes)
            .field("survivors", &self.survivors)
            .finish_non_exhaustive()
    }
}

/// A replica and its node.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct GroupMember {
    /// The group.
    #[prost(uint32, tag = "1")]
    pub group: u32,
    /// The replica.
    #[prost(uint64, tag = "2")]
    pub replica: u64,
    /// The node.
    #[prost(uint32, tag = "3")]
    pub node: u32,
}

/// The identity of a node's data directory.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct NodeStorage {
    /// The node.
    #[prost(uint32, tag = "1")]
    pub node: u32,
    /// The storage ID.
    #[prost(bytes = "bytes", tag = "2")]
    pub storage_id: Bytes,
}

/// The response to a [`RecoveryRequest`].
#[derive(Clone, PartialEq, Message)]
#[prost(skip_debug)]
pub struct RecoveryResponse {
    /// The reason why the step failed; empty if it succeeded.
    #[prost(string, tag = "1")]
    pub error: String,
    /// The response to [`RecoveryStep::Inspect`].
    #[prost(message, optional, tag = "2")]
    pub survey: Option<NodeSurvey>,
    /// The response to [`RecoveryStep::Accounts`].
    #[prost(bytes = "bytes", tag = "3")]
    pub accounts: Bytes,
}

impl std::fmt::Debug for RecoveryResponse {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RecoveryResponse")
            .field("error", &self.error)
            .finish_non_exhaustive()
    }
}

/// The state of a node, as far as a recovery depends on it.
#[derive(Clone, PartialEq, Message)]
pub struct NodeSurvey {
    /// The identity of the data directory.
    #[prost(bytes = "bytes", tag = "1")]
    pub storage_id: Bytes,
    /// The node's newest cluster map; empty unless it is newer than the caller's.
    #[prost(bytes = "bytes", tag = "2")]
    pub map: Bytes,
    /// The highest revision that the node has seen, or the ceiling of its placement replica.
    #[prost(uint64, tag = "3")]
    pub highest_revision: u64,
    /// The version of the node's copy of the users and roles.
    #[prost(uint64, tag = "4")]
    pub accounts_version: u64,
    /// Whether the node has not started its data replicas yet.
    #[prost(bool, tag = "5")]
    pub is_starting: bool,
    /// The running replicas.
    #[prost(message, repeated, tag = "6")]
    pub replicas: Vec<ReplicaSurvey>,
    /// The replicas that have data on the node, but are stopped or disputed. The router uses them.
    #[prost(message, repeated, tag = "40")]
    pub doubtful: Vec<DoubtfulReplica>,
    /// The newest record of follower mode on the node.
    #[prost(message, optional, tag = "57")]
    pub following: Option<FollowerPosition>,
    /// The peer addresses that connected members have announced and the node's map lacks. The router adds the address at
    /// which the node itself has responded.
    #[prost(btree_map = "uint32, string", tag = "20")]
    pub addresses: std::collections::BTreeMap<u32, String>,
    /// The highest generation that the node has prepared or entered.
    #[prost(message, optional, tag = "21")]
    pub lineage: Option<Lineage>,
    /// A new random number, from which the router takes the ID of a generation.
    #[prost(fixed64, tag = "22")]
    pub nonce: u64,
}

/// A replica whose log does not show whether it has the best data of its group.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct DoubtfulReplica {
    /// The replica.
    #[prost(message, required, tag = "1")]
    pub member: GroupMember,
    /// The term of its last synced vote.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// Whether it is known to differ from other replicas. Otherwise it has stopped.
    #[prost(bool, tag = "3")]
    pub is_disputed: bool,
}

/// The state of a running replica.
#[derive(Clone, PartialEq, Message)]
pub struct ReplicaSurvey {
    /// The replica.
    #[prost(message, required, tag = "1")]
    pub member: GroupMember,
    /// The latest term seen.
    #[prost(uint64, tag = "2")]
    pub term: u64,
    /// The term of the last log entry.
    #[prost(uint64, tag = "3")]
    pub last_term: u64,
    /// The index of the last log entry.
    #[prost(uint64, tag = "4")]
    pub last_index: u64,
    /// The index of the last applied entry.
    #[prost(uint64, tag = "5")]
    pub applied: u64,
    /// The node of a leader that has sent a message recently, or this node if it leads a responsive quorum; otherwise 0.
    #[prost(uint32, tag = "6")]
    pub leader: u32,
    /// The index of the latest membership entry.
    #[prost(uint64, tag = "7")]
    pub membership_index: u64,
    /// The voters of that entry: one set, or two during joint consensus.
    #[prost(message, repeated, tag = "8")]
    pub voters: Vec<VoterSet>,
    /// The applied state of a data group; absent before the group's first command.
    #[prost(message, optional, tag = "9")]
    pub data: Option<DataSurvey>,
}

/// Voters of which a majority is needed.
#[derive(Clone, PartialEq, Message)]
pub struct VoterSet {
    /// The voters.
    #[prost(message, repeated, tag = "1")]
    pub members: Vec<GroupMember>,
}

/// The applied state of a data replica. Vnode sets are packed.
#[derive(Clone, PartialEq, Message)]
pub struct DataSurvey {
    /// The replica has every change of its group up to this revision.
    #[prost(uint64, tag = "1")]
    pub resolved: u64,
    /// The version of the routing rules.
    #[prost(uint64, tag = "2")]
    pub rules_version: u64,
    /// The vnodes that the group serves, or has closed for a change of the routing rules.
    #[prost(bytes = "bytes", tag = "3")]
    pub owned: Bytes,
    /// The vnodes that are frozen for a move, by move number.
    #[prost(btree_map = "uint64, bytes", tag = "4")]
    pub frozen: std::collections::BTreeMap<u64, Vec<u8>>,
    /// The last move in which the group gained vnodes.
    #[prost(uint64, tag = "5")]
    pub taken: u64,
    /// The attempts of the prepared and decided cross-group transactions.
    #[prost(uint64, repeated, tag = "6")]
    pub attempts: Vec<u64>,
    /// The latest committed cross-group transactions.
    #[prost(message, repeated, tag = "7")]
    pub partners: Vec<PartnerCommits>,
    /// For a group without an item in `partners`, no transaction has committed above this revision.
    #[prost(uint64, tag = "8")]
    pub commits_known_above: u64,
    /// The routing rules.
    #[prost(message, optional, tag = "20")]
    pub rules: Option<caucus_ring::wire::Rules>,
    /// The part of `owned` that is closed for a change of the routing rules.
    #[prost(bytes = "bytes", tag = "21")]
    pub closed: Bytes,
    /// The last step of follower mode.
    #[prost(message, optional, tag = "22")]
    pub following: Option<FollowerPosition>,
    /// Whether the group has an uncommitted copy of a followed store.
    #[prost(bool, tag = "23")]
    pub is_copying: bool,
}

/// The latest transactions that a replica has committed together with another group.
#[derive(Clone, PartialEq, Message)]
pub struct PartnerCommits {
    /// The other group.
    #[prost(uint32, tag = "1")]
    pub group: u32,
    /// `commits` has every such transaction above this revision.
    #[prost(uint64, tag = "2")]
    pub known_above: u64,
    /// The commit revisions, by attempt.
    #[prost(btree_map = "uint64, uint64", tag = "3")]
    pub commits: std::collections::BTreeMap<u64, u64>,
}

/// Follower mode, according to the catalog or to a group.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct FollowerPosition {
    /// Whether the cluster follows another store.
    #[prost(bool, tag = "1")]
    pub is_active: bool,
    /// The number of the last driver.
    #[prost(uint64, tag = "2")]
    pub driver: u64,
    /// The serial number of the catalog's record, or the number of the driver's last step in a group.
    #[prost(uint64, tag = "3")]
    pub serial: u64,
}

impl From<&caucus_accounts::Following> for FollowerPosition {
    fn from(record: &caucus_accounts::Following) -> FollowerPosition {
        FollowerPosition {
            is_active: record.is_active,
            driver: record.driver,
            serial: record.serial,
        }
    }
}
