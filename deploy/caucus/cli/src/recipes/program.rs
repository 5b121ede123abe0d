//! Starts, signals, stops and restarts a program on behalf of a command.

use std::ffi::OsString;
use std::os::unix::process::CommandExt as _;
use std::pin::pin;
use std::process::Command;
use std::time::Duration;

use rustix::process::{Signal, setsid};
use tokio::time::timeout;

use super::process_tree::ProcessTree;
use crate::fatal::Fatal;
use crate::signals::{Signals, is_from_kernel, stop_handling, take_default_action};

/// The time that killed processes have to disappear.
pub(super) const KILL_TIME: Duration = Duration::from_secs(1);

/// The signals that only the command receives, and that start no grace period.
pub(super) const NOTIFYING: [Signal; 8] = [
    Signal::USR1,
    Signal::USR2,
    Signal::ALARM,
    Signal::VTALARM,
    Signal::PROF,
    Signal::IO,
    Signal::POWER,
    Signal::WINCH,
];
/// The signals of job control.
pub(super) const SUSPENDING: [Signal; 3] = [Signal::TSTP, Signal::TTIN, Signal::TTOU];

/// An event that the owner of a program must handle.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum ProgramEvent {
    /// The program has exited with this code. Its descendants may still be running.
    Exited(u8),
    /// This process has received a stop signal, which has not reached the program.
    StopRequested(Signal),
    /// The terminal has sent Ctrl-C or Ctrl-\ to the program, which may keep running.
    Interrupted,
}

/// A running program with its descendants, and the signals of this process. A process can have only one, because it reaps
/// all children.
pub(super) struct RunningProgram {
    pub(super) tree: ProcessTree,
    pub(super) signals: Signals,
    /// A stop signal that arrived while the program was stopping.
    late_signal: Option<Signal>,
}

impl RunningProgram {
    /// Starts a program. The kernel kills it if this process dies.
    pub(super) fn start(command: Command, mut signals: Signals) -> Result<RunningProgram, Fatal> {
        signals.add_unless_ignored(&NOTIFYING)?;
        Ok(RunningProgram {
            tree: spawn(command)?,
            signals,
            late_signal: None,
        })
    }

    /// Like `start`, in a new session, so that a signal from the terminal or to the process group reaches only this
    /// process. In a new process group of the same session, the program could not read the terminal.
    #[allow(unsafe_code, reason = "`pre_exec` has no safe equivalent")]
    pub(super) fn start_in_session(
        mut command: Command,
        mut signals: Signals,
    ) -> Result<RunningProgram, Fatal> {
        signals.add_unless_ignored(&[Signal::TSTP])?;
        // SAFETY: between fork and exec this makes one system call and neither allocates nor locks.
        unsafe { command.pre_exec(|| Ok(setsid().map(drop)?)) };
        RunningProgram::start(command, signals)
    }

    /// Returns the next event, and meanwhile forwards the other signals. These include `SIGHUP`, which makes a server
    /// reload its configuration. Cancel safe.
    pub(super) async fn next_event(&mut self) -> ProgramEvent {
        loop {
            let signal = tokio::select! {
                biased;
                signal = self.signals.next() => signal,
                () = self.tree.exited() => return ProgramEvent::Exited(self.exit_code()),
            };
            if signal == Signal::HUP || NOTIFYING.contains(&signal) {
                self.notify(signal);
            } else if signal == Signal::TSTP {
                // The kernel discards `SIGTSTP` for the leader of another session.
                self.tree.signal_own_group(Signal::STOP);
                take_default_action(signal);
                self.tree.signal_own_group(Signal::CONT);
            } else if self.has_reached_command(signal) {
                return ProgramEvent::Interrupted;
            } else {
                return ProgramEvent::StopRequested(signal);
            }
        }
    }

    /// Signals all processes, kills them after the grace period, and returns the program's exit code.
    pub(super) async fn stop(&mut self, signal: Signal, grace: Duration) -> u8 {
        self.end(signal, grace, std::future::ready(())).await;
        self.exit_code()
    }

    /// Stops the program with `SIGTERM`, and starts `command`. If a stop signal arrives meanwhile, nothing starts, and
    /// the result is the exit code of the stopped program.
    pub(super) async fn restart(
        &mut self,
        command: Command,
        grace: Duration,
    ) -> Result<Option<u8>, Fatal> {
        let code = self.stop(Signal::TERM, grace).await;
        if self.late_signal.is_some() {
            return Ok(Some(code));
        }
        self.tree = spawn(command)?;
        Ok(None)
    }

    /// A program that has survived `SIGKILL` counts as killed.
    fn exit_code(&self) -> u8 {
        let killed = 128 + Signal::KILL.as_raw() as u8;
        self.tree.code().unwrap_or(killed)
    }

