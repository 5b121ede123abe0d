//! Runs a child command while a lock or a leadership is held.
//!
//! The command does not outlive the hold: signals to this process are forwarded to it, and the kernel kills it if this
//! process is killed.

use std::process::Stdio;
use std::time::Duration;

use rustix::process::{
    Pid, Signal, getpid, getppid, kill_process, set_parent_process_death_signal,
};
use serde_json::json;
use tokio::process::{Child, Command};
use tokio::time::{Instant, sleep_until, timeout};

use super::request::RecipeArgs;
use crate::endpoints::Error;
use crate::fatal::Fatal;
use crate::signals::{Signals, terminate};

/// The grace period between signalling the command and killing it.
const GRACE: Duration = Duration::from_secs(5);

/// After a signal, an acquisition that is in flight has this long to complete, so that it can be released.
const ACQUIRE_GRACE: Duration = Duration::from_secs(1);

/// The reason that a hold ended.
pub(super) enum HoldEnd {
    /// The command exited with this code, or this process received a stop signal.
    Done(u8),
    /// The lock or leadership was lost.
    Lost,
}

/// A held lock or leadership, as passed to the command's environment.
pub(super) struct HeldResource<'a> {
    /// The infix of the environment variable names, `LOCK` or `ELECTION`.
    pub(super) name: &'static str,
    pub(super) key: &'a str,
    pub(super) token: u64,
    pub(super) lease: &'a str,
}

impl HeldResource<'_> {
    /// Runs the command. Without a command, prints the hold and waits for a stop signal. Returns early if `lost`
    /// completes.
    pub(super) async fn run(
        &self,
        command: &[String],
        target: &RecipeArgs,
        mut signals: Signals,
        lost: impl Future<Output = ()>,
    ) -> Result<HoldEnd, Fatal> {
        tokio::pin!(lost);
        let Some((program, arguments)) = command.split_first() else {
            let shown = json!({"key": self.key, "token": self.token, "lease": self.lease});
            target.output.print(&shown)?;
            return Ok(tokio::select! {
                _ = signals.next() => HoldEnd::Done(0),
                () = &mut lost => HoldEnd::Lost,
            });
        };
        let child = start(program, arguments, self);
        let mut child = child.map_err(|error| Fatal::setup(format!("{program}: {error}")))?;
        loop {
            tokio::select! {
                ended = child.wait() => {
                    let status = ended.map_err(|error| Fatal::failed(format!("{program}: {error}")))?;
                    return Ok(HoldEnd::Done(code(status)));
                }
                () = &mut lost => {
                    end(&mut child, Signal::TERM, &mut signals).await;
                    return Ok(HoldEnd::Lost);
                }
                signal = signals.next() => {
                    let typed = signal == Signal::INT || signal == Signal::QUIT;
                    // A signal from the terminal has already reached the command, which may choose to keep running, as a
                    // shell does.
                    if !(typed && is_in_foreground()) {
                        return Ok(HoldEnd::Done(end(&mut child, signal, &mut signals).await));
                    }
                }
            }
        }
    }
}

/// Points to `--list` if a name without a command looks like a subcommand.
pub(super) fn hint_at_list(recipe: &str, name: &str, command: &[String]) {
    if command.is_empty() && matches!(name, "list" | "ls") {
        crate::notice!(
            "note: `{name}` is used as a name here; `caucus {recipe} --list` lists the names in use"
        );
    }
}

/// Acquires a lock or a leadership. The signal handlers are installed first, so that no signal can terminate this
/// process without a release. A signal during the acquisition releases anything that was granted, and then terminates
/// the process.
pub(super) async fn acquire<T>(
    acquisition: impl Future<Output = Result<T, Error>>,
    release: impl AsyncFnOnce(T) -> Result<(), Error>,
) -> Result<(T, Signals), Fatal> {
    let mut signals = Signals::listen()?;
    tokio::pin!(acquisition);
    let signal = tokio::select! {
        biased;
        signal = signals.next() => signal,
        acquired = &mut acquisition => return Ok((acquired?, signals)),
    };
    if let Ok(Ok(acquired)) = timeout(ACQUIRE_GRACE, acquisition).await {
        release(acquired).await?;
    }
    terminate(signal)
}

/// Releases a hold unless it is lost, and passes on the exit code of the command.
pub(super) async fn finish(
    end: Result<HoldEnd, Fatal>,
    if_lost: &str,
    release: impl Future<Output = Result<(), Error>>,
) -> Result<(), Fatal> {
    match end {
        Ok(HoldEnd::Lost) => Err(Fatal::failed(if_lost)),
        Ok(HoldEnd::Done(code)) => {
            release.await?;
            (code == 0).then_some(()).ok_or(Fatal::silent(code))
        }
        // The resource would otherwise stay held until its TTL expires.
        Err(error) => {
            _ = release.await;
            Err(error)
        }
    }
}

#[allow(unsafe_code, reason = "`pre_exec` has no safe equivalent")]
fn start(program: &str, arguments: &[String], held: &HeldResource<'_>) -> std::io::Result<Child> {
    let variable = |what: &str| format!("CAUCUS_{}_{what}", held.name);
    let mut command = Command::new(program);
    command
        .args(arguments)
        .env(variable("KEY"), held.key)
        .env(variable("TOKEN"), held.token.to_string())
        .env(variable("LEASE"), held.lease)
        .stdin(Stdio::inherit())
        .kill_on_drop(true);
    let holder = getpid();
    let bind = move || {
        set_parent_process_death_signal(Some(Signal::KILL))?;
        // The parent may have exited before the death signal was set.
        match getppid() == Some(holder) {
            true => Ok(()),
            false => Err(std::io::ErrorKind::BrokenPipe.into()),
        }
    };
    // SAFETY: between fork and exec this makes two system calls and neither allocates nor locks.
    unsafe { command.pre_exec(bind) };
    command.spawn()
}

/// Returns the exit code as a shell reports it: 128 plus the signal number if a signal terminated the command.
fn code(status: std::process::ExitStatus) -> u8 {
    use std::os::unix::process::ExitStatusExt as _;
    let code = status.code().or(status.signal().map(|signal| 128 + signal));
    code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1)
}

/// Signals the command, waits for it, and kills it after the grace period. Further signals are forwarded.
async fn end(child: &mut Child, mut signal: Signal, signals: &mut Signals) -> u8 {
    let until = Instant::now() + GRACE;
    loop {
        let pid = child.id().and_then(|pid| Pid::from_raw(pid as i32));
        if let Some(pid) = pid {
            // The command may have exited already.
            _ = kill_process(pid, signal);
        }
        tokio::select! {
            ended = child.wait() => return ended.map_or(1, code),
            next = signals.next() => signal = next,
            () = sleep_until(until) => {
                _ = child.kill().await;
                return 1;
            }
        }
    }
}

/// Whether this process is in the terminal's foreground group, so that terminal signals reach it and its children.
fn is_in_foreground() -> bool {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    is_foreground(&stat)
}

fn is_foreground(stat: &str) -> bool {
    // The fields after the name are: state, parent, process group, session, terminal, foreground group.
    let fields = stat.rsplit_once(") ").map_or("", |(_, fields)| fields);
    let fields: Vec<&str> = fields.split(' ').collect();
    fields.len() > 5 && fields[2] == fields[5]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_foreground_group_is_parsed() {
        assert!(is_foreground("7 (a) b) S 1 7 7 34816 7 0"));
        assert!(!is_foreground("7 (a) S 1 7 7 34816 9 0"));
        assert!(!is_foreground("7 (a) S 1 7 7 0 -1 0") && !is_foreground(""));
    }
}
