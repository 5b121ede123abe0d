//! Changes of the replication factor, and reservations to stop a node.

use caucus_ring::{GroupId, NodeId};

use super::{apply, grouped, register};
use crate::catalog::{Catalog, Command, CommandOutput, Refusal, RegisterNode};

const LEVEL: u32 = 12;

fn start(node: u8) -> Command {
    Command::RegisterNode(RegisterNode {
        level: LEVEL,
        ..register(node.into(), node)
    })
}

fn run(catalog: &mut Catalog, command: Command) -> Result<CommandOutput, Refusal> {
    apply(catalog, command).response
}

fn at_level(level: u32) -> Catalog {
    let mut catalog = grouped();
    run(&mut catalog, Command::RaiseLevel(level)).unwrap();
    catalog
}

#[test]
fn level_12_adds_the_factor_and_the_reservation_to_a_stored_catalog() {
    let stored = at_level(LEVEL - 1);
    let mut catalog = Catalog::decode(&stored.encode(), stored.ceiling()).unwrap();
    let commands = [
        Command::SetReplication(1),
        Command::ReserveStop(NodeId(2), 60),
    ];
    for command in commands.clone() {
        let (needed, level) = (LEVEL, LEVEL - 1);
        assert_eq!(
            run(&mut catalog, command),
            Err(Refusal::Level { needed, level })
        );
    }
    let factor = |catalog: &Catalog| catalog.cluster_map().unwrap().pending().replication;
    assert_eq!(factor(&catalog), None);
    run(&mut catalog, Command::RaiseLevel(LEVEL)).unwrap();
    assert_eq!(factor(&catalog), Some(3));
    assert_eq!(catalog.encode().len(), stored.encode().len());

    let encoded = commands.clone().map(|command| command.encode());
    assert_eq!(
        encoded,
        [&b"\xe8\x01\x01"[..], b"\xf2\x01\x04\x08\x02\x10\x3c"]
    );
    for command in commands {
        run(&mut catalog, command).unwrap();
    }
    let added = b"\xd2\x01\x02\x01\x02\xda\x01\x06\x08\x01\x10\x02\x18\x3c";
    assert!(catalog.encode().windows(added.len()).any(|it| it == added));
    let map = catalog.cluster_map().unwrap();
    let decoded = caucus_ring::ClusterMap::decode(&map.encode()).unwrap();
    assert_eq!(decoded.pending(), map.pending());
}

#[test]
fn a_higher_factor_needs_nodes_and_enlarges_the_placement_group() {
    let mut catalog = at_level(LEVEL);
    let too_few = Refusal::TooFewForFactor {
        factor: 5,
        nodes: 3,
    };
    assert_eq!(run(&mut catalog, Command::SetReplication(5)), Err(too_few));
    for factor in [0, 8] {
        let refused = run(&mut catalog, Command::SetReplication(factor));
        assert_eq!(refused, Err(Refusal::Factor(factor)));
    }
    for node in [4, 5] {
        run(&mut catalog, start(node)).unwrap();
    }
    for (factor, placement, resizing) in [(4, 3, 2), (5, 5, 3), (3, 3, 0)] {
        run(&mut catalog, Command::SetReplication(factor)).unwrap();
        assert_eq!(catalog.replicas_wanted(GroupId(1)), factor as usize);
        assert_eq!(catalog.replicas_wanted(GroupId::PLACEMENT), placement);
        assert_eq!(catalog.pending().resizing.len(), resizing);
    }
}

#[test]
fn one_node_holds_the_reservation_until_it_restarts_or_is_released() {
    let mut catalog = at_level(LEVEL);
    let reserve = |node| Command::ReserveStop(NodeId(node), 60);
    assert_eq!(
        run(&mut catalog, reserve(1)),
        Ok(CommandOutput::Changing(1))
    );
    // A renewal returns no number, so its caller can release only the number 0, which no reservation has.
    assert_eq!(run(&mut catalog, reserve(1)), Ok(CommandOutput::Done));
    run(&mut catalog, Command::ReleaseStop(0)).unwrap();
    // Neither the expiry of the first reservation nor the restart of another node ends the second.
    run(&mut catalog, Command::ReleaseStop(1)).unwrap();
    run(&mut catalog, start(3)).unwrap();
    assert_eq!(
        run(&mut catalog, reserve(2)),
        Err(Refusal::StopReserved(NodeId(1)))
    );
    run(&mut catalog, start(1)).unwrap();
    assert_eq!(
        run(&mut catalog, reserve(2)),
        Ok(CommandOutput::Changing(3))
    );
    run(&mut catalog, Command::ReleaseStop(3)).unwrap();
    assert_eq!(catalog.pending().stop, None);
    assert_eq!(
        run(&mut catalog, reserve(9)),
        Err(Refusal::UnknownNode(NodeId(9)))
    );
    assert!(run(&mut catalog, Command::ReserveStop(NodeId(1), 3601)).is_err());
}
