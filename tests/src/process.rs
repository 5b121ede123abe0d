//! Starts, observes and stops child processes.

use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Output, Stdio};
use std::sync::Once;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process, test_kill_process};
use serde_json::Value;

use crate::exits::{ExitMonitor, sent_signals};
use crate::wait::{LIMIT, wait_for, wait_until};

/// Returns the binary under test: the regular binary, or the planted binary if the environment selects a planted bug
/// (`tests/lib/hooks`). `CAUCUS_TEST_BINARY` replaces the regular binary.
pub fn caucus() -> PathBuf {
    match std::env::var_os(caucus_planted::VARIABLE) {
        Some(_) => planted(),
        None => std::env::var_os("CAUCUS_TEST_BINARY").map_or_else(regular, PathBuf::from),
    }
}

/// Returns the binary with planted bugs and fail points.
pub fn planted() -> PathBuf {
    program("caucus-planted")
}

/// Returns the binary that cannot select a bug or a fail point.
pub fn regular() -> PathBuf {
    program("caucus")
}

/// Returns the path of a binary in the profile directory from which this test runs.
pub fn program(name: &str) -> PathBuf {
    let test = std::env::current_exe().expect("failed to locate the test executable");
    let build = test.ancestors().find(|path| path.ends_with("build"));
    let profile = build
        .and_then(Path::parent)
        .expect("tests run from below PROFILE/build");
    static BUILD: Once = Once::new();
    BUILD.call_once(|| build_programs(profile));
    let binary = profile.join(name);
    assert!(
        binary.exists(),
        "{} has not been built: run the test with `cargo test` or deploy/local/test",
        binary.display()
    );
    binary
}

/// Brings the programs up to date if cargo runs this test, because `cargo test --test NAME` builds only this package.
fn build_programs(profile: &Path) {
    let Some(cargo) = std::env::var_os("CARGO") else {
        return;
    };
    let mut cargo = Command::new(cargo);
    // Cargo builds the programs of a package together with its integration test, and with the features of all tests.
    cargo.args("test --quiet --no-run --workspace --test version".split(' '));
    cargo.arg("--target-dir").args(profile.parent());
    if !profile.ends_with("debug") {
        cargo.arg("--profile").args(profile.file_name());
    }
    // Some build scripts would run again because of the variables that describe this package.
    for (name, _) in std::env::vars_os() {
        let text = name.to_string_lossy();
        if text.starts_with("CARGO_PKG_") || text.starts_with("CARGO_MANIFEST_") {
            cargo.env_remove(name);
        }
    }
    finish(cargo.current_dir(crate::sources::root())).succeeds();
}

/// Command-line arguments, given as a list or as one whitespace-separated string.
pub trait Words {
    /// Returns the individual arguments.
    fn to_args(&self) -> Vec<&str>;
}

impl Words for str {
    fn to_args(&self) -> Vec<&str> {
        self.split_whitespace().collect()
    }
}

impl Words for String {
    fn to_args(&self) -> Vec<&str> {
        self.as_str().to_args()
    }
}

impl Words for [&str] {
    fn to_args(&self) -> Vec<&str> {
        self.to_vec()
    }
}

impl<const N: usize> Words for [&str; N] {
    fn to_args(&self) -> Vec<&str> {
        self.to_vec()
    }
}

impl Words for Vec<&str> {
    fn to_args(&self) -> Vec<&str> {
        self.clone()
    }
}

/// Returns a `caucus` command with these arguments. Removes all `CAUCUS_` environment variables except the one that
/// selects a planted bug.
pub fn command(args: &(impl Words + ?Sized)) -> Command {
    wrapped_command(&[], &args.to_args())
}

/// Like `command`, but runs `caucus` through the wrapper command `before`.
pub fn wrapped_command(before: &[String], args: &[&str]) -> Command {
    command_of(&caucus(), before, args)
}

