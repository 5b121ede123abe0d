//! Notifies calls and streams that the oracle, and thus the quorum, has been unreachable for some time, so that their
//! clients can fail over.
//!
//! One task polls for all subscribers, as long as there are any. It polls through the router's oracle rounds, so that a
//! node that loses its quorum still knows which revision it can serve.

use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;

use caucus_access::Frontend;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// The polling interval.
const TURN: Duration = Duration::from_secs(1);
/// The number of consecutive failed polls after which the oracle counts as lost, as in etcd. This is longer than an
/// election takes.
const SILENT_MAX: u32 = 3;

/// The channel to the subscribers, or `None` if there are none.
pub(crate) struct Listeners {
    frontend: Frontend,
    sender: Mutex<Option<watch::Sender<bool>>>,
}

/// A subscription to the loss of the oracle.
#[derive(Clone)]
pub(crate) struct OracleLoss(Option<watch::Receiver<bool>>);

impl OracleLoss {
    /// Returns a subscription that never reports a loss.
    pub(crate) fn never() -> OracleLoss {
        OracleLoss(None)
    }

    /// Returns a subscription that the given sender controls.
    #[cfg(test)]
    pub(crate) fn controlled_by(by: &watch::Sender<bool>) -> OracleLoss {
        OracleLoss(Some(by.subscribe()))
    }

    /// Whether the oracle is unreachable.
    pub(crate) fn is_gone(&self) -> bool {
        self.0.as_ref().is_some_and(|gone| *gone.borrow())
    }

    /// Waits until the oracle is unreachable.
    pub(crate) async fn wait(&mut self) {
        if let Some(gone) = &mut self.0
            && gone.wait_for(|gone| *gone).await.is_ok()
        {
            return;
        }
        std::future::pending().await
    }
}

impl Listeners {
    pub(crate) fn new(frontend: Frontend) -> Arc<Listeners> {
        let sender = Mutex::default();
        Arc::new(Listeners { frontend, sender })
    }

    /// Subscribes to the loss of the oracle.
    pub(crate) fn oracle_gone(self: &Arc<Self>) -> OracleLoss {
        let mut listeners = self.lock();
        let gone = match &*listeners {
            Some(sender) => sender.subscribe(),
            None => {
                let (sender, gone) = watch::channel(false);
                *listeners = Some(sender);
                tokio::spawn(look(Arc::downgrade(self)));
                gone
            }
        };
        OracleLoss(Some(gone))
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, Option<watch::Sender<bool>>> {
        self.sender.lock().expect("the mutex is not poisoned")
    }

    /// Publishes the state. Returns `false` if no subscriber is left.
    fn publish_state(&self, gone: bool) -> bool {
        let mut listeners = self.lock();
        let listens = |sender: &watch::Sender<bool>| sender.receiver_count() > 0;
        match listeners.take_if(|sender| !listens(sender)) {
            Some(_) => false,
            None => {
                if let Some(sender) = &*listeners {
                    // Wake subscribers only on a change.
                    sender.send_if_modified(|sender| std::mem::replace(sender, gone) != gone);
                }
                true
            }
        }
    }
}

async fn look(shared: Weak<Listeners>) {
    let mut silent = 0;
    while let Some(shared) = shared.upgrade() {
        let next = Instant::now() + TURN;
        silent = match shared.frontend.has_oracle().await {
            true => 0,
            false => silent + 1,
        };
        if !shared.publish_state(silent >= SILENT_MAX) {
            return;
        }
        drop(shared);
        sleep_until(next).await;
    }
}
