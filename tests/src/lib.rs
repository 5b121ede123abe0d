//! The harness for tests that run real processes.
//!
//! | module | purpose |
//! |---|---|
//! | `cluster` | starts `caucus dev`, kills and restarts nodes, and shuts the cluster down |
//! | `process` | a child process: output, termination and exit code |
//! | `exits` | fails a test in which a node exits unexpectedly |
//! | `signals` | keeps children from inheriting ignored signals, as under `nohup` |
//! | `parts` | runs the subtests that share a cluster |
//! | `programs` | checks that external programs are installed |
//! | `ports` | finds unused ports |
//! | `corruption` | corrupts a block of an SST file |
//! | `disk` | small file systems that fill up quickly |
//! | `http` | a byte-level HTTP/1.1 client that exposes connection behaviour |
//! | `intercept` | runs a test's code between the requests of a command |
//! | `json` | JSON assertions and accessors |
//! | `kv` | key-value requests over `http` |
//! | `layout` | moves, splits, routing rules and leadership transfers under load |
//! | `load` | writers that record and verify acknowledged writes |
//! | `metrics` | parses `/metrics` |
//! | `packages` | the host's package database as test records |
//! | `replicas` | checks that all replicas of a group are identical |
//! | `random` | deterministic random numbers (from `caucus-power`) |
//! | `servers` | individually started nodes with network, disk and clock fault injection |
//! | `site` | individually started nodes with configuration files, TLS and users |
//! | `runbook` | runs the commands of the manual's runbooks against a `site` or a `cluster` |
//! | `strace` | injects slow or failing fsyncs |
//! | `wait` | polls for conditions |
//! | `stream` | streaming responses over `http` |
//! | `wires` | a proxy between nodes that injects network faults |
//! | `sources` | the repository's source files, for `tidy` |
//!
//! Invariant: nothing that the harness starts outlives its handle, even if the test panics.
#![allow(
    clippy::disallowed_methods,
    reason = "real processes run on the real clock"
)]

pub mod cluster;
pub mod corruption;
pub mod disk;
pub mod exits;
pub mod guarded;
pub mod http;
pub mod intercept;
pub mod json;
pub mod kv;
pub mod layout;
pub mod load;
pub mod metrics;
pub mod packages;
pub mod parts;
pub mod ports;
pub mod process;
pub mod programs;
pub mod replicas;
pub mod runbook;
pub mod servers;
mod signals;
pub mod site;
pub mod sources;
pub mod strace;
pub mod stream;
pub mod wait;
pub mod wires;

pub use caucus_power::random;
pub use cluster::{DevCluster, Options};
pub use guarded::SecureCluster;

/// Reports that the calling test lacks a prerequisite. Every test that returns early for that reason must call this.
///
/// # Panics
///
/// In strict mode (`CAUCUS_TEST_STRICT=1`), so that the test fails.
#[track_caller]
pub fn report_skip(why: &str) {
    use std::io::Write;
    let is_strict = std::env::var_os("CAUCUS_TEST_STRICT").is_some_and(|value| value == "1");
    assert!(!is_strict, "strict mode does not allow a skip: {why}");
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("a test");
    // The test harness would hide the output of `eprintln!`, because the test passes.
    let _ = writeln!(std::io::stderr(), "SKIPPED: {test}: {why}");
}
