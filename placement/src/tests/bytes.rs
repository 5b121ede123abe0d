//! Tests the placement state machine with arbitrary bytes and arbitrary batching.

use std::sync::Arc;

use bytes::Bytes;
use caucus_engine::memory::MemoryEngine;
use caucus_engine::{Direction, Engine, Reader, Space, keys};
use caucus_raft::{Position, StateMachine, StateView, Txn};
use caucus_ring::{
    ClusterId, GroupId, NodeId, Replica, ReplicaId, ReplicaRole, Revision, Roles, Vnode,
};
use proptest::prelude::*;

use crate::catalog::{
    ClusterSettings, Command, GroupRecord, InitCluster, RegisterNode, SetRules, StorageUuid,
};
use crate::machine::{ApplyResult, CatalogMachine, machine};

const STORAGE: keys::StorageId = 1;
/// The [`keys::meta`] record of the applied index, which the Raft adapter stores with the state.
const META_APPLIED: u8 = 1;

/// A replica's state machine on an engine, driven without a log.
struct CatalogHarness {
    engine: MemoryEngine,
    machine: CatalogMachine,
    index: u64,
}

impl CatalogHarness {
    fn open(engine: MemoryEngine) -> CatalogHarness {
        let (mut machine, _) = machine();
        let shared: Arc<dyn Engine> = Arc::new(engine.clone());
        machine.open(&StateView::new(shared, STORAGE)).unwrap();
        let applied = engine.get(Space::State, &keys::meta(STORAGE, META_APPLIED));
        let applied = applied.unwrap();
        CatalogHarness {
            engine,
            machine,
            index: applied.map_or(0, |bytes| u64::from_be_bytes(bytes[..].try_into().unwrap())),
        }
    }

    /// Applies a batch and returns each command's result. `None` means that the command failed to decode and the
    /// replica stops.
    fn round(&mut self, commands: &[Vec<u8>]) -> Vec<Option<ApplyResult>> {
        let shared: Arc<dyn Engine> = Arc::new(self.engine.clone());
        let mut txn = Txn::new(StateView::new(shared, STORAGE));
        let mut responses = Vec::new();
        for command in commands {
            self.index += 1;
            let at = Position {
                term: 1,
                index: self.index,
            };
            let command = Bytes::copy_from_slice(command);
            match self.machine.apply(&mut txn, at, command, true) {
                Ok(reply) => responses.push(Some(reply.take().unwrap())),
                Err(_) => {
                    responses.push(None);
                    break;
                }
            }
        }
        self.machine.finish(&mut txn).unwrap();
        let index = self.index.to_be_bytes().to_vec();
        txn.put(keys::meta(STORAGE, META_APPLIED), index);
        self.engine.write(txn.into_batch().essential()).unwrap();
        self.machine.published(Position {
            term: 1,
            index: self.index,
        });
        responses
    }

    /// Returns all stored records except the applied index.
    fn dump(&self) -> Vec<(Bytes, Bytes)> {
        let range = keys::prefix_range(STORAGE);
        let scan = self
            .engine
            .scan(Space::State, &range.start, &range.end, Direction::Forward);
        let mut scan = scan.unwrap();
        let mut pairs = Vec::new();
        while let Some(pair) = scan.next().unwrap() {
            pairs.push(pair);
        }
        pairs.retain(|(key, _)| *key != keys::meta(STORAGE, META_APPLIED));
        pairs
    }
}

fn replica(id: u64, node: u32) -> Replica {
    Replica {
        id: ReplicaId(id),
        node: NodeId(node),
        role: ReplicaRole::Voter,
    }
}

fn node(id: u32) -> Command {
    Command::RegisterNode(RegisterNode {
        id: NodeId(id),
        storage: StorageUuid([id as u8; 16]),
        peer_address: format!("host{id}:1"),
        client_address: format!("host{id}:2"),
        zone: "z".to_owned(),
        roles: Roles::ALL,
        level: 1,
    })
}

