//! Removals of nodes that the controller completes.

use caucus_ring::GroupId;

use super::*;

fn change(change: NodeChange) -> Command {
    Command::ChangeNode(NodeId(4), change)
}

fn accept(catalog: &mut Catalog, command: Command) -> CommandOutput {
    apply(catalog, command).response.unwrap()
}

fn move_replica(catalog: &mut Catalog, from: u32, to: u32) {
    let (group, from, to) = (GroupId(1), Some(NodeId(from)), Some(NodeId(to)));
    let begin = Command::ChangeReplicas(ChangeReplicas { group, to, from });
    let CommandOutput::Changing(number) = accept(catalog, begin) else {
        panic!("the membership change did not start");
    };
    accept(catalog, Command::EndReplicas(ChangeId { group, number }));
}

#[test]
fn level_13_records_a_removal_until_the_node_is_empty_or_undrained() {
    let needed = 13;
    let (mut catalog, level) = (grouped(), needed - 1);
    accept(&mut catalog, Command::RegisterNode(register(4, 4)));
    accept(&mut catalog, Command::RaiseLevel(level));
    move_replica(&mut catalog, 3, 4);
    let refused = apply(&mut catalog, change(NodeChange::DrainAndRemove));
    assert_eq!(refused.response, Err(Refusal::Level { needed, level }));
    accept(&mut catalog, change(NodeChange::Drain));

    accept(&mut catalog, Command::RaiseLevel(needed));
    accept(&mut catalog, change(NodeChange::DrainAndRemove));
    assert_eq!(catalog.due_removal(), None);
    move_replica(&mut catalog, 4, 3);
    assert_eq!(
        catalog.due_removal(),
        Some(change(NodeChange::FinishRemoval))
    );

    for commands in [
        [NodeChange::Add, NodeChange::Drain],
        [NodeChange::Remove, NodeChange::DrainAndRemove],
    ] {
        let mut catalog = catalog.clone();
        for command in commands {
            accept(&mut catalog, change(command));
            assert_eq!(catalog.due_removal(), None);
        }
    }
}

#[test]
fn an_undrain_cancels_a_removal_that_the_controller_has_proposed() {
    for is_undrained in [false, true] {
        let (mut catalog, level) = (grouped(), 13);
        accept(&mut catalog, Command::RegisterNode(register(4, 4)));
        accept(&mut catalog, Command::RaiseLevel(level));
        accept(&mut catalog, change(NodeChange::DrainAndRemove));
        let proposed = catalog.due_removal().unwrap().encode();
        if is_undrained {
            accept(&mut catalog, change(NodeChange::Add));
        }
        accept(&mut catalog, Command::decode(&proposed).unwrap());
        let nodes = &catalog.cluster.as_ref().unwrap().nodes;
        assert_eq!(nodes.contains_key(&NodeId(4)), is_undrained);
    }
}
