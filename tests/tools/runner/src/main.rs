//! `caucus-test-runner` runs each test of the workspace in its own process, and ends with one summary.
//!
//! ```text
//!   cargo test --no-run ──▶ binaries ──▶ tests ─┐             ┌─▶ pool "cluster" ─┐
//!                                               ├─ Schedule ──┼─▶ pool "unit" ────┼─▶ Summary
//!   tests/schedule.toml ──▶ commands ───────────┘             └─▶ pool "compute" ─┘
//! ```
//!
//! Cluster tests mostly wait, so the tests of a binary start while cargo still compiles the others. cargo-nextest builds
//! everything first, and its own build takes longer than the tests.
#![allow(
    clippy::disallowed_methods,
    reason = "the runner limits and measures processes in real time"
)]

mod binaries;
mod execution;
mod pools;
mod priority;
mod reaper;
mod repetition;
mod schedule;
mod summary;

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use execution::TestJob;
use pools::Pools;
use priority::Priority;
use repetition::Repetition;
use schedule::{Schedule, Selection};

const USAGE: &str = "usage: caucus-test-runner SCHEDULE LOGS [--full] [--lints] [--repeat COUNT [PATTERN]...] -- CARGO_OPTION...";
const LIMIT_VARIABLE: &str = "CAUCUS_TEST_LIMIT_SECONDS";
const LIMIT_DEFAULT: Duration = Duration::from_secs(1800);

struct Options {
    schedule: PathBuf,
    /// The directory that receives the output of each test.
    logs: PathBuf,
    selection: Selection,
    repetition: Option<Repetition>,
    /// The options of every cargo command, which select the profile, the packages and the features.
    cargo: Vec<String>,
    /// The time limit of one test.
    limit: Duration,
    /// Whether a skipped test is a failure.
    is_strict: bool,
    low_priority: Priority,
}

impl Options {
    /// Returns the file that lists the duration and the CPU time of each finished test.
    fn durations(&self) -> PathBuf {
        self.logs.join("durations.txt")
    }

    fn priority(&self, is_low: bool) -> Priority {
        if is_low {
            self.low_priority
        } else {
            Priority::NORMAL
        }
    }
}

fn main() -> ExitCode {
    let code = if std::env::args().nth(1).as_deref() == Some(reaper::OPTION) {
        reaper::run().map_err(|error| format!("cannot run the test: {error}"))
    } else {
        let has_passed = options().and_then(|options| run(&options));
        has_passed.map(|has_passed| ExitCode::from(u8::from(!has_passed)))
    };
    match code {
        Ok(code) => code,
        Err(why) => {
            eprintln!("error: {why}");
            ExitCode::from(2)
        }
    }
}

fn options() -> Result<Options, String> {
    let mut arguments = std::env::args().skip(1);
    let (schedule, logs) = arguments.next().zip(arguments.next()).ok_or(USAGE)?;
    let mut selection = Selection::default();
    let mut repetition = None;
    let mut own = arguments
        .by_ref()
        .take_while(|option| option != "--")
        .fuse();
    while let Some(option) = own.next() {
        match &option[..] {
            "--full" => selection.full = true,
            "--lints" => selection.lints = true,
            "--repeat" => repetition = Some(Repetition::parse(&mut own)?),
            _ => return Err(USAGE.to_owned()),
        }
    }
    let limit = std::env::var(LIMIT_VARIABLE).map_or(Ok(LIMIT_DEFAULT), |text| {
        let limit = text.parse().map(Duration::from_secs);
        limit.map_err(|_| format!("{LIMIT_VARIABLE}: `{text}` is not a number of seconds"))
    })?;
    Ok(Options {
        schedule: schedule.into(),
        logs: logs.into(),
        selection,
        repetition,
        cargo: arguments.collect(),
        limit,
        is_strict: std::env::var_os("CAUCUS_TEST_STRICT").is_some_and(|value| value == "1"),
        low_priority: Priority::low(),
    })
}

/// Returns whether all tests have passed.
fn run(options: &Options) -> Result<bool, String> {
    let schedule = Schedule::read(&options.schedule)?;
    let logs = std::fs::create_dir_all(&options.logs);
    logs.map_err(|error| format!("{}: {error}", options.logs.display()))?;
    let durations = std::fs::write(options.durations(), "");
    durations.map_err(|error| format!("{}: {error}", options.durations().display()))?;
    if let Some(repetition) = &options.repetition {
        return Ok(repetition.run(&schedule, options)?.print(options));
    }
    let mut names = Vec::new();
    let mut summary = Pools::run(&schedule, options, |pools| {
        let mut submit = |jobs: Vec<TestJob>| {
            names.extend(jobs.iter().map(|job| job.name.clone()));
            pools.submit(jobs);
        };
        submit(schedule.commands(false, &options.cargo));
        let built = binaries::build(&schedule.builds, options, &mut submit);
        submit(schedule.commands(true, &options.cargo));
        built
    });
    // A rule that has lost its tests would let them run in the wrong tier or pool.
    if summary.errors.is_empty() {
        summary.errors.extend(schedule.unused_patterns(&names));
    }
    Ok(summary.print(options))
}
