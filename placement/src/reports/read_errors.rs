//! Keeps leadership away from replicas with a lasting read error, which may stay in their groups without a rebuild.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_api::placement::{NodeStatus, ReplicaReport};
use caucus_ring::{Group, NodeId, Replica, ReplicaRole};

use crate::catalog::Catalog;
use crate::scheduler::Health;

/// A replica counts as unreadable for this long after its last lasting error, because a follower may serve no reads.
const READ_ERROR_PROBATION: Duration = Duration::from_secs(3600);

/// The end of each unreadable replica's probation, by replica id. A rebuilt replica has a new id.
#[derive(Default)]
pub(super) struct UnreadableReplicas(BTreeMap<u64, Duration>);

impl UnreadableReplicas {
    /// Removes the nodes of unreadable replicas from [`Health::can_lead`], and fills [`Health::unreadable_leaders`].
    pub(super) fn assess(
        &mut self,
        catalog: &Catalog,
        known: &BTreeMap<NodeId, NodeStatus>,
        now: Duration,
        health: &mut Health,
    ) {
        self.0.retain(|_, end| now < *end);
        for about in known.values() {
            let failing = about.replicas.iter().filter(|it| it.has_read_errors);
            for report in failing.filter(|it| about.corrupt_replicas.contains(&it.replica)) {
                self.0.insert(report.replica, now + READ_ERROR_PROBATION);
            }
        }
        for replica in catalog.groups().flat_map(|group| &group.replicas) {
            if self.0.contains_key(&replica.id.0) {
                health.can_lead.remove(&replica.node);
            }
        }
        for group in catalog.groups() {
            if let Some(&from) = health.leaders.get(&group.id)
                && let Some(leader) = group.replica_on(from)
                && self.0.contains_key(&leader.id.0)
                && report_of(known, leader).is_some_and(|it| it.has_read_errors)
                && let Some(to) = self.successor(group, known, health)
            {
                health.unreadable_leaders.push((group.id, from, to));
            }
        }
    }

    /// Returns the node of a healthy voter. A node whose read errors affect only other groups is the last resort.
    fn successor(
        &self,
        group: &Group,
        known: &BTreeMap<NodeId, NodeStatus>,
        health: &Health,
    ) -> Option<NodeId> {
        let healthy = group.replicas.iter().filter(|replica| {
            replica.role == ReplicaRole::Voter
                && health.is_live(replica.node)
                && !health.impaired.contains_key(&replica.node)
                && !self.0.contains_key(&replica.id.0)
                && report_of(known, replica)
                    .is_some_and(|it| it.stopped.is_empty() && !it.has_read_errors)
        });
        let nodes = healthy.map(|replica| replica.node);
        nodes.min_by_key(|node| !health.can_lead.contains(node))
    }
}

fn report_of<'a>(
    known: &'a BTreeMap<NodeId, NodeStatus>,
    replica: &Replica,
) -> Option<&'a ReplicaReport> {
    let reports = &known.get(&replica.node)?.replicas;
    reports.iter().find(|it| it.replica == replica.id.0)
}

#[cfg(test)]
mod tests {

    use super::*;
    use crate::planner::scaling_tests::cluster_of;

    #[test]
    fn an_unreadable_leader_yields_to_a_healthy_voter_and_receives_no_leadership() {
        let catalog = cluster_of(64, 3, 1);
        let group = catalog.groups().next().unwrap();
        let mut unreadable = UnreadableReplicas::default();
        // Each step has the minute, the failing nodes, the successor of node 1, and the number of nodes that can lead.
        for (minute, failing, successor, able_count) in [
            (0, &[][..], None, 3),
            (1, &[1, 2][..], Some(3), 1),
            (2, &[][..], None, 1),
            (3, &[1][..], Some(3), 1),
            (4, &[1, 3][..], None, 0),
            (64, &[][..], None, 3),
        ] {
            let mut known = BTreeMap::<NodeId, NodeStatus>::new();
            for replica in &group.replicas {
                let has_read_errors = failing.contains(&replica.node.0);
                let about = known.entry(replica.node).or_default();
                about.corrupt_replicas = Vec::from_iter(has_read_errors.then_some(replica.id.0));
                about.replicas.push(ReplicaReport {
                    replica: replica.id.0,
                    has_read_errors,
                    ..ReplicaReport::default()
                });
            }
            let mut health = Health {
                usable: known.keys().copied().collect(),
                can_lead: known.keys().copied().collect(),
                leaders: BTreeMap::from([(group.id, NodeId(1))]),
                ..Health::default()
            };
            let now = Duration::from_secs(60 * minute);
            unreadable.assess(&catalog, &known, now, &mut health);
            let transfer = successor.map(|to| (group.id, NodeId(1), NodeId(to)));
            assert_eq!(health.unreadable_leaders, Vec::from_iter(transfer));
            assert_eq!(health.can_lead.len(), able_count, "at minute {minute}");
        }
    }
}
