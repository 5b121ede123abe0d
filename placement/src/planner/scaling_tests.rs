//! Tests how the numbers of groups and leaders follow the nodes.

use std::collections::{BTreeMap, BTreeSet};

use caucus_ring::{FormatLevel, GroupId, NodeId, Ring, Roles};

use super::tests::{all, catalog};
use super::*;
use crate::catalog::{Catalog, Command, NodeChange, RegisterNode, ScaleGroups, StorageUuid};
use crate::scheduler::tests::{healthy, next_of};
use crate::scheduler::{Health, Policy, schedule};

fn apply(catalog: &mut Catalog, command: Command) {
    let decoded = Command::decode(&command.encode()).unwrap();
    assert_eq!(decoded, command);
    catalog.apply(decoded).response.unwrap();
    for group in Vec::from_iter(catalog.groups().map(|group| group.id)) {
        catalog
            .apply(Command::ActivateGroup(group))
            .response
            .unwrap();
    }
    let stored = Catalog::decode(&catalog.encode(), catalog.ceiling()).unwrap();
    assert_eq!(stored.group_ratio(), catalog.group_ratio());
}

pub(crate) fn join(catalog: &mut Catalog, id: u32, address: u32) {
    let node = RegisterNode {
        id: NodeId(id),
        storage: StorageUuid([id as u8; 16]),
        peer_address: format!("peer:{address}"),
        client_address: "client:1".to_owned(),
        zone: String::new(),
        roles: Roles::ALL,
        level: FormatLevel::LATEST.number(),
    };
    apply(catalog, Command::RegisterNode(node));
}

fn cluster(nodes: u32, groups: u32) -> Catalog {
    cluster_of(1024, nodes, groups)
}

/// Returns a cluster whose nodes have different addresses.
pub(crate) fn cluster_of(vnodes: u32, nodes: u32, groups: u32) -> Catalog {
    let mut catalog = catalog(vnodes, groups, &[]);
    (1..=nodes).for_each(|id| join(&mut catalog, id, id));
    let first = Command::CreateGroups(initial(&catalog, &all(&catalog)).unwrap());
    apply(&mut catalog, first);
    catalog
}

fn wanted(catalog: &Catalog) -> Option<usize> {
    group_target(catalog, &all(catalog)).map(|target| target.groups)
}

fn next(catalog: &Catalog) -> Option<Command> {
    let health = Health {
        oracle: Some(NodeId(1)),
        ..healthy(catalog, &Weights::default())
    };
    let policies = [Policy::AddGroups, Policy::RemoveGroup];
    next_of(&policies, catalog, &health, PlannerLimits::default())
}

#[test]
fn new_nodes_get_groups_and_their_leaders() {
    let mut catalog = cluster(3, 3);
    assert_eq!(wanted(&catalog), None);
    (4..=6).for_each(|id| join(&mut catalog, id, id));
    assert_eq!(wanted(&catalog), Some(6));
    let manual = PlannerLimits {
        is_auto: false,
        ..PlannerLimits::default()
    };
    let decisions = schedule(&catalog, &healthy(&catalog, &Weights::default()), manual);
    assert_eq!(decisions[0].explain().remedy, "caucus group add --count 3");
    apply(&mut catalog, Command::Pause(true));
    assert_eq!(next(&catalog), None);
    apply(&mut catalog, Command::Pause(false));
    let add = next(&catalog).unwrap();
    apply(&mut catalog, add);
    assert_eq!(wanted(&catalog), None);
    let leaders = catalog.groups().filter_map(|it| it.preferred_leader());
    assert_eq!(BTreeSet::from_iter(leaders), all(&catalog));
    let ratio = catalog.group_ratio().map(|it| (it.groups, it.nodes));
    assert_eq!(ratio, Some((3, 3)), "only operators change the ratio");
}

