//! Tests membership changes and node removal.

use caucus_ring::{GroupId, NodeId, ReplicaRole};

use super::*;

const GROUP: GroupId = GroupId(1);

fn done(catalog: &mut Catalog, command: Command) -> CommandOutput {
    apply(catalog, command).response.unwrap()
}

fn refused(catalog: &mut Catalog, command: Command) -> Refusal {
    apply(catalog, command).response.unwrap_err()
}

fn moves(from: u32, to: u32) -> Command {
    Command::ChangeReplicas(ChangeReplicas {
        group: GROUP,
        to: Some(NodeId(to)),
        from: Some(NodeId(from)),
    })
}

fn id(number: u64) -> ChangeId {
    ChangeId {
        group: GROUP,
        number,
    }
}

/// Two groups on nodes 1 to 3, the first of them active; node 4 is free.
fn spacious() -> Catalog {
    let mut catalog = grouped();
    done(&mut catalog, Command::RegisterNode(register(4, 4)));
    done(&mut catalog, Command::RaiseLevel(2));
    catalog
}

/// Returns the node of each of the group's replicas, and whether the replica votes.
fn places(catalog: &Catalog) -> Vec<(u32, bool)> {
    let replicas = &catalog.group(GROUP).unwrap().replicas;
    let place = |replica: &Replica| (replica.node.0, replica.role == ReplicaRole::Voter);
    replicas.iter().map(place).collect()
}

#[test]
fn a_replica_moves_in_two_entries() {
    let mut catalog = spacious();
    assert_eq!(done(&mut catalog, moves(2, 4)), CommandOutput::Changing(1));
    assert_eq!(
        done(&mut catalog, moves(2, 4)),
        CommandOutput::Changing(1),
        "again"
    );
    assert_eq!(
        places(&catalog),
        [(1, true), (2, true), (3, true), (4, false)]
    );
    assert_eq!(refused(&mut catalog, moves(1, 4)), Refusal::Changing(GROUP));
    let change = catalog.pending().replicas[&GROUP];
    let group = catalog.group(GROUP).unwrap();
    assert_eq!(change.voters(group), [4, 6, 10].into());

    done(&mut catalog, Command::EndReplicas(id(7)));
    assert_eq!(
        catalog.pending().replicas.len(),
        1,
        "ending a different change has no effect"
    );
    done(&mut catalog, Command::EndReplicas(id(1)));
    done(&mut catalog, Command::EndReplicas(id(1)));
    assert_eq!(
        places(&catalog),
        [(1, true), (4, true), (3, true)],
        "the new replica takes the old one's position"
    );
    assert_eq!(
        done(&mut catalog, moves(2, 4)),
        CommandOutput::Done,
        "the replica has already moved"
    );
    assert!(catalog.pending().replicas.is_empty());
    let map = catalog.cluster_map().unwrap();
    assert!(map.has_lost(GROUP, ReplicaId(5)));
    assert!(!map.has_lost(GROUP, ReplicaId(4)) && !map.has_lost(GROUP, ReplicaId(11)));
}

#[test]
fn rollback_is_a_new_membership_change() {
    let mut catalog = spacious();
    done(&mut catalog, moves(2, 4));
    assert_eq!(
        done(&mut catalog, Command::UndoReplicas(id(1))),
        CommandOutput::Changing(2)
    );
    assert_eq!(
        done(&mut catalog, Command::UndoReplicas(id(1))),
        CommandOutput::Done
    );
    assert_eq!(
        done(&mut catalog, Command::UndoReplicas(id(2))),
        CommandOutput::Done
    );
    let change = catalog.pending().replicas[&GROUP];
    assert_eq!(
        change.voters(catalog.group(GROUP).unwrap()),
        [4, 5, 6].into()
    );
    done(&mut catalog, Command::EndReplicas(id(1)));
    assert_eq!(
        places(&catalog).len(),
        4,
        "ending the rolled-back change has no effect"
    );
    done(&mut catalog, Command::EndReplicas(id(2)));
    assert_eq!(places(&catalog), [(1, true), (2, true), (3, true)]);
}

