//! Deterministic simulation of whole clusters: fixed seeds, per-commit seeds, regression seeds, a
//! determinism check and a message census.

mod fairness;

use std::path::PathBuf;
use std::process::{Command, Stdio};

use serde_json::{Value, json};

/// The number of seeds that follow the seed of the run, before sampling.
const SAMPLE_SEEDS: u32 = 36;
/// The first of the fixed seeds.
const FIRST: &str = "1000";
/// A seed whose plan guarantees the liveness phase: its three nodes keep their disks and their replicas.
const LIVENESS_SEED: &str = "1006";
const SEEDS: &str = "200";
/// The simulated duration of each seed, in seconds.
const LENGTH: &str = "60";

/// Regression seeds, each with the bug that it exposed.
const FAILED: [(u64, &str); 9] = [
    (2, "nodes retried an unresponsive placement leader forever"),
    (
        10,
        "requests always timed out if the oracle took longer than 50 ms",
    ),
    (22, "the same bug, without disk faults"),
    (37, "two faults coincided on one host"),
    (
        1795835108542,
        "a wall clock jump made a group forget idempotency keys",
    ),
    (1795835108631, "the same bug, without a leader change"),
    (
        1795835108636,
        "a compaction missed revisions that were granted before it and applied after it",
    ),
    (
        1797572003485,
        "a leader with corrupt history kept its leadership, so watches of that history never finished",
    ),
    (
        1797800441429,
        "a transaction that may have been executed under an older cluster map was reported as not applied",
    ),
];

fn sim(args: &[&str]) -> (bool, String) {
    let keep = PathBuf::from(env!("CARGO_TARGET_TMPDIR")).join("sim");
    let mut command = Command::new(env!("CARGO_BIN_EXE_caucus-sim"));
    // Other tests use the other cores.
    command.args(args).args(["--jobs", "1", "--keep"]).arg(keep);
    let output = command.stdin(Stdio::null()).output();
    let output = output.expect("failed to start caucus-sim");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    (output.status.success(), text)
}

#[test]
fn sample_of_seeds_passes() {
    let first = caucus_sample::seed().map_or(FIRST.to_owned(), |seed| seed.to_string());
    let (holds, output) = sim(&[
        "--from",
        &first,
        "--seeds",
        &caucus_sample::count(SAMPLE_SEEDS).to_string(),
        "--length",
        LENGTH,
    ]);
    assert!(holds && output.contains(" 0 failed"), "{output}");
    assert!(output.contains("fairness"), "no fairness phase: {output}");
    // Every sampled seed may have a fault that rules out the liveness phase.
    if !output.contains("lasting-") {
        let (holds, output) = sim(&["--seed", LIVENESS_SEED, "--length", LENGTH]);
        assert!(holds, "{output}");
        assert!(output.contains("lasting-"), "no liveness phase: {output}");
    }
}

#[test]
fn simulated_seeds_pass_with_crowds() {
    let seeds = ["--from", FIRST, "--seeds", "6", "--length", "30"];
    let (holds, output) = sim(&[&seeds[..], &["--basic", "--with", "crowd"]].concat());
    assert!(holds && output.contains("compacted-watch"), "{output}");
}

#[test]
fn simulated_seeds_pass_with_thirty_groups() {
    for seed in ["1001", "1002", LIVENESS_SEED] {
        let (holds, output) = sim(&["--seed", seed, "--length", "20", "--groups", "30"]);
        assert!(holds && output.contains("\"groups\":30"), "{output}");
    }
}

#[test]
fn a_careless_operator_cannot_wedge_a_cluster() {
    let (holds, output) = sim(&["--operator", "--from", FIRST, "--seeds", "3"]);
    assert!(holds && output.contains("episode"), "{output}");
}

/// A run of this length also fails unless every command was accepted.
#[test]
fn simulated_seeds_pass_with_a_careless_operator() {
    let (holds, output) = sim(&["--operator", "--from", FIRST, "--seeds", SEEDS]);
    assert!(holds, "{output}");
}

