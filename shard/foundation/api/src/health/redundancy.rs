//! The redundancy of the groups: their voters, their spread over zones, and the failures that they survive.

use std::collections::BTreeMap;

use caucus_ring::{Group, GroupId, Node, Replica};

use super::view::{quorum, voters};
use super::{HealthProblem, Kind, Status, View, listed};

/// A weakness that affects neither requests nor the status.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct HealthWarning {
    /// The name of the cause in responses.
    pub kind: &'static str,
    /// A description for operators.
    pub problem: String,
    /// The remedy.
    pub advice: String,
}

/// The further failures that every group survives, whichever nodes or zones they strike.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Tolerance {
    /// The number of nodes.
    pub nodes: usize,
    /// The number of zones; `None` if no node has a zone.
    pub zones: Option<usize>,
}

/// Rates the move of a replica between two nodes: positive if it spreads the `members` better over the zones, and negative if
/// it spreads them worse. The planner and the warning use the same rule, so the planner can resolve each warning.
pub fn spread_gain(members: &[&Node], from: &Node, to: &Node) -> isize {
    let count = |node: &Node| members.iter().filter(|it| it.zone == node.zone).count() as isize;
    match from.zone == to.zone {
        true => 0,
        false => count(from) - count(to) - 1,
    }
}

impl<'a> View<'a> {
    /// The failures that the cluster tolerates now.
    pub fn tolerance(&self) -> Tolerance {
        let spares = self.groups().map(|group| self.spare(group));
        let (nodes, zones) = spares
            .reduce(|a, b| (a.0.min(b.0), a.1.min(b.1)))
            .unwrap_or_default();
        let has_zones = self.map.nodes().iter().any(|node| !node.zone.is_empty());
        Tolerance {
            nodes,
            zones: has_zones.then_some(zones),
        }
    }

    /// The numbers of nodes and of zones that a group can lose.
    fn spare(&self, group: &'a Group) -> (usize, usize) {
        let is_impaired = |voter: &Replica| {
            let about = self.about(voter.node);
            about.is_some_and(|it| it.leaving || it.low_space || it.stall_ms > 0)
        };
        let working = voters(group)
            .filter(|it| self.has_reports && self.may_follow(group, it) && !is_impaired(it));
        let mut by_zone: BTreeMap<&str, usize> = BTreeMap::new();
        for node in working.filter_map(|voter| self.map.node(voter.node)) {
            *by_zone.entry(&node.zone).or_default() += 1;
        }
        let mut counts = Vec::from_iter(by_zone.into_values());
        let spare = counts
            .iter()
            .sum::<usize>()
            .saturating_sub(quorum(voters(group).count()));
        counts.sort_unstable();
        let losses = counts.iter().rev().scan(0, |lost, count| {
            *lost += count;
            Some(*lost)
        });
        (spare, losses.take_while(|lost| *lost <= spare).count())
    }

    /// All warnings.
    pub fn warnings(&self) -> Vec<HealthWarning> {
        let crowded = self.groups().filter(|group| self.could_spread(group));
        let crowded = Vec::from_iter(crowded.map(|group| group.id.0));
        let spread = (!crowded.is_empty()).then(|| HealthWarning {
            kind: "zone_spread",
            problem: format!(
                "the replicas of {} share a zone, although another zone has room",
                listed("group", crowded)
            ),
            advice: "automatic rebalancing spreads them while all their nodes are up; without it, run `caucus group \
                     move-replica`"
                .to_owned(),
        });
        spread
            .into_iter()
            .chain(self.paused_work())
            .chain(self.follower.warning())
            .chain(self.set_aside_data())
            .chain(self.idempotency_rate())
            .chain(self.lasting_watch_lag())
            .chain(self.overload())
            .collect()
    }

    fn could_spread(&self, group: &Group) -> bool {
        let members = Vec::from_iter(voters(group).filter_map(|it| self.map.node(it.node)));
        let is_free = |node: &&Node| {
            let has_role = match group.id {
                GroupId::PLACEMENT => node.roles.placement,
                _ => node.roles.shard,
            };
            let is_member = members.iter().any(|member| member.id == node.id);
            has_role && !is_member && !self.map.pending().draining.contains(&node.id)
        };
        let mut targets = self.map.nodes().iter().filter(is_free);
        targets.any(|to| {
            members
                .iter()
                .any(|from| spread_gain(&members, from, to) > 0)
        })
    }

    pub(super) fn missing_replicas(&self) -> Option<HealthProblem> {
        let factor = self.map.pending().replication?;
        let is_short =
            |it: &&Group| it.id != GroupId::PLACEMENT && voters(it).count() < factor as usize;
        let short = Vec::from_iter(self.groups().filter(is_short).map(|group| group.id.0));
        (!short.is_empty()).then(|| HealthProblem {
            status: Status::Degraded,
            kind: Kind::ReplicasMissing,
            problem: format!(
                "replicas of {} are missing: the replication factor is {factor}",
                listed("group", short)
            ),
            advice: format!(
                "the cluster adds them if it has {factor} nodes with the shard role; otherwise add nodes, or lower the \
                 factor with `caucus cluster replication`"
            ),
        })
    }
}
