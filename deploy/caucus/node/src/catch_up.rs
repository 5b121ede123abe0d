//! The last phase of a node's startup: waiting until every local voter has caught up with its leader.

use std::collections::BTreeMap;
use std::time::Duration;

use caucus_raft::Host;
use caucus_ring::{ClusterMap, Group, NodeId};

use crate::Serving;
use crate::context::NodeContext;

/// The initial interval between checks. It is short because most startups are, and it grows up to the maximum.
const CHECK_INTERVAL_MIN: Duration = Duration::from_millis(20);
const CHECK_INTERVAL_MAX: Duration = Duration::from_millis(250);

/// Completes when the node has registered and caught up; never, if one of its voters cannot run.
pub(crate) async fn wait(node: NodeId, context: &NodeContext, serving: &Serving) {
    context.registration.registered().await;
    let mut catch_up = CatchUp {
        node,
        host: &context.host,
        targets: BTreeMap::new(),
    };
    let mut interval = CHECK_INTERVAL_MIN;
    loop {
        let map = serving.maps.borrow().clone();
        if map.is_some_and(|map| catch_up.is_done(&map)) {
            return;
        }
        tokio::time::sleep(interval).await;
        interval = (interval + Duration::from_millis(1)).min(CHECK_INTERVAL_MAX);
    }
}

/// Tracks the replicas of a starting node.
struct CatchUp<'a> {
    node: NodeId,
    host: &'a Host,
    /// The first commit index that each replica has received. A busy leader's latest one is always ahead.
    targets: BTreeMap<u64, u64>,
}

impl CatchUp<'_> {
    fn is_done(&mut self, map: &ClusterMap) -> bool {
        let Some(this) = map.node(self.node).filter(|_| map.has_owners()) else {
            return false;
        };
        let groups = || map.groups().iter().chain([map.placement()]);
        // A node that took over the address of a lost node is its successor: the groups lack a voter until the lost
        // node is replaced. An empty node counts as the successor even before the placement leader has recorded the
        // replacement.
        let is_empty = groups().all(|group| group.replica_on(this.id).is_none());
        let is_predecessor = |id: NodeId| {
            let node = map.node(id).filter(|n| n.peer_address == this.peer_address);
            let is_replaced = map.pending().heirs.get(&id) == Some(&this.id);
            node.is_some_and(|n| is_replaced || (is_empty && id < this.id && n.roles == this.roles))
        };
        let mut is_done = true;
        for group in groups() {
            is_done &= !group.replicas.iter().any(|r| is_predecessor(r.node));
            is_done &= !map.is_in_use(group.id) || self.has_caught_up(group);
        }
        is_done
    }

    fn has_caught_up(&mut self, group: &Group) -> bool {
        let Some(voter) = group.replica_on(self.node).filter(|r| r.role.votes()) else {
            return true;
        };
        let Some(replica) = self.host.group(group.id.0, voter.id.0) else {
            return false;
        };
        let contact = self.host.contact(&replica);
        let Some(commit) = contact.leader_commit.filter(|_| contact.has_leader) else {
            return false;
        };
        let target = *self.targets.entry(voter.id.0).or_insert(commit);
        replica.progress().applied >= target
    }
}