#[test]
fn replacements_outages_and_drains_keep_the_number_of_groups() {
    let mut catalog = cluster(4, 4);
    join(&mut catalog, 5, 4);
    assert_eq!(wanted(&catalog), None, "node 5 has the address of node 4");
    let two = BTreeSet::from([1, 2].map(NodeId));
    assert_eq!(group_target(&catalog, &two), None);
    join(&mut catalog, 6, 6);
    assert_eq!(wanted(&catalog), Some(5));
    let drain = Command::ChangeNode(NodeId(6), NodeChange::Drain);
    apply(&mut catalog, drain);
    assert_eq!(wanted(&catalog), None);
}

#[test]
fn groups_are_removed_down_to_the_operators_number() {
    let mut catalog = cluster(3, 6);
    join(&mut catalog, 4, 4);
    // The new groups avoid node 4, so that the node can be removed at once.
    let three = BTreeSet::from([1, 2, 3].map(NodeId));
    let target = group_target(&catalog, &all(&catalog)).unwrap();
    let add = scale_groups(&catalog, &three, None, target).unwrap();
    apply(&mut catalog, add);
    let remove = Command::ChangeNode(NodeId(4), NodeChange::Remove);
    apply(&mut catalog, remove);
    assert_eq!(wanted(&catalog), Some(6));
    let remove = next(&catalog).unwrap();
    let newest = ScaleGroups::Remove(GroupId(8));
    assert_eq!(remove, Command::ScaleGroups(newest));
    apply(&mut catalog, remove);
    let second = Command::ScaleGroups(ScaleGroups::Remove(GroupId(7)));
    assert_eq!((wanted(&catalog), next(&catalog)), (Some(6), Some(second)));
    apply(&mut catalog, Command::EmptyGroup(GroupId(8), false));
    assert_eq!(wanted(&catalog), None, "the operator keeps eight groups");
}

#[test]
fn an_operators_change_is_not_undone() {
    let mut catalog = cluster(3, 3);
    apply(&mut catalog, Command::EmptyGroup(GroupId(3), true));
    assert_eq!(wanted(&catalog), None);
    (4..=6).for_each(|id| join(&mut catalog, id, id));
    assert_eq!(wanted(&catalog), Some(4));
    let one = more_groups(&catalog, &all(&catalog), None, 1).unwrap();
    apply(&mut catalog, Command::CreateGroups(one));
    assert_eq!(wanted(&catalog), None);
}

/// Performs transfers until none is wanted, and returns the number of groups that each node leads.
fn settle(catalog: &Catalog, mut leaders: BTreeMap<GroupId, NodeId>) -> BTreeMap<NodeId, usize> {
    let groups = leaders.len();
    let weights = Weights::new(&Ring::new(1024).unwrap(), &BTreeMap::new(), &[], groups);
    let (nodes, mut transfers) = (all(catalog), 0);
    loop {
        let wanted = lead(
            catalog,
            &leaders,
            &nodes,
            Some(NodeId(1)),
            &weights,
            &BTreeSet::new(),
        );
        if wanted.is_empty() {
            break;
        }
        transfers += wanted.len();
        leaders.extend(wanted);
        assert!(transfers <= 3 * groups, "the transfers must converge");
    }
    let count = |node: NodeId| leaders.values().filter(|it| **it == node).count();
    nodes.iter().map(|node| (*node, count(*node))).collect()
}

#[test]
fn leaders_spread_through_chains_and_spare_the_oracle() {
    let crowded = |catalog: &Catalog| {
        let lowest = |group: &caucus_ring::Group| group.replicas.iter().map(|it| it.node).min();
        let groups = catalog.groups();
        groups.map(|it| (it.id, lowest(it).unwrap())).collect()
    };
    let small = cluster(7, 7);
    let led = settle(&small, crowded(&small));
    assert!(led.values().all(|count| *count == 1), "{led:?}");
    let large = cluster(24, 48);
    let led = settle(&large, crowded(&large));
    assert_eq!(led[&NodeId(1)], 0, "{led:?}");
    assert!(led.values().all(|count| *count <= 3), "{led:?}");
}