#[test]
fn simulated_seeds_find_the_bugs_of_operator_commands() {
    for (bug, first, reason) in [
        ("repair-exceeds-replica-limit", FIRST, "drain of group"),
        ("full-disk-takes-replicas", FIRST, "known to be full"),
        ("group-on-dead-nodes", FIRST, "known to be down"),
        // Seed 1004 exposes this bug to another check, which ends the search.
        ("unconfirmed-voters", "1005", "has changed its voters"),
    ] {
        let (is_found, output) = sim(&["--planted", bug, "--from", first, "--seeds", "60"]);
        assert!(is_found && output.contains(reason), "{output}");
    }
}

#[test]
fn a_recovery_keeps_the_best_copy_and_leaves_one_cluster() {
    let (holds, output) = sim(&["--recovery", "--from", FIRST, "--seeds", "5"]);
    assert!(holds && output.contains("recovery-completed"), "{output}");
}

/// The command reaches a removed seed (1381), or a node that has restarted with a stale placement replica (2001). A replica
/// catches up after the plan (2193). A new group loses its first candidate (2569). An announcement is late (2748).
/// A node must start a learner while no leader can confirm the removal of its old replicas (2928).
#[test]
fn recoveries_pass_their_regression_seeds() {
    for seed in caucus_sample::of(["1381", "2001", "2193", "2569", "2748", "2928"]) {
        let (holds, output) = sim(&["--recovery", "--basic", "--seed", seed]);
        assert!(holds, "{output}");
    }
}

/// A run of this length also fails if it misses a rare path, or if most recoveries are refused.
#[test]
fn simulated_seeds_pass_with_a_recovery_from_stale_survivors() {
    let (holds, output) = sim(&["--recovery", "--from", FIRST, "--seeds", SEEDS]);
    assert!(holds, "{output}");
}

#[test]
fn simulated_seeds_find_the_bugs_of_recoveries() {
    for (bug, reason) in [
        ("survey-by-map", "reachable node"),
        ("fence-by-list", "one cluster"),
        ("leases-not-reconciled", "outlived their leases"),
    ] {
        let (is_found, output) = sim(&["--planted", bug, "--from", FIRST, "--seeds", "100"]);
        assert!(is_found && output.contains(reason), "{output}");
    }
}

/// A run of this length also fails if it misses a rare path.
#[test]
fn simulated_seeds_pass() {
    let (holds, output) = sim(&["--from", FIRST, "--seeds", SEEDS, "--length", LENGTH]);
    eprint!("{output}");
    assert!(holds, "{output}");
    for change in ["completed-split", "completed-merge"] {
        assert!(output.contains(change), "no {change}: {output}");
    }
}

#[test]
fn simulated_seeds_pass_with_oracle_minorities_new_rules_and_backups() {
    let seeds = ["--from", FIRST, "--seeds", "20", "--length", LENGTH];
    for faults in [
        "oracle-minority",
        "set-rule,slow-disk",
        "back-up",
        "hold,back-up",
        "offline-recover",
    ] {
        let (holds, output) = sim(&[&seeds[..], &["--with", faults]].concat());
        let has_happened = faults.split(',').all(|fault| output.contains(fault));
        assert!(holds && has_happened, "{faults}: {output}");
    }
}

/// Only these runs write through the routers of nodes, which attach early grants.
#[test]
fn simulated_seeds_pass_with_slow_links() {
    let seeds = ["--from", FIRST, "--seeds", "8", "--length", "30"];
    let (holds, output) = sim(&[&seeds[..], &["--with", "slow-links"]].concat());
    assert!(holds && output.contains("slow-links"), "{output}");
}

#[test]
fn simulated_seeds_pass_with_a_stale_oracle_and_duplicate_steps() {
    let seeds = ["--from", FIRST, "--seeds", "6", "--length", "30"];
    for fault in ["stale-oracle", "duplicate-steps"] {
        let (holds, output) = sim(&[&seeds[..], &["--with", fault]].concat());
        assert!(holds && output.contains(fault), "{output}");
    }
}

