//! Groups whose replicas differ, and that no check has repaired.

use super::view::View;
use super::{HealthProblem, Kind, Status};

impl View<'_> {
    /// One problem for each group for which the node of a replica reports a mismatch.
    pub(super) fn mismatches(&self) -> impl Iterator<Item = HealthProblem> {
        self.groups().filter_map(|group| {
            let reports = group.replicas.iter().filter_map(|it| self.about(it.node));
            let found = reports.flat_map(|about| &about.mismatches);
            let found = found.filter(|check| check.group == group.id.0);
            let (id, check) = (group.id, found.max_by_key(|check| check.index)?);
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
}
