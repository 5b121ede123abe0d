//! The signals that do not stop a node or `caucus dev`.

use std::io;

use rustix::process::Signal;
use tokio::signal::unix::{SignalKind, signal};

/// Other servers rotate logs or print stacks on the first three. Without `SIGXFSZ`, a write beyond `ulimit -f` fails with
/// an error.
const IGNORED: [Signal; 5] = [
    Signal::USR1,
    Signal::USR2,
    Signal::QUIT,
    Signal::ALARM,
    Signal::XFSZ,
];

/// Ignores the common signals whose default action would end the process.
pub(crate) fn ignore_unused() -> io::Result<()> {
    // The handler stays installed after its stream is dropped.
    let ignore = |it: Signal| signal(SignalKind::from_raw(it.as_raw())).map(drop);
    IGNORED.into_iter().try_for_each(ignore)
}

/// Reloads the certificates on `SIGHUP`. The audit log needs no signal: it reopens a rotated file before each write, and
/// once per second.
pub(crate) fn reload_on_hangup() -> io::Result<()> {
    let mut hangup = signal(SignalKind::hangup())?;
    tokio::spawn(async move {
        while hangup.recv().await.is_some() {
            caucus_tls::request_reload();
            tracing::info!(
                "received SIGHUP; reloading the certificates, but not the configuration"
            );
        }
    });
    Ok(())
}
