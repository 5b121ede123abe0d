//! Property tests: random histories match the model, however they are applied.

use caucus_engine::keys::state_kind;
use caucus_engine::memory::MemoryEngine;
use caucus_ring::{Vnode, VnodeSet};
use proptest::prelude::*;
use proptest::test_runner::{RngSeed, TestCaseError, TestError, TestRunner};
use std::sync::Arc;

use super::check::{check, check_history, same};
use super::harness::{StateHarness, TestLogEntry, hash};
use super::history::{GeneratedHistory, KEYS, LogAction, acts};
use super::model::ModelFault;

/// The environment variable that overrides the fixed seed.
const SEED: &str = "CAUCUS_PROPERTY_SEED";
/// The environment variable that limits the number of cases, for `.ci/run --quick`.
const CASES_MAX: &str = "CAUCUS_PROPERTY_CASES_MAX";
/// The number of histories for the longest property, with up to 100 operations each.
const CASES: u32 = 2_000;

/// Checks a property on many random values, and shrinks a counterexample.
pub(super) fn property<S: Strategy>(
    name: &str,
    cases: u32,
    strategy: &S,
    test: impl Fn(S::Value) -> Result<(), String>,
) {
    let chosen = std::env::var(SEED).ok().and_then(|seed| seed.parse().ok());
    let seed = chosen
        .or_else(caucus_sample::seed)
        .unwrap_or_else(|| xxhash_rust::xxh3::xxh3_64(name.as_bytes()));
    let limit = std::env::var(CASES_MAX)
        .ok()
        .and_then(|max| max.parse().ok());
    let cases = caucus_sample::count(cases).min(limit.unwrap_or(u32::MAX));
    if let Err(error) = search(seed, cases, strategy, test) {
        panic!(
            "{error}\nTo reproduce: CAUCUS_TEST_FULL=1 {SEED}={seed} deploy/local/test --lib {name}"
        );
    }
}

/// Searches for a counterexample and returns it shrunk.
pub(super) fn search<S: Strategy>(
    seed: u64,
    cases: u32,
    strategy: &S,
    test: impl Fn(S::Value) -> Result<(), String>,
) -> Result<(), TestError<S::Value>> {
    let mut runner = TestRunner::new(config(seed, cases));
    runner.run(strategy, |value| test(value).map_err(TestCaseError::fail))
}

/// Returns whether a counterexample exists. Unlike [`search`], this spends no time on shrinking.
pub(super) fn has_counterexample<S: Strategy>(
    seed: u64,
    cases: u32,
    strategy: &S,
    test: impl Fn(S::Value) -> Result<(), String>,
) -> bool {
    let mut runner = TestRunner::new(ProptestConfig {
        max_shrink_iters: 0,
        ..config(seed, cases)
    });
    let found = runner.run(strategy, |value| test(value).map_err(TestCaseError::fail));
    matches!(found, Err(TestError::Fail(..)))
}

fn config(seed: u64, cases: u32) -> ProptestConfig {
    ProptestConfig {
        failure_persistence: None,
        rng_seed: RngSeed::Fixed(seed),
        ..ProptestConfig::with_cases(cases)
    }
}

/// Capacities of the de-duplication table: two that evict early, and one that never fills.
pub(super) fn items_max() -> impl Strategy<Value = usize> {
    prop_oneof![Just(2), Just(5), Just(100_000)]
}

fn sizes() -> impl Strategy<Value = Vec<usize>> {
    prop::collection::vec(1..7_usize, 1..5)
}

/// Splits the entries into rounds, cycling through `sizes`.
fn rounds<'e>(mut entries: &'e [TestLogEntry], sizes: &[usize]) -> Vec<&'e [TestLogEntry]> {
    let mut rounds = Vec::new();
    for size in sizes.iter().cycle() {
        if entries.is_empty() {
            break;
        }
        let (round, rest) = entries.split_at((*size).min(entries.len()));
        rounds.push(round);
        entries = rest;
    }
    rounds
}

