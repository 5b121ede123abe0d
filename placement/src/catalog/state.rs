//! The catalog's state and its accessors.

use std::collections::{BTreeMap, BTreeSet};

use caucus_accounts::Accounts;
use caucus_ring::{
    ClusterMap, Epoch, Group, GroupId, GroupState, MapContent, NodeId, PendingChanges, Replica,
    ReplicaId, Revision, Rules, Splits, VnodeRanges,
};

use super::rebuilds::RebuildRecord;
use super::replay::INITIAL_LEVEL;
use super::{ClusterSettings, GroupRatio, NodeRecord, Refusal};

/// The size of the placement group, unless there are fewer nodes, the replication factor is higher, or an operator adds members.
const PLACEMENT_REPLICAS: usize = 3;

/// The replicated state of the placement group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Catalog {
    /// Increases by one with each command that changes the cluster map. 0 only before the cluster is initialized.
    pub(super) epoch: Epoch,
    /// `None` only before the cluster is initialized.
    pub(super) cluster: Option<CatalogCluster>,
    /// An upper bound on all revisions ever granted. It never decreases and is stored separately.
    pub(super) ceiling: Revision,
    /// Users and roles. They are stored separately and are not part of the map.
    pub(super) accounts: Accounts,
}

/// The catalog state other than the epoch, the ceiling and the accounts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct CatalogCluster {
    pub(super) settings: ClusterSettings,
    pub(super) rules: Rules,
    /// No two nodes share a storage.
    pub(super) nodes: BTreeMap<NodeId, NodeRecord>,
    /// A group's replicas are on distinct registered nodes with the shard role.
    pub(super) groups: BTreeMap<GroupId, Group>,
    pub(super) placement: Vec<Replica>,
    /// The owner of each vnode: an existing group, or [`GroupId::PLACEMENT`] for all vnodes while no group exists.
    pub(super) owners: Vec<GroupId>,
    /// The key ranges that belong to another group than their vnode.
    pub(super) splits: Splits,
    /// The ratio of groups to shard nodes that automatic balancing maintains.
    pub(super) group_ratio: Option<GroupRatio>,
    /// Greater than every node id ever used, including those of removed nodes.
    pub(super) next_node: NodeId,
    /// Like `next_node`, for groups.
    pub(super) next_group: GroupId,
    /// Like `next_node`, for replicas.
    pub(super) next_replica: ReplicaId,
    pub(super) pending: PendingChanges,
    /// Greater than the number of every membership change, vnode move and plan.
    pub(super) next_change: u64,
    /// The replicas that have been rebuilt in place.
    pub(super) rebuilds: BTreeMap<(GroupId, NodeId), RebuildRecord>,
    /// The nodes that were removed from the cluster. They may still be running, unaware of their removal.
    pub(super) removed: BTreeSet<NodeId>,
    /// The nodes that a group recovery has fenced, until their replicas are replaced and they are removed.
    pub(super) lost: BTreeSet<NodeId>,
    /// The draining nodes that the controller removes once they are empty.
    pub(super) removing: BTreeSet<NodeId>,
    /// Whether the placement group was recovered in follower mode, and has not skipped revisions since.
    pub(super) defers_skip: bool,
    pub(super) holds: caucus_api::holds::HistoryHolds,
    pub(super) plans: super::plan_history::PlanHistory,
}

impl CatalogCluster {
    /// Looks up a data group or the placement group.
    pub(super) fn group(&self, id: GroupId) -> Option<Group> {
        match id {
            GroupId::PLACEMENT => Some(Group {
                id,
                state: GroupState::Active,
                replicas: self.placement.clone(),
            }),
            id => self.groups.get(&id).cloned(),
        }
    }

    /// Rejects a data group that does not exist or is still starting.
    pub(super) fn check_active(&self, id: GroupId) -> Result<(), Refusal> {
        match self.groups.get(&id).ok_or(Refusal::UnknownGroup(id))?.state {
            GroupState::Active => Ok(()),
            GroupState::Bootstrapping => Err(Refusal::Changing(id)),
        }
    }

    /// Allocates the number of a membership change or a vnode move.
    pub(super) fn take_change_number(&mut self) -> u64 {
        self.next_change += 1;
        self.next_change - 1
    }

