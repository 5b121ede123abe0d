//! Tests the controller's decisions.

use std::collections::{BTreeMap, BTreeSet};

use caucus_ring::{ClusterId, FormatLevel, GroupId, NodeId, Roles};

use crate::catalog::{
    Catalog, ChangeId, ChangeReplicas, Command, NodeChange, RegisterNode, StorageUuid,
};
use crate::controller::{self, ClusterInitSettings};
use crate::planner::PlannerLimits;
use crate::scheduler::tests::keep_group_count;
use crate::scheduler::{self, Constraints, Health, Policy, Proposal, Timers, WaitReason};
use crate::{Bootstrap, Voter};

pub(super) fn decide(
    catalog: &Catalog,
    health: &Health,
    beginning: &ClusterInitSettings,
) -> Option<Command> {
    controller::decide(catalog, health, beginning, PlannerLimits::default()).0
}

pub(super) fn beginning() -> ClusterInitSettings {
    ClusterInitSettings {
        cluster_id: ClusterId([9; 16]),
        voters: (1..=3)
            .map(|node| Voter {
                replica: u64::from(node),
                node,
                peer_addr: format!("n{node}:1"),
            })
            .collect(),
        bootstrap: Bootstrap {
            vnodes: 64,
            groups: 4,
            replication: 3,
            initial_nodes: 2,
            created_at_ms: 5,
            authentication: None,
        },
    }
}

pub(super) fn node(id: u32, shard: bool) -> Command {
    Command::RegisterNode(RegisterNode {
        id: NodeId(id),
        storage: StorageUuid([id as u8; 16]),
        peer_address: format!("n{id}:1"),
        client_address: format!("n{id}:2"),
        zone: String::new(),
        roles: Roles {
            shard,
            ..Roles::ALL
        },
        level: FormatLevel::LATEST.number(),
    })
}

#[test]
fn controller_creates_the_cluster_then_the_groups_then_idles() {
    let (beginning, mut catalog) = (beginning(), Catalog::new());
    let health = |usable: BTreeSet<NodeId>| Health {
        levels: usable
            .iter()
            .map(|node| (*node, FormatLevel::LATEST.number()))
            .collect(),
        usable,
        ..Health::default()
    };
    let all = health((1..=9).map(NodeId).collect());
    let init = decide(&catalog, &all, &beginning).unwrap();
    assert!(matches!(init, Command::InitCluster(_)));
    catalog.apply(init).response.unwrap();
    assert_eq!(
        decide(&catalog, &all, &beginning),
        None,
        "no node is registered"
    );

    // A router-only node does not count as a shard node.
    for (id, shard) in [(1, true), (2, false)] {
        catalog.apply(node(id, shard)).response.unwrap();
        assert_eq!(decide(&catalog, &all, &beginning), None);
    }
    catalog.apply(node(3, true)).response.unwrap();
    let silent = health([1, 2].map(NodeId).into());
    assert_eq!(decide(&catalog, &silent, &beginning), None);
    let untold = Health {
        levels: BTreeMap::new(),
        ..all.clone()
    };
    let early = decide(&catalog, &untold, &beginning);
    assert_eq!(
        early, None,
        "the controller waits for the nodes' format levels"
    );
    let raise = decide(&catalog, &all, &beginning).unwrap();
    assert!(matches!(raise, Command::RaiseLevel(_)), "{raise:?}");
    catalog.apply(raise).response.unwrap();
    let create = decide(&catalog, &all, &beginning).unwrap();
    match &create {
        Command::CreateGroups(groups) => assert_eq!(groups.len(), 4),
        other => panic!("{other:?}"),
    }
    assert_eq!(
        decide(&catalog, &all, &beginning),
        Some(create.clone()),
        "the decision is deterministic"
    );
    catalog.apply(create).response.unwrap();
    assert_eq!(decide(&catalog, &all, &beginning), None);
}

#[test]
fn a_secure_cluster_has_authentication_before_its_first_group() {
    let (mut beginning, mut catalog) = (beginning(), Catalog::new());
    beginning.bootstrap.authentication = Some(crate::Authentication([7; 32]));
    let nodes = [1, 2, 3].map(NodeId);
    let health = Health {
        levels: nodes
            .map(|node| (node, FormatLevel::LATEST.number()))
            .into(),
        usable: nodes.into(),
        ..Health::default()
    };
    let init = decide(&catalog, &health, &beginning).unwrap();
    for command in [init, node(1, true), node(2, true), node(3, true)] {
        catalog.apply(command).response.unwrap();
    }
    while catalog.groups().next().is_none() {
        let command = decide(&catalog, &health, &beginning).unwrap();
        assert_eq!(
            matches!(command, Command::CreateGroups(_)),
            catalog.accounts().is_on()
        );
        catalog.apply(command).response.unwrap();
    }
    let root = catalog.accounts().user("root").unwrap();
    assert!(root.password.is_empty() && root.roles == ["root"]);
    assert_eq!(catalog.accounts().secret()[..], [7; 32]);
}

