//! Tests the catalog's part of a group recovery.

use caucus_api::recovery::{CatalogRecovery, GroupMember, NodeStorage};
use caucus_ring::{FormatLevel, GroupId, Revision};

use super::*;

fn recoverable() -> Catalog {
    let mut catalog = grouped();
    apply(
        &mut catalog,
        Command::RaiseLevel(FormatLevel::Recovery.number()),
    );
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
    let level = FormatLevel::Recovery.number();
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
    let Ok(CommandOutput::Changing(number)) = begun.answer else {
        panic!("{begun:?}");
    };
    apply(catalog, Command::EndReplicas(ChangeId { group, number }));
}

#[test]
fn recovery_needs_its_format_level() {
    let mut catalog = grouped();
    let command = Command::Recover(recovery(&catalog, 1, 6));
    assert!(matches!(
        apply(&mut catalog, command).answer,
        Err(Refusal::Level { .. })
    ));
}

#[test]
fn group_is_reduced_once_and_lost_nodes_cannot_register() {
    let mut catalog = recoverable();
    let command = Command::Recover(recovery(&catalog, 1, 6));
    assert!(apply(&mut catalog, command.clone()).answer.is_ok());
    assert_eq!(catalog.group(GroupId(1)).unwrap().replicas, [replica(6, 3)]);
    assert_eq!(
        apply(&mut catalog, joins(1)).answer,
        Err(Refusal::Removed(NodeId(1)))
    );
    adds_replica(&mut catalog);
    assert!(catalog.apply(command).answer.is_ok());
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
    assert!(catalog.apply(command).answer.is_ok());
    assert_eq!(catalog.group(GroupId(1)), lost.group(GroupId(1)));
    assert_eq!(catalog.node(NodeId(4)), lost.node(NodeId(4)));
    assert_eq!(catalog.placement().unwrap().replicas, [replica(3, 3)]);
    assert!(catalog.epoch().0 > lost.epoch().0 + 1000);
    assert!(catalog.next_replica().0 > lost.next_replica().0 + 1000);
    assert_eq!(Catalog::decode(&catalog.encode(), Revision(0)), Ok(catalog));
}