    /// Partitions a set of keys by owner.
    pub(super) fn partition(&self, keys: &VnodeRanges) -> BTreeMap<GroupId, VnodeRanges> {
        self.splits.partition(&self.owners, keys)
    }

    /// Replaces a group's replicas.
    pub(super) fn set_replicas(&mut self, id: GroupId, replicas: Vec<Replica>) {
        match id {
            GroupId::PLACEMENT => self.placement = replicas,
            id => {
                if let Some(group) = self.groups.get_mut(&id) {
                    group.replicas = replicas;
                }
            }
        }
    }

    /// Returns the minimum number of replicas that a group should have, limited by the eligible nodes. The number is
    /// odd for the placement group, because an even size needs the same quorum as the next odd size and tolerates one
    /// failure fewer.
    pub(super) fn replicas_wanted(&self, group: GroupId) -> usize {
        let (nodes, factor) = (
            self.eligible_nodes(group),
            self.settings.replication as usize,
        );
        if group != GroupId::PLACEMENT {
            return nodes.min(factor);
        }
        let size = if self.replay_rules().sizes_placement_by_factor() {
            PLACEMENT_REPLICAS.max(factor)
        } else {
            PLACEMENT_REPLICAS
        };
        nodes.min(size).saturating_sub(1) | 1
    }

    /// Returns the number of nodes that accept replicas of a group.
    pub(super) fn eligible_nodes(&self, group: GroupId) -> usize {
        let accepts =
            |node: &&NodeId| !self.pending.draining.contains(node) && self.can_hold(group, **node);
        self.nodes.keys().filter(accepts).count()
    }

    /// Whether a node has the role that replicas of a group need.
    pub(super) fn can_hold(&self, group: GroupId, node: NodeId) -> bool {
        let roles = self.nodes.get(&node).map(|record| record.node.roles);
        roles.is_some_and(|roles| match group {
            GroupId::PLACEMENT => roles.placement,
            _ => roles.shard,
        })
    }
}

impl Catalog {
    /// Returns the empty catalog.
    pub fn new() -> Catalog {
        Catalog::default()
    }

    /// Whether two catalogs agree on the work that an operator can request without a new epoch.
    pub(crate) fn has_same_work(&self, other: &Catalog) -> bool {
        let both = self.cluster.as_ref().zip(other.cluster.as_ref());
        both.is_none_or(|(one, other)| one.plans == other.plans && one.removing == other.removing)
    }

    /// Returns the version of the cluster map.
    pub fn epoch(&self) -> Epoch {
        self.epoch
    }

    /// Returns the oracle's ceiling.
    pub fn ceiling(&self) -> Revision {
        self.ceiling
    }

    /// Returns the users and roles.
    pub fn accounts(&self) -> &Accounts {
        &self.accounts
    }

    /// Returns the catalog with these users and roles.
    pub fn with_accounts(self, accounts: Accounts) -> Catalog {
        Catalog { accounts, ..self }
    }

    /// Whether the cluster exists.
    pub fn is_initialized(&self) -> bool {
        self.cluster.is_some()
    }

    /// Returns the settings of the cluster.
    pub fn settings(&self) -> Option<&ClusterSettings> {
        self.cluster.as_ref().map(|cluster| &cluster.settings)
    }

    /// Returns the routing rules in force.
    pub fn rules(&self) -> Option<&Rules> {
        self.cluster.as_ref().map(|cluster| &cluster.rules)
    }

    /// Returns all nodes, sorted by id.
    pub fn nodes(&self) -> impl Iterator<Item = &NodeRecord> {
        self.cluster
            .iter()
            .flat_map(|cluster| cluster.nodes.values())
    }

    /// Looks up a node by id.
    pub fn node(&self, id: NodeId) -> Option<&NodeRecord> {
        self.cluster.as_ref()?.nodes.get(&id)
    }

    /// Whether a node was removed from the cluster.
    pub fn has_removed(&self, id: NodeId) -> bool {
        let cluster = self.cluster.as_ref();
        cluster.is_some_and(|cluster| cluster.removed.contains(&id))
    }

    /// Returns all data groups, sorted by id.
    pub fn groups(&self) -> impl Iterator<Item = &Group> {
        self.cluster
            .iter()
            .flat_map(|cluster| cluster.groups.values())
    }

