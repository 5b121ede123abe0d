//! What systemd hears of a node that it has started. Without `NOTIFY_SOCKET` nobody is told anything.

use std::sync::OnceLock;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::Duration;

use caucus_router::Router;
use sd_notify::NotifyState;
use tokio::time::{Instant, sleep};
use tokio_util::sync::CancellationToken;

/// The time for the groups to say that they are there.
const READY_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(50);
/// Below it signs of life would be all that a node does.
const SIGN_EVERY_MIN: Duration = Duration::from_millis(1);

fn is_heard() -> bool {
    std::env::var_os("NOTIFY_SOCKET").is_some()
}

/// Nobody waits until systemd has read it: a thread of its own does.
fn tell(state: NotifyState<'static>) {
    static STATES: OnceLock<Sender<NotifyState<'static>>> = OnceLock::new();
    if !is_heard() {
        return;
    }
    let states = STATES.get_or_init(|| {
        let (sender, states) = mpsc::channel();
        std::thread::spawn(move || send(&states));
        sender
    });
    // The thread lives as long as the process.
    let _ = states.send(state);
}

fn send(states: &Receiver<NotifyState<'static>>) {
    for state in states {
        if let Err(error) = sd_notify::notify(&[state]) {
            tracing::warn!(%error, "systemd cannot be told");
        }
    }
}

/// Says that the node serves, as soon as `/readyz` does.
pub(super) async fn tell_when_ready(router: &Router, closing: &CancellationToken) {
    if !is_heard() {
        return;
    }
    let ready = async {
        loop {
            let readiness = router.node_readiness(Instant::now() + READY_TIMEOUT).await;
            if readiness.missing().is_none() {
                break tell(NotifyState::Ready);
            }
            sleep(PAUSE).await;
        }
    };
    closing.run_until_cancelled(ready).await;
}

/// Says that the node has been told to stop.
pub(crate) fn tell_stopping() {
    tell(NotifyState::Stopping);
}

/// Shows that the node's threads still do something, twice in the time after which systemd would end it.
pub(crate) async fn show_life() {
    let Some(limit) = sd_notify::watchdog_enabled() else {
        return;
    };
    let mut tick = tokio::time::interval((limit / 2).max(SIGN_EVERY_MIN));
    loop {
        tick.tick().await;
        tell(NotifyState::Watchdog);
    }
}
