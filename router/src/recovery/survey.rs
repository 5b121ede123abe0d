//! The state of all reachable nodes, which is the only input of a recovery plan.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caucus_api::recovery::{
    DataSurvey, ForkKind, Lineage, NodeSurvey, RecoveryRequest, RecoveryStep, ReplicaSurvey,
};
use caucus_planted as planted;
use caucus_ring::{ClusterMap, GroupId};

use super::RecoveryError;

/// The responses of the nodes at about one point in time.
#[derive(Debug, Clone)]
pub(super) struct ClusterSurvey {
    /// The newest map of any node.
    pub(super) map: Arc<ClusterMap>,
    /// The nodes that have responded.
    pub(super) nodes: BTreeMap<u32, NodeSurvey>,
}

impl ClusterSurvey {
    /// Returns the running replicas of a group.
    pub(super) fn replicas(&self, group: GroupId) -> impl Iterator<Item = &ReplicaSurvey> {
        let all = self.nodes.values().flat_map(|node| &node.replicas);
        all.filter(move |replica| replica.member.group == group.0)
    }

    /// Returns the replica with the most recent log, by Raft's order. It has every entry that another survivor knows to
    /// be committed.
    pub(super) fn best(&self, group: GroupId) -> Option<&ReplicaSurvey> {
        let replicas = self.replicas(group);
        replicas.max_by_key(|it| (it.last_term, it.last_index, it.applied))
    }

    /// Returns the replica that leads a responsive quorum.
    pub(super) fn leader(&self, group: GroupId) -> Option<&ReplicaSurvey> {
        let leaders = self
            .replicas(group)
            .filter(|it| it.leader == it.member.node);
        leaders.max_by_key(|it| it.term)
    }

    /// Returns the state of a data group: that of its leader, or else of its best replica.
    pub(super) fn data(&self, group: GroupId) -> Option<&DataSurvey> {
        self.leader(group).or(self.best(group))?.data.as_ref()
    }

    /// Returns the address at which a node has responded.
    pub(super) fn address(&self, node: u32) -> Option<&String> {
        self.nodes.get(&node)?.addresses.get(&node)
    }

    /// Returns the nodes that have responded, with their addresses.
    pub(super) fn addresses(&self) -> Vec<(u32, String)> {
        let nodes = self.nodes.keys();
        nodes
            .filter_map(|node| Some((*node, self.address(*node)?.clone())))
            .collect()
    }

    /// Returns the nodes that have not responded, but have an announced or mapped address that `earlier` lacks.
    pub(super) fn announced_since(&self, earlier: &ClusterSurvey) -> BTreeSet<u32> {
        let (now, before) = (self.candidates(), earlier.candidates());
        let nodes = now.difference(&before).map(|(node, _)| *node);
        nodes.filter(|it| !self.nodes.contains_key(it)).collect()
    }

    fn candidates(&self) -> BTreeSet<(u32, String)> {
        let announced = self.nodes.values().flat_map(|it| it.addresses.clone());
        let listed = self.map.nodes().iter();
        let mapped = listed.map(|it| (it.id.0, it.peer_address.clone()));
        announced.chain(mapped).collect()
    }

    /// Returns the highest generation that a node has prepared.
    pub(super) fn generation(&self) -> Option<Lineage> {
        let known = self.nodes.values().filter_map(|it| it.lineage.clone());
        known.max_by_key(Lineage::rank)
    }

    /// Advances the survey to the next generation, to which all later steps and surveys of the recovery must belong.
    pub(super) fn start_generation(&mut self) {
        let next = self.next_generation();
        for node in self.nodes.values_mut() {
            node.lineage.clone_from(&next);
        }
    }

    /// Returns the request for a step that is based on this survey.
    pub(super) fn request(&self, node: u32, step: RecoveryStep) -> RecoveryRequest {
        RecoveryRequest {
            node,
            step: Some(step),
            lineage: self.generation(),
        }
    }

    /// Fails if another recovery has started since an `earlier` survey, or if a node beyond the `lost` ones is silent.
    pub(super) fn check_continues(
        &self,
        earlier: &ClusterSurvey,
        lost: &BTreeSet<u32>,
    ) -> Result<(), RecoveryError> {
        let why = match self.lost_nodes().difference(lost).next() {
            Some(node) => format!("node {node} does not respond"),
            None if self.generation() == earlier.generation() => return Ok(()),
            None => "another recovery has started".to_owned(),
        };
        Err(RecoveryError::Interrupted(why))
    }

    /// Returns the generation that a recovery starts. It continues the highest prepared one, which an interrupted recovery
    /// may have started on a node that is now lost.
    pub(super) fn next_generation(&self) -> Option<Lineage> {
        if planted::is(planted::FENCE_BY_LIST) {
            return None;
        }
        let parent = self.generation().unwrap_or_default();
        let states = self.map.groups().iter().filter_map(|it| self.data(it.id));
        let revision = states.map(|it| it.resolved).min().unwrap_or(0);
        let id = self.nodes.values().next()?.nonce;
        Some(parent.forked(id, ForkKind::Recovery, revision))
    }

    /// Returns the nodes that have not responded, among those that the map, a current membership or an announcement names.
    pub(super) fn lost_nodes(&self) -> BTreeSet<u32> {
        let groups = self.map.groups().iter().chain([self.map.placement()]);
        let sets = groups.filter_map(|group| self.best(group.id));
        let voters = sets.flat_map(|it| &it.voters).flat_map(|set| &set.members);
        let listed = self.map.nodes().iter().map(|node| node.id.0);
        let all = listed.chain(voters.map(|voter| voter.node));
        let all = all.chain(
            self.nodes
                .values()
                .flat_map(|it| it.addresses.keys().copied()),
        );
        all.filter(|node| !self.nodes.contains_key(node)).collect()
    }
}
