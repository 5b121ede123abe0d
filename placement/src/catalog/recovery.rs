//! The catalog's part of a group recovery (router/protocols/group-recovery.md): it marks the lost nodes, and reduces each recovered group
//! to its survivor. The ordinary repair then adds replicas.
//!
//! A recovered placement group may lack decisions that other nodes have already acted on. Its catalog therefore adopts
//! the newest map and accounts of any node, and skips the numbers that the lost quorum may have used unseen.

use caucus_accounts::AccountsDelta;
use caucus_api::forks::REVISIONS_SKIPPED;
use caucus_api::holds::{HoldCommand, SkippedRevisions};
use caucus_api::recovery::{CatalogRecovery, GroupMember};
use caucus_ring::{
    ClusterMap, Epoch, GroupId, NodeId, PendingChanges, Replica, ReplicaId, ReplicaRole,
};
use prost::Message;

use super::change::{Change, HandlerResult};
use super::state::CatalogCluster;
use super::{Catalog, CommandOutput, MoveStep, NodeRecord, Refusal, StorageUuid, moves, plan};

/// The number of epochs, replica IDs and change numbers that a recovered placement group skips.
const NUMBERS_SKIPPED: u64 = 1_000_000;
/// The number of node IDs that it skips.
const NODE_IDS_SKIPPED: u32 = 100;

impl Catalog {
    /// Whether a recovery has declared a node lost, and the node is still listed.
    pub fn is_lost(&self, node: NodeId) -> bool {
        let cluster = self.cluster.as_ref();
        cluster.is_some_and(|cluster| cluster.lost.contains(&node))
    }

    /// Skips the revisions that a recovery could not, because the ceiling was a frontier. The lost quorum may have left
    /// follower mode unseen, and granted revisions from the same ceiling. The skip stops at a `limit` above the ceiling.
    pub(super) fn skip_deferred_revisions(&mut self, limit: u64) {
        let Some(cluster) = self.cluster.as_mut().filter(|it| it.defers_skip) else {
            return;
        };
        let after = self.ceiling.0;
        let limit = if limit > after { limit } else { u64::MAX };
        let through = after.saturating_add(REVISIONS_SKIPPED).min(limit);
        (cluster.defers_skip, self.ceiling.0) = (false, through);
        let skip = HoldCommand::Skip(SkippedRevisions { after, through });
        // Only a new hold can be refused.
        _ = cluster.holds.apply(&skip);
    }

    pub(super) fn recover(&mut self, recovery: &CatalogRecovery) -> HandlerResult {
        let mut next = self.clone();
        let cluster = next.cluster.as_mut().ok_or(Refusal::NotInitialized)?;
        if !recovery.map.is_empty() {
            let map = ClusterMap::decode(&recovery.map).map_err(invalid)?;
            adopt(cluster, &map, recovery);
            next.epoch = Epoch(next.epoch.max(map.epoch()).0 + NUMBERS_SKIPPED);
        }
        let rules = cluster.replay_rules();
        rules.admit_recovery()?;
        for number in &recovery.flipped_moves {
            moves::step(cluster, *number, MoveStep::Flip)?;
        }
        for node in &recovery.lost_nodes {
            mark_lost(cluster, NodeId(*node));
        }
        for survivor in &recovery.survivors {
            reduce(cluster, survivor, ReplicaId(recovery.next_replica));
        }
        if rules.recovery_pauses_compaction() {
            cluster.holds.start_pause();
        }
        plan::prune(cluster);
        super::plan_history::settle(cluster);
        let accounts = AccountsDelta::decode(recovery.accounts.clone()).map_err(invalid)?;
        if accounts.version() > next.accounts.version() {
            next.accounts.take(accounts);
        }
        cluster.defers_skip |= !recovery.map.is_empty()
            && next.accounts.following().is_active
            && rules.recovery_defers_skip();
        // A demoted primary refuses a new ceiling, and may resume from the one at its demotion.
        next.ceiling.0 = next.ceiling.0.max(next.accounts.following().switched_at);
        next.check().map_err(invalid)?;
        *self = next;
        Ok((CommandOutput::Done, Change::MapAndAccounts))
    }
}

fn invalid(why: impl ToString) -> Refusal {
    Refusal::Recovery(why.to_string())
}

