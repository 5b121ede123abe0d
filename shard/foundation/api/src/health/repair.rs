//! The repair of corrupt replicas and stores. The placement leader's decision and the operator's advice come from the same
//! functions, so they cannot disagree.

use caucus_ring::{Group, GroupId, NodeId, ReplicaId};

use super::view::View;
use super::{HealthProblem, HealthWarning, Kind, Status, listed};
use crate::placement::{ConsistencyCheck, Rebuilds};

/// The way to repair corrupt data, in ascending order of the attention that it needs.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub enum Repair {
    /// The cluster repairs the data from the other replicas.
    Automatic,
    /// A repair is safe, but an operator must start it for this reason.
    Manual(String),
    /// The data may be the last copy, for this reason.
    Unsafe(String),
}

impl<'a> View<'a> {
    /// The corrupt replicas that the placement leader should rebuild now.
    pub fn replicas_to_rebuild(&self) -> Vec<(GroupId, ReplicaId)> {
        let mut found = Vec::new();
        for group in self.groups() {
            for replica in &group.replicas {
                // All replicas of a node share its tables, so a new replica does not repair a corrupt store.
                let is_corrupt = self.about(replica.node).is_some_and(|about| {
                    about.corruption.is_empty() && about.corrupt_replicas.contains(&replica.id.0)
                });
                if is_corrupt && self.repair(replica.node, Some(group.id)) == Repair::Automatic {
                    found.push((group.id, replica.id));
                }
            }
        }
        found
    }

    /// The way to repair a node's replica of `group`, or its whole store.
    pub fn repair(&self, node: NodeId, group: Option<GroupId>) -> Repair {
        let reasons = self.reasons_not_to_rebuild(node, group);
        if !reasons.is_empty() {
            return Repair::Unsafe(reasons.join("; "));
        }
        let (pending, rebuilds) = (self.map.pending(), self.rebuilds(node));
        let is_exhausted =
            |group: GroupId| rebuilds.is_some_and(|r| r.exhausted.contains(&group.0));
        let obstacle = self.about(node).map_or("", |about| &about.rejoin_obstacle);
        let reason = if !rebuilds.is_some_and(|rebuilds| rebuilds.is_automatic) {
            "`balance.auto_rebuild` is off"
        } else if self.is_disputed(node, group) {
            "the replicas differ, and this one may be the correct one"
        } else if pending.draining.contains(&node) {
            "the node is being drained"
        } else if group.is_some_and(is_exhausted) {
            "the replica has reached the limit of automatic rebuilds"
        } else if group.is_none() && !obstacle.is_empty() {
            obstacle
        } else {
            return Repair::Automatic;
        };
        Repair::Manual(reason.to_owned())
    }

