//! Runs one test or command, and judges its result.

use std::fs::File;
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Command, ExitStatus, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, WaitId, WaitIdOptions, kill_process_group, waitid};

use crate::{LIMIT_VARIABLE, Options, reaper};

/// A test or a command.
#[derive(Clone)]
pub(crate) struct TestJob {
    /// The binary and the test, or `command` and the command's name.
    pub(crate) name: String,
    pub(crate) program: PathBuf,
    pub(crate) arguments: Vec<String>,
    /// The directory of a test's package.
    pub(crate) package: Option<PathBuf>,
    /// Whether the job runs cargo, so that its CPU time is mostly compilation.
    pub(crate) uses_cargo: bool,
    /// The number of this run, if the job is repeated.
    pub(crate) round: Option<u16>,
}

#[derive(PartialEq, Eq)]
pub(crate) enum Verdict {
    Passed,
    /// The job lacked a prerequisite, and printed this line.
    Skipped(String),
    Failed(String),
}

pub(crate) struct FinishedJob {
    pub(crate) name: String,
    pub(crate) verdict: Verdict,
    pub(crate) duration: Duration,
    /// The user and system time of all processes of the job.
    pub(crate) cpu_time: Duration,
    pub(crate) uses_cargo: bool,
    /// The file with the job's output.
    pub(crate) log: PathBuf,
}

impl TestJob {
    pub(crate) fn run(self, low_priority: bool, options: &Options) -> FinishedJob {
        let file = self
            .name
            .replace(|c: char| !c.is_alphanumeric() && c != '_', "-");
        let round = self.round.map(|round| format!(".{round}"));
        let log = options
            .logs
            .join(file + &round.unwrap_or_default() + ".log");
        // A job at a low priority first waits for all others.
        let limit = options.limit * if low_priority { 3 } else { 1 };
        let start = Instant::now();
        let result = File::create(&log).and_then(|file| {
            // The test ends with the runner, and its nodes end with the test.
            let mut command = options.priority(low_priority).command("setpriv");
            command
                .args(["--pdeathsig", "KILL"])
                // This path stays valid if cargo replaces the runner's file.
                .arg(format!("/proc/{}/exe", std::process::id()))
                .arg(reaper::OPTION)
                .arg(&self.program)
                .args(&self.arguments);
            if let Some(package) = &self.package {
                command
                    .current_dir(package)
                    .env("CARGO_MANIFEST_DIR", package);
            }
            command.env_remove(LIMIT_VARIABLE).stdin(Stdio::null());
            run_within(command.stdout(file.try_clone()?).stderr(file), limit)
        });
        let output = std::fs::read(&log).unwrap_or_default();
        FinishedJob {
            cpu_time: result.as_ref().map_or(Duration::ZERO, |(_, time)| *time),
            verdict: judge(
                result.map(|(status, _)| status),
                &String::from_utf8_lossy(&output),
                limit,
                options.is_strict,
            ),
            name: self.name,
            uses_cargo: self.uses_cargo,
            duration: start.elapsed(),
            log,
        }
    }
}

/// Runs a command in a new process group, and then kills the rest of the group. Returns the exit status, which is
/// `None` after a timeout, and the CPU time.
fn run_within(
    command: &mut Command,
    limit: Duration,
) -> std::io::Result<(Option<ExitStatus>, Duration)> {
    let mut child = command.process_group(0).spawn()?;
    let pid = Pid::from_child(&child);
    let (exited, exit) = mpsc::channel();
    // The child stays a zombie until the kill, so that no other process can take its ID.
    let wait = move || {
        waitid(
            WaitId::Pid(pid),
            WaitIdOptions::EXITED | WaitIdOptions::NOWAIT,
        )
    };
    std::thread::spawn(move || exited.send(wait().is_ok()));
    let is_in_time = exit.recv_timeout(limit).is_ok();
    kill_process_group(pid, Signal::KILL)?;
    let cpu_time = reaper::cpu_time(pid);
    let status = child.wait()?;
    Ok((is_in_time.then_some(status), cpu_time?))
}

fn judge(
    status: std::io::Result<Option<ExitStatus>>,
    output: &str,
    limit: Duration,
    is_strict: bool,
) -> Verdict {
    let is_skip = |line: &&str| line.contains("SKIPPED: ") || line.contains("SKIPPED, ");
    match (status, output.lines().find(is_skip)) {
        (Err(error), _) => Verdict::Failed(format!("cannot run it: {error}")),
        (Ok(None), _) => Verdict::Failed(format!(
            "it exceeded its time limit of {} s",
            limit.as_secs()
        )),
        (Ok(Some(status)), _) if !status.success() => Verdict::Failed(status.to_string()),
        (_, Some(_)) if is_strict => {
            Verdict::Failed("strict mode does not allow skipped tests".to_owned())
        }
        (_, Some(line)) => Verdict::Skipped(line.to_owned()),
        (_, None) => Verdict::Passed,
    }
}
