//! The rules that hold at every moment: no change costs a group its quorum, or places a replica on an unfit node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use caucus_ring::{ClusterMap, GroupId, NodeId};

use super::machines::{SimMachine, all_groups, has_live_majority, host_of};
use crate::wire::HostId;
use crate::world::SimWorld;

/// The time within which a placement leader must know of a fault, in ms.
pub(super) const DETECTION_BOUND: u64 = 4_000;
/// The maximum age of the responses on which a change of the voters relies, in ms. No leader can foresee a later crash.
const CONFIRMATION_AGE_MAX: u64 = 500;

#[derive(Default)]
pub(super) struct MembershipMonitor {
    /// The node of every replica that a map has listed, by group and replica.
    replicas: BTreeMap<(u32, u64), NodeId>,
    /// The sets of voters whose majority each group has needed so far.
    voter_sets: BTreeMap<u32, BTreeSet<BTreeSet<u64>>>,
    /// The start of the time in which the current placement leader could see a machine's fault.
    visible_since: BTreeMap<HostId, u64>,
    placement_term: Option<u64>,
    /// The time at which the placement leader's log reached each index that the leader has not applied yet.
    proposed_at: BTreeMap<u64, u64>,
}

impl MembershipMonitor {
    /// Whether the placement leader has had the time to detect a machine's current fault.
    pub(super) fn is_detected(&self, host: HostId, now: u64) -> bool {
        let since = self.visible_since.get(&host);
        since.is_some_and(|since| now >= since + DETECTION_BOUND)
    }

    /// Restarts the detection time of a machine whose faults have changed.
    pub(super) fn forget(&mut self, host: HostId) {
        self.visible_since.remove(&host);
    }

    pub(super) fn check(
        &mut self,
        world: &SimWorld,
        machines: &[SimMachine],
        map: &ClusterMap,
    ) -> Result<(), String> {
        let mut leaders: Vec<(caucus_raft::Group, Option<Arc<ClusterMap>>)> = Vec::new();
        for alive in world.hosts.iter().filter_map(|host| host.alive()) {
            let led = alive
                .replicas
                .groups()
                .into_iter()
                .filter(|it| it.leadership().here);
            leaders.extend(led.map(|it| (it, alive.router.map())));
        }
        let placement = leaders
            .iter()
            .filter(|it| it.0.id() == GroupId::PLACEMENT.0);
        let placement = placement.max_by_key(|it| it.0.leadership().term);
        let term = placement.map(|it| it.0.leadership().term);
        let term = term.filter(|_| has_live_majority(machines, map, map.placement()));
        if term.is_none() || term != self.placement_term {
            self.visible_since.clear();
            self.proposed_at.clear();
        }
        self.placement_term = term;
        for (host, machine) in machines.iter().enumerate() {
            if machine.down_since.is_some()
                || (machine.is_full && world.hosts[host].alive().is_some())
            {
                self.visible_since.entry(host).or_insert(world.now);
            }
        }
        // The proposal dates a decision, because a voter's full disk can delay the commit by seconds.
        let decided_at = self.proposed_at.values().next().copied();
        self.check_new_replicas(machines, map, decided_at.unwrap_or(world.now))?;
        if let Some(log) = placement.map(|it| it.0.progress()) {
            self.proposed_at.entry(log.last).or_insert(world.now);
            self.proposed_at.retain(|index, _| *index > log.applied);
        }
        for (leader, own_map) in leaders {
            if let Some(voters) = newest_voters(&leader, own_map.as_deref()) {
                self.check_voters(machines, leader.id(), voters, world.now)?;
            }
        }
        Ok(())
    }

    fn check_new_replicas(
        &mut self,
        machines: &[SimMachine],
        map: &ClusterMap,
        decided_at: u64,
    ) -> Result<(), String> {
        for group in all_groups(map) {
            for replica in &group.replicas {
                let (id, node) = (group.id, replica.node);
                if self.replicas.insert((id.0, replica.id.0), node).is_none()
                    && let Some(host) = host_of(machines, node)
                    && self.is_detected(host, decided_at)
                    && (machines[host].down_since.is_some() || machines[host].is_out_of_space)
                {
                    let fault = machines[host].down_since.map_or("full", |_| "down");
                    return Err(format!(
                        "placement: group {id} has a new replica on node {node}, which is known to be {fault}"
                    ));
                }
            }
        }
        Ok(())
    }

    fn check_voters(
        &mut self,
        machines: &[SimMachine],
        group: u32,
        voters: BTreeSet<u64>,
        now: u64,
    ) -> Result<(), String> {
        if !self
            .voter_sets
            .entry(group)
            .or_default()
            .insert(voters.clone())
        {
            return Ok(());
        }
        let nodes = voters
            .iter()
            .filter_map(|id| self.replicas.get(&(group, *id)));
        let down = Vec::from_iter(nodes.filter(|node| {
            let since = host_of(machines, **node).and_then(|host| machines[host].down_since);
            since.is_some_and(|since| now > since + CONFIRMATION_AGE_MAX)
        }));
        match 2 * down.len() < voters.len() {
            true => Ok(()),
            false => Err(format!(
                "quorum: group {group} has changed its voters to the replicas {voters:?}, although {down:?} were down"
            )),
        }
    }
}

/// Returns a leader's voters. In joint consensus, only its map tells the new voters from the old ones.
fn newest_voters(leader: &caucus_raft::Group, map: Option<&ClusterMap>) -> Option<BTreeSet<u64>> {
    let (members, id) = (leader.members()?, GroupId(leader.id()));
    if !members.is_joint {
        return Some(members.voters);
    }
    let map = map?;
    Some(map.pending().replicas.get(&id)?.voters(map.group(id)?))
}
