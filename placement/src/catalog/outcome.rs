//! The results of catalog commands.

use caucus_ring::{ClusterId, Epoch, GroupId, NodeId, ReplicaId, RingError, RulesError, Vnode};

use super::StorageUuid;

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CatalogOutcome {
    /// The result for the proposer.
    pub response: Result<CommandOutput, Refusal>,
    /// The stored values that have to be written.
    pub changed: ChangedRecords,
}

/// The stored values that a command changed. They are stored separately because the ceiling changes constantly and the
/// catalog is large.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ChangedRecords {
    /// Whether the output of [`Catalog::encode`](super::Catalog::encode) changed.
    pub catalog: bool,
    /// Whether [`Catalog::ceiling`](super::Catalog::ceiling) increased.
    pub ceiling: bool,
    /// Whether [`Catalog::accounts`](super::Catalog::accounts) has a new version.
    pub accounts: bool,
}

impl std::ops::BitOrAssign for ChangedRecords {
    fn bitor_assign(&mut self, other: ChangedRecords) {
        self.catalog |= other.catalog;
        self.ceiling |= other.ceiling;
        self.accounts |= other.accounts;
    }
}

/// The result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CommandOutput {
    /// The change to users or roles is in effect.
    Accounts {
        /// The resulting accounts version.
        version: u64,
    },
    /// The node is registered.
    Registered {
        /// The node's permanent id.
        node: NodeId,
    },
    /// The rules are in force or pending.
    RulesSet {
        /// The version of the rules.
        version: u64,
    },
    /// The command succeeded or was already in effect.
    Done,
    /// The membership change with this number is in progress.
    Changing(u64),
    /// The vnode move with this number is in progress.
    Moving(u64),
    /// The current state of a vnode move.
    MoveStatus(MoveState),
}

/// The state of a vnode move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveState {
    /// The source group owns the vnodes.
    Begun,
    /// The destination group owns the vnodes.
    Flipped,
    /// The move has completed or was aborted.
    Over,
}

