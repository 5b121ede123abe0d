//! Groups whose leader lacks writes that a replica has committed.

use super::view::View;
use super::{HealthProblem, Kind, Status, listed};

impl View<'_> {
    /// One problem for each node with contradicted replicas.
    pub(super) fn lost_writes(&self) -> impl Iterator<Item = HealthProblem> {
        self.map.nodes().iter().filter_map(|node| {
            let (node, groups) = (node.id, self.contradicted_groups(node.id));
            (!groups.is_empty()).then(|| HealthProblem {
                status: Status::Degraded,
                kind: Kind::WritesLost,
                problem: format!(
                    "node {node} has committed writes that the other replicas have lost ({})",
                    listed("group", groups.iter().copied())
                ),
                advice: super::repair::save_writes(node),
            })
        })
    }
}
