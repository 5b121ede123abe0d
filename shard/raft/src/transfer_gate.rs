//! The state of a replica that a [leadership transfer](crate::transfer) changes.

use caucus_sync::atomic::AtomicBool;
use caucus_sync::watch;

/// The gate that blocks proposals during a leadership transfer.
#[derive(Debug, Default)]
pub(crate) struct TransferGate {
    is_closed: watch::Sender<bool>,
    /// Set while the node shuts down.
    pub(crate) is_campaigning_disabled: AtomicBool,
}

impl TransferGate {
    /// Waits while a leadership transfer is in progress.
    pub(crate) async fn pass(&self) {
        if *self.is_closed.borrow() {
            // The wait cannot fail, because `self` holds the sender.
            let _ = self.is_closed.subscribe().wait_for(|closed| !closed).await;
        }
    }

    /// Closes the gate until the guard is dropped. Returns `None` if it is already closed.
    pub(crate) fn close(&self) -> Option<Closed<'_>> {
        let closes = |closed: &mut bool| !std::mem::replace(closed, true);
        // The guard must not exist otherwise, because dropping it would open the gate of another transfer.
        let has_closed = self.is_closed.send_if_modified(closes);
        has_closed.then(|| Closed(self))
    }
}

pub(crate) struct Closed<'a>(&'a TransferGate);

impl Drop for Closed<'_> {
    fn drop(&mut self) {
        self.0.is_closed.send_replace(false);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_refused_transfer_leaves_the_gate_closed() {
        let gate = TransferGate::default();
        let first = gate.close().unwrap();
        assert!(gate.close().is_none());
        assert_eq!(gate.pass().now_or_never(), None);
        drop(first);
        assert_eq!(gate.pass().now_or_never(), Some(()));
    }
}