    /// Looks up a data group by id.
    pub fn group(&self, id: GroupId) -> Option<&Group> {
        self.cluster.as_ref()?.groups.get(&id)
    }

    /// Returns the placement group, or `None` before the cluster is initialized.
    pub fn placement(&self) -> Option<Group> {
        self.cluster.as_ref()?.group(GroupId::PLACEMENT)
    }

    /// Whether a node has the role that replicas of a group need.
    pub fn can_hold(&self, group: GroupId, node: NodeId) -> bool {
        let cluster = self.cluster.as_ref();
        cluster.is_some_and(|cluster| cluster.can_hold(group, node))
    }

    /// Returns the minimum number of replicas that a group should have.
    pub fn replicas_wanted(&self, group: GroupId) -> usize {
        let cluster = self.cluster.as_ref();
        cluster.map_or(0, |cluster| cluster.replicas_wanted(group))
    }

    /// Returns the cluster's format level.
    pub(crate) fn level(&self) -> u32 {
        let cluster = self.cluster.as_ref();
        cluster.map_or(INITIAL_LEVEL, |cluster| cluster.pending.level)
    }

    /// Returns the changes in progress. Before the cluster is initialized, there are none.
    pub fn pending(&self) -> PendingChanges {
        let cluster = self.cluster.as_ref();
        let initial = || PendingChanges {
            level: INITIAL_LEVEL,
            ..PendingChanges::default()
        };
        cluster.map_or_else(initial, |cluster| cluster.pending.clone())
    }

    /// Whether a move or a membership change with this number may have begun.
    pub(crate) fn has_issued_change(&self, number: u64) -> bool {
        (self.cluster.as_ref()).is_some_and(|cluster| number < cluster.next_change)
    }

    /// Returns the owner of each vnode, indexed by vnode.
    pub fn owners(&self) -> &[GroupId] {
        self.cluster.as_ref().map_or(&[], |cluster| &cluster.owners)
    }

    /// Returns the split and pinned directories.
    pub fn splits(&self) -> &Splits {
        static NONE: Splits = Splits {
            is_auto: false,
            directories: Vec::new(),
        };
        let cluster = self.cluster.as_ref();
        cluster.map_or(&NONE, |cluster| &cluster.splits)
    }

    /// Returns the first unused group id.
    pub fn next_group(&self) -> GroupId {
        self.cluster
            .as_ref()
            .map_or(GroupId(1), |cluster| cluster.next_group)
    }

    /// Returns the first unused replica id.
    pub fn next_replica(&self) -> ReplicaId {
        self.cluster
            .as_ref()
            .map_or(ReplicaId(1), |cluster| cluster.next_replica)
    }

    /// Builds the cluster map, or returns `None` before the cluster is initialized. The whole map is copied, so call
    /// this once per epoch and not per request.
    pub fn cluster_map(&self) -> Option<ClusterMap> {
        // The catalog's invariants imply the map's.
        ClusterMap::new(self.map_content()?).ok()
    }

    pub(super) fn map_content(&self) -> Option<MapContent> {
        let cluster = self.cluster.as_ref()?;
        let mut rules = cluster.pending.rules.clone();
        if let Some(change) = &mut rules.change {
            // These fields change without a new epoch, and only the catalog needs them.
            (change.done, change.since) = (BTreeSet::new(), Revision(0));
        }
        Some(MapContent {
            epoch: self.epoch,
            cluster_id: cluster.settings.cluster_id,
            vnodes: cluster.settings.vnodes,
            rules: cluster.rules.clone(),
            nodes: cluster
                .nodes
                .values()
                .map(|record| record.node.clone())
                .collect(),
            groups: cluster.groups.values().cloned().collect(),
            placement: cluster.group(GroupId::PLACEMENT)?,
            owners: cluster.owners.clone(),
            splits: cluster.splits.clone(),
            pending: PendingChanges {
                next_replica: cluster.next_replica,
                next_group: cluster.next_group,
                replication: cluster
                    .replay_rules()
                    .publishes_replication_factor()
                    .then_some(cluster.settings.replication),
                rules,
                ..cluster.pending.clone()
            },
        })
    }
}
