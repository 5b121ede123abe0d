//! Tests the catalog's part of a group recovery.

use caucus_api::recovery::{CatalogRecovery, GroupMember, NodeStorage};
use caucus_ring::{GroupId, Revision};

use super::*;
use crate::controller::lost;

fn recoverable() -> Catalog {
    let mut catalog = grouped();
    apply(&mut catalog, Command::RaiseLevel(8));
    catalog
}

/// Nodes 1 and 2 are lost, and a group continues on node 3.
fn recovery(catalog: &Catalog, group: u32, replica: u64) -> CatalogRecovery {
    CatalogRecovery {
        lost_nodes: vec![1, 2],
        survivors: vec![GroupMember {
            group,
            replica,
            node: 3,
        }],
        next_replica: catalog.next_replica().0,
        ..CatalogRecovery::default()
    }
}

fn joins(id: u32) -> Command {
    let level = 8;
    Command::RegisterNode(RegisterNode {
        level,
        ..register(id, id as u8)
    })
}

fn adds_replica(catalog: &mut Catalog) {
    apply(catalog, joins(4));
    let (group, to, from) = (GroupId(1), Some(NodeId(4)), None);
    let begun = apply(
        catalog,
        Command::ChangeReplicas(ChangeReplicas { group, to, from }),
    );
    let Ok(CommandOutput::Changing(number)) = begun.response else {
        panic!("{begun:?}");
    };
    apply(catalog, Command::EndReplicas(ChangeId { group, number }));
}

#[test]
fn recovery_needs_its_format_level() {
    let mut catalog = grouped();
    let command = Command::Recover(recovery(&catalog, 1, 6));
    assert!(matches!(
        apply(&mut catalog, command).response,
        Err(Refusal::Level { .. })
    ));
}

#[test]
fn group_is_reduced_once_and_lost_nodes_cannot_register() {
    let mut catalog = recoverable();
    let command = Command::Recover(recovery(&catalog, 1, 6));
    assert!(apply(&mut catalog, command.clone()).response.is_ok());
    assert_eq!(catalog.group(GroupId(1)).unwrap().replicas, [replica(6, 3)]);
    assert_eq!(
        apply(&mut catalog, joins(1)).response,
        Err(Refusal::Removed(NodeId(1)))
    );
    adds_replica(&mut catalog);
    assert!(catalog.apply(command).response.is_ok());
    assert_eq!(catalog.group(GroupId(1)).unwrap().replicas.len(), 2);
}

#[test]
fn lagging_catalog_adopts_the_newest_map_and_skips_used_numbers() {
    let mut catalog = recoverable();
    let mut lost = catalog.clone();
    adds_replica(&mut lost);
    let command = Command::Recover(CatalogRecovery {
        map: lost.cluster_map().unwrap().encode().into(),
        storages: vec![NodeStorage {
            node: 4,
            storage_id: vec![4; 16].into(),
        }],
        ..recovery(&lost, 0, 3)
    });
    assert!(catalog.apply(command).response.is_ok());
    assert_eq!(catalog.group(GroupId(1)), lost.group(GroupId(1)));
    assert_eq!(catalog.node(NodeId(4)), lost.node(NodeId(4)));
    assert_eq!(catalog.placement().unwrap().replicas, [replica(3, 3)]);
    assert!(catalog.epoch().0 > lost.epoch().0 + 1000);
    assert!(catalog.next_replica().0 > lost.next_replica().0 + 1000);
    assert_eq!(Catalog::decode(&catalog.encode(), Revision(0)), Ok(catalog));
}

/// Returns a catalog in which node 1 is lost, and every group has kept its quorum.
fn with_one_lost_node() -> Catalog {
    let mut catalog = recoverable();
    apply(&mut catalog, Command::ActivateGroup(GroupId(2)));
    let recovery = CatalogRecovery {
        lost_nodes: vec![1],
        ..CatalogRecovery::default()
    };
    assert!(
        apply(&mut catalog, Command::Recover(recovery))
            .response
            .is_ok()
    );
    catalog
}

#[test]
fn lost_node_cannot_be_added_again() {
    let mut catalog = with_one_lost_node();
    let added = apply(
        &mut catalog,
        Command::ChangeNode(NodeId(1), NodeChange::Add),
    );
    assert_eq!(added.response, Err(Refusal::Removed(NodeId(1))));
    assert!(catalog.pending().draining.contains(&NodeId(1)));
}

#[test]
fn lost_voters_are_removed_only_if_no_node_can_replace_them() {
    let mut catalog = with_one_lost_node();
    let mut with_spare = catalog.clone();
    apply(&mut with_spare, joins(4));
    assert_eq!(lost::next(&with_spare), None);
    while let Some(command) = lost::next(&catalog) {
        let response = apply(&mut catalog, command.clone()).response.unwrap();
        if let (Command::ChangeReplicas(change), CommandOutput::Changing(number)) =
            (command, response)
        {
            let group = change.group;
            apply(
                &mut catalog,
                Command::EndReplicas(ChangeId { group, number }),
            );
        }
    }
    assert_eq!(catalog.node(NodeId(1)), None);
    assert_eq!(catalog.placement().unwrap().replicas.len(), 2);
}

#[test]
fn a_recovery_stores_the_pause_of_compaction_from_level_13() {
    for (level, removable) in [(12, 9), (13, 0)] {
        let mut catalog = grouped();
        apply(&mut catalog, Command::RaiseLevel(level));
        let command = Command::Recover(recovery(&catalog, 1, 6));
        assert!(apply(&mut catalog, command).response.is_ok());
        let mut catalog = Catalog::decode(&catalog.encode(), Revision(0)).unwrap();
        let remove = caucus_api::holds::HoldCommand::Remove(9);
        apply(&mut catalog, Command::Holds(remove));
        assert_eq!(catalog.holds().unwrap().removable, removable);
    }
}

#[test]
fn skips_and_restores_are_stored_from_level_13() {
    use caucus_api::holds::{HoldCommand, SkippedRevisions};
    for (level, expected) in [(12, (1, 0)), (13, (5, 9))] {
        let mut catalog = grouped();
        apply(&mut catalog, Command::RaiseLevel(level));
        let (after, through) = (5, 9);
        let skip = HoldCommand::Skip(SkippedRevisions { after, through });
        for command in [skip, HoldCommand::Restore(9)] {
            let outcome = catalog.apply(Command::Holds(command));
            assert_eq!(outcome.response.is_ok(), level == 13);
        }
        let catalog = Catalog::decode(&catalog.encode(), Revision(0)).unwrap();
        let holds = catalog.holds().unwrap();
        assert_eq!((holds.distance_of(1, 9), holds.restored_at), expected);
    }
}
