//! Tests of the return to all zones, and of changes of the replication factor.

use std::collections::BTreeSet;

use caucus_ring::{Group, GroupId, NodeId, Roles};

use super::tests::{all, catalog};
use super::{PlannerLimits, even, initial};
use crate::catalog::{Catalog, ChangeId, ChangeReplicas, Command, NodeChange, Refusal};
use crate::scheduler::{Health, repair, shrink};

fn apply(catalog: &mut Catalog, command: Command) {
    catalog.apply(command).response.unwrap();
    for (group, change) in catalog.pending().replicas {
        let number = change.number;
        catalog
            .apply(Command::EndReplicas(ChangeId { group, number }))
            .response
            .unwrap();
    }
}

/// Completes all membership changes that the planner makes while the `dead` nodes are gone.
fn converge(catalog: &mut Catalog, dead: &[u32]) {
    let dead = BTreeSet::from_iter(dead.iter().copied().map(NodeId));
    let (live, limits) = (&all(catalog) - &dead, PlannerLimits::default());
    let health = Health {
        usable: live.clone(),
        reporting: live.clone(),
        dead,
        ..Health::default()
    };
    for _ in 0..100 {
        let next = repair(catalog, &health, limits).or_else(|| {
            shrink(catalog, &health)
                .or_else(|| even(catalog, &live, &health.disputed, &|_| true))
                .map(Command::ChangeReplicas)
        });
        let Some(command) = next else { return };
        apply(catalog, command);
    }
    panic!("the planner does not converge");
}

/// Returns five nodes in the zones a, b, c, a and b, with three data groups.
fn five_nodes() -> Catalog {
    let mut catalog = catalog(
        64,
        3,
        &["a", "b", "c", "a", "b"].map(|zone| (Roles::ALL, zone)),
    );
    let plan = initial(&catalog, &all(&catalog)).unwrap();
    apply(&mut catalog, Command::CreateGroups(plan));
    (1..=3).for_each(|group| apply(&mut catalog, Command::ActivateGroup(GroupId(group))));
    converge(&mut catalog, &[]);
    catalog
}

/// Returns the sorted zones of each group's replicas, the placement group first.
fn zones(catalog: &Catalog) -> Vec<String> {
    let of = |group: &Group| {
        let nodes = even::members(catalog, group);
        let mut zones = Vec::from_iter(nodes.iter().map(|node| &*node.zone));
        zones.sort_unstable();
        zones.concat()
    };
    catalog
        .placement()
        .iter()
        .chain(catalog.groups())
        .map(of)
        .collect()
}

#[test]
fn all_groups_return_to_a_zone_after_its_outage() {
    let mut catalog = five_nodes();
    assert_eq!(zones(&catalog), ["abc"; 4]);
    converge(&mut catalog, &[3]);
    assert!(
        zones(&catalog)
            .iter()
            .all(|it| it.len() == 3 && !it.contains('c'))
    );
    converge(&mut catalog, &[]);
    assert_eq!(zones(&catalog), ["abc"; 4]);
}

#[test]
fn all_groups_follow_the_replication_factor_and_keep_their_zones() {
    let mut catalog = five_nodes();
    for (factor, expected) in [(5, "aabbc"), (3, "abc")] {
        apply(&mut catalog, Command::SetReplication(factor));
        converge(&mut catalog, &[]);
        assert_eq!(zones(&catalog), [expected; 4]);
        assert!(catalog.pending().resizing.is_empty());
    }
    let to = all(&catalog)
        .into_iter()
        .find(|it| catalog.group(GroupId(1)).unwrap().replica_on(*it).is_none());
    let (group, from) = (GroupId(1), None);
    apply(
        &mut catalog,
        Command::ChangeReplicas(ChangeReplicas { group, to, from }),
    );
    converge(&mut catalog, &[]);
    assert_eq!(zones(&catalog)[1].len(), 4, "an operator's replica stays");
}