#[test]
fn replica_moves_are_validated() {
    let mut catalog = grouped();
    assert!(matches!(
        refused(&mut catalog, moves(2, 4)),
        Refusal::Level {
            needed: 2,
            level: 1
        }
    ));
    let mut catalog = spacious();
    for (from, to, fault) in [
        (2, 3, GroupFault::NodeTwice(NodeId(3))),
        (2, 9, GroupFault::NoShardNode(NodeId(9))),
        (4, 4, GroupFault::NoReplicaOn(NodeId(4))),
    ] {
        let expected = Refusal::Group {
            group: GROUP,
            fault,
        };
        assert_eq!(refused(&mut catalog, moves(from, to)), expected);
    }
    let young = Command::ChangeReplicas(ChangeReplicas {
        group: GroupId(2),
        to: Some(NodeId(4)),
        from: Some(NodeId(1)),
    });
    assert_eq!(refused(&mut catalog, young), Refusal::Changing(GroupId(2)));
}

#[test]
fn node_is_removed_only_without_replicas() {
    let mut catalog = grouped();
    done(&mut catalog, Command::RaiseLevel(2));
    let change = |node, change| Command::ChangeNode(NodeId(node), change);
    let few = refused(&mut catalog, change(1, NodeChange::Drain));
    assert!(
        matches!(
            few,
            Refusal::TooFewNodes {
                needed: 3,
                rest: 2,
                ..
            }
        ),
        "{few}"
    );
    done(&mut catalog, Command::RegisterNode(register(4, 4)));
    done(&mut catalog, Command::RegisterNode(register(5, 5)));
    done(&mut catalog, change(5, NodeChange::Drain));
    let draining = Refusal::Group {
        group: GROUP,
        fault: GroupFault::Draining(NodeId(5)),
    };
    assert_eq!(refused(&mut catalog, moves(1, 5)), draining);
    done(&mut catalog, change(5, NodeChange::Add));
    done(&mut catalog, change(5, NodeChange::Remove));
    done(&mut catalog, change(5, NodeChange::Remove));
    let again = refused(&mut catalog, Command::RegisterNode(register(5, 5)));
    assert_eq!(again, Refusal::Removed(NodeId(5)));
    let used = refused(&mut catalog, change(1, NodeChange::Remove));
    let (replicas, in_placement) = (2, true);
    assert_eq!(
        used,
        Refusal::NodeInUse {
            node: NodeId(1),
            replicas,
            in_placement
        }
    );
    assert!(
        used.to_string()
            .contains("2 groups and of the placement group"),
        "{used}"
    );
}

#[test]
fn older_release_is_rejected_at_a_higher_level() {
    let mut catalog = grouped();
    done(&mut catalog, Command::RaiseLevel(2));
    done(&mut catalog, Command::RaiseLevel(1));
    assert_eq!(catalog.pending().level, 2, "the level never decreases");
    let unknown = catalog.apply(Command::RaiseLevel(99)).response;
    assert!(matches!(unknown, Err(Refusal::Level { .. })));
    let old = RegisterNode {
        level: 1,
        ..register(1, 1)
    };
    let older = refused(&mut catalog, Command::RegisterNode(old));
    assert_eq!(older, Refusal::OlderRelease { level: 2, can: 1 });
}

#[test]
fn placement_group_changes_membership_like_data_groups() {
    let mut catalog = spacious();
    let change = |from, to| {
        Command::ChangeReplicas(ChangeReplicas {
            group: GroupId::PLACEMENT,
            to,
            from,
        })
    };
    let members = |catalog: &Catalog| {
        let replicas = catalog.placement().unwrap().replicas;
        replicas
            .iter()
            .map(|replica| (replica.id.0, replica.node.0))
            .collect::<Vec<_>>()
    };
    let (one, four) = (Some(NodeId(1)), Some(NodeId(4)));
    done(&mut catalog, change(one, four));
    let end = |number| {
        let group = GroupId::PLACEMENT;
        Command::EndReplicas(ChangeId { group, number })
    };
    done(&mut catalog, end(1));
    // The id is not shared with any data replica, so it differs from all earlier ids.
    assert_eq!(members(&catalog), [(10, 4), (2, 2), (3, 3)]);
    assert!(
        catalog
            .cluster_map()
            .unwrap()
            .has_lost(GroupId::PLACEMENT, ReplicaId(1))
    );
    done(&mut catalog, change(None, one));
    done(&mut catalog, end(2));
    assert_eq!(members(&catalog), [(10, 4), (2, 2), (3, 3), (11, 1)]);
    done(&mut catalog, change(one, None));
    done(&mut catalog, end(3));
    let few = refused(&mut catalog, change(four, None));
    let fault = GroupFault::Needed(3);
    let group = GroupId::PLACEMENT;
    assert_eq!(few, Refusal::Group { group, fault });
}
