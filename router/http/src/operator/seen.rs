//! The cluster at a moment: its map, and the reports of its nodes.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use caucus_access::Frontend;
use caucus_api::health::{Liveness, View};
use caucus_api::placement::{About, NodeSeen, ReplicaAbout, Reported};
use caucus_ring::{ClusterMap, Group, GroupId, Node, NodeId, Replica};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::ring::{Shares, shares};
use crate::problem::{Code, Problem};

/// The time that the response waits for the placement leader's reports. It outlasts an ordinary election.
pub(super) const REPORT_TIMEOUT: Duration = Duration::from_millis(1500);

/// See the module.
pub(super) struct Seen {
    pub(super) map: Arc<ClusterMap>,
    /// `None`: no leader of the placement group answers.
    pub(super) reported: Option<Reported>,
    /// The leader of each group when this router asked it last, which may be long ago.
    asked: HashMap<GroupId, NodeId>,
    /// These groups have no leader, whichever replica was the last one.
    without_quorum: HashSet<GroupId>,
}

impl Seen {
    pub(super) async fn look(router: &Frontend) -> Result<Seen, Problem> {
        let map = router.map().ok_or_else(no_map)?;
        let groups = map.groups().iter().map(|group| group.id);
        let asked = groups.filter_map(|id| Some((id, router.leader(id)?)));
        let mut asked: HashMap<GroupId, NodeId> = asked.collect();
        if let Ok(leader @ 1..) = u32::try_from(router.placement_facts().leader) {
            asked.insert(GroupId::PLACEMENT, NodeId(leader));
        }
        let deadline = Instant::now() + REPORT_TIMEOUT;
        let mut seen = Seen {
            asked,
            reported: router.placement_report(deadline).await,
            map,
            without_quorum: HashSet::from([GroupId::PLACEMENT]),
        };
        if seen.reported.is_some() {
            let view = seen.view();
            let groups = seen.map.groups().iter().chain([seen.map.placement()]);
            let lost = groups.filter(|group| !view.has_quorum(group));
            seen.without_quorum = lost.map(|group| group.id).collect();
        }
        Ok(seen)
    }

