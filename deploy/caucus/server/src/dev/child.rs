//! One node as a child process.
//!
//! One task owns the process, and only that task signals and reaps it, so a reused process ID is never signalled. The
//! child requests a kill signal from the kernel for when its parent exits (`--parent`).

use std::ffi::OsString;
use std::os::unix::process::ExitStatusExt;
use std::process::{ExitStatus, Stdio};

use caucus_process::fatal::Fatal;
use caucus_process::log_queue::STDERR;
use caucus_sync::watch;
use rustix::process::{Pid, Signal, kill_process};
use tokio::io::{AsyncBufReadExt, AsyncRead, BufReader};
use tokio::process::{Child, Command};
use tokio::signal::unix::{self, SignalKind};
use tokio::sync::mpsc;

use super::layout::DevNode;

/// The stop command for all children.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum StopOrder {
    /// Keep running.
    No,
    /// Shut down cleanly and all at once. No node remains that could take over leaderships.
    Interrupt,
    /// Kill the process.
    Kill,
}

/// Describes the exit of a node by its last error message, or else by its status. The exit code is propagated.
fn exit_of(node: u32, status: Option<ExitStatus>, error: Option<String>) -> Fatal {
    let reason = error.unwrap_or_else(|| match status {
        Some(status) => match status.signal() {
            Some(signal) => format!("signal {signal}"),
            None => status.to_string(),
        },
        None => "failed to wait for the process".to_owned(),
    });
    let code = status.and_then(|status| u8::try_from(status.code()?).ok());
    Fatal {
        code: code.filter(|code| *code != 0).unwrap_or(1),
        message: format!("node {node} ended: {reason}"),
    }
}

/// Whether a node has ended on a signal other than those that stop it.
pub(super) fn is_crash(end: &Fatal) -> bool {
    let stops = [Signal::INT, Signal::TERM, Signal::KILL].map(Signal::as_raw);
    let signal = end.message.split_once(" ended: signal ");
    let signal = signal.and_then(|(_, number)| number.parse::<i32>().ok());
    signal.is_some_and(|signal| !stops.contains(&signal))
}

/// Starts a node and returns its process ID. `ended` receives the node's ID and exit.
pub(super) fn start(
    place: &DevNode,
    stop: watch::Receiver<StopOrder>,
    ended: mpsc::Sender<(u32, Fatal)>,
) -> Result<u32, Fatal> {
    let program = std::env::current_exe().map_err(Fatal::failed)?;
    let hangup = unix::signal(SignalKind::hangup()).map_err(Fatal::failed)?;
    let mut command = Command::new(program);
    for name in foreign_variables() {
        command.env_remove(name);
    }
    let mut child = command
        .arg("server")
        .arg("--config")
        .arg(place.config_file())
        .args(["--parent", &std::process::id().to_string()])
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .stderr(Stdio::piped())
        .kill_on_drop(true)
        // Only this process receives Ctrl-C and forwards it, because a second signal makes a node exit immediately.
        .process_group(0)
        .spawn()
        .map_err(Fatal::failed)?;
    let pid = child.id().expect("the child has not been reaped");
    let errors = child.stderr.take().expect("standard error is piped");
    let node = place.id;
    tokio::spawn(async move {
        let (error, status) = tokio::join!(relay(node, errors), wait(&mut child, stop, hangup));
        // The receiver is gone if this process is itself exiting.
        let _ = ended.send((node, exit_of(node, status, error))).await;
    });
    Ok(pid)
}

/// Returns the variables that would override the generated configuration. Fault injection variables of test builds are
/// exempt.
fn foreign_variables() -> impl Iterator<Item = OsString> {
    let names = std::env::vars_os().map(|(name, _)| name);
    names.filter(|name| {
        let is_ours = name.to_string_lossy().starts_with("CAUCUS_");
        let is_of_tests = name == caucus_planted::VARIABLE
            || name == caucus_planted::POINTS_VARIABLE
            || name == "CAUCUS_PAUSES";
        is_ours && !(caucus_planted::COMPILED_IN && is_of_tests)
    })
}

/// Waits for the child to exit, and forwards stop commands and `SIGHUP` in the meantime.
async fn wait(
    child: &mut Child,
    mut stop: watch::Receiver<StopOrder>,
    mut hangup: unix::Signal,
) -> Option<ExitStatus> {
    loop {
        let signal = tokio::select! {
            status = child.wait() => return status.ok(),
            Some(()) = hangup.recv() => Signal::HUP,
            Ok(()) = stop.changed() => {
                let stop_requested = *stop.borrow_and_update();
                match stop_requested {
                    StopOrder::No => continue,
                    StopOrder::Interrupt => Signal::INT,
                    StopOrder::Kill => Signal::KILL,
                }
            }
        };
        let pid = child
            .id()
            .and_then(|id| Pid::from_raw(i32::try_from(id).ok()?));
        if let Some(pid) = pid {
            // The process may have just exited.
            let _ = kill_process(pid, signal);
        }
    }
}

/// Copies the child's log to standard error, prefixed with its node ID. Returns the child's last error message.
async fn relay(node: u32, errors: impl AsyncRead + Unpin) -> Option<String> {
    let mut lines = BufReader::new(errors).lines();
    let mut last = None;
    while let Ok(Some(line)) = lines.next_line().await {
        // An event starts with its time or is JSON. Any other line describes a crash.
        let is_event = line.starts_with(|first: char| first.is_ascii_digit() || first == '{');
        match line.strip_prefix("error: ") {
            Some(error) => last = Some(error.to_owned()),
            None if is_event => STDERR.line(&format!("[node {node}] {line}")),
            None => STDERR.urgent_line(&format!("[node {node}] {line}")),
        }
    }
    last
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_abort_is_a_crash_and_a_stop_is_not() {
        let crashes = |status| is_crash(&exit_of(1, Some(ExitStatus::from_raw(status)), None));
        assert_eq!([0, 2, 9, 6].map(crashes), [false, false, false, true]);
    }
}