/// Like `wrapped_command`, but runs the given binary.
pub fn command_of(binary: &Path, before: &[String], args: &[&str]) -> Command {
    crate::signals::reset_in_children();
    let mut command = match before.split_first() {
        Some((program, more)) => {
            let mut command = Command::new(program);
            command.args(more).arg(binary);
            command
        }
        None => Command::new(binary),
    };
    command.args(args).stdin(Stdio::null());
    for (name, _) in std::env::vars_os() {
        let is_ours = name.to_string_lossy().starts_with("CAUCUS_");
        if is_ours && name != caucus_planted::VARIABLE {
            command.env_remove(name);
        }
    }
    // The developer's current context must not direct a test to a real cluster.
    command.env("CAUCUS_CONTEXTS_FILE", "/dev/null/contexts.toml");
    command.env("XDG_STATE_HOME", "/dev/null");
    command
}

/// A background process that is killed on drop.
#[derive(Debug)]
pub struct ChildProcess {
    child: Child,
    stdout: PathBuf,
    stderr: PathBuf,
    /// Present if the process is a node or `caucus dev`.
    monitor: Option<ExitMonitor>,
}

impl ChildProcess {
    /// Starts `caucus dev`, `server` or `join`. The process exits when the calling thread does, even if the handle is
    /// never dropped. Dropping the handle panics after an [unexpected exit](crate::exits).
    pub fn start_nodes(mut command: Command, dir: &Path, name: &str) -> ChildProcess {
        command.args(["--parent", &std::process::id().to_string()]);
        let mut process = ChildProcess::start(command, dir, name);
        process.monitor = Some(ExitMonitor::new(&process.stderr));
        process
    }

    /// Declares that this node may exit for a reason that contains `reason`.
    pub fn allow_exit(&mut self, reason: &'static str) {
        self.allow_exit_of(self.pid(), reason);
    }

    /// Like `allow_exit`, for a node that this `caucus dev` has started.
    pub fn allow_node_exit(&mut self, node: u32, reason: &'static str) {
        for (_, pid) in crate::exits::dev_nodes(&self.stderr()).filter(|(id, _)| *id == node) {
            self.allow_exit_of(pid, reason);
        }
    }

    /// Like `allow_exit`, but `pid` may also be a node of this `caucus dev`.
    pub(crate) fn allow_exit_of(&mut self, pid: u32, reason: &'static str) {
        let monitor = self.monitor.as_mut().expect("the process runs nodes");
        monitor.allowed.push((pid, reason));
    }

    /// Starts the process and redirects its output to `NAME.out` and `NAME.err` in `dir`.
    pub fn start(mut command: Command, dir: &Path, name: &str) -> ChildProcess {
        let stdout = dir.join(format!("{name}.out"));
        let stderr = dir.join(format!("{name}.err"));
        // The monitor of an earlier process may still need the old log.
        let _ = std::fs::remove_file(&stderr);
        let file = |path: &Path| File::create(path).expect("the test directory is writable");
        let child = command.stdout(file(&stdout)).stderr(file(&stderr)).spawn();
        let child = child.expect("failed to start the binary");
        ChildProcess {
            child,
            stdout,
            stderr,
            monitor: None,
        }
    }

    /// Returns the standard output so far.
    pub fn stdout(&self) -> String {
        read(&self.stdout)
    }

    /// Returns the standard error so far.
    pub fn stderr(&self) -> String {
        read(&self.stderr)
    }

    /// Returns the PID.
    pub fn pid(&self) -> u32 {
        self.child.id()
    }

    /// Sends a signal.
    pub fn signal(&self, signal: Signal) {
        send(self.child.id(), signal);
    }

    /// Returns the exit status if the process has exited. The caller then has to check a node's error code.
    pub fn ended(&mut self) -> Option<ExitStatus> {
        let status = self.child.try_wait();
        let status = status.expect("failed to poll the child process");
        if let Some(monitor) = &mut self.monitor {
            monitor.is_observed = status.is_some();
        }
        status
    }

    /// Waits for the process to exit. Returns the exit code, or `None` if a signal terminated the process.
    pub fn wait(&mut self, limit: Duration) -> Option<i32> {
        wait_for("the process to exit", limit, || self.ended()).code()
    }
}

impl Drop for ChildProcess {
    fn drop(&mut self) {
        if let Some(monitor) = &self.monitor {
            monitor.await_reports(&mut self.child);
        }
        if matches!(self.child.try_wait(), Ok(None)) {
            self.signal(Signal::KILL);
        }
        match (self.child.wait(), &self.monitor) {
            (Ok(status), Some(monitor)) => monitor.check(self.pid(), status),
            _ => sent_signals().retain(|(pid, _)| *pid != self.pid()),
        }
    }
}