/// Checks that every result, and everything readable after each entry, matches the model.
pub(super) fn matches_model(
    acts: &[LogAction],
    items_max: usize,
    fault: Option<ModelFault>,
) -> Result<(), String> {
    let mut history = GeneratedHistory::with(items_max, fault);
    let mut rig = StateHarness::memory(items_max);
    let mut done = 0;
    for turn in 0..=acts.len() {
        if turn > 0 {
            history.extend(&acts[turn - 1]);
        }
        let mut highest = rig.published.view().highest;
        for at in done..history.entries.len() {
            let responses = rig.round(&history.entries[at..=at]);
            let mut verdicts = responses[0].clone().map(|applied| applied.verdicts);
            for verdict in verdicts.iter_mut().flatten() {
                history.model.check_results(verdict)?;
            }
            same!(verdicts, history.verdicts[at], "the results of entry {at}");
            if let Some(applied) = &responses[0] {
                same!(applied.highest, rig.published.view().highest);
            }
            same!(
                rig.published.view().highest.max(highest),
                rig.published.view().highest
            );
            highest = rig.published.view().highest;
        }
        done = history.entries.len();
        check(&rig, &history)?;
    }
    check_history(&rig, &history)?;
    // A restarted replica loads the same state, and its `occupied` set is exactly the vnodes with keys or history.
    let again = rig.restart();
    check(&again, &history)?;
    check_history(&again, &history)?;
    let keys = history.model.keys.keys();
    let mut wanted: VnodeSet = keys.map(|key| history.model.vnode(key)).collect();
    let past = again.dump().into_keys();
    for key in past.filter(|key| key[0] == state_kind::HISTORY) {
        wanted.insert(Vnode(u16::from_be_bytes([key[1], key[2]])));
    }
    same!(
        *again.published.view().occupied,
        wanted,
        "the occupied vnodes"
    );
    Ok(())
}

#[test]
fn results_and_state_match_the_model() {
    let name = "results_and_state_match_the_model";
    property(name, CASES, &(acts(), items_max()), |(acts, items_max)| {
        matches_model(&acts, items_max, None)
    });
}

#[test]
fn state_is_independent_of_the_apply_batch_size() {
    let name = "state_is_independent_of_the_apply_batch_size";
    let cases = (acts(), items_max(), sizes());
    property(name, 700, &cases, |(acts, items_max, sizes)| {
        let history = GeneratedHistory::of(&acts, items_max);
        let mut singly = StateHarness::memory(items_max);
        let mut gathered = StateHarness::memory(items_max);
        for round in rounds(&history.entries, &sizes) {
            let responses = singly.one_by_one(round);
            same!(gathered.round(round), responses, "the results");
            same!(
                gathered.published.view().applied,
                singly.published.view().applied,
                "the hash"
            );
            same!(
                gathered.logical_state(),
                singly.logical_state(),
                "the state"
            );
        }
        check(&gathered, &history)
    });
}

#[test]
fn replay_restart_and_snapshot_preserve_the_state() {
    let name = "replay_restart_and_snapshot_preserve_the_state";
    let cases = ((acts(), acts()), items_max(), sizes());
    property(name, 300, &cases, |((acts, more), items_max, sizes)| {
        let all: Vec<LogAction> = acts.iter().chain(&more).cloned().collect();
        let history = GeneratedHistory::of(&all, items_max);
        let rounds = rounds(&history.entries, &sizes);
        let half = rounds.len() / 2;
        let apply = |rig: &mut StateHarness, rounds: &[&[TestLogEntry]]| {
            let responses = rounds.iter().flat_map(|round| rig.round(round));
            responses.collect::<Vec<_>>()
        };
        let mut straight = StateHarness::memory(items_max);
        apply(&mut straight, &rounds[..half]);
        let restored = straight.restore();
        same!(restored.dump(), straight.dump(), "the snapshot");
        let at_half = straight.published.view().applied;
        let responses = apply(&mut straight, &rounds[half..]);
        let bytes = hash(&straight.dump());

        let mut replayed = StateHarness::memory(items_max);
        replayed.responds = false;
        apply(&mut replayed, &rounds);
        same!(hash(&replayed.dump()), bytes, "a replay on a follower");

        let mut restarted = StateHarness::memory(items_max);
        apply(&mut restarted, &rounds[..half]);
        let restarted = restarted.restart();
        for mut other in [restarted, restored] {
            same!(other.published.view().applied, at_half, "the initial hash");
            same!(apply(&mut other, &rounds[half..]), responses, "the results");
            same!(other.dump(), straight.dump(), "the state");
            same!(hash(&other.dump()), bytes);
            same!(
                other.published.view().applied,
                straight.published.view().applied,
                "the hash"
            );
            check(&other, &history)?;
            check_history(&other, &history)?;
        }
        Ok(())
    });
}

