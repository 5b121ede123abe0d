//! The return of a zone. Its first node would otherwise receive a replica of every group, and pass most of them on later.

use std::collections::BTreeMap;

use caucus_ring::{GroupId, NodeId};

use super::{Action, Health, Policy, Proposal, WaitReason};
use crate::catalog::{Catalog, Command};
use crate::planner;

/// Returns the shard nodes of each named zone, in ascending order and without the draining ones.
fn zones(catalog: &Catalog) -> Vec<Vec<NodeId>> {
    let draining = catalog.pending().draining;
    let mut zones = BTreeMap::<&str, Vec<NodeId>>::new();
    for node in catalog.nodes().map(|record| &record.node) {
        if node.roles.shard && !node.zone.is_empty() && !draining.contains(&node.id) {
            zones.entry(&node.zone).or_default().push(node.id);
        }
    }
    zones.into_values().collect()
}

impl Health {
    /// Whether some nodes of a zone are down, but not all. A brief silence of the others does not end that state.
    fn is_partly_down(&self, zone: &[NodeId]) -> bool {
        zone.iter().any(|node| self.usable.contains(node))
            && zone.iter().any(|node| !self.is_live(*node))
    }

    /// Returns the first node of each zone that is partly down. That node identifies the zone's timer.
    pub(super) fn partly_down_zones(&self, catalog: &Catalog) -> Vec<NodeId> {
        let all = zones(catalog).into_iter();
        let down = all.filter(|zone| self.is_partly_down(zone));
        down.map(|zone| zone[0]).collect()
    }

    /// Holds back an automatic move to a node that has its final share of the replicas, while its zone is partly down.
    pub(super) fn zone_hold(&self, catalog: &Catalog, proposal: &Proposal) -> Option<WaitReason> {
        let (Policy::Replicas, Action::Command(Command::ChangeReplicas(change))) =
            (proposal.policy, &proposal.action)
        else {
            return None;
        };
        let to = change.to.filter(|_| change.group != GroupId::PLACEMENT)?;
        let share = *self.final_shares(catalog).get(&to)?;
        let counts = planner::replica_counts(catalog, &catalog.pending());
        (counts.get(&to).copied().unwrap_or(0) >= share).then_some(WaitReason::ZonePartlyDown(to))
    }

    /// Returns the final number of replicas of each node whose zone is partly down, and still has time to return in full.
    pub(super) fn final_shares(&self, catalog: &Catalog) -> BTreeMap<NodeId, usize> {
        let (all, mut shares) = (zones(catalog), BTreeMap::new());
        for zone in &all {
            if self.is_partly_down(zone) && self.timers.awaits_zone(zone[0]) {
                let counts = planner::replica_counts(catalog, &catalog.pending());
                let share = counts
                    .values()
                    .sum::<usize>()
                    .div_ceil(all.len() * zone.len());
                shares.extend(zone.iter().map(|node| (*node, share)));
            }
        }
        shares
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use caucus_ring::Roles;

    use super::*;
    use crate::planner::PlannerLimits;
    use crate::scheduler::forecast::settled;
    use crate::scheduler::tests::next_of;
    use crate::scheduler::{repair, schedule};

    const ZONE: [NodeId; 4] = [NodeId(3), NodeId(6), NodeId(9), NodeId(12)];

    /// Returns twelve nodes in three zones. [`ZONE`] is down, and the twelve groups are in the other zones.
    fn after_outage() -> (Catalog, Health) {
        let nodes = ["a", "b", "c"].map(|zone| (Roles::ALL, zone)).repeat(4);
        let mut catalog = planner::tests::catalog(64, 12, &nodes);
        let mut health = Health {
            usable: planner::tests::all(&catalog),
            ..Health::default()
        };
        health.usable.retain(|node| !ZONE.contains(node));
        let groups = planner::initial(&catalog, &health.usable).unwrap();
        catalog
            .apply(Command::CreateGroups(groups))
            .response
            .unwrap();
        (settled(&catalog), health)
    }

    /// Completes the replica moves that are admitted at a time, and returns the replica counts of [`ZONE`].
    fn counts_at(seconds: u64, catalog: &mut Catalog, health: &mut Health) -> [usize; 4] {
        health.timers.now = Duration::from_secs(seconds);
        let (before, limits) = (health.clone(), PlannerLimits::default());
        health.timers.record(catalog, &before, &[]);
        while let Some(command) = next_of(&[Policy::Replicas], catalog, health, limits) {
            catalog.apply(command).response.unwrap();
            *catalog = settled(catalog);
        }
        ZONE.map(|node| {
            catalog
                .groups()
                .filter_map(|it| it.replica_on(node))
                .count()
        })
    }

    #[test]
    fn the_nodes_of_a_returning_zone_receive_only_their_final_share() {
        let (mut catalog, mut health) = after_outage();
        health.usable.insert(ZONE[0]);
        assert_eq!(counts_at(0, &mut catalog, &mut health), [3, 0, 0, 0]);
        let decisions = schedule(&catalog, &health, PlannerLimits::default());
        let wait_reason = Some(WaitReason::ZonePartlyDown(ZONE[0]));
        assert!(
            decisions.iter().any(|it| it.wait_reason == wait_reason),
            "{decisions:?}"
        );
        health.usable.insert(ZONE[1]);
        assert_eq!(counts_at(10, &mut catalog, &mut health), [3, 3, 0, 0]);
        health.usable.extend(ZONE);
        assert_eq!(counts_at(20, &mut catalog, &mut health), [3; 4]);
    }

    #[test]
    fn repairs_give_the_only_running_node_of_a_zone_at_most_twice_its_final_share() {
        let (mut catalog, mut health) = after_outage();
        health.usable.extend(ZONE);
        assert_eq!(counts_at(0, &mut catalog, &mut health), [3; 4]);
        health.dead.extend(&ZONE[1..]);
        health.usable = &health.usable - &health.dead;
        counts_at(10, &mut catalog, &mut health);
        while let Some(command) = repair(&catalog, &health, PlannerLimits::default()) {
            catalog.apply(command).response.unwrap();
            catalog = settled(&catalog);
        }
        assert_eq!(counts_at(20, &mut catalog, &mut health), [6, 0, 0, 0]);
    }

    #[test]
    fn the_limit_ends_ten_minutes_after_the_first_node_has_returned() {
        let (mut catalog, mut health) = after_outage();
        assert_eq!(counts_at(0, &mut catalog, &mut health), [0; 4]);
        health.usable.insert(ZONE[0]);
        let counts = [1000, 1599, 1600].map(|at| counts_at(at, &mut catalog, &mut health)[0]);
        assert_eq!(counts, [3, 3, 12]);
    }
}
