//! The harness and its script must fail when a parser or a run misbehaves.

use std::hint::black_box;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::process::Command;
use std::time::Duration;

use caucus_fuzz::Fuzzer;

/// Returns the failure of a run in which every mutated input causes `fault`.
fn failure(fuzzer: Fuzzer, fault: fn()) -> String {
    let run = || {
        fuzzer.run(|input| {
            if input != b"valid" {
                fault();
            }
            true
        });
    };
    let panic = catch_unwind(AssertUnwindSafe(run)).expect_err("the run fails");
    *panic.downcast::<String>().expect("a message")
}

#[test]
fn a_panic_and_an_exceeded_limit_name_their_seed() {
    let valid = || Fuzzer::new(["valid"]);
    let allocate = || drop(black_box(vec![0_u8; 17 << 20]));
    let spin = || _ = (0..1_000_000).map(black_box::<u64>).max();
    for (found, expected) in [
        (failure(valid(), || panic!("a bug")), "panicked"),
        (failure(valid(), allocate), "allocated"),
        (failure(valid().cpu_max(Duration::ZERO), spin), "CPU time"),
    ] {
        assert!(found.contains(expected), "{found}");
        assert!(
            found.contains("FUZZ_SEED=") || expected == "CPU time",
            "{found}"
        );
    }
}

#[test]
#[should_panic = "a valid input is rejected"]
fn the_corpus_must_be_valid() {
    Fuzzer::new(["invalid"]).run(|_| false);
}

#[test]
fn a_long_run_fails_without_tests_or_cases() {
    let this = std::env::current_exe().expect("the path of the test binary");
    let mut script = Command::new(concat!(env!("CARGO_MANIFEST_DIR"), "/../../long/fuzz"));
    let done = script.args(["0", "1"]).arg(this).output().expect("bash");
    let output = String::from_utf8_lossy(&done.stdout);
    assert_eq!(done.status.code(), Some(1), "{output}");
    assert!(output.contains("no case was executed"), "{output}");
    assert!(output.contains("no test binary contains"), "{output}");
}