/// The effect of a crash on a replica.
#[derive(Clone, Debug)]
pub(super) struct Crash {
    /// Whether the engine syncs after each round.
    syncs: Vec<bool>,
    /// The round after which the crash happens.
    at: prop::sample::Index,
    /// The number of unsynced rounds that survive the crash.
    kept: u64,
    /// The round sizes of the replay.
    again: Vec<usize>,
}

pub(super) fn crash() -> impl Strategy<Value = Crash> {
    let syncs = prop::collection::vec(prop::bool::weighted(0.2), 1..9);
    (syncs, any::<prop::sample::Index>(), 0..4_u64, sizes()).prop_map(|(syncs, at, kept, again)| {
        Crash {
            syncs,
            at,
            kept,
            again,
        }
    })
}

/// Checks that a replica resumes from its engine's state after a crash. `skipped` is the number of entries that the
/// replay omits.
pub(super) fn survives(
    history: &GeneratedHistory,
    items_max: usize,
    crash: &Crash,
    skipped: usize,
) -> Result<(), String> {
    let mut straight = StateHarness::memory(items_max);
    straight.one_by_one(&history.entries);

    let engine = MemoryEngine::new();
    let mut rig = StateHarness::open(Arc::new(engine.clone()), 1, items_max, 0);
    let (mut synced, last) = (0, crash.at.index(history.entries.len()));
    for (turn, entry) in history.entries[..=last].iter().enumerate() {
        rig.round(std::slice::from_ref(entry));
        if crash.syncs[turn % crash.syncs.len()] {
            engine_sync(&engine);
            synced = turn + 1;
        }
    }
    drop(rig);
    let engine = engine.crash_with(crash.kept);
    let mut rig = StateHarness::open(Arc::new(engine), 1, items_max, 0);
    let kept = (synced + crash.kept as usize).min(last + 1);
    let applied = kept
        .checked_sub(1)
        .map_or(0, |at| history.entries[at].index);
    same!(rig.applied(), applied, "the applied index after the crash");
    let from = (kept + skipped).min(history.entries.len());
    for round in rounds(&history.entries[from..], &crash.again) {
        rig.round(round);
    }
    same!(
        rig.published.view().applied.hash,
        straight.published.view().applied.hash,
        "the hash"
    );
    same!(rig.logical_state(), straight.logical_state(), "the state");
    check(&rig, history)?;
    check_history(&rig, history)
}

fn engine_sync(engine: &MemoryEngine) {
    use caucus_engine::Engine;
    engine.sync(Box::new(|synced| synced.expect("failed to sync")));
}

#[test]
fn replay_after_a_crash_restores_the_state() {
    let name = "replay_after_a_crash_restores_the_state";
    let cases = (acts(), items_max(), crash());
    property(name, 700, &cases, |(acts, items_max, crash)| {
        survives(
            &GeneratedHistory::of(&acts, items_max),
            items_max,
            &crash,
            0,
        )
    });
}

/// The histories above are meaningful only if they use both owned and foreign keys.
#[test]
fn test_keys_include_owned_and_foreign_vnodes() {
    let model = GeneratedHistory::new(10).model;
    let mine = |key: &&[u8]| model.owned.contains(model.vnode(key));
    let owned = KEYS.iter().filter(|key| mine(key)).count();
    assert!((7..KEYS.len()).contains(&owned), "{owned}");
}