/// Returns the encoded commands that create a cluster with two groups.
fn commands() -> Vec<Vec<u8>> {
    let group = |id: u32, first: u64, owns: std::ops::Range<u16>| GroupRecord {
        id: GroupId(id),
        replicas: (1..=3).map(|n| replica(first + u64::from(n), n)).collect(),
        vnodes: owns.map(Vnode).collect(),
    };
    let all = [
        Command::InitCluster(InitCluster {
            settings: ClusterSettings {
                cluster_id: ClusterId([1; 16]),
                vnodes: 8,
                groups_wanted: 2,
                replication: 3,
                created_at_ms: 1_700_000_000_000,
            },
            placement: (1..=3).map(|n| replica(u64::from(n), n)).collect(),
            rules: Vec::new(),
        }),
        node(1),
        node(2),
        node(3),
        Command::SetRules(SetRules {
            expected_version: 0,
            entries: Vec::new(),
        }),
        Command::RaiseCeiling(Revision(1 << 40)),
        Command::CreateGroups(vec![group(1, 3, 0..4), group(2, 6, 4..8)]),
        Command::ActivateGroup(GroupId(1)),
        Command::ActivateGroup(GroupId(2)),
        Command::RaiseCeiling(Revision(u64::MAX)),
    ];
    all.iter().map(Command::encode).collect()
}

type CommandCorruption = (prop::sample::Index, u8, prop::sample::Index, u8);

/// Corrupts commands by flipping bits, truncating, inserting a byte, duplicating a suffix or inserting the largest
/// varint.
fn corrupted(mut commands: Vec<Vec<u8>>, corruption: &[CommandCorruption]) -> Vec<Vec<u8>> {
    for (command, kind, at, value) in corruption {
        let bytes = command.get(&commands).clone();
        let at = at.index(bytes.len().max(1)).min(bytes.len());
        let changed = match kind {
            0 if !bytes.is_empty() => {
                let mut bytes = bytes;
                bytes[at] ^= value;
                bytes
            }
            1 => bytes[..at].to_vec(),
            2 => [&bytes[..at], &[*value], &bytes[at..]].concat(),
            3 => [&bytes[..], &bytes[at..]].concat(),
            _ => [&bytes[..at], &[0xff; 9], &[1], &bytes[at..]].concat(),
        };
        let place = command.index(commands.len());
        commands[place] = changed;
    }
    commands
}

fn corruption() -> impl Strategy<Value = Vec<CommandCorruption>> {
    let one = (
        any::<prop::sample::Index>(),
        0..5_u8,
        any::<prop::sample::Index>(),
        any::<u8>(),
    );
    prop::collection::vec(one, 0..6)
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::with_cases(500)
    })]

    /// Applying commands one by one, in one batch, or with restarts never panics and yields the same results and stored
    /// bytes. A rejected command changes nothing.
    #[test]
    fn arbitrary_bytes_apply_identically_on_all_replicas(corruption in corruption(), more in prop::collection::vec(any::<u8>(), 0..40)) {
        let mut commands = corrupted(commands(), &corruption);
        commands.push(more);
        let mut singly = CatalogHarness::open(MemoryEngine::new());
        let mut responses = Vec::new();
        for command in &commands {
            let before = singly.dump();
            let response = singly.round(std::slice::from_ref(command));
            match &response[0] {
                Some(Ok(_)) => {}
                Some(Err(_)) | None => prop_assert_eq!(singly.dump(), before, "a trace"),
            }
            responses.extend(response);
            if responses.last() == Some(&None) {
                break;
            }
        }
        let mut gathered = CatalogHarness::open(MemoryEngine::new());
        prop_assert_eq!(&gathered.round(&commands), &responses);
        prop_assert_eq!(gathered.dump(), singly.dump());
        // Simulate a power loss at each point, and reapply the commands that were not persisted.
        for kept in 0..responses.len() {
            let mut rig = CatalogHarness::open(MemoryEngine::new());
            for command in &commands[..responses.len()] {
                rig.round(std::slice::from_ref(command));
            }
            let mut rig = CatalogHarness::open(rig.engine.crash_with(kept as u64));
            prop_assert_eq!(rig.index, kept as u64);
            for command in &commands[kept..responses.len()] {
                rig.round(std::slice::from_ref(command));
            }
            prop_assert_eq!(rig.dump(), singly.dump(), "after {} rounds", kept);
        }
    }
}

/// The test above is meaningful only if the uncorrupted commands decode and apply.
#[test]
fn uncorrupted_commands_create_a_cluster() {
    let mut rig = CatalogHarness::open(MemoryEngine::new());
    let responses = rig.round(&commands());
    assert!(
        responses
            .iter()
            .all(|response| matches!(response, Some(Ok(_)))),
        "{responses:?}"
    );
    // A replica that missed a command has a different state.
    let mut lacking = CatalogHarness::open(MemoryEngine::new());
    lacking.round(&commands()[..8]);
    assert_ne!(lacking.dump(), rig.dump());
}
