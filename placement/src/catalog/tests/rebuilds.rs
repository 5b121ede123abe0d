//! Tests rebuilds of replicas in place.

use caucus_ring::GroupId;

use super::*;

const GROUP: GroupId = GroupId(1);
const NODE: NodeId = NodeId(3);

fn upgraded() -> Catalog {
    let mut catalog = grouped();
    let raise = Command::RaiseLevel(8);
    apply(&mut catalog, raise).response.unwrap();
    catalog
}

fn members(catalog: &Catalog, id: GroupId) -> Vec<Replica> {
    let group = catalog.group(id).cloned().or_else(|| catalog.placement());
    group.unwrap().replicas
}

/// Returns the command that rebuilds the current replica on [`NODE`].
fn rebuild(catalog: &Catalog, group: GroupId, is_automatic: bool) -> Command {
    let mut members = members(catalog, group).into_iter();
    Command::Rebuild(Rebuild {
        group,
        replica: members.find(|it| it.node == NODE).unwrap().id,
        is_automatic,
    })
}

fn begin(catalog: &mut Catalog, is_automatic: bool) -> Result<CommandOutput, Refusal> {
    let command = rebuild(catalog, GROUP, is_automatic);
    apply(catalog, command).response
}

fn end(catalog: &mut Catalog, group: GroupId) {
    let number = catalog.pending().replicas[&group].number;
    let end = Command::EndReplicas(ChangeId { group, number });
    apply(catalog, end.clone()).response.unwrap();
    let once = catalog.clone();
    apply(catalog, end).response.unwrap();
    assert_eq!(*catalog, once, "a repeated report has no effect");
}

#[test]
fn the_old_replica_leaves_before_a_new_id_joins_on_its_node() {
    for group in [GROUP, GroupId::PLACEMENT] {
        let mut catalog = upgraded();
        let (before, command) = (members(&catalog, group), rebuild(&catalog, group, true));
        for _ in 0..2 {
            let response = apply(&mut catalog, command.clone()).response;
            assert_eq!(response, Ok(CommandOutput::Changing(1)));
        }
        assert_eq!(members(&catalog, group), before);
        end(&mut catalog, group);
        let learner = Replica {
            role: ReplicaRole::Learner,
            ..replica(10, 3)
        };
        assert_eq!(members(&catalog, group), [before[0], before[1], learner]);
        assert_eq!(catalog.running_rebuilds(NODE), [group]);
        end(&mut catalog, group);
        assert_eq!(members(&catalog, group)[2], replica(10, 3));
        assert_eq!(catalog.running_rebuilds(NODE), []);
        assert_eq!(
            apply(&mut catalog, command).response,
            Ok(CommandOutput::Done)
        );
        assert!(catalog.pending().replicas.is_empty());
    }
}

#[test]
fn automatic_rebuilds_are_bounded_even_if_the_learner_is_corrupt() {
    let mut catalog = upgraded();
    for _ in 0..AUTOMATIC_REBUILDS_MAX {
        begin(&mut catalog, true).unwrap();
        end(&mut catalog, GROUP);
    }
    assert_eq!(catalog.exhausted_rebuilds(NODE), [GROUP]);
    let refusal = begin(&mut catalog, true).unwrap_err().to_string();
    assert!(refusal.contains("limit"), "{refusal}");
    begin(&mut catalog, false).unwrap();
    assert_eq!(catalog.exhausted_rebuilds(NODE), []);
}

#[test]
fn a_rebuild_needs_the_format_level_and_a_quorum_of_other_voters() {
    let refusal = begin(&mut grouped(), false);
    assert!(matches!(refusal, Err(Refusal::Level { .. })));
    let mut catalog = upgraded();
    let two = record(3, &[(10, 2), (11, 3)], 0..0);
    let id = two.id;
    for command in [Command::CreateGroups(vec![two]), Command::ActivateGroup(id)] {
        apply(&mut catalog, command).response.unwrap();
    }
    let command = rebuild(&catalog, id, false);
    let refusal = apply(&mut catalog, command)
        .response
        .unwrap_err()
        .to_string();
    assert!(refusal.contains("no quorum"), "{refusal}");
}

#[test]
fn a_group_rebuilds_one_replica_at_a_time() {
    let mut catalog = upgraded();
    begin(&mut catalog, true).unwrap();
    let other = Command::Rebuild(Rebuild {
        group: GROUP,
        replica: ReplicaId(5),
        is_automatic: true,
    });
    for _ in 0..2 {
        let response = apply(&mut catalog, other.clone()).response;
        assert_eq!(response, Err(Refusal::Changing(GROUP)));
        end(&mut catalog, GROUP);
    }
}

#[test]
fn command_encodings_are_stable() {
    let bytes = [0x8a, 0x04, 6, 0x08, 1, 0x10, 6, 0x18, 1];
    assert_eq!(rebuild(&grouped(), GROUP, true).encode(), bytes);
    let reinstate = Command::ChangeNode(NODE, NodeChange::Reinstate);
    assert_eq!(reinstate.encode(), [0x42, 4, 0x08, 3, 0x10, 65]);
}
