//! Fails a test in which a node exits unexpectedly, and keeps the node's log in `target/node-logs`.
//!
//! The check runs when the handle of the process is dropped, so a later kill or restart cannot hide the exit.
//!
//! | exit | expected if |
//! |---|---|
//! | `SIGKILL`, `SIGTERM`, `SIGINT` or code 0 | the test sent the signal to the running node with [`send`](crate::process::send) |
//! | code 1 or 2 | the test read the status with `wait` or `ended` |
//! | `SIGABRT` | the node reached a fail point that the test had armed with `die` |
//! | any | the test declared it with `allow_exit` |

use std::fs::File;
use std::io::{Read, Seek};
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ExitStatus};
use std::sync::{Mutex, MutexGuard, PoisonError};

use rustix::process::Signal;

use crate::process::is_alive;
use crate::wait::{LIMIT, Stopwatch, pause};

/// The reason that matches every exit with an error message, but no crash.
pub const ANY_ERROR: &str = "error: ";
/// The reason of a node that an operator has removed.
pub const REMOVED: &str = "was removed from the cluster";
/// The reason of a node that received `SIGKILL`.
pub const KILLED: &str = "signal 9";
/// The reason of a node that aborted, as after a failed safety assertion.
pub const ABORTED: &str = "signal 6";

/// Returns the signals that tests have sent to running processes, with the PIDs.
pub(crate) fn sent_signals() -> MutexGuard<'static, Vec<(u32, Signal)>> {
    static SENT: Mutex<Vec<(u32, Signal)>> = Mutex::new(Vec::new());
    SENT.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The exit of one process.
struct NodeExit {
    pid: u32,
    /// `signal N`, `exit status: N` or `error: MESSAGE`.
    reason: String,
    /// The prefix of the process's lines in the log.
    prefix: String,
    is_observed: bool,
}

/// Checks the exit of a node, or those of `caucus dev` and its nodes.
#[derive(Debug)]
pub(crate) struct ExitMonitor {
    /// The open file outlasts a restart that replaces it.
    log: File,
    /// The `/proc` entry of the thread that started the process. The kernel kills the process when that thread exits.
    parent: PathBuf,
    /// The declared exits: a PID and a part of the reason.
    pub(crate) allowed: Vec<(u32, &'static str)>,
    /// Whether the test has read the exit status.
    pub(crate) is_observed: bool,
}

impl ExitMonitor {
    pub(crate) fn new(log: &Path) -> ExitMonitor {
        ExitMonitor {
            log: File::open(log).expect("the log exists"),
            parent: std::fs::canonicalize("/proc/thread-self").expect("/proc is mounted"),
            allowed: Vec::new(),
            is_observed: false,
        }
    }

    fn read_log(&self) -> String {
        let (mut file, mut bytes) = (&self.log, Vec::new());
        let read = file.rewind().and_then(|()| file.read_to_end(&mut bytes));
        read.expect("failed to read the log");
        String::from_utf8_lossy(&bytes).into_owned()
    }

    /// Waits until a running `caucus dev` has reported each of its nodes that has exited.
    pub(crate) fn await_reports(&self, process: &mut Child) {
        let begun = Stopwatch::start();
        while matches!(process.try_wait(), Ok(None)) && begun.elapsed() < LIMIT {
            let log = self.read_log();
            if dev_nodes(&log).all(|(node, pid)| is_alive(pid) || report(&log, node).is_some()) {
                return;
            }
            pause();
        }
    }

    /// Panics if an exit was unexpected. In a test that is already failing, it prints the message instead.
    pub(crate) fn check(&self, pid: u32, status: ExitStatus) {
        let log = self.read_log();
        let exits = self.exits(pid, status, &log);
        let unexpected = exits.iter().filter(|exit| !self.is_expected(exit, &log));
        let reasons = Vec::from_iter(unexpected.map(|it| format!("{}{}", it.prefix, it.reason)));
        sent_signals().retain(|(pid, _)| exits.iter().all(|exit| exit.pid != *pid));
        if reasons.is_empty() {
            return;
        }
        let kept = match keep(pid, &log) {
            Ok(path) => format!("log: {}", path.display()),
            Err(error) => format!("failed to keep the log: {error}\n{log}"),
        };
        let from_panic = log.lines().skip_while(|line| !line.contains("panicked at"));
        let panic = Vec::from_iter(from_panic.take(4)).join("\n");
        let reasons = reasons.join("; ");
        let message = format!("a node exited unexpectedly: {reasons}\n{kept}\n{panic}");
        assert!(std::thread::panicking(), "{message}");
        eprintln!("{message}");
    }