#[test]
fn simulated_seeds_colocate_contended_keys() {
    let seeds = ["--from", FIRST, "--seeds", "8", "--length", "30"];
    let (holds, output) = sim(&[&seeds[..], &["--with", "contention"]].concat());
    assert!(holds && output.contains("completed-colocation"), "{output}");
}

#[test]
fn simulated_seeds_pass_with_a_group_recovery() {
    let seeds = ["--from", FIRST, "--seeds", "12", "--length", "20"];
    let (holds, output) = sim(&[&seeds[..], &["--with", "recover-group"]].concat());
    assert!(holds && output.contains("recover-group"), "{output}");
}

/// A round of replication exceeds 50 ms in this run, and a revocation outlasts the timeout of an attempt.
#[test]
fn slow_transfers_and_revocations_succeed_under_load() {
    let (holds, output) = sim(&["--seed", "5", "--fairness", "committing"]);
    assert!(holds, "{output}");
}

#[test]
fn simulated_seeds_pass_with_short_leases_and_a_distant_oracle() {
    for options in [
        ["--seed", "20", "--fairness", "short-leases"],
        ["--seed", "7010", "--fairness", "short-leases"],
        ["--seed", "5002", "--length", "40"],
        ["--seed", "5020", "--length", "40"],
        ["--seed", "5035", "--length", "40"],
        ["--seed", "30046", "--length", "40"],
        ["--seed", "30301", "--length", "40"],
        ["--seed", "30327", "--length", "40"],
    ] {
        let (holds, output) = sim(&options);
        assert!(holds, "{output}");
    }
}

#[test]
fn simulated_seeds_restart_replicas_after_failed_writes() {
    let seeds = ["--from", FIRST, "--seeds", "12", "--length", "30"];
    let (holds, output) = sim(&[&seeds[..], &["--with", "failed-write"]].concat());
    assert!(holds && output.contains("failed-write"), "{output}");
    let (is_found, output) = sim(&[&seeds[..], &["--planted", "replica-not-restarted"]].concat());
    assert!(is_found, "{output}");
}

#[test]
fn simulated_seeds_pass_with_swapped_addresses() {
    let seeds = [
        "--from", FIRST, "--seeds", "12", "--length", "30", "--basic",
    ];
    let (holds, output) = sim(&[&seeds[..], &["--with", "swap-addresses"]].concat());
    assert!(holds && output.contains("wrong-recipient"), "{output}");
    let (is_found, output) = sim(&[&seeds[..], &["--planted", "recipient-not-checked"]].concat());
    assert!(is_found, "{output}");
}

#[test]
fn simulated_seeds_pass_with_overlaps() {
    let (holds, output) = sim(&["--overlaps", "--from", FIRST, "--seeds", "20"]);
    assert!(holds && output.contains("interrupted-purge"), "{output}");
    assert!(output.contains("retention-past-pins"), "{output}");
    assert!(output.contains("leases-during-moves"), "{output}");
}

#[test]
fn simulated_seeds_find_the_bugs_of_overlaps() {
    for (bug, reason) in [
        ("purge-not-resumed", "foreign record"),
        ("idle-watch-rewound", "an idle watch"),
        ("events-by-newer-rules", "a delayed watch"),
    ] {
        let (is_found, output) = sim(&["--planted", bug, "--from", FIRST, "--seeds", "60"]);
        assert!(is_found && output.contains(reason), "{output}");
    }
}

/// A load with gaps would hide the bug.
#[test]
fn simulated_seeds_find_overtaken_reads() {
    let seeds = ["--from", FIRST, "--seeds", "4"];
    for load in ["committing", "contended", "aborting"] {
        let search = ["--planted", "read-waits-for-later-txns", "--fairness", load];
        let (is_found, output) = sim(&[seeds, search].concat());
        assert!(is_found, "{load}: {output}");
    }
}

#[test]
fn removal_of_held_history_is_found() {
    let (is_found, output) = sim(&[
        "--planted",
        "hold-ignored",
        "--from",
        FIRST,
        "--seeds",
        "12",
        "--length",
        "20",
    ]);
    assert!(is_found, "{output}");
}

