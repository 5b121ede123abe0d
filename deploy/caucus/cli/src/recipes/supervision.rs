//! Forwards signals to a command, and ends its processes before another client can hold the lock.
//!
//! The rules are in `deploy/caucus/PROTOCOLS.md`.

use std::pin::pin;
use std::process::Command;
use std::time::Duration;

use caucus_sdk::Lease;
use rustix::process::Signal;
use tokio::time::{Instant, timeout};

use super::held::HoldEnd;
use super::process_tree::ProcessTree;
use crate::fatal::Fatal;
use crate::signals::{Signals, is_from_kernel, listener, stop_handling, take_default_action};

/// The grace period between signalling the processes and killing them.
const GRACE: Duration = Duration::from_secs(5);
/// The time that killed processes have to disappear.
const KILL_TIME: Duration = Duration::from_secs(1);
/// The time that ending a command takes. The lease lasts that much longer than its TTL.
pub(super) const END_TIME: Duration = GRACE.saturating_add(KILL_TIME);

/// The signals that only the command receives, and that start no grace period.
const NOTIFYING: [Signal; 8] = [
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
const SUSPENDING: [Signal; 3] = [Signal::TSTP, Signal::TTIN, Signal::TTOU];

/// Runs a command for as long as the lease is alive.
pub(super) async fn supervise(
    command: Command,
    mut signals: Signals,
    lease: &Lease,
) -> Result<HoldEnd, Fatal> {
    if !lease.is_alive() {
        return Ok(HoldEnd::Lost);
    }
    signals.add_unless_ignored(&NOTIFYING)?;
    let program = command.get_program().to_string_lossy().into_owned();
    signals.add_unless_ignored(&SUSPENDING)?;
    // With a handler, a message from the background would be retried for ever under `stty tostop`.
    let restore_job_control = || SUSPENDING.into_iter().for_each(stop_handling);
    let tree = ProcessTree::start(command).inspect_err(|_| restore_job_control());
    let tree = tree.map_err(|error| Fatal::setup(format!("{program}: {error}")))?;
    let mut job = SupervisedJob {
        tree,
        signals,
        lease,
    };
    if let Some(signal) = job.run().await {
        job.end(signal).await;
    }
    restore_job_control();
    let code = job.tree.code().filter(|_| lease.is_alive());
    Ok(code.map_or(HoldEnd::Lost, HoldEnd::Done))
}

struct SupervisedJob<'a> {
    tree: ProcessTree,
    signals: Signals,
    lease: &'a Lease,
}

impl SupervisedJob<'_> {
    /// Returns the signal with which the processes must end, or `None` if the command has ended normally.
    async fn run(&mut self) -> Option<Signal> {
        let mut interrupted: Option<Instant> = None;
        loop {
            let signal = tokio::select! {
                biased;
                () = self.lease.lost() => return Some(Signal::TERM),
                signal = self.signals.next() => signal,
                () = self.tree.exited() => break,
            };
            if SUSPENDING.contains(&signal) {
                self.suspend(signal).await;
            } else if NOTIFYING.contains(&signal) {
                self.notify(signal);
            } else if self.has_reached_command(signal) {
                // The command may choose to keep running, as a shell does.
                interrupted = Some(Instant::now());
            } else {
                return Some(signal);
            }
        }
        let has_failed = self.tree.code() != Some(0);
        let is_interrupted = interrupted.is_some_and(|at| has_failed || at.elapsed() < GRACE);
        (is_interrupted || self.tree.is_signalled()).then_some(Signal::TERM)
    }

    /// Whether the terminal has sent the signal to the command too.
    fn has_reached_command(&self, signal: Signal) -> bool {
        matches!(signal, Signal::INT | Signal::QUIT | Signal::WINCH)
            && is_from_kernel(signal)
            && self.tree.shares_group()
    }

    fn notify(&self, signal: Signal) {
        if !self.has_reached_command(signal) {
            self.tree.signal_command(signal);
        }
    }

    /// Suspends the processes and then this one, which sends no keepalive until it continues.
    async fn suspend(&mut self, signal: Signal) {
        let mut continued = listener(Signal::CONT).expect("SIGCONT can have a handler");
        let forwarded = (!is_from_kernel(signal)).then_some(signal);
        tokio::select! {
            biased;
            () = self.lease.lost() => {}
            _ = continued.recv() => {}
            () = self.tree.suspend(forwarded) => {
                // An editor suspends itself with another signal to the whole group.
                self.signals.discard(&SUSPENDING);
                take_default_action(signal);
            }
        }
        if self.lease.is_alive() {
            self.tree.resume();
        }
    }

    /// Signals all processes, kills them after the grace period, and returns when they are gone.
    async fn end(&mut self, signal: Signal) {
        // A pause of this process may have used up the time.
        let grace = GRACE.min(self.lease.remaining().saturating_sub(KILL_TIME));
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
            () = self.lease.lost() => {}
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
            } else if !SUSPENDING.contains(&next) && !self.has_reached_command(next) {
                self.tree.signal_all(next);
            }
        }
    }
}