/// The reason why a command was rejected.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The command requires a prior [`Command::InitCluster`](super::Command::InitCluster).
    #[error("the cluster is not initialized yet")]
    NotInitialized,
    /// A change to users or roles was rejected.
    #[error(transparent)]
    Accounts(#[from] caucus_accounts::AccountRefusal),
    /// The cluster already exists with a different id or different settings.
    #[error("the cluster already exists, with id {cluster_id} and different settings")]
    AlreadyInitialized {
        /// The id of the existing cluster.
        cluster_id: ClusterId,
    },
    /// The number of vnodes is invalid.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// A number is out of bounds.
    #[error("{what} must be {min} to {max}, not {got}")]
    OutOfBounds {
        /// The name of the number.
        what: &'static str,
        /// The requested value.
        got: u64,
        /// The smallest allowed value.
        min: u64,
        /// The largest allowed value.
        max: u64,
    },
    /// An address or zone is empty, is too long or contains whitespace.
    #[error("{what} {value:?} is invalid: it must be {min} to {max} bytes without whitespace")]
    BadText {
        /// The name of the field.
        what: &'static str,
        /// The given value.
        value: String,
        /// The minimum length.
        min: usize,
        /// The maximum length.
        max: usize,
    },
    /// The node's data directory differs from the one that it registered with.
    #[error(
        "node {node} is registered with storage {registered}, not {offered}: a node that lost its data \
         directory must join under a new id"
    )]
    OtherStorage {
        /// The node.
        node: NodeId,
        /// The registered data directory.
        registered: StorageUuid,
        /// The data directory that the node presented.
        offered: StorageUuid,
    },
    /// The data directory belongs to another node.
    #[error("storage {storage} belongs to node {owner}, not to node {node}")]
    StorageTaken {
        /// The directory.
        storage: StorageUuid,
        /// The node that owns the directory.
        owner: NodeId,
        /// The node that presented the directory.
        node: NodeId,
    },
    /// A node has no role, or lacks a role that its replicas need.
    #[error("node {node} needs the role {role}")]
    RoleMissing {
        /// The node.
        node: NodeId,
        /// The missing role.
        role: &'static str,
    },
    /// No such group.
    #[error("there is no group {0}")]
    UnknownGroup(GroupId),
    /// A group's definition or membership change is invalid.
    #[error("group {group}: {fault}")]
    Group {
        /// The group.
        group: GroupId,
        /// The reason.
        fault: GroupFault,
    },
    /// The first groups left some vnodes without an owner.
    #[error("the first groups must own all vnodes, but {missing} have no owner")]
    VnodesMissing {
        /// The number of vnodes without an owner.
        missing: usize,
    },
    /// The rules aren't valid.
    #[error(transparent)]
    Rules(#[from] RulesError),
    /// The rules were changed concurrently.
    #[error("the routing rules are at version {current}, not {expected}")]
    RulesVersion {
        /// The current version.
        current: u64,
        /// The version that the command expected.
        expected: u64,
    },
    /// The command needs a higher format level than the cluster's.
    #[error(
        "the cluster is at format level {level}, but this operation needs {needed}: upgrade all nodes, \
         then run `caucus cluster upgrade`"
    )]
    Level {
        /// The required level.
        needed: u32,
        /// The current level.
        level: u32,
    },
    /// The node's release does not support the cluster's format level.
    #[error(
        "the cluster is at format level {level}, but the node's release supports only up to {can}: \
         upgrade the node"
    )]
    OlderRelease {
        /// The cluster's level.
        level: u32,
        /// The highest level that the node supports.
        can: u32,
    },
    /// No such node.
    #[error("there is no node {0}")]
    UnknownNode(NodeId),
    /// The node was removed.
    #[error("node {0} was removed from the cluster, and can return only under a new id")]
    Removed(NodeId),
    /// A group recovery does not fit the catalog.
    #[error("invalid group recovery: {0}")]
    Recovery(String),
    /// Too few nodes would remain for the node's replicas.
    #[error(
        "without node {node}, only {rest} nodes remain for {} of {needed} replicas: add a node first",
        group_of(.group)
    )]
    TooFewNodes {
        /// The node.
        node: NodeId,
        /// The group that needs the most nodes.
        group: GroupId,
        /// The group's current or intended number of voters.
        needed: usize,
        /// The number of eligible nodes that would remain.
        rest: usize,
    },
    /// The replication factor is invalid.
    #[error("the replication factor must be 1 to {max}, not {0}", max = super::REPLICAS_PER_GROUP_MAX)]
    Factor(u32),
    /// The cluster has too few nodes for a higher replication factor.
    #[error(
        "{factor} replicas need as many nodes with the shard role, but the cluster has {nodes}: add nodes first"
    )]
    TooFewForFactor {
        /// The requested factor.
        factor: u32,
        /// The number of eligible nodes.
        nodes: usize,
    },
    /// Another node has reserved its stop.
    #[error("node {0} has reserved its stop")]
    StopReserved(NodeId),
    /// A history hold cannot be taken.
    #[error(transparent)]
    Hold(caucus_api::holds::HoldRefusal),
    /// The given node cannot be the replacement.
    #[error("node {heir} cannot replace node {node}: it {why}")]
    BadReplacement {
        /// The node to replace.
        node: NodeId,
        /// The proposed replacement.
        heir: NodeId,
        /// The reason.
        why: &'static str,
    },
    /// The node still hosts replicas.
    #[error(
        "node {node} has replicas of {replicas} groups{}: drain it first",
        also_placement(.in_placement)
    )]
    NodeInUse {
        /// The node.
        node: NodeId,
        /// The number of data groups with a replica on the node.
        replicas: usize,
        /// Whether the node also hosts a replica of the placement group.
        in_placement: bool,
    },
    /// The group has a membership change in progress or is still bootstrapping.
    #[error("group {0} is changing its membership or is still starting: retry later")]
    Changing(GroupId),
    /// One of the groups is part of another move.
    #[error("move {0} is in progress in one of the two groups: retry when it has finished")]
    Moving(u64),
    /// The source group does not own a vnode.
    #[error("vnode {vnode} doesn't belong to group {group}")]
    NotOwner {
        /// The vnode.
        vnode: Vnode,
        /// The source group.
        group: GroupId,
    },
    /// The plan was computed from a different map.
    #[error(
        "the plan was made for epoch {made}, but the cluster is at epoch {now}: make a new plan"
    )]
    StalePlan {
        /// The plan's epoch.
        made: Epoch,
        /// The current epoch.
        now: Epoch,
    },
    /// Rebalancing is paused, so no planned move may start.
    #[error("rebalancing is paused: run `caucus rebalance resume`")]
    Paused,
    /// The destination group is being emptied or already owns the vnodes.
    #[error("cannot move vnodes to group {0}: it already owns them or is being removed")]
    NoTarget(GroupId),
    /// A directory cannot be split as requested.
    #[error(transparent)]
    Split(#[from] caucus_ring::SplitError),
    /// At least one group must remain to own the vnodes.
    #[error("cannot remove group {0}: no group would be left")]
    LastGroup(GroupId),
    /// Another routing rule change is in progress.
    #[error("a routing rule change is in progress: retry when it has finished")]
    OtherRules,
    /// The command needs revisions, which belong to a followed store.
    #[error(
        "the cluster follows another store, so its keys cannot change their group before a promotion"
    )]
    Following,
    /// A cluster cannot give up its revisions while keys may change their group.
    #[error(
        "groups are starting or exchanging keys: wait for them, or run `caucus rebalance abort`"
    )]
    Unsettled,
    /// Another driver or request has changed the follower's state first.
    #[error("the state of the follower has changed")]
    Superseded,
}