#[test]
fn no_cancellation_leaves_a_residue() {
    let (holds, output) = sim(&["--cancellations", "--seed", FIRST]);
    assert!(holds && output.contains("cancellation"), "{output}");
}

#[test]
fn planted_bugs_of_cancellation_are_found() {
    for (bug, message) in [
        ("cancelled-steps-dropped", "+/@lock/NAME/"),
        ("cancelled-retry-releases", "the lock is not held"),
    ] {
        let (holds, output) = sim(&["--cancellations", "--seed", FIRST, "--planted", bug]);
        assert!(!holds && output.contains(message), "{bug}: {output}");
    }
}

#[test]
fn follower_seeds_pass() {
    let (holds, output) = sim(&["--follow", "--from", FIRST, "--seeds", "6"]);
    assert!(holds && output.contains("-promotion"), "{output}");
}

/// A search ends at the first seed that finds the bug. Three seeds in eight pursue each kind of promotion.
#[test]
fn planted_bugs_of_the_follower_are_found() {
    for bug in [
        "source-not-fenced",
        "staged-changes-visible",
        "promotion-repeats-revisions",
    ] {
        let seeds = ["--from", FIRST, "--seeds", "24", "--length", "12"];
        let (is_found, output) = sim(&[&seeds[..], &["--planted", bug]].concat());
        assert!(is_found, "{output}");
    }
}

/// The report contains the hash of the trace.
#[test]
fn follower_seed_reproduces_its_trace() {
    let report = || sim(&["--follow", "--seed", FIRST, "--length", "12"]);
    let (holds, first) = report();
    assert!(holds && first.contains("\"trace\""), "{first}");
    assert_eq!(first, report().1);
}

/// A run of this length also fails if it misses a rare path.
#[test]
fn simulated_seeds_pass_in_follower_mode() {
    let (holds, output) = sim(&["--follow", "--from", FIRST, "--seeds", "300"]);
    eprint!("{output}");
    assert!(holds, "{output}");
}

#[test]
fn unknown_planted_bug_is_not_reported_as_found() {
    let (is_found, output) = sim(&["--planted", "no-such-bug", "--from", FIRST, "--seeds", "2"]);
    assert!(!is_found, "{output}");
}

#[test]
fn simulated_regression_seeds_pass() {
    for (seed, what) in caucus_sample::of(FAILED) {
        let (holds, output) = sim(&["--from", &seed.to_string(), "--length", "300", "--basic"]);
        assert!(holds, "{what}: {output}");
    }
}

/// The trace is identical byte for byte: every packet, fault and history line, with its timestamp.
#[test]
fn simulated_seed_reproduces_its_trace() {
    for seed in caucus_sample::of(["1", "4", "9", "16", "25"]) {
        let trace = || sim(&["--seed", seed, "--length", "20", "--trace"]).1;
        let (first, second) = (trace(), trace());
        assert!(
            first.lines().count() > 1000,
            "the trace of seed {seed} is too short"
        );
        let differs = first.lines().zip(second.lines()).find(|(a, b)| a != b);
        assert_eq!(differs, None, "seed {seed}");
        assert_eq!(first, second, "seed {seed}: the traces differ in length");
    }
}

/// Returns the phases of a census with one group per node.
fn census(nodes: &str, phases: &str, phase_ms: &str) -> Value {
    let phases = ["--phases", phases, "--phase-ms", phase_ms];
    let (is_ok, output) = sim(&[&["--census", nodes][..], &phases[..]].concat());
    assert!(is_ok, "the census of {nodes} nodes failed");
    let mut census: Value = serde_json::from_str(&output).expect("the census is JSON");
    census["phases"].take()
}

/// Checks the factor by which a node's frames of one kind grow from a smaller census to a larger one.
fn assert_growth(censuses: &[Value; 2], phase: &str, kind: &str, growth_max: f64) {
    let [before, after] = censuses.each_ref().map(|phases| {
        assert_eq!(phases[phase]["errors"], 0, "{phase}");
        let sent = phases[phase]["others_mean"][kind]["frames_sent"].as_f64();
        sent.unwrap_or_else(|| panic!("{phase} has no {kind} frames: {phases}"))
    });
    assert!(
        before > 0.0 && after <= growth_max * before,
        "{phase}: the {kind} frames per second of a node grow from {before} to {after}"
    );
}

