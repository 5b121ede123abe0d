//! The signals that a command handles in place of their default action.

use rustix::process::{Signal, getpid, kill_process};
use tokio::signal::unix::{self, SignalKind};

use crate::fatal::Fatal;

/// The signals that stop this process.
pub(crate) struct Signals(Vec<(Signal, unix::Signal)>);

impl Signals {
    pub(crate) fn listen() -> Result<Signals, Fatal> {
        let status = std::fs::read_to_string("/proc/self/status").unwrap_or_default();
        // `nohup` makes this process ignore these signals, and intends that for the command too.
        let optional = [Signal::HUP, Signal::QUIT].into_iter();
        let optional = optional.filter(|signal| !is_ignored(&status, signal.as_raw()));
        let mut listeners = Vec::new();
        for signal in optional.chain([Signal::TERM, Signal::INT]) {
            let listener = unix::signal(SignalKind::from_raw(signal.as_raw()));
            listeners.push((signal, listener.map_err(Fatal::failed)?));
        }
        Ok(Signals(listeners))
    }

    pub(crate) async fn next(&mut self) -> Signal {
        let waits = self.0.iter_mut().map(|(_, it)| Box::pin(it.recv()));
        let index = futures::future::select_all(waits).await.1;
        self.0[index].0
    }
}

/// Terminates this process with the default action of a signal. A shell stops a loop only if its command ended this
/// way.
#[allow(
    unsafe_code,
    reason = "no safe API restores the default action of a signal"
)]
pub(crate) fn terminate(received: Signal) -> ! {
    unsafe extern "C" {
        fn signal(number: std::ffi::c_int, handler: usize) -> usize;
    }
    const SIG_DFL: usize = 0;
    // SAFETY: restoring the default action of a valid signal has no preconditions.
    unsafe { signal(received.as_raw(), SIG_DFL) };
    _ = kill_process(getpid(), received);
    // The first process of a container ignores signals that have no handler.
    std::process::exit(128 + received.as_raw())
}

/// Whether a process ignores a signal, according to `/proc/PID/status`.
fn is_ignored(status: &str, signal: i32) -> bool {
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.and_then(|mask| u64::from_str_radix(mask.trim(), 16).ok());
    mask.is_some_and(|mask| mask >> (signal - 1) & 1 == 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ignored_signals_are_parsed() {
        let status = "Name:\tcaucus\nSigBlk:\t0000000000000000\nSigIgn:\t0000000000001001\n";
        assert!(is_ignored(status, 1) && is_ignored(status, 13));
        assert!(!is_ignored(status, 3) && !is_ignored("", 1));
    }
}
