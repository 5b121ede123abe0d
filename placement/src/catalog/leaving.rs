//! Commands that drain, replace and remove nodes.

use caucus_ring::{Group, GroupId, NodeId, ReplicaRole};

use super::change::{Change, HandlerResult};
use super::command::NodeChange;
use super::state::CatalogCluster;
use super::{Catalog, Command, CommandOutput, Refusal, stops};

impl Catalog {
    /// Returns the command that completes a [`NodeChange::DrainAndRemove`], if such a node is empty.
    pub(crate) fn due_removal(&self) -> Option<Command> {
        let cluster = self.cluster.as_ref()?;
        let mut nodes = cluster.removing.iter().copied();
        let node = nodes.find(|node| check_unused(cluster, *node).is_ok())?;
        Some(Command::ChangeNode(node, NodeChange::FinishRemoval))
    }

    /// Checks that the data groups can still reach a changed replication factor without a node. The placement group is
    /// exempt, because it grows only if enough nodes exist.
    ///
    /// The leader calls this before it proposes a drain. The command itself counts only the current voters, as it does in
    /// earlier releases.
    pub(crate) fn check_resizing_without(&self, node: NodeId) -> Result<(), Refusal> {
        let cluster = self.cluster.as_ref();
        let Some(cluster) = cluster.filter(|it| !it.pending.draining.contains(&node)) else {
            return Ok(());
        };
        let resizing = cluster.pending.resizing.iter().copied();
        let data = resizing.filter(|group| *group != GroupId::PLACEMENT);
        for group in data.filter(|group| cluster.can_hold(*group, node)) {
            let needed = cluster.replicas_wanted(group);
            let rest = cluster.eligible_nodes(group) - 1;
            if needed > rest {
                return Err(Refusal::TooFewNodes {
                    node,
                    group,
                    needed,
                    rest,
                });
            }
        }
        Ok(())
    }
}

pub(super) fn change(
    cluster: &mut CatalogCluster,
    node: NodeId,
    change: NodeChange,
) -> HandlerResult {
    let removes = matches!(change, NodeChange::Remove | NodeChange::DrainAndRemove);
    let is_outdated = change == NodeChange::FinishRemoval && !cluster.removing.contains(&node);
    if is_outdated || (removes && cluster.removed.contains(&node)) {
        return Ok((CommandOutput::Done, Change::Nothing));
    }
    if !cluster.nodes.contains_key(&node) {
        return Err(Refusal::UnknownNode(node));
    }
    let has_changed = match change {
        NodeChange::Drain | NodeChange::DrainAndRemove => {
            check_rest(cluster, node)?;
            cluster.pending.heirs.retain(|_, heir| *heir != node);
            cluster.pending.draining.insert(node)
        }
        NodeChange::Replace(heir) => {
            check_heir(cluster, node, heir)?;
            check_rest(cluster, node)?;
            let before = cluster.pending.heirs.insert(node, heir);
            cluster.pending.draining.insert(node) || before != Some(heir)
        }
        NodeChange::Add | NodeChange::Reinstate if cluster.lost.contains(&node) => {
            return Err(Refusal::Removed(node));
        }
        NodeChange::Reinstate => reinstate(cluster, node)?,
        NodeChange::Add => {
            cluster.pending.heirs.remove(&node);
            cluster.pending.draining.remove(&node)
        }
        NodeChange::Remove | NodeChange::FinishRemoval => {
            check_unused(cluster, node)?;
            let is_other = |of: &NodeId, heir: &mut NodeId| *of != node && *heir != node;
            cluster.pending.heirs.retain(is_other);
            cluster.pending.draining.remove(&node);
            cluster.nodes.remove(&node);
            stops::release_node(cluster, node);
            cluster.lost.remove(&node);
            cluster.removed.insert(node)
        }
    };
    let draining = &cluster.pending.draining;
    cluster.removing.retain(|node| draining.contains(node));
    let is_recorded = change == NodeChange::DrainAndRemove && cluster.removing.insert(node);
    match is_recorded && !has_changed {
        true => Ok((CommandOutput::Done, Change::Hidden)),
        false => Ok((CommandOutput::Done, Change::of_map(has_changed))),
    }
}

/// Swaps the parts of a node and its replacement. Returns `false` if the node has no replacement.
fn reinstate(cluster: &mut CatalogCluster, node: NodeId) -> Result<bool, Refusal> {
    cluster.replay_rules().admit_reinstatement()?;
    let pending = &mut cluster.pending;
    let Some(successor) = pending.heirs.remove(&node) else {
        return Ok(false);
    };
    pending.draining.remove(&node);
    pending.draining.insert(successor);
    pending.heirs.insert(successor, node);
    Ok(true)
}

/// Checks that the replacement is another node that is not draining and can host the node's data replicas.
fn check_heir(cluster: &CatalogCluster, node: NodeId, heir: NodeId) -> Result<(), Refusal> {
    if !cluster.nodes.contains_key(&heir) {
        return Err(Refusal::UnknownNode(heir));
    }
    let needs_shard_role = cluster.can_hold(GroupId(1), node)
        || !cluster.replay_rules().allows_heirs_without_shard_role();
    let why = if heir == node {
        "is the same node"
    } else if cluster.pending.draining.contains(&heir) {
        "is being drained itself"
    } else if needs_shard_role && !cluster.can_hold(GroupId(1), heir) {
        "does not have the shard role"
    } else {
        return Ok(());
    };
    Err(Refusal::BadReplacement { node, heir, why })
}

/// Checks that enough nodes remain for the voters of the node's groups.
fn check_rest(cluster: &CatalogCluster, node: NodeId) -> Result<(), Refusal> {
    let is_drained = |id: &NodeId| *id == node || cluster.pending.draining.contains(id);
    let voters = |group: &Group| {
        let replicas = group.replicas.iter();
        replicas.filter(|r| r.role == ReplicaRole::Voter).count()
    };
    let placement = cluster.group(GroupId::PLACEMENT);
    let here = |group: &&Group| group.replica_on(node).is_some();
    let largest = cluster
        .groups
        .values()
        .filter(here)
        .max_by_key(|group| voters(group));
    for group in placement.iter().filter(here).chain(largest) {
        let rest = cluster.nodes.keys();
        let rest = rest.filter(|id| !is_drained(id) && cluster.can_hold(group.id, **id));
        let (rest, needed) = (rest.count(), voters(group));
        if needed > rest {
            return Err(Refusal::TooFewNodes {
                node,
                group: group.id,
                needed,
                rest,
            });
        }
    }
    Ok(())
}

fn check_unused(cluster: &CatalogCluster, node: NodeId) -> Result<(), Refusal> {
    let in_groups = cluster.groups.values();
    let replicas = in_groups.filter(|group| group.replica_on(node).is_some());
    let replicas = replicas.count();
    let in_placement = cluster.placement.iter().any(|replica| replica.node == node);
    match replicas == 0 && !in_placement {
        true => Ok(()),
        false => Err(Refusal::NodeInUse {
            node,
            replicas,
            in_placement,
        }),
    }
}