fn read(path: &Path) -> String {
    let mut bytes = Vec::new();
    let read = File::open(path).and_then(|mut file| file.read_to_end(&mut bytes));
    read.expect("failed to read the output file");
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Sends a signal to a process that may have exited already.
pub fn send(pid: u32, signal: Signal) {
    if is_alive(pid) {
        sent_signals().push((pid, signal));
    }
    if let Some(pid) = number(pid) {
        let _ = kill_process(pid, signal);
    }
}

/// Stops a process, and waits for its threads. They keep running until one of them has handled the signal.
pub fn freeze(pid: u32) {
    send(pid, Signal::STOP);
    wait_until("the process to stop", LIMIT, || {
        let threads = std::fs::read_dir(format!("/proc/{pid}/task")).expect("the process exists");
        let mut statuses = threads
            .filter_map(|thread| std::fs::read_to_string(thread.ok()?.path().join("stat")).ok());
        statuses.all(|status| status.contains(") T "))
    });
}

/// Whether a process with this PID exists and is not a zombie.
pub fn is_alive(pid: u32) -> bool {
    let exists = number(pid).is_some_and(|pid| test_kill_process(pid).is_ok());
    let status = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = status
        .rsplit_once(") ")
        .map(|(_, rest)| rest.starts_with('Z'));
    // The main thread may have exited while other threads still hold the process's files.
    let threads = std::fs::read_dir(format!("/proc/{pid}/task")).map_or(0, Iterator::count);
    exists && (state == Some(false) || threads > 1)
}

fn number(pid: u32) -> Option<Pid> {
    Pid::from_raw(i32::try_from(pid).ok()?)
}

/// The result of a completed `caucus` command.
#[derive(Debug)]
pub struct Finished {
    /// The exit code, or `None` if a signal terminated the process.
    pub code: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
}

impl From<Output> for Finished {
    fn from(output: Output) -> Finished {
        Finished {
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        }
    }
}

impl Finished {
    /// Asserts that the command succeeded and returns its standard output.
    #[track_caller]
    pub fn succeeds(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.stdout
    }

    /// Asserts that the command succeeded and parses its standard output as JSON.
    #[track_caller]
    pub fn json(self) -> Value {
        let text = self.succeeds();
        serde_json::from_str(&text).unwrap_or_else(|error| panic!("{error}: {text}"))
    }

    /// Asserts that the command exited with `code` and that its standard error contains all of `expected`.
    #[track_caller]
    pub fn assert_stderr(&self, code: i32, expected: &[&str]) {
        assert_eq!(self.code, Some(code), "{self:?}");
        for word in expected {
            let found = self.stderr.contains(word);
            assert!(found, "`{word}` not found in {}", self.stderr);
        }
    }

    /// Like [`assert_stderr`](Self::assert_stderr), but also asserts that standard error is a single line and standard output is empty.
    #[track_caller]
    pub fn fails(&self, code: i32, expected: &[&str]) {
        self.assert_stderr(code, expected);
        assert_eq!(self.stdout, "");
        assert_eq!(self.stderr.lines().count(), 1, "{}", self.stderr);
    }
}

/// Runs `caucus` to completion.
pub fn run(args: &(impl Words + ?Sized)) -> Finished {
    finish(&mut command(args))
}

/// Runs `caucus` to completion against comma-separated endpoints.
pub fn run_at(endpoints: &str, args: &(impl Words + ?Sized)) -> Finished {
    run(&[&args.to_args()[..], &["--endpoints", endpoints]].concat())
}

/// Runs a command to completion.
pub fn finish(command: &mut Command) -> Finished {
    command.output().expect("failed to start the binary").into()
}

/// Like [`finish`], but writes `input` to standard input.
pub fn feed(command: &mut Command, input: &[u8]) -> Finished {
    command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let child = command.stderr(Stdio::piped()).spawn();
    let mut child = child.expect("failed to start the binary");
    let mut stdin = child.stdin.take().expect("stdin is piped");
    // Some commands do not read their input.
    let _ = stdin.write_all(input);
    drop(stdin);
    let output = child.wait_with_output();
    output.expect("failed to wait for the child process").into()
}
