//! Requests that fail although the other rules find no cause.

use std::collections::{BTreeMap, BTreeSet};

use caucus_ring::Group;

use super::{Access, HealthProblem, Kind, Status, View, listed};
use crate::placement::NodeStatus;

/// The subject and the predicate of a problem, the access that the requests need, and the groups that a node reports.
type RequestKind = (
    &'static str,
    &'static str,
    Access,
    fn(&NodeStatus) -> &[u32],
);

const KINDS: [RequestKind; 3] = [
    ("reads of", "fail", Access::ReadOnly, |it| &it.failing_reads),
    ("writes to", "fail", Access::ReadWrite, |it| {
        &it.failing_writes
    }),
    ("watches of", "stall", Access::ReadWrite, |it| {
        &it.stalled_watches
    }),
];

impl View<'_> {
    /// One problem for each kind of request and set of affected nodes.
    pub(super) fn failing_requests(&self) -> Vec<HealthProblem> {
        let mut found = Vec::new();
        for (subject, predicate, needed, reported) in KINDS {
            let mut nodes_by_group: BTreeMap<u32, BTreeSet<u32>> = BTreeMap::new();
            for node in self.map.nodes() {
                for group in self.about(node.id).map_or(&[][..], reported) {
                    nodes_by_group.entry(*group).or_default().insert(node.id.0);
                }
            }
            let is_unexplained = |group: &Group| {
                self.access(group) >= needed && self.has_quorum(self.map.placement())
            };
            let mut groups_by_nodes: BTreeMap<BTreeSet<u32>, Vec<u32>> = BTreeMap::new();
            for group in self.groups() {
                if let Some(nodes) = nodes_by_group.remove(&group.id.0)
                    && is_unexplained(group)
                {
                    groups_by_nodes.entry(nodes).or_default().push(group.id.0);
                }
            }
            found.extend(groups_by_nodes.into_iter().map(|(nodes, groups)| {
                let (groups, nodes) = (listed("group", groups), listed("node", nodes));
                HealthProblem {
                    status: Status::Unavailable,
                    kind: Kind::RequestsFailing,
                    problem: format!("{subject} {groups} {predicate} on {nodes}"),
                    advice: format!(
                        "resolve the other problems first, because a transaction with an unavailable group holds up its \
                         keys; otherwise read the logs of {nodes} and of the leaders"
                    ),
                }
            }));
        }
        found
    }
}
