//! Property tests of random batches against a model: reads match at each step, and a crash leaves a prefix of the
//! batches that includes all synced ones.

use crate::bench::{Bench, pairs, sync};
use caucus_engine::{Direction, Engine, Space, WriteBatch};
use caucus_planted::NameProfile;
use proptest::prelude::*;
use std::collections::BTreeMap;

type ExpectedContents = BTreeMap<(Space, Vec<u8>), Vec<u8>>;

#[derive(Clone, Debug)]
enum BatchAction {
    Put(Space, Vec<u8>, Vec<u8>),
    Delete(Space, Vec<u8>),
    DeleteRange(Space, Vec<u8>, Vec<u8>),
}

#[derive(Clone, Debug)]
struct BatchStep {
    actions: Vec<BatchAction>,
    then_sync: bool,
}

fn actions() -> impl Strategy<Value = BatchAction> {
    let space = prop_oneof![Just(Space::Log), Just(Space::State)];
    let key = prop::sample::select(NameProfile::KEY.names(1, 12));
    prop_oneof![
        4 => (space.clone(), key.clone(), prop::collection::vec(any::<u8>(), 0..20))
            .prop_map(|(space, key, value)| BatchAction::Put(space, key, value)),
        1 => (space.clone(), key.clone()).prop_map(|(space, key)| BatchAction::Delete(space, key)),
        1 => (space, key.clone(), key)
            .prop_map(|(space, start, end)| BatchAction::DeleteRange(space, start, end)),
    ]
}

fn steps() -> impl Strategy<Value = Vec<BatchStep>> {
    let step = (
        prop::collection::vec(actions(), 0..8),
        prop::bool::weighted(0.2),
    )
        .prop_map(|(actions, then_sync)| BatchStep { actions, then_sync });
    prop::collection::vec(step, 1..25)
}

fn apply(model: &mut ExpectedContents, actions: &[BatchAction]) -> WriteBatch {
    let mut batch = WriteBatch::new();
    for action in actions.iter().cloned() {
        match action {
            BatchAction::Put(space, key, value) => {
                batch.put(space, key.clone(), value.clone());
                model.insert((space, key), value);
            }
            BatchAction::Delete(space, key) => {
                batch.delete(space, key.clone());
                model.remove(&(space, key));
            }
            BatchAction::DeleteRange(space, start, end) => {
                batch.delete_range(space, start.clone()..end.clone());
                model.retain(|(s, key), _| *s != space || *key < start || *key >= end);
            }
        }
    }
    batch
}

fn dump(engine: &dyn Engine) -> ExpectedContents {
    Space::ALL
        .into_iter()
        .flat_map(|space| {
            pairs(engine, space, b"", b"", Direction::Forward)
                .into_iter()
                .map(move |(key, value)| ((space, key), value))
        })
        .collect()
}

/// Runs the steps. Returns the state after each, and the number of steps that a crash must preserve.
fn run(engine: &dyn Engine, steps: &[BatchStep]) -> (Vec<ExpectedContents>, usize) {
    let mut states = vec![ExpectedContents::new()];
    let mut synced = 0;
    for step in steps {
        let mut model = states[states.len() - 1].clone();
        engine
            .write(apply(&mut model, &step.actions))
            .expect("write");
        assert_eq!(dump(engine), model);
        states.push(model);
        if step.then_sync {
            sync(engine).expect("sync");
            synced = states.len() - 1;
        }
    }
    (states, synced)
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        cases: 200,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn memory_recovers_the_requested_prefix(steps in steps(), keep in 0usize..30) {
        let Bench::Memory(engine) = Bench::memory() else { unreachable!() };
        let snapshot_of_nothing = engine.snapshot();
        let (states, synced) = run(&engine, &steps);
        prop_assert_eq!(engine.unsynced_batches() as usize, states.len() - 1 - synced);
        let kept = (synced + keep).min(states.len() - 1);
        let recovered = engine.crash_with(keep as u64);
        prop_assert_eq!(&dump(&recovered), &states[kept]);
        prop_assert_eq!(&dump(&recovered.crash()), &states[kept]);
        let old = pairs(&*snapshot_of_nothing, Space::State, b"", b"", Direction::Forward);
        prop_assert!(old.is_empty());
    }
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        cases: 12,
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    #[test]
    fn rocks_recovers_a_prefix_with_all_synced_batches(steps in steps()) {
        let bench = Bench::rocks();
        let (states, synced) = run(bench.engine(), &steps);
        let bench = bench.crash();
        let recovered = dump(bench.engine());
        prop_assert!(states[synced..].contains(&recovered));
    }
}