    /// The input of the health model.
    pub(super) fn view(&self) -> View<'_> {
        let reports = self.reported.as_ref().map(|reported| &*reported.nodes);
        View::new(&self.map, reports)
    }

    /// The placement leader's knowledge of a node; nothing of one whose release doesn't tell.
    pub(super) fn heard(&self, node: NodeId) -> Option<&NodeSeen> {
        let nodes = &self.reported.as_ref()?.nodes;
        nodes.iter().find(|seen| seen.node == node.0)
    }

    fn about(&self, node: NodeId) -> Option<&About> {
        self.heard(node)?.about.as_ref()
    }

    /// A replica as its own node told it.
    pub(super) fn told(&self, group: GroupId, replica: &Replica) -> Option<&ReplicaAbout> {
        let replicas = &self.about(replica.node)?.replicas;
        replicas
            .iter()
            .find(|told| (told.group, told.replica) == (group.0, replica.id.0))
    }

    /// As the leader itself reported, if it did.
    pub(super) fn leader(&self, group: &Group) -> Option<NodeId> {
        if self.without_quorum.contains(&group.id) {
            return None;
        }
        let reports = self.reported.as_ref().map_or(&[][..], |told| &told.leads);
        let leads = reports.iter().find(|leads| leads.group == group.id.0);
        let replica = leads.and_then(|leads| {
            let mut replicas = group.replicas.iter();
            replicas.find(|replica| replica.id.0 == leads.replica)
        });
        match replica {
            Some(replica) => Some(replica.node),
            None => self.asked.get(&group.id).copied(),
        }
    }

    /// Entries of the leader's log that a replica lacks: as of reports that are up to a second apart, so a busy group's are
    /// never quite even.
    pub(super) fn behind(&self, group: &Group, replica: &Replica) -> Option<u64> {
        let leader = group.replica_on(self.leader(group)?)?;
        let last = self.told(group.id, leader)?.last;
        Some(last.saturating_sub(self.told(group.id, replica)?.last))
    }

    pub(super) fn nodes(&self) -> Vec<Value> {
        let nodes = self.map.nodes().iter();
        nodes.map(|node| self.describe(node)).collect()
    }

    /// One node with its replicas.
    pub(super) fn node(&self, number: u32) -> Option<Value> {
        let node = self.map.node(NodeId(number))?;
        let mut described = self.describe(node);
        let groups = self.map.groups().iter().filter_map(|group| {
            let replica = group.replica_on(node.id)?;
            let told = self.told(group.id, replica);
            Some(json!({
                "group": group.id.0,
                "replica": replica.id.0,
                "leads": self.leader(group) == Some(node.id),
                "behind": self.behind(group, replica),
                "stopped": stopped(told),
            }))
        });
        described["groups"] = groups.collect();
        Some(described)
    }

    fn describe(&self, node: &Node) -> Value {
        let (heard, about) = (self.heard(node.id), self.about(node.id));
        let groups = self.map.groups();
        let leads = groups
            .iter()
            .filter(|group| self.leader(group) == Some(node.id));
        let replicas = groups
            .iter()
            .filter(|group| group.replica_on(node.id).is_some());
        let is_suspect = self.is_suspect(node.id);
        json!({
            "node": node.id.0,
            "state": match is_suspect {
                None => "unknown",
                Some(true) => "suspect",
                Some(false) if heard.map(Liveness::of) == Some(Liveness::Silent) => "silent",
                Some(false) if self.map.under_way().draining.contains(&node.id) => "draining",
                Some(false) if about.is_some_and(|about| about.leaving) => "leaving",
                Some(false) => "up",
            },
            "suspect": is_suspect,
            "silent_ms": heard.map(|heard| heard.silent_ms),
            "release": about.map(|about| &about.release),
            // The first release didn't tell it.
            "level": about.map(|about| about.level.max(1)),
            "peer_address": node.peer_address,
            "client_address": node.client_address,
            "zone": node.zone,
            "roles": node.roles,
            "replicas": replicas.count(),
            "leads": leads.count(),
            "in_placement": self.map.placement().replica_on(node.id).is_some(),
            "disk_bytes": about.map(|about| about.disk_bytes),
            "free_bytes": about.map(|about| about.free_bytes),
        })
    }

    /// Whether a node has been silent for long, if anybody can say.
    pub(super) fn is_suspect(&self, node: NodeId) -> Option<bool> {
        let reported = self.reported.as_ref()?;
        Some(reported.suspects.contains(&node.0))
    }

    pub(super) fn groups(&self) -> Vec<Value> {
        let shares = shares(&self.map);
        let groups = self.map.groups().iter();
        groups
            .map(|group| self.describe_group(group, &shares))
            .collect()
    }

    pub(super) fn group(&self, number: u32) -> Option<Value> {
        let group = self.map.group(GroupId(number))?;
        Some(self.describe_group(group, &shares(&self.map)))
    }

    fn describe_group(&self, group: &Group, shares: &Shares) -> Value {
        let (vnodes, arc) = shares.get(&group.id).copied().unwrap_or((0, 0.0));
        let under_way = self.map.under_way();
        let change = under_way.replicas.get(&group.id).map(|change| {
            json!({ "change": change.number, "joins": change.joins, "leaves": change.leaves })
        });
        json!({
            "group": group.id.0,
            "change": change,
            "state": group.state,
            "leader": self.leader(group).map(|node| node.0),
            "vnodes": vnodes,
            "arc_share": arc,
            "replicas": self.replicas(group),
        })
    }

    /// A group's replicas, with how far they are.
    pub(super) fn replicas(&self, group: &Group) -> Vec<Value> {
        let mut described = replicas(&self.map, group);
        for (value, replica) in described.iter_mut().zip(&group.replicas) {
            value["behind"] = json!(self.behind(group, replica));
            value["stopped"] = json!(stopped(self.told(group.id, replica)));
        }
        described
    }
}

/// The reason that a replica has stopped, if it has.
pub(super) fn stopped(told: Option<&ReplicaAbout>) -> Option<&str> {
    told.map(|told| &*told.stopped)
        .filter(|why| !why.is_empty())
}

/// A group's replicas, as the map has them.
pub(super) fn replicas(map: &ClusterMap, group: &Group) -> Vec<Value> {
    let replicas = group.replicas.iter();
    replicas
        .map(|replica| {
            let node = map.node(replica.node);
            json!({
                "replica": replica.id.0,
                "node": replica.node.0,
                "role": replica.role,
                "peer_address": node.map(|node| &node.peer_address),
                "client_address": node.map(|node| &node.client_address),
            })
        })
        .collect()
}

pub(crate) fn no_map() -> Problem {
    Problem::new(Code::Unavailable, "there is no cluster map yet")
}
