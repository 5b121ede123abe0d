//! Things that the tests with real processes share.
//!
//! | file | does |
//! |---|---|
//! | `cluster` | starts `caucus dev`, kills nodes, starts them again, takes all down |
//! | `process` | one process: its output, its end, its exit code |
//! | `ports` | ports that nobody uses |
//! | `corruption` | a corrupt block in a table |
//! | `disk` | file systems that are soon full |
//! | `http` | HTTP/1.1 byte by byte, so that a test sees what a connection does |
//! | `json` | what is said of JSON |
//! | `kv` | keys and values over `http` |
//! | `load` | writers that know exactly what the cluster owes them |
//! | `metrics` | what `/metrics` says |
//! | `packages` | the machine's package database as records |
//! | `replicas` | whether all replicas of a group are the same |
//! | `random` | numbers that are the same in each run (`caucus-power`'s) |
//! | `servers` | nodes started one by one, whose network, disk and clock can be made to fail |
//! | `strace` | syncs that are slow, or fail |
//! | `wait` | waiting for conditions |
//! | `stream` | answers over `http` that are read as they come |
//! | `wires` | the network between nodes: a proxy whose wires can be cut |
//! | `sources` | the repository's own files, for `tidy` |
//!
//! Invariant: nothing started here outlives its handle, also if the test panics.
#![allow(
    clippy::disallowed_methods,
    reason = "real processes run on the real clock"
)]

pub mod cluster;
pub mod corruption;
pub mod disk;
pub mod guarded;
pub mod http;
pub mod json;
pub mod kv;
pub mod load;
pub mod metrics;
pub mod packages;
pub mod ports;
pub mod process;
pub mod replicas;
pub mod servers;
pub mod sources;
pub mod strace;
pub mod stream;
pub mod wait;
pub mod wires;

pub use caucus_power::random;
pub use cluster::{Cluster, Options};
pub use guarded::Guarded;

/// Reports that the calling test lacks a prerequisite. Every test that returns early for that reason must call this.
///
/// # Panics
///
/// In strict mode (`CAUCUS_TEST_STRICT=1`), so that the test fails.
#[track_caller]
pub fn say_skipped(why: &str) {
    use std::io::Write;
    let is_strict = std::env::var_os("CAUCUS_TEST_STRICT").is_some_and(|value| value == "1");
    assert!(!is_strict, "strict mode does not allow a skip: {why}");
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    // The test harness would hide the output of `eprintln!`, because the test passes.
    let _ = writeln!(std::io::stderr(), "SKIPPED: {test}: {why}");
}

/// Runs the parts of a test that share a cluster, one after the other. Each one's name is written as it begins, so that
/// the output of a failed test tells which part it was.
#[macro_export]
macro_rules! parts {
    ($($part:expr),+ $(,)?) => {
        $(
            eprintln!("part: {}", stringify!($part));
            $part;
        )+
    };
}