fn group_of(group: &GroupId) -> &'static str {
    match *group {
        GroupId::PLACEMENT => "the placement group",
        _ => "groups",
    }
}

fn also_placement(also: &bool) -> &'static str {
    match also {
        true => " and of the placement group",
        false => "",
    }
}

/// The reason why a group's definition or membership change is invalid.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum GroupFault {
    /// The group id is or was in use, so the command was built from an older catalog.
    #[error("the id is taken; the next free id is {next}")]
    IdTaken {
        /// The first free id.
        next: GroupId,
    },
    /// A replica id is or was in use, or appears twice in the command.
    #[error("replica id {id} is taken; the next free id is {next}")]
    ReplicaIdTaken {
        /// The id.
        id: ReplicaId,
        /// The first free id.
        next: ReplicaId,
    },
    /// Two replicas on one node.
    #[error("two replicas on node {0}")]
    NodeTwice(NodeId),
    /// The group has no replica on the node.
    #[error("no replica on node {0}")]
    NoReplicaOn(NodeId),
    /// The node is being drained.
    #[error("node {0} is being drained")]
    Draining(NodeId),
    /// A data replica is placed on a node without the shard role.
    #[error("node {0} is not registered with the role shard")]
    NoShardNode(NodeId),
    /// A placement replica is placed on a node without the placement role.
    #[error("node {0} is not registered with the role placement")]
    NoPlacementNode(NodeId),
    /// The group would have too few replicas.
    #[error("at least {0} replicas are required: move the replica to another node instead")]
    Needed(usize),
    /// The other voters are too few to rebuild a replica.
    #[error("the voters other than that on node {0} are no quorum: add a replica first")]
    NoSpareVoter(NodeId),
    /// The replica has reached the limit of automatic rebuilds.
    #[error("the replica on node {0} has reached the limit of automatic rebuilds")]
    RebuildLimit(NodeId),
    /// The group would have no voter.
    #[error("no replica is a voter")]
    NoVoter,
    /// A new group has a learner.
    #[error("all replicas of a new group must be voters")]
    InitialLearner,
    /// Too few or too many replicas.
    #[error("invalid number of replicas: {0}")]
    ReplicaCount(usize),
    /// A vnode belongs to another group or does not exist in the ring.
    #[error("some of its vnodes belong to another group or do not exist")]
    Vnodes,
}