#[test]
fn traffic_per_node_stays_flat_from_4_to_12_nodes() {
    let censuses = ["4", "12"].map(|nodes| census(nodes, "idle,puts,gets", "1000"));
    assert_growth(&censuses, "idle", "total", 2.0);
    assert_growth(&censuses, "puts", "placement_grant", 1.0);
    assert_growth(&censuses, "gets", "placement_last_granted", 1.0);
    // Rounds that check both followers would need 3.5 frames.
    assert_frames_per_get(&censuses[1]["gets"], 1.0, "raft_read_index", 2.5);
}

/// Checks the frames of one kind that 12 nodes send for each get of a phase.
fn assert_frames_per_get(phase: &Value, seconds: f64, kind: &str, frames_max: f64) {
    let gets = phase["operations"].as_f64().expect("a count");
    let sent = |nodes: &str| phase[nodes][kind]["frames_sent"].as_f64().expect("a rate");
    let frames = (sent("oracle") + 11.0 * sent("others_mean")) * seconds / gets;
    assert!(frames <= frames_max, "{frames} {kind} frames: {phase}");
}

#[test]
fn concurrent_gets_share_their_frames() {
    let phase = census("12", "concurrent-gets", "200")["concurrent-gets"].take();
    assert_eq!(phase["errors"], 0, "{phase}");
    assert_frames_per_get(&phase, 0.2, "shard", 1.5);
    assert_frames_per_get(&phase, 0.2, "placement_last_granted", 0.3);
    assert_frames_per_get(&phase, 0.2, "raft_read_index", 0.45);
}

/// Every node watches all groups. In a smaller cluster, the round trips limit the polls before the pacing does.
#[test]
fn watch_traffic_per_node_stays_flat_from_12_to_24_nodes() {
    let censuses = ["12", "24"].map(|nodes| census(nodes, "watch", "500"));
    assert_growth(&censuses, "watch", "shard", 1.1);
    for phases in censuses.map(|mut census| census["watch"].take()) {
        let count = |name: &str| phases[name].as_u64().expect("a count");
        assert!(count("watch_events") > 10 * count("operations"), "{phases}");
    }
}

/// A put needs an append and its response for each follower. Two thirds of the puts need a hop to their leader, and at
/// most two thirds a request to the oracle. A leader on the oracle's node needs a confirmation only without an early grant.
#[test]
fn a_single_put_sends_only_the_frames_that_the_protocol_needs() {
    let phase = census("3", "single-puts", "5000")["single-puts"].take();
    let puts_per_second = phase["operations"].as_f64().expect("a count") / 5.0;
    assert!(puts_per_second > 150.0 && phase["errors"] == 0, "{phase}");
    for (kind, frames_max) in [
        ("raft_append", 4.2),
        ("shard", 1.5),
        ("placement_grant", 1.1),
        ("raft_read_index", 0.7),
        ("total", 7.5),
    ] {
        let sent = |nodes: &str| phase[nodes][kind]["frames_sent"].as_f64().expect("a rate");
        let frames = (sent("oracle") + 2.0 * sent("others_mean")) / puts_per_second;
        assert!(frames <= frames_max, "{frames} {kind} frames: {phase}");
    }
}

/// For each number of round trips, the result counts the pairs of a node and a group. The protocols page has the means.
#[test]
fn operations_take_the_documented_round_trips() {
    let (is_ok, output) = sim(&["--census", "3", "--round-trips"]);
    assert!(is_ok, "the census failed");
    let counts: Value = serde_json::from_str(&output).expect("the census is JSON");
    let expected = json!({
        "put": {"2": 7, "3": 2},
        "get": {"1": 3, "2": 6},
        "global_get": {"1": 8, "2": 1},
        "global_get_with_writers": {"1": 2, "2": 7},
        "cross_group_txn": {"3": 2, "4": 5, "5": 2},
    });
    assert_eq!(counts, expected);
}
