//! Status notifications to systemd. Nothing is sent if `NOTIFY_SOCKET` is unset.

use std::sync::OnceLock;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use caucus_router::Router;
use sd_notify::NotifyState;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// The timeout of a readiness check of the groups.
const READY_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(50);
/// The minimum interval of watchdog notifications, so that they cannot saturate the node.
const WATCHDOG_INTERVAL_MIN: Duration = Duration::from_millis(1);
/// The longest wait of an exiting process for systemd to read its notifications.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(5);

enum NotifierJob {
    Notify(NotifyState<'static>),
    /// Signals that all earlier notifications are sent.
    Flush(Sender<()>),
}

static JOBS: OnceLock<Sender<NotifierJob>> = OnceLock::new();

fn has_notify_socket() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Sends a notification without blocking. A dedicated thread waits for systemd to read it.
fn notify_systemd(state: NotifyState<'static>) {
    if !has_notify_socket() {
        return;
    }
    let jobs = JOBS.get_or_init(|| {
        let (sender, jobs) = mpsc::channel();
        std::thread::spawn(move || send(&jobs));
        sender
    });
    // The thread lives as long as the process.
    let _ = jobs.send(NotifierJob::Notify(state));
}

fn send(jobs: &Receiver<NotifierJob>) {
    for job in jobs {
        match job {
            NotifierJob::Notify(state) => {
                if let Err(error) = sd_notify::notify(&[state]) {
                    tracing::warn!(%error, "failed to notify systemd");
                }
            }
            NotifierJob::Flush(done) => _ = done.send(()),
        }
    }
}

/// Waits for the queued notifications, which the exit of the process would discard.
pub(crate) fn flush() {
    let (done, flushed) = mpsc::channel();
    if let Some(jobs) = JOBS.get()
        && jobs.send(NotifierJob::Flush(done)).is_ok()
    {
        let _ = flushed.recv_timeout(FLUSH_TIMEOUT);
    }
}

/// Reports readiness to systemd as soon as `/readyz` would succeed.
pub(super) async fn notify_when_ready(router: &Router, closing: &CancellationToken) {
    if !has_notify_socket() {
        return;
    }
    let ready = async {
        loop {
            let readiness = router.node_readiness(Instant::now() + READY_TIMEOUT).await;
            if readiness.missing().is_none() {
                break notify_systemd(NotifyState::Ready);
            }
            sleep(PAUSE).await;
        }
    };
    closing.run_until_cancelled(ready).await;
}

/// Reports to systemd that the node is stopping.
pub(crate) fn notify_stopping() {
    notify_systemd(NotifyState::Stopping);
}

/// Sends watchdog notifications twice per systemd watchdog timeout, to show that the runtime is responsive.
pub(crate) async fn run_watchdog() {
    let Some(limit) = sd_notify::watchdog_enabled() else {
        return;
    };
    let mut tick = tokio::time::interval((limit / 2).max(WATCHDOG_INTERVAL_MIN));
    loop {
        tick.tick().await;
        notify_systemd(NotifyState::Watchdog);
    }
}
