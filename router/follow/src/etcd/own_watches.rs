//! Counts this node's watches of etcd, which etcd's metrics do not distinguish from those of clients.

use caucus_sync::watch;

/// The number of watches that etcd has confirmed, and that this node has not closed. Clones share it.
#[derive(Clone)]
pub(super) struct OwnWatches(watch::Sender<usize>);

/// Counts one watch until it is dropped.
pub(super) struct OwnWatchGuard(OwnWatches);

impl OwnWatches {
    pub(super) fn new() -> OwnWatches {
        OwnWatches(watch::Sender::new(0))
    }

    pub(super) fn register(&self) -> OwnWatchGuard {
        self.0.send_modify(|count| *count += 1);
        OwnWatchGuard(self.clone())
    }

    pub(super) async fn until_open(&self) {
        let mut counts = self.0.subscribe();
        // Cannot fail: `self` holds the channel's sender.
        _ = counts.wait_for(|count| *count > 0).await;
    }
}

impl Drop for OwnWatchGuard {
    fn drop(&mut self) {
        self.0.0.send_modify(|count| *count -= 1);
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;

    use super::*;

    #[test]
    fn a_reopening_watch_is_not_open() {
        let watches = OwnWatches::new();
        drop(watches.register());
        assert!(watches.until_open().now_or_never().is_none());
        let _reopened = watches.register();
        assert!(watches.until_open().now_or_never().is_some());
    }
}