/// Returns a catalog with four nodes, and groups on the first three.
fn grown() -> Catalog {
    let mut catalog = Catalog::new();
    let nobody = Health::default();
    let init = decide(&catalog, &nobody, &beginning()).unwrap();
    catalog.apply(init).response.unwrap();
    for id in 1..=3 {
        catalog.apply(node(id, true)).response.unwrap();
    }
    let three = Health {
        usable: [1, 2, 3].map(NodeId).into(),
        levels: [1, 2, 3]
            .map(|id| (NodeId(id), FormatLevel::LATEST.number()))
            .into(),
        ..Health::default()
    };
    let raise = decide(&catalog, &three, &beginning()).unwrap();
    assert_eq!(
        raise,
        Command::RaiseLevel(FormatLevel::LATEST.number()),
        "a new cluster starts at the highest level"
    );
    catalog.apply(raise).response.unwrap();
    let create = decide(&catalog, &three, &beginning()).unwrap();
    catalog.apply(create).response.unwrap();
    let groups: Vec<_> = catalog.groups().map(|group| group.id).collect();
    for group in groups {
        catalog
            .apply(Command::ActivateGroup(group))
            .response
            .unwrap();
    }
    catalog.apply(node(4, true)).response.unwrap();
    // Without the pause, the fourth node would get replicas at once.
    catalog.apply(Command::Pause(true)).response.unwrap();
    catalog
}

#[test]
fn a_drained_node_loses_its_replicas_two_at_a_time() {
    let mut catalog = grown();
    let health = Health {
        usable: (1..=4).map(NodeId).collect(),
        ..Health::default()
    };
    assert_eq!(decide(&catalog, &health, &beginning()), None);
    let drain = Command::ChangeNode(NodeId(2), NodeChange::Drain);
    catalog.apply(drain).response.unwrap();
    let (mut moved, mut last) = (0, GroupId(9));
    while let Some(command) = decide(&catalog, &health, &beginning()) {
        let Command::ChangeReplicas(change) = command else {
            panic!("{command:?}");
        };
        assert_eq!((change.from, change.to), (Some(NodeId(2)), Some(NodeId(4))));
        catalog.apply(command).response.unwrap();
        assert_eq!(
            decide(&catalog, &health, &beginning()),
            None,
            "node 4 receives one replica at a time"
        );
        let number = catalog.pending().replicas[&change.group].number;
        let end = ChangeId {
            group: change.group,
            number,
        };
        catalog.apply(Command::EndReplicas(end)).response.unwrap();
        (moved, last) = (moved + 1, change.group);
    }
    assert_eq!(moved, 5, "every group moves, the placement group last");
    assert_eq!(last, GroupId::PLACEMENT);
    assert!(
        catalog
            .groups()
            .all(|group| group.replica_on(NodeId(2)).is_none())
    );
}

#[test]
fn dead_node_is_replaced_and_dead_learner_is_rolled_back() {
    let mut catalog = grown();
    let dead = |node: u32| Health {
        usable: (1..=4).filter(|id| *id != node).map(NodeId).collect(),
        dead: [NodeId(node)].into(),
        ..Health::default()
    };
    let change = decide(&catalog, &dead(3), &beginning()).unwrap();
    assert!(
        matches!(change, Command::ChangeReplicas(c) if (c.from, c.to) == (Some(NodeId(3)), Some(NodeId(4))))
    );
    catalog.apply(change).response.unwrap();
    let undo = decide(&catalog, &dead(4), &beginning()).unwrap();
    assert!(matches!(undo, Command::UndoReplicas(_)), "{undo:?}");
    let only_one = Health {
        usable: [NodeId(1), NodeId(4)].into(),
        dead: [2, 3].map(NodeId).into(),
        ..Health::default()
    };
    catalog.apply(undo).response.unwrap();
    assert_eq!(
        decide(&catalog, &only_one, &beginning()),
        None,
        "no group has a quorum"
    );
}

