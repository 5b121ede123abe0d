//! etcd's robustness suite (`tests/suites/clients/robustness/`) judges a cluster under faults.
//!
//! `tests/long/robustness` sets these variables for longer runs:
//!
//! - `ROBUSTNESS_RUNS`: the number of runs.
//! - `ROBUSTNESS_SECONDS`: the minimum duration of a run, which always completes its last round of faults.
//! - `ROBUSTNESS_SEED`: the seed of the first run. Each run uses the next seed.
//! - `ROBUSTNESS_JOBS`: the number of concurrent runs.
//! - `ROBUSTNESS_SUMMARY`: a file that receives one line for each accepted run.

mod faults;
mod migration;
mod partial;
mod pauses;

use std::io::PipeWriter;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use caucus_tests::process::{ChildProcess, Finished, finish};
use caucus_tests::wait::LIMIT;
use caucus_tests::{DevCluster, Options, report_skip};

use self::faults::FaultInjector;
use super::go;

/// The traffic of a run, selected by its seed.
const TRAFFIC: [&str; 4] = ["etcd", "kubernetes", "etcd", "kubernetes-create-delete"];

#[test]
fn etcd_validators_accept_histories_under_faults() {
    let program = match program() {
        Ok(program) => program,
        Err(why) => return report_skip(why),
    };
    let first = setting("ROBUSTNESS_SEED", 0);
    let runs = setting("ROBUSTNESS_RUNS", 2);
    let duration = Duration::from_secs(setting("ROBUSTNESS_SECONDS", 0));
    let next = AtomicU64::new(first);
    let job = || {
        let seeds = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        let attempt = |seed| catch_unwind(AssertUnwindSafe(|| run(program, seed, duration)));
        let results = seeds.take_while(|seed| *seed < first + runs);
        Vec::from_iter(results.map(|seed| (seed, attempt(seed).ok())))
    };
    let results: Vec<(u64, Option<String>)> = std::thread::scope(|scope| {
        let jobs = Vec::from_iter((0..setting("ROBUSTNESS_JOBS", 1)).map(|_| scope.spawn(job)));
        let jobs = jobs.into_iter();
        jobs.flat_map(|job| job.join().expect("a job catches panics"))
            .collect()
    });
    if let Some(file) = std::env::var_os("ROBUSTNESS_SUMMARY") {
        let lines: String = results.iter().filter_map(|run| run.1.clone()).collect();
        std::fs::write(file, lines).expect("failed to write the summary");
    }
    assert!(!results.is_empty(), "no run was executed");
    let failed = results.iter().filter(|run| run.1.is_none());
    let failed = Vec::from_iter(failed.map(|run| run.0));
    assert!(failed.is_empty(), "seeds that failed: {failed:?}");
}

/// The planted bug drops events of transactions. Only a comparison with etcd's model can reveal that.
#[test]
fn etcd_validators_reject_a_planted_bug() {
    let program = match program() {
        Ok(program) => program,
        Err(why) => return report_skip(why),
    };
    let options = Options::nodes(1).armed("");
    let options = options.env(
        caucus_planted::VARIABLE,
        caucus_planted::REVISION_CUT.name(),
    );
    let cluster = DevCluster::start(options);
    let recorder = Recorder::start(program, "planted", "etcd", &cluster.endpoints());
    faults::await_events(&recorder, 300);
    let report = recorder.stop();
    drop(cluster);
    validate(program, &report).assert_stderr(1, &["FAILED watch: Failure: broke Re"]);
    std::fs::remove_dir_all(report).expect("failed to remove the report");
}

fn program() -> &'static Result<PathBuf, String> {
    static PROGRAM: OnceLock<Result<PathBuf, String>> = OnceLock::new();
    PROGRAM.get_or_init(|| go::program("suites/clients/robustness", "."))
}

fn setting(name: &str, default: u64) -> u64 {
    let parse = |text: String| {
        text.parse()
            .unwrap_or_else(|_| panic!("{name} is not a number"))
    };
    std::env::var(name).map_or(default, parse)
}

/// Records and validates one history, and returns a line that describes it. A failed run keeps its report.
fn run(program: &Path, seed: u64, duration: Duration) -> String {
    let traffic = TRAFFIC[(seed % TRAFFIC.len() as u64) as usize];
    let mut cluster = DevCluster::start(Options::nodes(3));
    let recorder = Recorder::start(program, &seed.to_string(), traffic, &cluster.endpoints());
    eprintln!("seed {seed}: recording in {}", recorder.report.display());
    // The history is also saved if a fault fails.
    let inject = || FaultInjector::new(&mut cluster, &recorder, seed).inject(duration);
    let rounds = catch_unwind(AssertUnwindSafe(inject));
    let report = recorder.stop();
    let rounds = rounds.unwrap_or_else(|panic| resume_unwind(panic));
    drop(cluster);
    let summary = assert_accepted(program, &report);
    let line = format!("seed {seed}, {traffic}: fault rounds: {rounds}; {summary}");
    eprint!("{line}");
    line
}

/// Returns the validators' summary, and removes the report. Panics if they reject the history.
fn assert_accepted(program: &Path, report: &Path) -> String {
    let verdict = validate(program, report);
    let failure = verdict.stderr.rfind("FAILED").unwrap_or(0);
    assert!(
        verdict.code == Some(0),
        "exit code {:?}: {}\nThe report is in {}",
        verdict.code,
        verdict.stderr[failure..].trim_end(),
        report.display()
    );
    std::fs::remove_dir_all(report).expect("failed to remove the report");
    verdict.stdout
}

/// Runs the validators, and adds their output to the report.
fn validate(program: &Path, report: &Path) -> Finished {
    let verdict = finish(Command::new(program).arg("validate").arg(report));
    let output = [&verdict.stdout[..], &verdict.stderr].concat();
    std::fs::write(report.join("verdict.txt"), output).expect("the report is writable");
    verdict
}

/// The process that sends etcd's traffic and records its history.
struct Recorder {
    process: ChildProcess,
    /// The traffic ends when this pipe closes, and therefore also if the test is killed.
    input: PipeWriter,
    /// The directory for the histories and the logs.
    report: PathBuf,
}

impl Recorder {
    fn start(program: &Path, name: &str, traffic: &str, endpoints: &str) -> Recorder {
        let report = Path::new(env!("CARGO_TARGET_TMPDIR")).join(format!("robustness-{name}"));
        // Only a failed run leaves its report, which a repetition must not destroy.
        if report.exists() {
            let failed = report.with_extension("failed");
            _ = std::fs::remove_dir_all(&failed);
            std::fs::rename(&report, failed).expect("failed to keep the previous report");
        }
        std::fs::create_dir_all(&report).expect("failed to create the report directory");
        let (reader, input) = std::io::pipe().expect("failed to create a pipe");
        let mut command = Command::new(program);
        command.arg("record").arg(&report).stdin(reader);
        command.args([traffic, endpoints]);
        Recorder {
            process: ChildProcess::start(command, &report, "recorder"),
            input,
            report,
        }
    }

    /// Returns the key of each event so far.
    fn written_keys(&self) -> Vec<String> {
        let output = self.process.stdout();
        let lines = output.split_inclusive('\n');
        let keys = lines.filter_map(|line| line.strip_suffix('\n'));
        keys.map(str::to_owned).collect()
    }

    /// Ends the traffic, and returns the directory of the report.
    fn stop(mut self) -> PathBuf {
        drop(self.input);
        let code = self.process.wait(2 * LIMIT);
        assert_eq!(code, Some(0), "{}", self.process.stderr());
        self.report
    }
}
