//! Seeded crash recovery tests, which check both engines against one model across repeated power losses.
//!
//! ```text
//!   open ─▶ batches, syncs, compactions ─▶ power loss ─▶ check contents ─▶ open ─▶ ...
//! ```
//!
//! The recovered data must be a prefix of the written batches that includes all synced ones, with each batch complete
//! and the same prefix in both spaces. The unlogged batches must also be a prefix that includes all flushed ones and is
//! not ahead of the log. Simulations are valid only if the memory engine gives the same guarantees as RocksDB on a
//! disk.

mod damage;
mod life;
mod memory;
mod model;
mod rocks;

use caucus_power::Loss;
use life::{Coverage, run_crash_cycles};
use memory::Memory;
use rocks::Rocks;

/// The number of power losses per RocksDB seed. Multiplied by [`ROCKS_SEEDS`], it gives the crash points that CI
/// covers.
const ROCKS_CRASHES: u64 = 6;
const ROCKS_SEEDS: u64 = 12;
const MEMORY_CRASHES: u64 = 12;
const MEMORY_SEEDS: u64 = 60;

/// The maximum number of seeds to try until each kind of loss has occurred.
const ZEROS_SEEDS_MAX: u64 = 100;

fn all(lives: u64, mut one: impl FnMut(u64, &mut Coverage) -> Result<(), String>) -> Coverage {
    let mut all = Coverage::default();
    for seed in 1..=lives {
        if let Err(why) = one(seed, &mut all) {
            panic!("seed {seed}: {why}");
        }
    }
    all
}

/// Returns the number of seeds that detect a violation, and their messages.
fn count_detected(
    lives: u64,
    mut one: impl FnMut(u64, &mut Coverage) -> Result<(), String>,
) -> (u64, String) {
    let mut seen = Coverage::default();
    let failures: Vec<String> = (1..=lives)
        .filter_map(|seed| one(seed, &mut seen).err())
        .collect();
    (failures.len() as u64, failures.join("\n"))
}

#[test]
fn memory_engine_meets_its_durability_guarantees() {
    let coverage = all(MEMORY_SEEDS, |seed, seen| {
        run_crash_cycles(&mut Memory::new(), seed, MEMORY_CRASHES, seen)
    });
    coverage.assert_sufficient();
}

#[test]
fn skipped_sync_in_the_memory_engine_is_detected() {
    let (found, messages) = count_detected(10, |seed, seen| {
        run_crash_cycles(&mut Memory::forgetful(), seed, MEMORY_CRASHES, seen)
    });
    assert_eq!(found, 10, "{messages}");
}

#[test]
fn log_that_relies_on_unflushed_state_is_detected() {
    let (found, messages) = count_detected(10, |seed, seen| {
        run_crash_cycles(&mut Memory::relying_on_all(), seed, MEMORY_CRASHES, seen)
    });
    assert_eq!(found, 10, "{messages}");
    assert!(
        messages.contains("unlogged batches were flushed"),
        "{messages}"
    );
}

#[test]
fn rocksdb_meets_its_durability_guarantees() {
    let coverage = all(ROCKS_SEEDS, |seed, seen| {
        run_crash_cycles(&mut Rocks::new(None), seed, ROCKS_CRASHES, seen)
    });
    coverage.assert_sufficient();
    assert!(coverage.names_lost > 0, "no directory entry was lost");
    assert!(
        coverage.crashes_in_recovery > 0,
        "no crash occurred during recovery"
    );
}

/// Planted bug: the WAL is never synced.
#[test]
fn skipped_wal_sync_is_detected() {
    let (found, messages) = count_detected(3, |seed, seen| {
        run_crash_cycles(&mut Rocks::new(Some(".log")), seed, ROCKS_CRASHES, seen)
    });
    assert_eq!(found, 3, "{messages}");
    assert!(messages.contains("synced"), "{messages}");
}

/// Planted bug: tables are never synced, so data that was flushed from the WAL into them is lost.
#[test]
fn skipped_table_sync_is_detected() {
    let (found, messages) = count_detected(3, |seed, seen| {
        run_crash_cycles(&mut Rocks::new(Some(".sst")), seed, ROCKS_CRASHES, seen)
    });
    assert_eq!(found, 3, "{messages}");
}

/// Planted bug: blob files are never synced. Only the first and third seeds write any.
#[test]
fn skipped_blob_file_sync_is_detected() {
    let (found, messages) = count_detected(3, |seed, seen| {
        run_crash_cycles(&mut Rocks::new(Some(".blob")), seed, ROCKS_CRASHES, seen)
    });
    assert_eq!(found, 2, "{messages}");
}

/// A manifest with zeros in its last record is indistinguishable from a corrupt one, so the open fails. A WAL is
/// replayed up to the zeros.
#[test]
fn zeroed_data_yields_a_shorter_prefix_or_fails_the_open() {
    let mut coverage = Coverage::default();
    let wide = |seen: &Coverage| seen.lost > 0 && seen.kept > 0;
    // How far a run gets before an open fails depends on RocksDB's threads, so the number of seeds is not fixed.
    for seed in 1..=ZEROS_SEEDS_MAX {
        let mut subject = Rocks::losing(Loss::Zeros);
        if let Err(why) = run_crash_cycles(&mut subject, seed, ROCKS_CRASHES, &mut coverage) {
            let refused = why.contains("open: storage is corrupt");
            assert!(refused, "seed {seed}: {why}");
        }
        if seed >= ROCKS_SEEDS / 2 && wide(&coverage) {
            break;
        }
    }
    assert!(wide(&coverage), "{coverage:?}");
}