#[test]
fn under_replicated_groups_grow_as_nodes_join() {
    let alone = ClusterInitSettings {
        voters: beginning().voters[..1].to_vec(),
        bootstrap: Bootstrap {
            initial_nodes: 1,
            ..beginning().bootstrap
        },
        ..beginning()
    };
    let mut catalog = Catalog::new();
    let health = |nodes: u32| Health {
        usable: (1..=nodes).map(NodeId).collect(),
        levels: (1..=nodes)
            .map(|id| (NodeId(id), FormatLevel::LATEST.number()))
            .collect(),
        ..Health::default()
    };
    let settle = |catalog: &mut Catalog, nodes| {
        while let Some(command) = decide(catalog, &health(nodes), &alone) {
            catalog.apply(command).response.unwrap();
            let groups: Vec<_> = catalog.groups().map(|group| group.id).collect();
            for group in groups {
                catalog
                    .apply(Command::ActivateGroup(group))
                    .response
                    .unwrap();
            }
            for (group, change) in catalog.pending().replicas {
                let number = change.number;
                let end = Command::EndReplicas(ChangeId { group, number });
                catalog.apply(end).response.unwrap();
            }
        }
    };
    settle(&mut catalog, 0);
    for (nodes, placement, data) in [(1, 1, 1), (2, 1, 2), (3, 3, 3), (4, 3, 3)] {
        catalog.apply(node(nodes, true)).response.unwrap();
        settle(&mut catalog, nodes);
        let members = catalog.placement().unwrap().replicas.len();
        assert_eq!(members, placement, "{nodes} nodes: never an even number");
        let replicas = catalog.groups().map(|group| group.replicas.len());
        assert!(replicas.eq([data; 4]), "{nodes} nodes");
    }
}

/// Registers node `id` at the peer address of node `other`.
fn register_at(catalog: &mut Catalog, id: u32, other: u32, roles: Roles) {
    let Command::RegisterNode(register) = node(id, true) else {
        unreachable!("`node` returns a registration");
    };
    let register = Command::RegisterNode(RegisterNode {
        peer_address: format!("n{other}:1"),
        roles,
        ..register
    });
    catalog.apply(register).response.unwrap();
}

/// Returns a health in which all nodes are usable and the given ones have missed their latest reports.
fn silent(catalog: &Catalog, nodes: &[u32]) -> Health {
    Health {
        usable: catalog.nodes().map(|record| record.node.id).collect(),
        silent: nodes.iter().copied().map(NodeId).collect(),
        ..Health::default()
    }
}

#[test]
fn a_new_node_replaces_the_silent_node_at_its_address() {
    let mut catalog = grown();
    register_at(&mut catalog, 5, 2, Roles::ALL);
    for nodes in [&[][..], &[2, 5]] {
        assert_eq!(
            decide(&catalog, &silent(&catalog, nodes), &beginning()),
            None
        );
    }
    while let Some(command) = decide(&catalog, &silent(&catalog, &[2]), &beginning()) {
        catalog.apply(command).response.unwrap();
        for (group, change) in catalog.pending().replicas {
            let number = change.number;
            let end = Command::EndReplicas(ChangeId { group, number });
            catalog.apply(end).response.unwrap();
        }
    }
    assert!(catalog.node(NodeId(2)).is_none());
    let placement = catalog.placement();
    let mut groups = catalog.groups().chain(&placement);
    assert!(groups.all(|group| group.replica_on(NodeId(5)).is_some()));
}

#[test]
fn a_new_node_is_reserved_until_its_replacement_is_recorded() {
    let mut catalog = grown();
    register_at(&mut catalog, 5, 2, Roles::ALL);
    let reserved =
        |catalog: &Catalog, nodes| controller::takeover::reserved(catalog, &silent(catalog, nodes));
    for nodes in [&[][..], &[2]] {
        let expected = BTreeMap::from([(NodeId(5), NodeId(2))]);
        assert_eq!(reserved(&catalog, nodes), expected);
    }
    let replace = Command::ChangeNode(NodeId(2), NodeChange::Replace(NodeId(5)));
    catalog.apply(replace).response.unwrap();
    assert_eq!(reserved(&catalog, &[2]), BTreeMap::new());
    for (nodes, expected) in [(&[2][..], Some(NodeId(5))), (&[2, 5], None), (&[], None)] {
        let found = controller::takeover::successor(&catalog, &silent(&catalog, nodes), NodeId(2));
        assert_eq!(found, expected, "silent: {nodes:?}");
    }
}