#[test]
fn a_drain_must_leave_enough_nodes_for_a_raised_factor() {
    let (mut catalog, node) = (five_nodes(), NodeId(5));
    apply(&mut catalog, Command::SetReplication(4));
    assert_eq!(catalog.check_resizing_without(node), Ok(()));
    apply(&mut catalog, Command::SetReplication(5));
    let refusal = catalog.check_resizing_without(node).unwrap_err();
    assert!(matches!(
        refusal,
        Refusal::TooFewNodes {
            needed: 5,
            rest: 4,
            ..
        }
    ));
    // The log entry has the same effect as in earlier releases, and a repeated request succeeds.
    apply(&mut catalog, Command::ChangeNode(node, NodeChange::Drain));
    assert_eq!(catalog.check_resizing_without(node), Ok(()));
}

#[test]
fn a_drain_may_keep_the_placement_group_below_a_raised_factor() {
    let mut nodes = [(Roles::ALL, ""); 6];
    nodes[5].0.placement = false;
    let mut catalog = catalog(64, 3, &nodes);
    let create = Command::CreateGroups(initial(&catalog, &all(&catalog)).unwrap());
    for command in [create, Command::SetReplication(5)] {
        apply(&mut catalog, command);
    }
    assert!(catalog.pending().resizing.contains(&GroupId::PLACEMENT));
    assert_eq!(catalog.check_resizing_without(NodeId(5)), Ok(()));
}

#[test]
fn a_disputed_group_does_not_delay_the_replicas_of_other_groups() {
    let mut catalog = five_nodes();
    let mut health = Health {
        usable: all(&catalog),
        reporting: all(&catalog),
        ..Health::default()
    };
    converge(&mut catalog, &[3]);
    let moved = |disputed: &BTreeSet<GroupId>| {
        even(&catalog, &health.usable, disputed, &|_| true)
            .unwrap()
            .group
    };
    let first = moved(&BTreeSet::new());
    assert_ne!(moved(&BTreeSet::from([first])), first);
    apply(&mut catalog, Command::SetReplication(5));
    converge(&mut catalog, &[]);
    apply(&mut catalog, Command::SetReplication(3));
    health.disputed.insert(GroupId(1));
    assert_eq!(shrink(&catalog, &health).unwrap().group, GroupId(2));
}

#[test]
fn a_lower_factor_removes_the_replicas_of_dead_nodes_first() {
    let mut catalog = five_nodes();
    apply(&mut catalog, Command::SetReplication(5));
    converge(&mut catalog, &[]);
    apply(&mut catalog, Command::SetReplication(3));
    converge(&mut catalog, &[1, 3]);
    assert_eq!(zones(&catalog), ["abb"; 4]);
}

#[test]
fn a_drain_waits_for_its_zone_or_its_replacement_but_a_repair_does_not() {
    for (zones, change) in [
        (["a", "b", "c", "c", "a"], NodeChange::Drain),
        ([""; 5], NodeChange::Replace(NodeId(4))),
    ] {
        let mut catalog = catalog(64, 2, &zones.map(|zone| (Roles::ALL, zone)));
        let plan = initial(&catalog, &[1, 2, 3].map(NodeId).into()).unwrap();
        apply(&mut catalog, Command::CreateGroups(plan));
        (1..=2).for_each(|group| apply(&mut catalog, Command::ActivateGroup(GroupId(group))));
        converge(&mut catalog, &[4, 5]);
        apply(&mut catalog, Command::ChangeNode(NodeId(3), change));
        let mut health = Health {
            usable: all(&catalog),
            ..Health::default()
        };
        let limits = PlannerLimits::default();
        let first = repair(&catalog, &health, limits).unwrap();
        assert!(matches!(first, Command::ChangeReplicas(it) if it.to == Some(NodeId(4))));
        catalog.apply(first).response.unwrap();
        assert_eq!(repair(&catalog, &health, limits), None);
        health.silent.insert(NodeId(3));
        assert!(repair(&catalog, &health, limits).is_some());
    }
}
