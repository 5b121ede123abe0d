//! Engines live, die of power loss and live again: both against one small model, all from a seed.
//!
//! ```text
//!   open ─▶ batches, syncs, compactions ─▶ power loss ─▶ what is there? ─▶ open ─▶ ...
//! ```
//!
//! What is there must be a prefix of the batches that were written, with all that were synced, whole, and the same
//! in both spaces. Of the unlogged batches it is a prefix too, with all that were flushed, and none ahead of the log. If
//! the memory engine kept another promise than RocksDB does on a disk, a simulation on it would prove a fiction.

mod damage;
mod life;
mod memory;
mod model;
mod rocks;

use caucus_power::Loss;
use life::{Coverage, live};
use memory::Memory;
use rocks::Rocks;

/// The power losses of each RocksDB engine; with [`ROCKS_LIVES`] these are the crash points of the gate.
const ROCKS_DEATHS: u64 = 6;
const ROCKS_LIVES: u64 = 12;
const MEMORY_DEATHS: u64 = 12;
const MEMORY_LIVES: u64 = 60;

/// The seeds that are tried at most until each kind of loss was seen.
const ZEROS_LIVES_MAX: u64 = 100;

fn all(lives: u64, mut one: impl FnMut(u64, &mut Coverage) -> Result<(), String>) -> Coverage {
    let mut all = Coverage::default();
    for seed in 1..=lives {
        if let Err(why) = one(seed, &mut all) {
            panic!("seed {seed}: {why}");
        }
    }
    all
}

/// So many of the seeds are found out.
fn found_out(
    lives: u64,
    mut one: impl FnMut(u64, &mut Coverage) -> Result<(), String>,
) -> (u64, String) {
    let mut seen = Coverage::default();
    let said: Vec<String> = (1..=lives)
        .filter_map(|seed| one(seed, &mut seen).err())
        .collect();
    (said.len() as u64, said.join("\n"))
}

#[test]
fn the_memory_engine_keeps_its_promises() {
    let coverage = all(MEMORY_LIVES, |seed, seen| {
        live(&mut Memory::new(), seed, MEMORY_DEATHS, seen)
    });
    coverage.must_be_wide();
}

#[test]
fn the_memory_engine_is_found_out_if_it_forgets() {
    let (found, said) = found_out(10, |seed, seen| {
        live(&mut Memory::forgetful(), seed, MEMORY_DEATHS, seen)
    });
    assert_eq!(found, 10, "{said}");
}

#[test]
fn a_log_that_relies_on_unflushed_state_is_found_out() {
    let (found, said) = found_out(10, |seed, seen| {
        live(&mut Memory::relying_on_all(), seed, MEMORY_DEATHS, seen)
    });
    assert_eq!(found, 10, "{said}");
    assert!(said.contains("unlogged batches were flushed"), "{said}");
}

#[test]
fn rocksdb_keeps_its_promises() {
    let coverage = all(ROCKS_LIVES, |seed, seen| {
        live(&mut Rocks::new(None), seed, ROCKS_DEATHS, seen)
    });
    coverage.must_be_wide();
    assert!(coverage.names_lost > 0, "no name of a file was lost");
    assert!(
        coverage.deaths_in_recovery > 0,
        "none died while it was opened"
    );
}

/// Planted: the write-ahead log is never synced.
#[test]
fn rocksdb_is_found_out_if_it_leaves_out_the_sync() {
    let (found, said) = found_out(3, |seed, seen| {
        live(&mut Rocks::new(Some(".log")), seed, ROCKS_DEATHS, seen)
    });
    assert_eq!(found, 3, "{said}");
    assert!(said.contains("synced"), "{said}");
}

/// Planted: tables are never synced. What was moved from the log into them is lost with them.
#[test]
fn rocksdb_is_found_out_if_it_leaves_out_the_sync_of_tables() {
    let (found, said) = found_out(3, |seed, seen| {
        live(&mut Rocks::new(Some(".sst")), seed, ROCKS_DEATHS, seen)
    });
    assert_eq!(found, 3, "{said}");
}

/// Planted: blob files are never synced. Only the first and the third seed write any.
#[test]
fn rocksdb_is_found_out_if_it_leaves_out_the_sync_of_blob_files() {
    let (found, said) = found_out(3, |seed, seen| {
        live(&mut Rocks::new(Some(".blob")), seed, ROCKS_DEATHS, seen)
    });
    assert_eq!(found, 2, "{said}");
}

/// A manifest with zeros in its last record can't be told from a damaged one: then it doesn't open. A write-ahead
/// log is used up to the zeros.
#[test]
fn zeros_where_data_was_are_a_shorter_prefix_or_a_refusal() {
    let mut coverage = Coverage::default();
    let wide = |seen: &Coverage| seen.lost > 0 && seen.kept > 0;
    // How far a life gets before it is refused depends on RocksDB's threads, so their number isn't fixed.
    for seed in 1..=ZEROS_LIVES_MAX {
        let mut subject = Rocks::losing(Loss::Zeros);
        if let Err(why) = live(&mut subject, seed, ROCKS_DEATHS, &mut coverage) {
            let refused = why.contains("open: storage is corrupt");
            assert!(refused, "seed {seed}: {why}");
        }
        if seed >= ROCKS_LIVES / 2 && wide(&coverage) {
            break;
        }
    }
    assert!(wide(&coverage), "{coverage:?}");
}