#[test]
fn an_operator_cannot_move_a_replica_to_a_reserved_node() {
    let mut catalog = grown();
    register_at(&mut catalog, 5, 2, Roles::ALL);
    let health = controller::adjust(&catalog, &silent(&catalog, &[]));
    let constraints = Constraints::new(&catalog, &health, PlannerLimits::default());
    let wait_reason = |to| {
        let (group, to, from) = (GroupId(1), Some(NodeId(to)), None);
        let command = Command::ChangeReplicas(ChangeReplicas { group, to, from });
        constraints.wait_reason(&Proposal::new(Policy::Operator, String::new(), command))
    };
    let (new, old) = (NodeId(5), NodeId(2));
    assert_eq!(
        [4, 5].map(wait_reason),
        [None, Some(WaitReason::Reserved { new, old })]
    );
}

#[test]
fn the_oracle_moves_to_another_preferred_node_if_its_target_does_not_respond() {
    let mut catalog = grown();
    catalog.apply(Command::Pause(false)).response.unwrap();
    let mut health = Health {
        usable: [1, 2, 3].map(NodeId).into(),
        oracle: Some(NodeId(1)),
        preferred_leaders: [2, 3].map(NodeId).into(),
        timers: Timers::ignored(),
        ..Health::default()
    };
    let target = |health: &Health, responsive: &[u32]| {
        let decisions = scheduler::schedule(&catalog, health, PlannerLimits::default());
        let responsive = Vec::from_iter(responsive.iter().copied().map(NodeId));
        controller::oracle_target(&decisions, health, &responsive).map(|node| node.0)
    };
    assert_eq!(target(&health, &[3, 2]), Some(2), "the proposed node");
    assert_eq!(target(&health, &[4, 3]), Some(3));
    assert_eq!(target(&health, &[4]), None);
    health.timers = Timers::default();
    assert_eq!(target(&health, &[2, 3]), None, "the delay has not passed");
}

#[test]
fn a_member_that_moves_to_the_address_of_a_silent_node_does_not_replace_it() {
    let mut catalog = grown();
    register_at(&mut catalog, 3, 2, Roles::ALL);
    assert_eq!(
        decide(&catalog, &silent(&catalog, &[2]), &beginning()),
        None
    );
}

#[test]
fn replacement_that_the_catalog_would_reject_is_not_proposed() {
    let mut catalog = grown();
    let without_shard = Roles {
        shard: false,
        ..Roles::ALL
    };
    register_at(&mut catalog, 5, 2, without_shard);
    assert_eq!(
        decide(&catalog, &silent(&catalog, &[2]), &beginning()),
        None
    );
}

/// Applies the controller's decisions, and completes each membership change, until nothing is left to do.
fn settle(catalog: &mut Catalog, silent_nodes: &[u32]) {
    while let Some(command) = decide(catalog, &silent(catalog, silent_nodes), &beginning()) {
        catalog.apply(command).response.unwrap();
        for (group, change) in catalog.pending().replicas {
            let number = change.number;
            let end = Command::EndReplicas(ChangeId { group, number });
            catalog.apply(end).response.unwrap();
        }
    }
}

#[test]
fn a_replacement_is_reversed_when_the_old_disk_returns() {
    let mut catalog = grown();
    register_at(&mut catalog, 5, 2, Roles::ALL);
    // The replacement is recorded, and the first replica starts to move.
    for _ in 0..2 {
        let command = decide(&catalog, &silent(&catalog, &[2]), &beginning());
        catalog.apply(command.unwrap()).response.unwrap();
    }
    settle(&mut catalog, &[5]);
    assert!(catalog.node(NodeId(5)).is_none());
    assert!(catalog.node(NodeId(2)).is_some());
    assert!(catalog.pending().draining.is_empty());
}

#[test]
fn a_node_with_only_the_placement_role_is_replaced_at_its_address() {
    let mut catalog = grown();
    let roles = Roles {
        placement: true,
        ..Roles::default()
    };
    register_at(&mut catalog, 5, 5, roles);
    let change = Command::ChangeReplicas(crate::catalog::ChangeReplicas {
        group: GroupId::PLACEMENT,
        to: Some(NodeId(5)),
        from: Some(NodeId(3)),
    });
    catalog.apply(change).response.unwrap();
    let group = GroupId::PLACEMENT;
    let number = catalog.pending().replicas[&group].number;
    let end = Command::EndReplicas(ChangeId { group, number });
    catalog.apply(end).response.unwrap();
    register_at(&mut catalog, 6, 5, roles);
    settle(&mut catalog, &[5]);
    assert!(catalog.node(NodeId(5)).is_none());
    assert!(catalog.placement().unwrap().replica_on(NodeId(6)).is_some());
}

