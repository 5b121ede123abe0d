//! The true state of the replicas, which the plans and reports must match.

use std::collections::BTreeMap;

use caucus_raft::LogEnd;
use caucus_ring::GroupId;
use caucus_router::RecoveryReport;

use crate::careless::cluster::{OperatedCluster, RuleResult};
use crate::offline;
use crate::wire::HostId;

/// Elections raise the term by less than this within a run, and a forced entry by more.
const FORCED_TERM_MIN: u64 = 100_000;

/// The ends of the logs at one moment, by group, node and replica.
pub(super) struct ReplicaLogs(BTreeMap<(u32, u32, u64), LogEnd>);

impl ReplicaLogs {
    pub(super) fn of(cluster: &OperatedCluster, hosts: &[HostId]) -> ReplicaLogs {
        let mut logs = BTreeMap::new();
        for alive in hosts
            .iter()
            .filter_map(|it| cluster.world.hosts[*it].alive())
        {
            for it in alive.replicas.groups() {
                logs.insert((it.id(), alive.node.0, it.replica()), it.log_end());
            }
        }
        ReplicaLogs(logs)
    }

    pub(super) fn of_all(cluster: &OperatedCluster) -> ReplicaLogs {
        ReplicaLogs::of(cluster, &cluster.running())
    }

    /// Follows each log up to its next forced entry. A leader without a quorum can still replicate until then.
    pub(super) fn advance(&mut self, cluster: &OperatedCluster) {
        for (id, end) in ReplicaLogs::of_all(cluster).0 {
            if let Some(known) = self.0.get_mut(&id)
                && end.last.term < known.last.term + FORCED_TERM_MIN
            {
                *known = end;
            }
        }
    }

    pub(super) fn print(&self, cluster: &OperatedCluster) {
        for ((group, node, replica), end) in &self.0 {
            cluster.note(format!(
                "  group {group}, node {node}, replica {replica}: {:?}, voters {:?}",
                end.last, end.voters
            ));
        }
    }

    /// Whether a recovery has written to any log.
    pub(super) fn has_forced_entry(&self) -> bool {
        self.0.values().any(|it| it.last.term >= FORCED_TERM_MIN)
    }

    /// Whether a recovery has written to any log since `earlier`.
    pub(super) fn has_forced_since(&self, earlier: &ReplicaLogs) -> bool {
        self.0.iter().any(|(id, end)| {
            let before = earlier.0.get(id);
            before.is_some_and(|it| end.last.term >= it.last.term + FORCED_TERM_MIN)
        })
    }

    /// Whether a recovery has left a data group with one voter, or changed its voters since `earlier`.
    pub(super) fn has_resumed_data(&self, earlier: &ReplicaLogs) -> bool {
        self.0.iter().any(|(id, end)| {
            let is_alone = end.voters == [BTreeMap::from([(id.2, id.1)])];
            id.0 != GroupId::PLACEMENT.0
                && end.last.term >= FORCED_TERM_MIN
                && (is_alone || earlier.0.get(id).is_some_and(|it| it.voters != end.voters))
        })
    }

    /// Checks that each group of the map still has a log that is as new as these.
    pub(super) fn check_kept(&self, cluster: &OperatedCluster) -> RuleResult {
        let now = ReplicaLogs::of_all(cluster);
        for ((group, node, _), end) in &self.0 {
            let is_kept = now
                .0
                .iter()
                .any(|(id, it)| id.0 == *group && it.last >= end.last);
            if !is_kept && !cluster.map.is_gone(GroupId(*group)) {
                return Err(format!(
                    "refusal: node {node} has lost the newest copy of group {group}"
                ));
            }
        }
        Ok(())
    }

    /// Checks that none of these logs is newer than the chosen one. `later` has the logs at the time of the choice.
    /// A newer replica on the node with `stopped` replicas must be set aside.
    pub(super) fn check_choice(
        &self,
        report: &RecoveryReport,
        later: &ReplicaLogs,
        stopped: Option<u32>,
    ) -> RuleResult {
        for it in &report.groups {
            let chosen = later.0.get(&(it.group, it.node, it.replica));
            let chosen = chosen.map(|end| end.last);
            for ((group, node, _), end) in &self.0 {
                let is_set_aside = stopped == Some(*node)
                    && report
                        .set_aside
                        .iter()
                        .any(|kept| (kept.member.group, kept.member.node) == (*group, *node));
                if *group == it.group && !is_set_aside && Some(end.last) > chosen {
                    return Err(format!(
                        "newest: group {group} continues from node {} at {chosen:?}, but the reachable node {node} has {:?}",
                        it.node, end.last
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Checks that an offline recovery from all disks returns every acknowledged write, or reports its loss.
pub(super) fn check_disks(cluster: &mut OperatedCluster) -> RuleResult {
    let state = offline::recover_all(&cluster.world);
    let state = state.map_err(|error| format!("loss: the offline recovery fails: {error}"))?;
    cluster.note(format!("offline report: {:?}", state.report));
    cluster.count("offline-recovery");
    let mut missing = cluster.world.scene.ledger.lock().acknowledged();
    missing.retain(|(key, revision)| {
        *revision <= state.report.complete_through && !state.keys.contains_key(key)
    });
    match missing.is_empty() {
        true => Ok(()),
        false => Err(format!(
            "loss: the offline recovery lacks writes that its report covers: {missing:?}"
        )),
    }
}
