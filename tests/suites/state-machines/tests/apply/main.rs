//! Applying a log entry must not fail on its content. `tests/suites/state-machines/README.md` describes these tests.

mod accounts;
mod catalog;
mod draw;
mod group;
mod large_acls;
mod messages;
mod reads;
mod replica;
mod source;

use std::panic::catch_unwind;
use std::sync::RwLock;
use std::time::Duration;

use caucus_fuzz::{SequenceFuzzer, StepBytes};
use caucus_planted as planted;

use draw::KindSet;

/// A planted bug affects all threads.
static PLANTING: RwLock<()> = RwLock::new(());

fn fuzz(cases: u64, execute: fn(&[StepBytes], &mut KindSet) -> u64, expected: &[&[(u8, &str)]]) {
    let fuzzer = SequenceFuzzer {
        cases,
        // Two replicas keep their whole history in memory.
        memory_bytes_max: 2 << 30,
        cpu_max: Duration::from_secs(30),
    };
    let mut executed = KindSet::new();
    fuzzer.run(|steps| execute(steps, &mut executed));
    let mut missing = expected.concat();
    missing.retain(|(_, name)| !executed.contains(name));
    assert!(
        missing.is_empty() || *replica::IS_REPLAY,
        "no case has executed {missing:?}"
    );
}

#[test]
fn fuzz_group_execution() {
    let _shared = PLANTING.read();
    fuzz(300, group::execute, group::KINDS);
}

#[test]
fn fuzz_catalog_execution() {
    let _shared = PLANTING.read();
    fuzz(
        300,
        catalog::execute,
        &[catalog::KINDS, accounts::KINDS].concat(),
    );
}

#[test]
fn overflow_of_a_restored_version_is_found() {
    let _exclusive = PLANTING.write();
    planted::plant(Some(planted::ZNODE_VERSION_OVERFLOWS));
    let result = catch_unwind(|| fuzz(2000, group::execute, &[]));
    planted::plant(None);
    assert!(result.is_err(), "no case has found the planted bug");
}
