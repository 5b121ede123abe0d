//! Forwards signals to a command, and ends its processes before another client can hold the lock.
//!
//! The rules are in `deploy/caucus/protocols/commands-under-a-lock.md`.

use std::process::Command;
use std::time::Duration;

use caucus_sdk::Lease;
use rustix::process::Signal;
use tokio::time::Instant;

use super::held::HoldEnd;
use super::program::{KILL_TIME, NOTIFYING, RunningProgram, SUSPENDING};
use crate::fatal::Fatal;
use crate::signals::{Signals, is_from_kernel, listener, stop_handling, take_default_action};

/// The grace period between signalling the processes and killing them.
const GRACE: Duration = Duration::from_secs(5);
/// The time that ending a command takes. The lease lasts that much longer than its TTL.
pub(super) const END_TIME: Duration = GRACE.saturating_add(KILL_TIME);

/// Runs a command for as long as the lease is alive.
pub(super) async fn supervise(
    command: Command,
    mut signals: Signals,
    lease: &Lease,
) -> Result<HoldEnd, Fatal> {
    if !lease.is_alive() {
        return Ok(HoldEnd::Lost);
    }
    signals.add_unless_ignored(&SUSPENDING)?;
    // With a handler, a message from the background would be retried for ever under `stty tostop`.
    let restore_job_control = || SUSPENDING.into_iter().for_each(stop_handling);
    let program = RunningProgram::start(command, signals).inspect_err(|_| restore_job_control())?;
    let mut job = SupervisedJob { program, lease };
    if let Some(signal) = job.run().await {
        // A pause of this process may have used up the time.
        let grace = GRACE.min(lease.remaining().saturating_sub(KILL_TIME));
        job.program.end(signal, grace, lease.lost()).await;
    }
    restore_job_control();
    let code = job.program.tree.code().filter(|_| lease.is_alive());
    Ok(code.map_or(HoldEnd::Lost, HoldEnd::Done))
}

struct SupervisedJob<'a> {
    program: RunningProgram,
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
                signal = self.program.signals.next() => signal,
                () = self.program.tree.exited() => break,
            };
            if SUSPENDING.contains(&signal) {
                self.suspend(signal).await;
            } else if NOTIFYING.contains(&signal) {
                self.program.notify(signal);
            } else if self.program.has_reached_command(signal) {
                // The command may choose to keep running, as a shell does.
                interrupted = Some(Instant::now());
            } else {
                return Some(signal);
            }
        }
        let has_failed = self.program.tree.code() != Some(0);
        let is_interrupted = interrupted.is_some_and(|at| has_failed || at.elapsed() < GRACE);
        (is_interrupted || self.program.tree.is_signalled()).then_some(Signal::TERM)
    }

    /// Suspends the processes and then this one, which sends no keepalive until it continues.
    async fn suspend(&mut self, signal: Signal) {
        let mut continued = listener(Signal::CONT).expect("SIGCONT can have a handler");
        let forwarded = (!is_from_kernel(signal)).then_some(signal);
        tokio::select! {
            biased;
            () = self.lease.lost() => {}
            _ = continued.recv() => {}
            () = self.program.tree.suspend(forwarded) => {
                // An editor suspends itself with another signal to the whole group.
                self.program.signals.discard(&SUSPENDING);
                take_default_action(signal);
            }
        }
        if self.lease.is_alive() {
            self.program.tree.resume();
        }
    }
}