#[test]
fn corrupt_replicas_are_rebuilt_within_the_limit_of_changes() {
    let mut catalog = grown();
    let first = |group: &caucus_ring::Group| Some((group.id, group.replica_on(NodeId(1))?.id));
    let health = Health {
        to_rebuild: catalog.groups().filter_map(first).collect(),
        ..silent(&catalog, &[])
    };
    while let Some(command) = decide(&catalog, &health, &beginning()) {
        assert!(matches!(command, Command::Rebuild(_)), "{command:?}");
        catalog.apply(command).response.unwrap();
    }
    let limits = PlannerLimits::default();
    let running = catalog.pending().replicas.len();
    assert_eq!(running, limits.replica_changes_per_node);
    let (_, decisions) = crate::controller::next_change(&catalog, &health, limits);
    let names_limit = |why: String| why.ends_with("balance.replica_changes_per_node");
    assert!(decisions.iter().any(|it| names_limit(it.explain().why)));
}

/// A replica on the new node would keep it from replacing the old one.
#[test]
fn balancing_skips_silent_nodes_and_possible_replacements() {
    let gets_a_replica = |address_of: u32, silent_nodes: &[u32]| {
        let mut catalog = grown();
        let drain = Command::ChangeNode(NodeId(4), NodeChange::Drain);
        catalog.apply(drain).response.unwrap();
        catalog.apply(Command::Pause(false)).response.unwrap();
        register_at(&mut catalog, 5, address_of, Roles::ALL);
        keep_group_count(&mut catalog);
        let limits = PlannerLimits {
            is_auto: true,
            ..PlannerLimits::default()
        };
        let health = silent(&catalog, silent_nodes);
        let command = controller::decide(&catalog, &health, &beginning(), limits).0;
        matches!(command, Some(Command::ChangeReplicas(_)))
    };
    assert!(gets_a_replica(5, &[]));
    assert!(!gets_a_replica(2, &[]));
    assert!(!gets_a_replica(2, &[2, 5]));
    // The change would block its group until the node is declared dead.
    assert!(!gets_a_replica(5, &[5]));
}

#[test]
fn a_node_with_the_last_copy_of_lost_writes_keeps_its_replicas() {
    let mut catalog = grown();
    catalog.apply(Command::Pause(false)).response.unwrap();
    register_at(&mut catalog, 5, 5, Roles::ALL);
    keep_group_count(&mut catalog);
    let limits = PlannerLimits {
        is_auto: true,
        ..PlannerLimits::default()
    };
    // A live node would lose replicas to balancing, and a dead one to the repair.
    for dead in [&[][..], &[2]] {
        let mut health = silent(&catalog, dead);
        health.dead = health.silent.clone();
        health.usable = health.live();
        let next = |health: &Health| controller::decide(&catalog, health, &beginning(), limits).0;
        assert!(matches!(next(&health), Some(Command::ChangeReplicas(_))));
        health.contradicted.insert(NodeId(2));
        assert_eq!(next(&health), None);
    }
}

#[test]
fn a_disputed_group_changes_only_on_request() {
    let mut catalog = grown();
    catalog.apply(Command::Pause(false)).response.unwrap();
    register_at(&mut catalog, 5, 5, Roles::ALL);
    keep_group_count(&mut catalog);
    let limits = PlannerLimits {
        is_auto: true,
        ..PlannerLimits::default()
    };
    let changes = |catalog: &Catalog, dead: &[u32], is_disputed: bool| {
        let mut health = silent(catalog, dead);
        health.dead = health.silent.clone();
        health.usable = health.live();
        let groups = catalog.groups().map(|it| it.id).chain([GroupId::PLACEMENT]);
        health.disputed = groups.filter(|_| is_disputed).collect();
        let next = controller::decide(catalog, &health, &beginning(), limits).0;
        matches!(next, Some(Command::ChangeReplicas(_)))
    };
    for dead in [&[][..], &[2]] {
        assert!(changes(&catalog, dead, false));
        assert!(!changes(&catalog, dead, true));
    }
    let drain = Command::ChangeNode(NodeId(2), NodeChange::Drain);
    catalog.apply(drain).response.unwrap();
    assert!(changes(&catalog, &[], true));
}
