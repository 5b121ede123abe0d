//! Cluster initialization.

use std::collections::{BTreeMap, BTreeSet};

use caucus_ring::{
    GroupId, NodeId, PendingChanges, Replica, ReplicaId, RingError, Rules, VNODES_MAX, VNODES_MIN,
};

use super::change::{Change, HandlerResult, bounds};
use super::nodes::NODE_ID_MAX;
use super::replay::INITIAL_LEVEL;
use super::state::CatalogCluster;
use super::{ClusterSettings, CommandOutput, GroupFault, InitCluster, Refusal};

/// The maximum number of data groups.
pub const GROUPS_MAX: u32 = 4096;
/// The maximum number of replicas per group.
pub const REPLICAS_PER_GROUP_MAX: u32 = 7;

pub(super) fn init_cluster(
    cluster: &mut Option<CatalogCluster>,
    init: InitCluster,
) -> HandlerResult {
    if let Some(existing) = cluster {
        // Compare only the immutable settings. A repeated proposal is not an error.
        if existing.settings == init.settings {
            return Ok((CommandOutput::Done, Change::Nothing));
        }
        return Err(Refusal::AlreadyInitialized {
            cluster_id: existing.settings.cluster_id,
        });
    }
    *cluster = Some(create(init)?);
    Ok((CommandOutput::Done, Change::Map))
}

fn create(init: InitCluster) -> Result<CatalogCluster, Refusal> {
    check_settings(&init.settings)?;
    check_placement(&init.placement)?;
    let rules = Rules::new(u64::from(!init.rules.is_empty()), init.rules)?;
    let node = init
        .placement
        .iter()
        .map(|replica| replica.node.0)
        .max()
        .unwrap_or(0);
    let replica = init
        .placement
        .iter()
        .map(|replica| replica.id.0)
        .max()
        .unwrap_or(0);
    Ok(CatalogCluster {
        splits: Default::default(),
        group_ratio: None,
        owners: vec![GroupId::PLACEMENT; init.settings.vnodes as usize],
        settings: init.settings,
        rules,
        nodes: BTreeMap::new(),
        groups: BTreeMap::new(),
        placement: init.placement,
        // Bounded by the checks above, so nothing overflows.
        next_node: NodeId(node + 1),
        next_group: GroupId(1),
        next_replica: ReplicaId(replica + 1),
        pending: PendingChanges {
            level: INITIAL_LEVEL,
            ..PendingChanges::default()
        },
        next_change: 1,
        rebuilds: BTreeMap::new(),
        removed: BTreeSet::new(),
        lost: BTreeSet::new(),
        removing: BTreeSet::new(),
        defers_skip: false,
        holds: Default::default(),
        plans: Default::default(),
    })
}

fn check_settings(settings: &ClusterSettings) -> Result<(), Refusal> {
    if !(VNODES_MIN..=VNODES_MAX).contains(&settings.vnodes) {
        return Err(Refusal::Ring(RingError {
            vnodes: settings.vnodes,
        }));
    }
    let groups_max = GROUPS_MAX.min(settings.vnodes);
    bounds(
        "the number of groups",
        settings.groups_wanted.into(),
        0,
        groups_max.into(),
    )?;
    bounds(
        "the replication factor",
        settings.replication.into(),
        1,
        REPLICAS_PER_GROUP_MAX.into(),
    )
}

fn check_placement(replicas: &[Replica]) -> Result<(), Refusal> {
    let group = GroupId::PLACEMENT;
    let refusal = |fault| Refusal::Group { group, fault };
    initial_members(replicas).map_err(refusal)?;
    let mut ids = BTreeSet::new();
    for replica in replicas {
        bounds("a node id", replica.node.0.into(), 1, NODE_ID_MAX.into())?;
        bounds("a replica id", replica.id.0, 1, u32::MAX.into())?;
        if !ids.insert(replica.id) {
            let fault = GroupFault::ReplicaIdTaken {
                id: replica.id,
                next: ReplicaId(1),
            };
            return Err(refusal(fault));
        }
    }
    Ok(())
}

/// Validates the member list of a new group. Only a membership change adds a learner, because only its end promotes one.
///
/// The refusal needs no format level, because no release proposes a new group with a learner.
pub(super) fn initial_members(replicas: &[Replica]) -> Result<(), GroupFault> {
    members(replicas, false)?;
    match replicas.iter().all(|replica| replica.role.votes()) {
        true => Ok(()),
        false => Err(GroupFault::InitialLearner),
    }
}

/// Validates the member list of any group. A group that `may_replace` a replica has room for its successor.
pub(super) fn members(replicas: &[Replica], may_replace: bool) -> Result<(), GroupFault> {
    let has_successor = may_replace && replicas.iter().any(|replica| !replica.role.votes());
    let limit = REPLICAS_PER_GROUP_MAX as usize + usize::from(has_successor);
    if replicas.is_empty() || replicas.len() > limit {
        return Err(GroupFault::ReplicaCount(replicas.len()));
    }
    let mut nodes = BTreeSet::new();
    if let Some(twice) = replicas.iter().find(|replica| !nodes.insert(replica.node)) {
        return Err(GroupFault::NodeTwice(twice.node));
    }
    if !replicas.iter().any(|replica| replica.role.votes()) {
        return Err(GroupFault::NoVoter);
    }
    Ok(())
}
