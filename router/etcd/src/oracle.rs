//! Notifies calls and streams that the oracle, and thus the quorum, has been unreachable for some time, so that their
//! clients can fail over.
//!
//! One task polls for all subscribers, as long as there are any. It polls through the router's oracle rounds, so that a
//! node that loses its quorum still knows which revision it can serve.

use std::time::Duration;

use caucus_access::Accessor;
use caucus_sync::watch;
use tokio::time::{Instant, timeout_at};

/// The polling interval.
const TURN: Duration = Duration::from_secs(1);
/// The number of consecutive failed polls after which the oracle counts as lost, as in etcd. This is longer than an
/// election takes.
const SILENT_MAX: u32 = 3;

/// A subscription to the loss of the oracle.
#[derive(Clone)]
pub(crate) struct OracleLoss(Option<watch::Receiver<bool>>);

impl OracleLoss {
    /// Starts the polling task, and returns its first subscription.
    pub(crate) fn monitor(accessor: Accessor) -> OracleLoss {
        let (sender, gone) = watch::channel(false);
        tokio::spawn(poll(accessor, sender));
        OracleLoss(Some(gone))
    }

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

async fn poll(accessor: Accessor, sender: watch::Sender<bool>) {
    let mut silent = 0;
    while !sender.is_closed() {
        let next = Instant::now() + TURN;
        silent = match accessor.has_oracle().await {
            true => 0,
            false => silent + 1,
        };
        // Subscribers wake only on a change.
        let gone = silent >= SILENT_MAX;
        sender.send_if_modified(|known| std::mem::replace(known, gone) != gone);
        _ = timeout_at(next, sender.closed()).await;
    }
}