    /// Whether the terminal has sent the signal to the command too.
    pub(super) fn has_reached_command(&self, signal: Signal) -> bool {
        matches!(signal, Signal::INT | Signal::QUIT | Signal::WINCH)
            && is_from_kernel(signal)
            && self.tree.shares_group()
    }

    pub(super) fn notify(&self, signal: Signal) {
        if !self.has_reached_command(signal) {
            self.tree.signal_command(signal);
        }
    }

    /// Like `stop`. The wait for a process that survives `SIGKILL` lasts until `limit` completes.
    pub(super) async fn end(
        &mut self,
        signal: Signal,
        grace: Duration,
        limit: impl Future<Output = ()>,
    ) {
        if !grace.is_zero() && timeout(grace, self.request_end(signal)).await.is_ok() {
            return;
        }
        let mut killed = pin!(self.tree.kill());
        if timeout(KILL_TIME, &mut killed).await.is_ok() {
            return;
        }
        stop_handling(Signal::TTOU);
        crate::notice!("warning: a process of the command is still running after SIGKILL");
        // Such a process belongs to another user, or is blocked in the kernel.
        tokio::select! {
            () = killed => {}
            () = limit => {}
        }
    }

    async fn request_end(&mut self, signal: Signal) {
        self.tree.signal_all(signal);
        let ended = async |tree: &mut ProcessTree| {
            // A script's background processes ignore SIGINT and SIGQUIT.
            if signal != Signal::TERM && tree.code().is_none() {
                tree.exited().await;
                tree.signal_all(Signal::TERM);
            }
            tree.emptied().await;
        };
        loop {
            let next = tokio::select! {
                () = ended(&mut self.tree) => return,
                next = self.signals.next() => next,
            };
            if NOTIFYING.contains(&next) {
                self.notify(next);
            } else if !SUSPENDING.contains(&next) {
                self.late_signal = self.late_signal.or((next != Signal::HUP).then_some(next));
                if !self.has_reached_command(next) {
                    self.tree.signal_all(next);
                }
            }
        }
    }
}

fn spawn(command: Command) -> Result<ProcessTree, Fatal> {
    let program = command.get_program().to_string_lossy().into_owned();
    ProcessTree::start(command).map_err(|error| Fatal::setup(format!("{program}: {error}")))
}

/// Returns the result that makes this process exit with a program's code.
pub(super) fn exit_with(code: u8) -> Result<(), Fatal> {
    (code == 0).then_some(()).ok_or(Fatal::silent(code))
}

/// Returns the command for a program and its arguments. Its environment has no password or secret file of Caucus.
pub(super) fn command_without_passwords(words: &[OsString]) -> Command {
    let (program, arguments) = words.split_first().expect("clap requires the command");
    let mut command = Command::new(program);
    command.args(arguments);
    for (name, value) in std::env::vars_os() {
        let (text, value) = (name.to_string_lossy(), value.to_string_lossy());
        match without_password(&text, &value) {
            None => _ = command.env_remove(&name),
            Some(kept) if kept != value => _ = command.env(&name, kept),
            Some(_) => {}
        }
    }
    command
}

/// Returns the value that a program inherits for an environment variable.
fn without_password(name: &str, value: &str) -> Option<String> {
    let Some(option) = name.strip_prefix("CAUCUS_") else {
        return Some(value.to_owned());
    };
    if option == "ENDPOINTS" {
        let urls: Vec<String> = value.split(',').map(without_credentials).collect();
        return Some(urls.join(","));
    }
    let has_password = match option {
        "USER" | "FROM_USER" => value.contains(':'),
        "IMPORT_AUTH" | "SECRET" => true,
        _ => option.ends_with("PASSWORD"),
    };
    (!has_password).then(|| value.to_owned())
}

fn without_credentials(url: &str) -> String {
    let Some((before, host)) = url.rsplit_once('@') else {
        return url.to_owned();
    };
    match before.split_once("://") {
        Some((scheme, _)) => format!("{scheme}://{host}"),
        None => host.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_program_inherits_no_password() {
        for (name, value, inherited) in [
            ("CAUCUS_PASSWORD", "secret", None),
            ("CAUCUS_SECRET", "cluster.secret", None),
            ("CAUCUS_FROM_PASSWORD", "secret", None),
            ("CAUCUS_USER", "ada:secret", None),
            ("CAUCUS_USER", "ada", Some("ada")),
            ("DB_PASSWORD", "its own", Some("its own")),
            (
                "CAUCUS_ENDPOINTS",
                "https://ada:se@cret@a:1,ada:secret@b:2,c:3",
                Some("https://a:1,b:2,c:3"),
            ),
        ] {
            assert_eq!(without_password(name, value).as_deref(), inherited);
        }
    }
}
