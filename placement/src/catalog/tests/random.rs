//! Checks that the invariants hold after each command of a random sequence.

use std::collections::{BTreeMap, BTreeSet};

use caucus_planted::NameProfile;
use caucus_ring::{GroupId, NodeId, PlannedMove, ReplicaId, Revision, Rule, RuleEntry};
use proptest::prelude::*;

use super::*;
use crate::planner;

/// A fixed command, or one that is built from the current catalog.
#[derive(Clone, Debug)]
enum RandomCommand {
    Command(Command),
    /// The planner's next step.
    Plan,
    /// A group reports that it is empty at the current epoch.
    Retire(u32),
    /// A plan, at the current epoch, to move vnodes from one group to another.
    Balance(u32, u32, u16),
    /// An additional group on this node, with ids at this offset from the next free ones.
    Grow(u32, u32),
}

fn act() -> impl Strategy<Value = RandomCommand> {
    let register = (0..6_u32, 1..7_u8, 0..3_u8).prop_map(|(id, storage, address)| {
        let mut node = register(id, storage);
        node.client_address = format!("at{address}");
        node.roles.shard = address > 0;
        Command::RegisterNode(node)
    });
    let member = (1..20_u64, 0..6_u32);
    let group = (
        0..5_u32,
        prop::collection::vec(member, 0..4),
        0..9_u16,
        0..9_u16,
    )
        .prop_map(|(id, replicas, from, to)| record(id, &replicas, from..to));
    let create = prop::collection::vec(group, 0..3).prop_map(Command::CreateGroups);
    let rules = (0..3_u64, prop::collection::vec(0..3_usize, 0..3)).prop_map(|(version, picks)| {
        let mut prefixes = NameProfile::KEY.names(version, 3);
        // The third prefix stays invalid, because it has no final slash.
        prefixes[..2].iter_mut().for_each(|it| it.push(b'/'));
        let entry = |pick: usize| RuleEntry {
            prefix: prefixes[pick].clone(),
            rule: Rule::Directory,
        };
        let entries = picks.into_iter().map(entry).collect();
        Command::SetRules(SetRules {
            expected_version: version,
            entries,
        })
    });
    let command = prop_oneof![
        1 => Just(Command::InitCluster(init())),
        4 => register,
        2 => create,
        2 => (0..5_u32).prop_map(|id| Command::ActivateGroup(GroupId(id))),
        1 => rules,
        1 => (0..100_u64).prop_map(|to| Command::RaiseCeiling(Revision(to))),
        1 => (1..4_u32).prop_map(Command::RaiseLevel),
        4 => changes(),
    ];
    prop_oneof![
        10 => command.prop_map(RandomCommand::Command),
        1 => Just(RandomCommand::Plan),
        1 => (0..4_u32).prop_map(RandomCommand::Retire),
        2 => (1..4_u32, 1..4_u32, 0..8_u16).prop_map(|(from, to, first)| RandomCommand::Balance(from, to, first)),
        1 => (1..6_u32, 0..3_u32).prop_map(|(node, past)| RandomCommand::Grow(node, past)),
    ]
}

fn named(node: u32) -> Option<NodeId> {
    Some(NodeId(node)).filter(|node| node.0 != 0)
}

fn changes() -> impl Strategy<Value = Command> {
    let moved = (0..4_u32, 0..6_u32, 0..6_u32).prop_map(|(group, to, from)| {
        Command::ChangeReplicas(ChangeReplicas {
            group: GroupId(group),
            to: named(to),
            from: named(from),
        })
    });
    let id = (0..4_u32, 0..5_u64).prop_map(|(group, number)| ChangeId {
        group: GroupId(group),
        number,
    });
    let node = (0..6_u32, 0..4_usize, 0..6_u32).prop_map(|(node, change, heir)| {
        let all = [
            NodeChange::Drain,
            NodeChange::Add,
            NodeChange::Remove,
            NodeChange::Replace(NodeId(heir)),
        ];
        Command::ChangeNode(NodeId(node), all[change])
    });
    let begin = (0..4_u32, 0..4_u32, 0..8_u16, 1..4_u16).prop_map(|(from, to, first, count)| {
        Command::BeginMove(PlannedMove {
            from: GroupId(from),
            to: GroupId(to),
            vnodes: vnodes(first..first + count),
        })
    });
    let step = (0..6_u64, 0..4_usize).prop_map(|(number, step)| {
        let all = [
            MoveStep::Flip,
            MoveStep::Abort,
            MoveStep::End,
            MoveStep::Again,
        ];
        Command::StepMove(number, all[step])
    });
    let empty = (0..4_u32, any::<bool>())
        .prop_map(|(group, is_emptied)| Command::EmptyGroup(GroupId(group), is_emptied));
    prop_oneof![
        2 => begin,
        3 => step,
        1 => empty,
        1 => any::<bool>().prop_map(Command::Pause),
        2 => moved,
        1 => id.clone().prop_map(Command::UndoReplicas),
        2 => id.prop_map(Command::EndReplicas),
        1 => node,
    ]
}

fn command(catalog: &Catalog, act: RandomCommand) -> Option<Command> {
    match act {
        RandomCommand::Command(command) => Some(command),
        RandomCommand::Plan => {
            let all: BTreeSet<NodeId> = catalog.nodes().map(|record| record.node.id).collect();
            planner::initial(catalog, &all)
                .ok()
                .map(Command::CreateGroups)
        }
        RandomCommand::Retire(group) => Some(Command::RetireGroup(RetireGroup {
            group: GroupId(group),
            epoch: catalog.epoch(),
        })),
        RandomCommand::Balance(from, to, first) => {
            let moves = [first, first + 1].map(|first| PlannedMove {
                from: GroupId(from),
                to: GroupId(to),
                vnodes: vnodes(first..first + 1),
            });
            Some(Command::Plan(Plan {
                epoch: catalog.epoch(),
                moves: moves.into(),
            }))
        }
        RandomCommand::Grow(node, past) => {
            let replica = catalog.next_replica().0 + u64::from(past);
            let id = catalog.next_group().0 + past;
            Some(Command::CreateGroups(vec![record(
                id,
                &[(replica, node)],
                0..0,
            )]))
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::with_cases(500)
    })]

    #[test]
    fn invariants_hold(initialized in any::<bool>(), acts in prop::collection::vec(act(), 0..40)) {
        let mut catalog = Catalog::new();
        if initialized {
            apply(&mut catalog, Command::InitCluster(init()));
        }
        let mut ever: BTreeMap<ReplicaId, (GroupId, NodeId)> = BTreeMap::new();
        let mut twin = catalog.clone();
        for act in acts {
            let Some(command) = command(&catalog, act) else { continue };
            // The test helper `apply` checks the properties of every command.
            let outcome = apply(&mut catalog, command.clone());
            prop_assert_eq!(outcome, twin.apply(command));
            for group in catalog.groups() {
                for replica in &group.replicas {
                    let place = (group.id, replica.node);
                    prop_assert_eq!(*ever.entry(replica.id).or_insert(place), place);
                }
            }
        }
        prop_assert_eq!(catalog, twin);
    }

    #[test]
    fn arbitrary_bytes_preserve_invariants(bytes in prop::collection::vec(any::<u8>(), 0..60)) {
        if let Ok(command) = Command::decode(&bytes) {
            let mut catalog = grouped();
            apply(&mut catalog, command);
        }
        if let Ok(catalog) = Catalog::decode(&bytes, Revision(0)) {
            prop_assert_eq!(catalog.check(), Ok(()));
        }
    }
}
