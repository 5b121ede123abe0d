//! The signals that a command handles in place of their default action.

use std::ptr;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt as _;
use libc::{SI_KERNEL, SIG_IGN};
use rustix::process::Signal;
use tokio::signal::unix::{self, SignalKind};

use crate::fatal::Fatal;

/// The signals that this process handles.
pub(crate) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    /// Handles the signals that end a process on request.
    pub(crate) fn listen() -> Result<Signals, Fatal> {
        let mut signals = Signals(Vec::new());
        signals.add_unless_ignored(&[Signal::HUP, Signal::QUIT])?;
        signals.add(Signal::TERM)?;
        signals.add(Signal::INT)?;
        Ok(signals)
    }

    /// Handles further signals. `nohup` makes this process ignore a signal, and intends that for its children too.
    pub(crate) fn add_unless_ignored(&mut self, signals: &[Signal]) -> Result<(), Fatal> {
        let handled = signals.iter().filter(|it| handler(**it) != SIG_IGN);
        handled.copied().try_for_each(|signal| self.add(signal))
    }

    fn add(&mut self, signal: Signal) -> Result<(), Fatal> {
        record_senders(signal).map_err(Fatal::failed)?;
        let listener = listener(signal).map_err(Fatal::failed)?;
        self.0.push((signal, listener));
        Ok(())
    }

    pub(crate) async fn next(&mut self) -> Signal {
        let waits = self.0.iter_mut().map(|(_, it)| Box::pin(it.recv()));
        let index = futures::future::select_all(waits).await.1;
        self.0[index].0
    }

    /// Discards these signals if they have arrived.
    pub(crate) fn discard(&mut self, signals: &[Signal]) {
        for (_, listener) in self.0.iter_mut().filter(|it| signals.contains(&it.0)) {
            listener.recv().now_or_never();
        }
    }
}

pub(crate) fn listener(signal: Signal) -> std::io::Result<unix::Signal> {
    unix::signal(SignalKind::from_raw(signal.as_raw()))
}

/// Whether the kernel sent the latest such signal, as it does for a terminal.
pub(crate) fn is_from_kernel(signal: Signal) -> bool {
    FROM_KERNEL[signal.as_raw() as usize].load(Ordering::SeqCst)
}

/// Restores the default action of a signal for the rest of the process, unless the signal is ignored.
pub(crate) fn stop_handling(signal: Signal) {
    if handler(signal) != SIG_IGN {
        swap_action(signal, Some(&DEFAULT_ACTION));
    }
}

/// Takes the default action of a signal. If that suspends this process, the call returns when the process continues.
#[allow(unsafe_code, reason = "no safe API signals the calling thread")]
pub(crate) fn take_default_action(signal: Signal) {
    let previous = swap_action(signal, Some(&DEFAULT_ACTION));
    // SAFETY: `raise` has no preconditions.
    unsafe { libc::raise(signal.as_raw()) };
    swap_action(signal, Some(&previous));
}

/// Terminates this process with the default action of a signal. A shell stops a loop only if its command ended this
/// way.
pub(crate) fn terminate(received: Signal) -> ! {
    take_default_action(received);
    // The first process of a container ignores signals that have no handler.
    std::process::exit(128 + received.as_raw())
}

static FROM_KERNEL: [AtomicBool; 32] = [const { AtomicBool::new(false) }; 32];

#[allow(unsafe_code, reason = "`sigaction` has no constructor")]
// SAFETY: zeros mean `SIG_DFL`, an empty mask and no flags.
const DEFAULT_ACTION: libc::sigaction = unsafe { std::mem::zeroed() };

/// tokio does not report the sender of a signal. It uses the same registry, whose actions run in the order of registration.
#[allow(unsafe_code, reason = "no safe API reports the sender of a signal")]
fn record_senders(signal: Signal) -> std::io::Result<()> {
    let flag = &FROM_KERNEL[signal.as_raw() as usize];
    let record =
        move |info: &libc::siginfo_t| flag.store(info.si_code == SI_KERNEL, Ordering::SeqCst);
    // SAFETY: the action only stores an atomic.
    unsafe { signal_hook_registry::register_sigaction(signal.as_raw(), record) }.map(drop)
}

fn handler(signal: Signal) -> libc::sighandler_t {
    swap_action(signal, None).sa_sigaction
}

#[allow(unsafe_code, reason = "no safe API changes the action of a signal")]
fn swap_action(signal: Signal, new: Option<&libc::sigaction>) -> libc::sigaction {
    let (new, mut old) = (new.map_or(ptr::null(), ptr::from_ref), DEFAULT_ACTION);
    // SAFETY: the new action is the default or an earlier one, and both pointers are valid or null.
    unsafe { libc::sigaction(signal.as_raw(), new, &raw mut old) };
    old
}
