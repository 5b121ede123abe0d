//! Decisions on corrupt data, which the health model derives from the reports. The model is evaluated only while a node
//! reports corruption.

use std::collections::BTreeSet;
use std::time::Duration;

use caucus_api::health::{Repair, View};
use caucus_api::placement::{NodeStatus, Rebuilds, Report};
use caucus_ring::{GroupId, NodeId, ReplicaId};

use super::Reports;
use crate::catalog::Catalog;
use crate::liveness::NodeLiveness;

/// Returns the groups for which the node of a replica has last reported a mismatch.
pub(super) fn disputed_groups<'a>(
    catalog: &Catalog,
    about: impl Fn(NodeId) -> Option<&'a NodeStatus>,
) -> BTreeSet<GroupId> {
    let placement = catalog.placement();
    let disputed = catalog.groups().chain(&placement).filter(|group| {
        let reports = group.replicas.iter().filter_map(|it| about(it.node));
        let mut checks = reports.flat_map(|it| &it.mismatches);
        checks.any(|check| check.group == group.id.0)
    });
    disputed.map(|group| group.id).collect()
}

impl Reports {
    pub(super) fn rebuilds(&self, catalog: &Catalog, node: NodeId) -> Rebuilds {
        let numbers = |groups: Vec<GroupId>| groups.into_iter().map(|group| group.0).collect();
        Rebuilds {
            is_automatic: self.limits.auto_rebuild,
            running: numbers(catalog.running_rebuilds(node)),
            exhausted: numbers(catalog.exhausted_rebuilds(node)),
        }
    }

    pub(super) fn replicas_to_rebuild(
        &self,
        catalog: &Catalog,
        liveness: &NodeLiveness,
        now: Duration,
    ) -> Vec<(GroupId, ReplicaId)> {
        let known = self.about.lock().expect("the mutex is not poisoned");
        let is_corrupt = known.values().any(|it| !it.corrupt_replicas.is_empty());
        drop(known);
        let Some(map) = self.view.map().filter(|_| is_corrupt) else {
            return Vec::new();
        };
        View::new(&map, Some(&self.all(catalog, liveness, now))).replicas_to_rebuild()
    }

    /// Whether the sender of a report should set its corrupt store aside.
    pub(super) fn should_rejoin(
        &self,
        report: &Report,
        catalog: &Catalog,
        liveness: &NodeLiveness,
        now: Duration,
    ) -> bool {
        let node = NodeId(report.node);
        let is_due = |about: &NodeStatus| !about.corruption.is_empty() && !about.leaving;
        let is_due = report.about.as_ref().is_some_and(is_due) && catalog.node(node).is_some();
        self.view.map().filter(|_| is_due).is_some_and(|map| {
            let nodes = self.all(catalog, liveness, now);
            View::new(&map, Some(&nodes)).repair(node, None) == Repair::Automatic
        })
    }

    /// Returns a node's latest report of itself.
    pub(crate) fn about(&self, node: NodeId) -> Option<NodeStatus> {
        let known = self.about.lock().expect("the mutex is not poisoned");
        known.get(&node).cloned()
    }

    /// Returns the reasons not to discard a node's replica of a group, as seen by the leader of `term`.
    pub(crate) fn reasons_not_to_rebuild(
        &self,
        term: u64,
        group: GroupId,
        node: NodeId,
    ) -> Vec<String> {
        let (catalog, now) = (self.view.catalog(), (self.clock)());
        let mut current = self.lock();
        let nodes = self.all(&catalog, self.of(&mut current, term, now).0, now);
        match self.view.map() {
            Some(map) => View::new(&map, Some(&nodes)).reasons_not_to_rebuild(node, Some(group)),
            None => vec!["the cluster is not initialized".to_owned()],
        }
    }
}
