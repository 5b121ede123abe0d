//! The signals that a command handles in place of their default action.

use std::ffi::{c_int, c_void};
use std::sync::atomic::{AtomicBool, Ordering};

use futures::FutureExt as _;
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
        // tokio does not report the sender of a signal, but first calls the handler that it has replaced.
        if matches!(handler(signal), SIG_DFL | SIG_IGN) {
            let recorder = SignalAction {
                handler: record_sender as *const () as usize,
                flags: SA_SIGINFO,
                ..SignalAction::default()
            };
            swap_action(signal, Some(&recorder));
        }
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
        swap_action(signal, Some(&SignalAction::default()));
    }
}

/// Takes the default action of a signal. If that suspends this process, the call returns when the process continues.
pub(crate) fn take_default_action(signal: Signal) {
    let previous = swap_action(signal, Some(&SignalAction::default()));
    raise(signal.as_raw());
    swap_action(signal, Some(&previous));
}

/// Terminates this process with the default action of a signal. A shell stops a loop only if its command ended this
/// way.
pub(crate) fn terminate(received: Signal) -> ! {
    take_default_action(received);
    // The first process of a container ignores signals that have no handler.
    std::process::exit(128 + received.as_raw())
}

const SIG_DFL: usize = 0;
const SIG_IGN: usize = 1;
const SA_SIGINFO: c_int = 4;
const SI_KERNEL: c_int = 0x80;

static FROM_KERNEL: [AtomicBool; 32] = [const { AtomicBool::new(false) }; 32];

/// The `struct sigaction` of glibc and musl on x86-64 and AArch64.
#[derive(Default)]
#[repr(C)]
struct SignalAction {
    handler: usize,
    mask: [u32; 32],
    flags: c_int,
    restorer: usize,
}

#[allow(unsafe_code, reason = "no safe API changes the action of a signal")]
unsafe extern "C" {
    fn sigaction(signal: c_int, new: Option<&SignalAction>, old: &mut SignalAction) -> c_int;
    safe fn raise(signal: c_int) -> c_int;
}

/// A `siginfo_t` starts with the signal, an error number and the code of the sender.
extern "C" fn record_sender(signal: c_int, info: &[c_int; 3], _context: *mut c_void) {
    FROM_KERNEL[signal as usize].store(info[2] == SI_KERNEL, Ordering::SeqCst);
}

fn handler(signal: Signal) -> usize {
    swap_action(signal, None).handler
}

#[allow(unsafe_code, reason = "no safe API changes the action of a signal")]
fn swap_action(signal: Signal, new: Option<&SignalAction>) -> SignalAction {
    let mut old = SignalAction::default();
    // SAFETY: the new handler is the default, an earlier one, or `record_sender`, which only stores an atomic.
    unsafe { sigaction(signal.as_raw(), new, &mut old) };
    old
}