/// Replaces the catalog's content with a map, which is known to be committed. Later entries of the survivor's log are
/// not: they may come from a deposed leader.
fn adopt(cluster: &mut CatalogCluster, map: &ClusterMap, recovery: &CatalogRecovery) {
    let content = map.content();
    for node in &content.nodes {
        let surveyed = recovery.storages.iter().find(|s| s.node == node.id.0);
        let surveyed = surveyed.and_then(|s| s.storage_id[..].try_into().ok());
        let known = cluster.nodes.get(&node.id).map(|record| record.storage.0);
        // The storage of a lost node only has to be unique.
        let storage = surveyed.or(known);
        let storage = StorageUuid(storage.unwrap_or(u128::from(node.id.0).to_be_bytes()));
        let is_other = |id: &NodeId, it: &mut NodeRecord| *id == node.id || it.storage != storage;
        cluster.nodes.retain(is_other);
        let record = NodeRecord {
            node: node.clone(),
            storage,
        };
        cluster.nodes.insert(node.id, record);
        cluster.removed.remove(&node.id);
        cluster.next_node = cluster.next_node.max(NodeId(node.id.0 + 1));
    }
    // A node that the map lacks has been removed since, or registers again at its next start.
    cluster.nodes.retain(|id, _| map.node(*id).is_some());
    let lost = std::mem::take(&mut cluster.lost);
    let before = (cluster.pending.level, cluster.remaining_groups());
    cluster.rules = content.rules.clone();
    cluster.groups = content.groups.iter().map(|g| (g.id, g.clone())).collect();
    cluster.placement = content.placement.replicas.clone();
    cluster.owners = content.owners.clone();
    cluster.splits = content.splits.clone();
    // The map does not contain the plans, and this replica may have missed their outcomes.
    cluster.plans = Default::default();
    // This replica may also have missed the undrain that cancelled a removal.
    cluster.removing.clear();
    let pending = &content.pending;
    cluster.pending = PendingChanges {
        next_replica: ReplicaId(0),
        next_group: GroupId(0),
        replication: None,
        ..pending.clone()
    };
    if let Some(factor) = pending.replication
        && cluster.replay_rules().recovery_adopts_factor()
    {
        cluster.settings.replication = factor;
    }
    // The map does not contain the ratio, and this replica may have missed the command that set it.
    if before != (cluster.pending.level, cluster.remaining_groups()) {
        cluster.group_ratio = None;
        super::scaling::record_ratio(cluster);
    }
    lost.into_iter().for_each(|node| mark_lost(cluster, node));
    let changes = pending.replicas.values().map(|change| change.number);
    let change = changes.chain(pending.moves.keys().copied()).max();
    cluster.next_change = cluster.next_change.max(change.unwrap_or(0)) + NUMBERS_SKIPPED;
    let next_replica = cluster.next_replica.max(pending.next_replica);
    cluster.next_replica.0 = next_replica.0.saturating_add(NUMBERS_SKIPPED);
    cluster.next_group = cluster.next_group.max(pending.next_group);
    cluster.next_node.0 = cluster.next_node.0.saturating_add(NODE_IDS_SKIPPED);
}

fn mark_lost(cluster: &mut CatalogCluster, node: NodeId) {
    cluster.next_node = cluster.next_node.max(NodeId(node.0.saturating_add(1)));
    if cluster.nodes.contains_key(&node) {
        cluster.lost.insert(node);
        cluster.pending.draining.insert(node);
        cluster.pending.heirs.retain(|_, heir| *heir != node);
    } else {
        cluster.removed.insert(node);
    }
}

fn reduce(cluster: &mut CatalogCluster, survivor: &GroupMember, next_replica: ReplicaId) {
    let id = GroupId(survivor.group);
    let is_later = |replica: &Replica| replica.role.votes() && replica.id >= next_replica;
    // A delayed duplicate must not undo the repair.
    if cluster
        .group(id)
        .is_none_or(|group| group.replicas.iter().any(is_later))
    {
        return;
    }
    cluster.pending.replicas.remove(&id);
    let replica = Replica {
        id: ReplicaId(survivor.replica),
        node: NodeId(survivor.node),
        role: ReplicaRole::Voter,
    };
    cluster.set_replicas(id, vec![replica]);
}
