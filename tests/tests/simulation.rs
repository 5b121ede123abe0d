//! Whole clusters from seeds (`tests/sim`): many, those that once showed a bug, and the same one twice.

use std::path::PathBuf;
use std::process::{Command, Stdio};

use caucus_tests::process::program;

/// The same in each run, so that a commit has one answer. A change of the product makes other histories of them; fresh seeds
/// for the same product are a command of their own.
const FIRST: &str = "1000";
const SEEDS: &str = "200";
/// Simulated seconds of each.
const LENGTH: &str = "60";

/// Seeds with which the product failed once, and how.
const FAILED: [(u64, &str); 9] = [
    (2, "nodes asked a silent placement leader for ever"),
    (
        10,
        "an oracle that takes longer than 50 ms was never waited for",
    ),
    (22, "the same, without faults of disks"),
    (37, "of two faults that meet in one host"),
    (
        1795835108542,
        "a wall clock that jumps made a group forget names of requests",
    ),
    (1795835108631, "the same, without a new leader"),
    (
        1795835108636,
        "a compaction left what was granted before it and applied after it",
    ),
    (
        1797572003485,
        "a leader whose past had rotted went on leading: watches from there never came to an end",
    ),
    (
        1797800441429,
        "a transaction that may have been executed by an older map was reported as not applied",
    ),
];

fn sim(args: &[&str]) -> (bool, String) {
    let keep = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("sim");
    let mut command = Command::new(program("caucus-sim"));
    command.args(args).arg("--keep").arg(keep);
    let output = command.stdin(Stdio::null()).output();
    let output = output.expect("caucus-sim is beside the tests");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (output.status.success(), text)
}

#[test]
fn simulated_seeds_hold() {
    let (holds, said) = sim(&["--from", FIRST, "--seeds", SEEDS, "--length", LENGTH]);
    eprint!("{said}");
    assert!(holds, "{said}");
}

/// None of those above has these faults: only newer seeds draw them.
#[test]
fn simulated_seeds_hold_with_splits_new_rules_and_backups() {
    let seeds = ["--from", FIRST, "--seeds", "20", "--length", LENGTH];
    for faults in ["split", "set-rule,slow-disk", "back-up"] {
        let (holds, said) = sim(&[&seeds[..], &["--with", faults]].concat());
        let has_happened = faults.split(',').all(|fault| said.contains(fault));
        assert!(holds && has_happened, "{faults}: {said}");
    }
}

#[test]
fn a_bug_that_cannot_be_planted_is_not_found() {
    let (is_found, said) = sim(&["--planted", "no-such-bug", "--seeds", "2"]);
    assert!(!is_found, "{said}");
}

#[test]
fn simulated_seeds_that_failed_once_hold() {
    for (seed, what) in FAILED {
        let (holds, said) = sim(&["--seed", &seed.to_string(), "--length", "300"]);
        assert!(holds, "seed {seed} ({what}): {said}");
    }
}

/// Byte for byte: every packet, fault and line of the history, with their times.
#[test]
fn a_simulated_seed_gives_the_same_trace_again() {
    for seed in ["1", "4", "9", "16", "25"] {
        let trace = || sim(&["--seed", seed, "--length", "20", "--trace"]).1;
        let (first, second) = (trace(), trace());
        assert!(first.lines().count() > 1000, "seed {seed} does little");
        let differs = first.lines().zip(second.lines()).find(|(a, b)| a != b);
        assert_eq!(differs, None, "seed {seed}");
        assert_eq!(first, second, "seed {seed}: one ends before the other");
    }
}
