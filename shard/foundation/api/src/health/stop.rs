//! Whether a node can stop without an outage.

use std::collections::{BTreeMap, BTreeSet};

use caucus_ring::{Group, GroupId, NodeId, Replica};

use super::listed;
use super::problems::BEHIND_ENTRIES;
use super::view::{Liveness, View, quorum, voters};

/// The conditions under which a quorum can rely on a replica's node.
#[derive(Clone, Copy)]
struct NodeCriteria {
    /// The maximum age of the node's report.
    age_ms_max: u64,
    /// Whether the node's other replicas must have caught up too.
    must_be_ready: bool,
    /// Whether a recent read error disqualifies the replica, although the error may be transient.
    must_be_readable: bool,
}

impl<'a> View<'a> {
    /// The reasons not to stop a node; none if every group with a replica there keeps a quorum of up-to-date voters.
    ///
    /// Only reports that are at most `age_ms_max` old count: a node may have stopped since an older one.
    pub fn reasons_not_to_stop(&self, node: NodeId, age_ms_max: u64) -> Vec<String> {
        let criteria = NodeCriteria {
            age_ms_max,
            must_be_ready: true,
            must_be_readable: false,
        };
        let mut reasons = self.losses(node, None, criteria);
        if self.about(node).is_some_and(|it| it.is_certificate_expired) {
            reasons.push(format!(
                "node {node} could not connect again: its peer certificate has expired"
            ));
        }
        let reserved = self.map.pending().stop.filter(|stop| stop.node != node);
        reasons.extend(reserved.map(|stop| format!("node {} has reserved its stop", stop.node)));
        reasons
    }

    /// The reasons not to discard a node's replica of `group`, or all its replicas; none if the other voters form a
    /// healthy quorum and have all writes. Their nodes need not be ready, because a corrupt replica of another group
    /// prevents that.
    pub fn reasons_not_to_rebuild(&self, node: NodeId, group: Option<GroupId>) -> Vec<String> {
        let criteria = NodeCriteria {
            age_ms_max: u64::MAX,
            must_be_ready: false,
            must_be_readable: true,
        };
        let mut reasons = self.losses(node, group, criteria);
        let contradicted = self.contradicted_groups(node).iter();
        let affected = contradicted.filter(|id| group.is_none_or(|only| only.0 == **id));
        reasons
            .extend(affected.map(|id| format!("group {id} would have no copy of its lost writes")));
        reasons
    }

    fn losses(&self, node: NodeId, only: Option<GroupId>, criteria: NodeCriteria) -> Vec<String> {
        if !self.has_reports {
            return vec!["the placement group has no leader with a quorum".to_owned()];
        }
        let mut groups_by_cause: BTreeMap<String, Vec<u32>> = BTreeMap::new();
        let groups = self.groups().filter(|g| only.is_none_or(|id| id == g.id));
        for group in groups.filter(|g| g.replica_on(node).is_some()) {
            let current: BTreeSet<u64> = voters(group).map(|voter| voter.id.0).collect();
            // A membership change needs a quorum of both the old and the new voters.
            let change = self.map.pending().replicas.get(&group.id);
            let next = change.map(|change| change.voters(group));
            let mut configurations = std::iter::once(current).chain(next);
            if let Some(cause) = configurations.find_map(|v| self.loss(group, &v, node, criteria)) {
                groups_by_cause.entry(cause).or_default().push(group.id.0);
            }
        }
        let reasons = groups_by_cause.into_iter();
        reasons
            .map(|(cause, groups)| format!("{} would {cause}", listed("group", groups)))
            .collect()
    }

    /// The consequence for a group with these voters if `node` stops; `None` if it keeps serving.
    fn loss(
        &self,
        group: &'a Group,
        voters: &BTreeSet<u64>,
        node: NodeId,
        criteria: NodeCriteria,
    ) -> Option<String> {
        let is_other = |replica: &&Replica| voters.contains(&replica.id.0) && replica.node != node;
        let (mut remaining, mut faults) = (Vec::new(), Vec::new());
        for replica in group.replicas.iter().filter(is_other) {
            match self.fault(group, replica, criteria) {
                Some(fault) => faults.push(format!("node {} {fault}", replica.node)),
                None => remaining.push(replica),
            }
        }
        if remaining.len() >= quorum(voters.len()) {
            return None;
        }
        if faults.is_empty() {
            faults.push(format!(
                "only {} of {} voters would remain",
                remaining.len(),
                voters.len()
            ));
        }
        Some(format!("have no quorum: {}", faults.join(", ")))
    }

    /// The reason that a quorum cannot rely on a replica.
    fn fault(
        &self,
        group: &'a Group,
        replica: &Replica,
        criteria: NodeCriteria,
    ) -> Option<&'static str> {
        let seen = self.seen(replica.node);
        let is_recent = seen.is_some_and(|seen| seen.silent_ms <= criteria.age_ms_max);
        if self.liveness(replica.node) != Liveness::Reporting || !is_recent {
            return Some("is silent");
        }
        let Some(about) = self.about(replica.node) else {
            return Some("does not report its replicas");
        };
        let report = self.replica(group, replica);
        let is_in_sync = match (self.leader(group), report.and_then(|r| r.contact.as_ref())) {
            (Some((_, leader)), _) => !leader.out_of_sync.contains(&replica.id.0),
            // The report of a new leader may not have arrived yet.
            (None, contact) => {
                let lag = self.lag(group, replica);
                contact.is_none_or(|c| c.has_leader) && lag.is_some_and(|lag| lag <= BEHIND_ENTRIES)
            }
        };
        let faults = [
            (about.leaving, "is shutting down"),
            (!about.corruption.is_empty(), "has a corrupt store"),
            (about.low_space, "has a full disk"),
            (about.stall_ms > 0, "is stalled"),
            (about.is_certificate_expired, "has an expired certificate"),
            (
                report.is_none_or(|r| !r.stopped.is_empty()),
                "has a stopped replica",
            ),
            (
                about.catching_up && criteria.must_be_ready,
                "is catching up",
            ),
            (
                report.is_some_and(|r| r.has_read_errors) && criteria.must_be_readable,
                "has read errors",
            ),
            (!is_in_sync, "is not in sync with the leader"),
        ];
        faults
            .into_iter()
            .find_map(|(has, fault)| has.then_some(fault))
    }
}
