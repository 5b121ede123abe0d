//! Mutation tests: each property must detect deliberately injected faults.

use std::collections::BTreeMap;
use std::sync::Arc;

use caucus_engine::keys::state_kind;
use caucus_engine::memory::MemoryEngine;
use proptest::test_runner::TestError;

use super::super::{WriteRejection, WriteVerdict};
use super::harness::StateHarness;
use super::history::{GeneratedHistory, acts};
use super::model::ModelFault;
use super::random::{crash, has_counterexample, items_max, matches_model, search, survives};

const SEED: u64 = 5;
/// The number of histories within which each fault must be detected.
const CASES: u32 = 2_000;

#[test]
fn faulty_model_is_detected() {
    for fault in caucus_sample::of(ModelFault::ALL) {
        let strategy = (acts(), items_max());
        let find = || {
            search(SEED, CASES, &strategy, |(acts, items_max)| {
                matches_model(&acts, items_max, Some(fault))
            })
        };
        let Err(TestError::Fail(reason, (acts, items_max))) = find() else {
            panic!("{fault:?} was not detected");
        };
        // The failure is caused by the injected fault, and shrinks to a few steps.
        assert!(matches_model(&acts, items_max, Some(fault)).is_err());
        assert_eq!(matches_model(&acts, items_max, None), Ok(()), "{fault:?}");
        assert!(
            acts.len() <= 16,
            "{fault:?} in {} steps: {reason}",
            acts.len()
        );
    }
}

/// The output of a failed case is enough to reproduce it.
#[test]
fn same_seed_shrinks_to_the_same_case() {
    let find = || {
        let strategy = (acts(), items_max());
        let found = search(SEED, CASES, &strategy, |(acts, items_max)| {
            matches_model(&acts, items_max, Some(ModelFault::ForgetsDelete))
        });
        found.expect_err("a mistake").to_string()
    };
    let case = find();
    assert!(case.contains("minimal failing input"), "{case}");
    assert_eq!(case, find());
}

#[test]
fn replay_that_skips_an_entry_is_detected() {
    let strategy = (acts(), items_max(), crash());
    let found = has_counterexample(SEED, 100, &strategy, |(acts, items_max, crash)| {
        survives(
            &GeneratedHistory::of(&acts, items_max),
            items_max,
            &crash,
            1,
        )
    });
    assert!(found);
}

/// A snapshot that lacks one kind of record is detected by later reads and results, without comparing stored bytes.
#[test]
fn incomplete_snapshot_is_detected() {
    let kinds = [
        state_kind::CURRENT,
        state_kind::HISTORY,
        state_kind::DEDUP,
        state_kind::LEASE,
        state_kind::TXN,
        state_kind::JOURNAL,
        state_kind::SESSION,
        state_kind::IDEMPOTENT,
        state_kind::CHANGES,
        state_kind::ATTACHED,
        state_kind::OPEN,
        state_kind::VALUE,
    ];
    for kind in kinds {
        let strategy = (acts(), items_max());
        let found = has_counterexample(SEED, CASES, &strategy, |(acts, items_max)| {
            let history = GeneratedHistory::of(&acts, items_max);
            let half = history.entries.len() / 2;
            let mut straight = StateHarness::memory(items_max);
            straight.one_by_one(&history.entries[..half]);
            let mut lacking = straight.restore_without(kind);
            let responses = straight.one_by_one(&history.entries[half..]);
            // Compare only results and the published hash. Kinds that only readers use are checked through reads.
            let replayed = lacking.one_by_one(&history.entries[half..]);
            let silent = [state_kind::HISTORY, state_kind::CHANGES].contains(&kind);
            let indexed = [state_kind::ATTACHED, state_kind::VALUE].contains(&kind);
            let differs = replayed != responses
                || (indexed && super::check::check(&lacking, &history).is_err())
                || lacking.published.view().applied != straight.published.view().applied
                || (silent && super::check::check_history(&lacking, &history).is_err());
            if differs { Err(String::new()) } else { Ok(()) }
        });
        assert!(found, "kind {kind}");
    }
}

#[test]
fn reordered_entries_are_detected() {
    let strategy = (acts(), items_max());
    let found = has_counterexample(SEED, 100, &strategy, |(acts, items_max)| {
        let history = GeneratedHistory::of(&acts, items_max);
        let mut rig = StateHarness::memory(items_max);
        let mut swapped = history.entries.clone();
        let last = swapped.len() - 1;
        if last > 1 {
            let (a, b) = swapped.split_at_mut(last);
            std::mem::swap(&mut a[last - 1].command, &mut b[0].command);
        }
        rig.one_by_one(&swapped);
        super::check::check(&rig, &history)
    });
    assert!(found);
}

/// The histories cover every verdict and rejection, except the one that requires thousands of transactions.
#[test]
fn histories_cover_all_verdicts() {
    let mut met: BTreeMap<String, usize> = BTreeMap::new();
    let counts = caucus_sync::Mutex::new(&mut met);
    let strategy = (acts(), items_max());
    let done = search(SEED, CASES, &strategy, |(acts, items_max)| {
        let history = GeneratedHistory::of(&acts, items_max);
        let mut counts = counts.lock().unwrap();
        for verdict in history.verdicts.iter().flatten().flatten() {
            *counts.entry(kind(verdict)).or_default() += 1;
        }
        Ok(())
    });
    assert!(done.is_ok());
    let wanted = [
        "Done",
        "Txn",
        "Prepared",
        "Committed",
        "Committed before",
        "Stepped",
        "Moved",
        "Expired",
        "Overtaken",
        "Rules",
        "Malformed",
        "Locked",
        "Aborted",
        "IdempotencyKeyReused",
        "KeyNotFound",
        "NotAnInteger",
        "Overflow",
        "Compacted",
        "FutureRevision",
        "LeaseNotFound",
        "LeaseNotOpen",
        "LeaseExists",
        "LeaseHasKeys",
    ];
    for wanted in wanted {
        let times = met.get(wanted).copied().unwrap_or(0);
        assert!(times >= 8, "{wanted}: {times} times; {met:?}");
    }
}

fn kind(verdict: &WriteVerdict) -> String {
    match verdict {
        WriteVerdict::Done(_) | WriteVerdict::Repeated(_) => "Done".to_owned(),
        WriteVerdict::Txn(_) => "Txn".to_owned(),
        WriteVerdict::Prepared { .. } => "Prepared".to_owned(),
        WriteVerdict::Committed {
            responses: None, ..
        } => "Committed before".to_owned(),
        WriteVerdict::Committed { .. } => "Committed".to_owned(),
        WriteVerdict::Stepped => "Stepped".to_owned(),
        WriteVerdict::Refused(WriteRejection::Problem(problem)) => format!("{:?}", problem.kind()),
        WriteVerdict::Refused(WriteRejection::Locked(_)) => "Locked".to_owned(),
        WriteVerdict::Refused(refusal) => format!("{refusal:?}"),
    }
}

/// A crash that loses all data leaves a valid initial state.
#[test]
fn replica_recovers_from_an_empty_engine() {
    let history = GeneratedHistory::new(10);
    let engine = MemoryEngine::new();
    let rig = StateHarness::open(Arc::new(engine.clone()), 1, 10, 0);
    drop(rig);
    let mut rig = StateHarness::open(Arc::new(engine.crash()), 1, 10, 0);
    assert_eq!(rig.applied(), 0);
    rig.one_by_one(&history.entries);
    assert_eq!(super::check::check(&rig, &history), Ok(()));
}