    /// The groups whose leader lacks writes that a node has committed. The last report of a silent node still counts.
    pub(super) fn contradicted_groups(&self, node: NodeId) -> &'a [u32] {
        let about = self.seen(node).and_then(|seen| seen.about.as_ref());
        about.map_or(&[], |about| &about.contradicted_groups)
    }

    /// The data groups whose voter on a node an operator can safely rebuild, although the voter is not corrupt.
    pub(super) fn rebuildable_groups(&self, node: NodeId) -> Vec<u32> {
        let is_intact = self.about(node).is_some_and(|it| it.corruption.is_empty());
        if !is_intact || self.map.pending().draining.contains(&node) {
            return Vec::new();
        }
        let is_rebuildable = |group: &&Group| {
            group.id != GroupId::PLACEMENT
                && group.replica_on(node).is_some_and(|it| it.role.votes())
                && !self.map.pending().replicas.contains_key(&group.id)
                && self.mismatch(group).is_none()
                && self.reasons_not_to_rebuild(node, Some(group.id)).is_empty()
        };
        let groups = self.groups().filter(is_rebuildable);
        groups.map(|group| group.id.0).collect()
    }

    /// Whether a mismatch is reported for `group`, or else for any group with a replica on the node.
    fn is_disputed(&self, node: NodeId, group: Option<GroupId>) -> bool {
        let mut hosted = self.groups().filter(|it| it.replica_on(node).is_some());
        hosted.any(|it| group.is_none_or(|only| only == it.id) && self.mismatch(it).is_some())
    }

    /// The latest mismatch that the node of a replica reports.
    fn mismatch(&self, group: &Group) -> Option<&ConsistencyCheck> {
        let reports = group.replicas.iter().filter_map(|it| self.about(it.node));
        let found = reports.flat_map(|about| &about.mismatches);
        let found = found.filter(|check| check.group == group.id.0);
        found.max_by_key(|check| check.index)
    }

    /// One warning for each node with data that is set aside.
    pub(super) fn set_aside_data(&self) -> impl Iterator<Item = HealthWarning> {
        self.map.nodes().iter().filter_map(|node| {
            let (node, about) = (node.id, self.about(node.id)?);
            (!about.set_aside_groups.is_empty()).then(|| HealthWarning {
                kind: "data_set_aside",
                problem: format!(
                    "node {node} has set aside {} MiB, including {}, which may hold writes that the cluster lacks",
                    about.set_aside_bytes.div_ceil(1 << 20),
                    listed("group", about.set_aside_groups.iter().copied())
                ),
                advice: format!(
                    "save the writes that you need with `caucus recover --set-aside`, and then run `caucus node \
                     discard-set-aside {node}`"
                ),
            })
        })
    }

    fn rebuilds(&self, node: NodeId) -> Option<&'a Rebuilds> {
        self.seen(node)?.rebuilds.as_ref()
    }

    /// The advice for a node with a corrupt store.
    pub(super) fn store_advice(&self, node: NodeId) -> String {
        match self.repair(node, None) {
            Repair::Automatic => format!(
                "check the disk of node {node}; the node sets its store aside and rejoins automatically"
            ),
            Repair::Manual(reason) => format!(
                "check the disk, stop the node, run `caucus rejoin --data-dir DIR` on its machine and start it, or \
                 add a node and run `caucus node replace {node} --with NEW`; the repair is not automatic, because \
                 {reason}"
            ),
            Repair::Unsafe(reason) => keep_data(node, &reason),
        }
    }

    /// The advice for a node's replicas of these groups, which have stopped for the same cause.
    pub(super) fn stopped_advice(&self, node: NodeId, groups: &[u32]) -> String {
        let contradicted = self.contradicted_groups(node);
        if groups.iter().any(|group| contradicted.contains(group)) {
            return save_writes(node);
        }
        let about = self.about(node);
        if about.is_some_and(|about| !about.corruption.is_empty()) {
            return self.store_advice(node);
        }
        let is_corrupt = |group: &GroupId| {
            let replica = self.map.group(*group).and_then(|it| it.replica_on(node));
            let both = about.zip(replica);
            both.is_some_and(|(about, replica)| about.corrupt_replicas.contains(&replica.id.0))
        };
        let corrupt = groups.iter().copied().map(GroupId).filter(is_corrupt);
        match corrupt.map(|id| (self.repair(node, Some(id)), id)).max() {
            None if about.is_some_and(|about| about.low_space) => format!(
                "free disk space on node {node}; if the replicas do not restart then, check its log"
            ),
            None => format!(
                "check the log and the disk of node {node}; replace the node if its data is corrupt or incomplete"
            ),
            Some((Repair::Automatic, _)) => format!(
                "check the disk of node {node}; the cluster rebuilds the replicas automatically"
            ),
            Some((Repair::Manual(reason), group)) => format!(
                "check the disk, then run `caucus group rebuild {group} --node {node}`; the repair is not automatic, \
                 because {reason}"
            ),
            Some((Repair::Unsafe(reason), _)) => keep_data(node, &reason),
        }
    }

    /// A group lacks a voter until the rebuild is complete.
    pub(super) fn rebuilding(&self, node: NodeId) -> Option<HealthProblem> {
        let running = &self.rebuilds(node)?.running;
        (!running.is_empty()).then(|| HealthProblem {
            status: Status::Degraded,
            kind: Kind::ReplicaBehind,
            problem: format!(
                "node {node} is rebuilding replicas ({})",
                listed("group", running.iter().copied())
            ),
            advice: "wait until the rebuild is complete before you stop another node".to_owned(),
        })
    }

    /// One problem for each node with contradicted replicas.
    pub(super) fn lost_writes(&self) -> impl Iterator<Item = HealthProblem> {
        self.map.nodes().iter().filter_map(|node| {
            let (node, groups) = (node.id, self.contradicted_groups(node.id));
            let size = match self.about(node).map_or(0, |about| about.set_aside_bytes) {
                0 => String::new(),
                bytes => format!(", and keeps {} MiB", bytes.div_ceil(1 << 20)),
            };
            (!groups.is_empty()).then(|| HealthProblem {
                status: Status::Degraded,
                kind: Kind::WritesLost,
                problem: format!(
                    "node {node} has committed writes that the other replicas have lost ({}){size}",
                    listed("group", groups.iter().copied())
                ),
                advice: save_writes(node),
            })
        })
    }

    /// One problem for each group for which the node of a replica reports a mismatch.
    pub(super) fn mismatches(&self) -> impl Iterator<Item = HealthProblem> {
        self.groups().filter_map(|group| {
let (id, check) = (group.id, self.mismatch(group)?);
            Some(HealthProblem {
                status: Status::Degraded,
                kind: Kind::ReplicasDiffer,
                problem: format!("the replicas of group {id} differ: {}", check.detail),
                advice: format!(
                    "start all of its replicas and run `caucus group verify {id}`; find out which replicas are \
                     correct, and rebuild the others with `caucus group rebuild`, or restore a backup"
                ),
            })
        })
    }

    /// The advice for a silent node.
    pub(super) fn silence_advice(&self, node: NodeId, address: &str) -> String {
        let nodes = self.map.nodes().iter().rev();
        let mut others = nodes.filter(|other| other.id != node && other.peer_address == address);
        let successor = others.find(|other| self.about(other.id).is_some());
        let first = self.space_before_start(node);
        let first = first.map_or_else(String::new, |step| step + "; then ");
        match successor.map(|other| other.id) {
            Some(other) if self.map.pending().heirs.get(&node) == Some(&other) => format!(
                "node {other} has its address and is replacing it; wait, and keep the other nodes running"
            ),
            Some(other) => {
                format!(
                    "node {other} has its address now: `caucus node replace {node} --with {other}`"
                )
            }
            // The placement leader would still refuse the removal.
            None if !self.suspects.contains(&node.0) => format!(
                "{first}start it, or check its log and its network; if its disk is lost, run `caucus rejoin --data-dir DIR` \
                 on its machine first"
            ),
            None => format!(
                "{first}start it, or check its log and its network; if its disk is lost, run `caucus rejoin --data-dir DIR` \
                 on its machine first; if the machine is lost, add a node and run `caucus node remove {node} --dead`"
            ),
        }
    }
}

/// The advice for a node with writes that the other replicas have lost.
fn save_writes(node: NodeId) -> String {
    format!(
        "block the clients, keep the data directory of node {node}, and save its writes with `caucus recover`; the \
         disaster recovery runbook \"Lost writes\" has the steps"
    )
}

fn keep_data(node: NodeId, reason: &str) -> String {
    format!(
        "keep the data directory of node {node}, and repair the other nodes first: without this node, {reason}"
    )
}