    fn exits(&self, pid: u32, status: ExitStatus, log: &str) -> Vec<NodeExit> {
        let error = log.lines().rfind(|line| line.starts_with(ANY_ERROR));
        let mut exits = Vec::from_iter(dev_nodes(log).filter_map(|(node, pid)| {
            // A node that fails to start becomes the error of `caucus dev`.
            let is_cause = error.is_some_and(|error| report(error, node).is_some());
            Some(NodeExit {
                pid,
                reason: report(log, node)?,
                prefix: format!("[node {node}] "),
                is_observed: self.is_observed && is_cause,
            })
        }));
        let reason = match (status.signal(), status.code()) {
            (Some(signal), _) => format!("signal {signal}"),
            // `caucus dev` has exited because of its nodes.
            (_, Some(1 | 2)) if !exits.is_empty() => return exits,
            (_, Some(1 | 2)) => error.unwrap_or(ANY_ERROR).to_owned(),
            _ => status.to_string(),
        };
        exits.push(NodeExit {
            pid,
            reason,
            prefix: String::new(),
            is_observed: self.is_observed,
        });
        exits
    }

    fn is_expected(&self, exit: &NodeExit, log: &str) -> bool {
        let was_sent = |signal| sent_signals().contains(&(exit.pid, signal));
        let is_caused = match exit.reason.as_str() {
            KILLED => was_sent(Signal::KILL) || (exit.prefix.is_empty() && !self.parent.exists()),
            "exit status: 0" | "signal 2" | "signal 15" => {
                was_sent(Signal::TERM) || was_sent(Signal::INT)
            }
            ABORTED => {
                // The output of another thread can split the fail point's line.
                let own = Vec::from_iter(log.lines().filter(|it| it.starts_with(&exit.prefix)));
                own.iter().any(|line| line.contains("fail point: "))
                    && own.iter().any(|line| line.contains("=die"))
            }
            // An observed error may be the reason why the test is failing.
            reason => {
                exit.is_observed && reason.starts_with(ANY_ERROR) && !std::thread::panicking()
            }
        };
        let mut allowed = self.allowed.iter();
        is_caused || allowed.any(|(pid, part)| *pid == exit.pid && exit.reason.contains(part))
    }
}

/// Returns the ID and the PID of each node in the log of `caucus dev`.
pub(crate) fn dev_nodes(log: &str) -> impl Iterator<Item = (u32, u32)> {
    log.lines().filter_map(|line| {
        let (node, rest) = line.strip_prefix("node ")?.split_once(" pid ")?;
        Some((node.parse().ok()?, rest.split_once(' ')?.0.parse().ok()?))
    })
}

/// Returns the reason with which `caucus dev` has reported the exit of a node.
fn report(log: &str, node: u32) -> Option<String> {
    let begin = format!("node {node} ended: ");
    let mut lines = log.lines().map(|line| line.trim_start_matches(ANY_ERROR));
    let reason = lines.find_map(|line| line.strip_prefix(&begin))?;
    let is_status = reason.starts_with("signal ") || reason.starts_with("exit status: ");
    let prefix = if is_status { "" } else { ANY_ERROR };
    Some(format!("{prefix}{reason}"))
}

fn keep(pid: u32, log: &str) -> std::io::Result<PathBuf> {
    let target = std::env::var_os("CARGO_TARGET_DIR").unwrap_or_else(|| "target".into());
    let dir = crate::sources::root().join(target).join("node-logs");
    std::fs::create_dir_all(&dir)?;
    let thread = std::thread::current();
    let test = thread.name().unwrap_or("node").replace("::", "-");
    let path = dir.join(format!("{test}-{pid}.log"));
    std::fs::write(&path, log)?;
    Ok(path)
}
