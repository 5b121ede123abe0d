//! Keeps child processes from inheriting ignored signals.
//!
//! `nohup` ignores `SIGHUP`, and a script's background job ignores `SIGINT` and `SIGQUIT`. `caucus` deliberately keeps ignoring
//! some of them, so a test that sends one would depend on how the tests were started.

use std::sync::Once;

use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

/// The signals that tests send. A handler for `SIGTTIN` or `SIGTTOU` would make a terminal's reads and writes restart forever.
const SENT: [Signal; 7] = [
    Signal::HUP,
    Signal::INT,
    Signal::QUIT,
    Signal::TERM,
    Signal::TSTP,
    Signal::USR1,
    Signal::USR2,
];

/// Gives each ignored signal a handler that does nothing. This process still survives the signal, and `exec` restores the default
/// action in every later child, however that child is started.
pub(crate) fn reset_in_children() {
    static RESET: Once = Once::new();
    RESET.call_once(|| {
        // The calling thread may belong to another runtime. tokio's handlers outlive their listeners and their runtime.
        let installer = std::thread::spawn(|| {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_io()
                .build()
                .expect("failed to create a runtime");
            let _context = runtime.enter();
            for ignored in SENT.into_iter().filter(|sent| is_ignored(*sent)) {
                let listener = signal(SignalKind::from_raw(ignored.as_raw()));
                drop(listener.expect("failed to install a signal handler"));
            }
        });
        installer.join().expect("failed to reset the signals");
    });
}

fn is_ignored(signal: Signal) -> bool {
    let status = std::fs::read_to_string("/proc/self/status").expect("/proc is mounted");
    let mask = status.lines().find_map(|line| line.strip_prefix("SigIgn:"));
    let mask = mask.expect("the status lists the ignored signals").trim();
    let mask = u128::from_str_radix(mask, 16).expect("the mask is hexadecimal");
    mask & (1 << (signal.as_raw() - 1)) != 0
}
