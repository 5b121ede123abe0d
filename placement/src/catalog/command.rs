//! Catalog commands. `wire/command.rs` defines their encoding.

use caucus_accounts::Change as AccountsChange;
use caucus_api::placement::TimeMark;
use caucus_ring::{Epoch, GroupId, NodeId, PlannedMove, Replica, Revision, Roles, RuleEntry};

use super::{ClusterSettings, GroupRecord, Rebuild, ScaleGroups, SplitCommand, StorageUuid};

/// One entry of the placement group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Creates the cluster. Repeating the same command is a no-op.
    InitCluster(InitCluster),
    /// Registers a node that is starting or restarting.
    RegisterNode(RegisterNode),
    /// Creates data groups. The first groups must own all vnodes, and later groups none.
    CreateGroups(Vec<GroupRecord>),
    /// Adds or removes groups because the number of nodes has changed.
    ScaleGroups(ScaleGroups),
    /// Marks a group as running.
    ActivateGroup(GroupId),
    /// Replaces the routing rules.
    SetRules(SetRules),
    /// Reports progress on the routing rule change with this version.
    StepRules(u64, RulesStep),
    /// Raises the oracle's ceiling to this revision.
    RaiseCeiling(Revision),
    /// Raises the cluster to this format level.
    RaiseLevel(u32),
    /// Records when revisions were granted. The state machine stores the marks outside the catalog.
    MarkTimes(Vec<TimeMark>),
    /// Starts a membership change of a group.
    ChangeReplicas(ChangeReplicas),
    /// Rolls back a membership change at any stage.
    UndoReplicas(ChangeId),
    /// Records that a group has completed a membership change.
    EndReplicas(ChangeId),
    /// Starts replacing a replica with a new one on the same node.
    Rebuild(Rebuild),
    /// Like `EndReplicas`, but a rebuild leaves the choice of the new replica's node to the repair.
    EndRebuild(ChangeId),
    /// Starts moving vnodes from one group to another.
    BeginMove(PlannedMove),
    /// Replaces the planned moves.
    Plan(Plan),
    /// Starts or aborts an operator's plan.
    Plans(super::PlanCommand),
    /// Splits, merges or pins a directory.
    Split(SplitCommand),
    /// Advances the move with this number.
    StepMove(u64, MoveStep),
    /// Starts (`true`) or cancels (`false`) emptying a group of its vnodes.
    EmptyGroup(GroupId, bool),
    /// Removes an emptied group that has reported that it is no longer needed.
    RetireGroup(RetireGroup),
    /// Pauses or resumes automatic rebalancing.
    Pause(bool),
    /// Drains, replaces, undrains or removes a node.
    ChangeNode(NodeId, NodeChange),
    /// Changes users and roles.
    ChangeAccounts(AccountsChange),
    /// Declares nodes lost, and reduces groups without a quorum to their surviving replicas.
    Recover(caucus_api::recovery::CatalogRecovery),
    /// Changes the replication factor.
    SetReplication(u32),
    /// Makes a node the only one that may stop, for this many seconds.
    ReserveStop(NodeId, u32),
    /// Ends the reservation with this number.
    ReleaseStop(u64),
    /// Changes the history holds.
    Holds(caucus_api::holds::HoldCommand),
    /// Changes the state of a cluster that follows another store.
    Follow(caucus_accounts::FollowEnvelope),
}

/// The arguments of [`Command::ChangeReplicas`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeReplicas {
    /// The group.
    pub group: GroupId,
    /// The node that gets a new replica. With `None`, the group shrinks by one.
    pub to: Option<NodeId>,
    /// The node whose replica is removed once the new one is a voter. With `None`, the group grows by one.
    pub from: Option<NodeId>,
}

/// The arguments of [`Command::Plan`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    /// The epoch of the map that the plan was computed from. At any other epoch the plan is rejected as stale.
    pub epoch: Epoch,
    /// The moves. An empty list cancels the current plan.
    pub moves: Vec<PlannedMove>,
}

/// The arguments of [`Command::RetireGroup`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RetireGroup {
    /// The group.
    pub group: GroupId,
    /// The epoch at which the group's leader found it empty. At any other epoch the leader must check again.
    pub epoch: Epoch,
}

/// The step of a [`Command::StepMove`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MoveStep {
    /// Transfers ownership. The destination has all the data, and the source has frozen the vnodes.
    Flip,
    /// Cancels the move, unless it has already flipped.
    Abort,
    /// Completes the move. The source has deleted its copy.
    End,
    /// Like `Abort`, and restarts the move under a new number.
    Again,
}

/// The step of a [`Command::StepRules`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RulesStep {
    /// A group found no key that the new rules would relocate.
    Done {
        /// Whether the group has frozen the affected vnodes.
        is_closed: bool,
        /// The group.
        group: GroupId,
        /// The group's highest revision.
        highest: Revision,
    },
    /// A group found this key, which the new rules would relocate.
    Found(Vec<u8>),
    /// Cancels the change after a timeout, so that frozen vnodes can resume.
    GiveUp,
}

/// Identifies one membership change of one group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ChangeId {
    /// The group.
    pub group: GroupId,
    /// See [`caucus_ring::ReplicaChange::number`].
    pub number: u64,
}

/// The operation of a [`Command::ChangeNode`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NodeChange {
    /// Moves the node's replicas to other nodes and places no new ones on it.
    Drain,
    /// Like `Drain`, with the given node as the preferred destination.
    Replace(NodeId),
    /// Like `Drain`, and the controller removes the node once it is empty.
    DrainAndRemove,
    /// Like `Remove`, unless an undrain has cancelled the `DrainAndRemove`.
    FinishRemoval,
    /// Reverses the node's replacement: the node is undrained, and replaces its successor.
    Reinstate,
    /// Undrains the node, so that it accepts replicas again.
    Add,
    /// Removes a node that has no replicas. The node cannot rejoin under the same id.
    Remove,
}

/// The arguments of [`Command::InitCluster`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitCluster {
    /// The cluster settings.
    pub settings: ClusterSettings,
    /// The members of the placement group, preferred leader first. Their nodes may
    /// register later.
    pub placement: Vec<Replica>,
    /// The initial routing rules.
    pub rules: Vec<RuleEntry>,
}

/// The arguments of [`Command::RegisterNode`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegisterNode {
    /// The id that the node claims. 0 selects the id that its storage is registered under, or else the next free id.
    pub id: NodeId,
    /// The identity of the node's data directory.
    pub storage: StorageUuid,
    /// The `host:port` address for other nodes.
    pub peer_address: String,
    /// The `host:port` address for clients.
    pub client_address: String,
    /// The node's failure domain, or empty if unknown.
    pub zone: String,
    /// The roles that the node runs.
    pub roles: Roles,
    /// The highest format level that the node supports.
    pub level: u32,
}

/// The arguments of [`Command::SetRules`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetRules {
    /// The version of the table to replace. The check keeps concurrent operators from overwriting each other's changes.
    pub expected_version: u64,
    /// The whole new table.
    pub entries: Vec<RuleEntry>,
}
