//! Log entries that are retained for replicas which receive a snapshot.
//!
//! openraft delays a purge while it sends entries to a replica, but not while it sends a snapshot. The entries after the
//! snapshot would be gone once the replica has installed it, and the replica would need one snapshot after another.
//!
//! That delay needs a bound too. openraft purges up to its latest target or not at all, so the target stays until it is reached.
//! If the log outgrows its limit meanwhile, the streams that delay the purge fail, and their replicas get a snapshot.

use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicU64, Ordering::Relaxed};
use tokio::time::Instant;

/// A replica that has installed a snapshot requests the following entries within this time.
const FOLLOWS_WITHIN: Duration = Duration::from_secs(10);

/// The snapshots that are being sent, and the purge that is waiting.
#[derive(Debug, Default)]
pub(crate) struct Needed {
    transfers: Mutex<Vec<Arc<Transfer>>>,
    purge_target: AtomicU64,
    /// The entries up to this index are no longer sent.
    withheld: AtomicU64,
}

#[derive(Debug)]
struct Transfer {
    /// The receiving replica.
    to: u64,
    /// The index of the snapshot's last entry.
    last: u64,
    sent_bytes: AtomicU64,
}

/// A guard that retains the entries after a snapshot, until a grace period after it is dropped.
pub(crate) struct Sending {
    needed: Arc<Needed>,
    transfer: Arc<Transfer>,
    started: Instant,
    /// The additional time for the replica to catch up.
    catch_up: Duration,
}

impl Needed {
    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Transfer>>> {
        self.transfers.lock().expect("the mutex is not poisoned")
    }

    /// Registers a snapshot for the replica `to`, whose last entry has the index `last`.
    pub(crate) fn behind(self: &Arc<Needed>, to: u64, last: u64) -> Sending {
        let sent_bytes = AtomicU64::new(0);
        let transfer = Arc::new(Transfer {
            to,
            last,
            sent_bytes,
        });
        self.lock().push(transfer.clone());
        Sending {
            needed: self.clone(),
            transfer,
            started: Instant::now(),
            catch_up: Duration::ZERO,
        }
    }

    /// Returns the index up to which to purge: the earlier target until it is `purged`, and then `wanted`.
    pub(crate) fn purge_target(&self, wanted: u64, purged: u64, is_urgent: bool) -> u64 {
        if is_urgent {
            self.withheld.fetch_max(wanted, Relaxed);
        }
        if is_urgent || self.purge_target.load(Relaxed) <= purged {
            self.purge_target.fetch_max(wanted, Relaxed);
        }
        self.purge_target.load(Relaxed)
    }

    /// Whether the entries after this index may be sent.
    pub(crate) fn may_send_after(&self, index: u64) -> bool {
        index >= self.withheld.load(Relaxed)
    }

    /// The last index that no transfer needs.
    pub(crate) fn before(&self) -> u64 {
        let last = self.lock().iter().map(|transfer| transfer.last).min();
        last.unwrap_or(u64::MAX)
    }

    /// The bytes of the largest transfer so far. A log up to this size is cheaper to send than another snapshot.
    pub(crate) fn sent_bytes(&self) -> u64 {
        let all = self.lock();
        let bytes = all.iter().map(|transfer| transfer.sent_bytes.load(Relaxed));
        bytes.max().unwrap_or(0)
    }

    /// The bytes of the latest transfer to a replica.
    pub(crate) fn sent_to(&self, replica: u64) -> Option<u64> {
        let all = self.lock();
        let latest = all.iter().rfind(|transfer| transfer.to == replica)?;
        Some(latest.sent_bytes.load(Relaxed))
    }
}

impl Sending {
    pub(crate) fn set_sent_bytes(&self, bytes: u64) {
        self.transfer.sent_bytes.store(bytes, Relaxed);
    }

    /// Ends a successful transfer. The backlog has grown for the whole transfer, so the replica gets as long again to fetch it.
    pub(crate) fn complete(mut self) {
        self.catch_up = self.started.elapsed();
    }
}

impl Drop for Sending {
    fn drop(&mut self) {
        let (needed, transfer) = (self.needed.clone(), self.transfer.clone());
        let retention = FOLLOWS_WITHIN + self.catch_up;
        tokio::spawn(async move {
            tokio::time::sleep(retention).await;
            needed.lock().retain(|other| !Arc::ptr_eq(other, &transfer));
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::time::sleep;

    #[test]
    fn a_purge_keeps_its_target_for_a_lagging_follower_until_it_is_urgent() {
        let needed = Needed::default();
        assert_eq!(needed.purge_target(10, 0, false), 10);
        assert_eq!(needed.purge_target(20, 0, false), 10);
        assert_eq!(needed.purge_target(30, 10, false), 30);
        assert!(needed.may_send_after(15));
        assert_eq!(needed.purge_target(40, 10, true), 40);
        assert!(!needed.may_send_after(39) && needed.may_send_after(40));
    }

    #[tokio::test]
    async fn the_progress_of_a_replica_is_that_of_its_latest_transfer() {
        let needed = Arc::<Needed>::default();
        for (to, bytes) in [(1, 900), (2, 500), (1, 30)] {
            needed.behind(to, 5).set_sent_bytes(bytes);
        }
        let sent = [1, 2, 3].map(|replica| needed.sent_to(replica));
        assert_eq!(sent, [Some(30), Some(500), None]);
    }

    #[tokio::test(start_paused = true)]
    async fn completed_transfer_retains_entries_for_its_own_duration() {
        let needed = Arc::<Needed>::default();
        let (failed, sending) = (needed.behind(1, 5), needed.behind(1, 7));
        sleep(Duration::from_secs(100)).await;
        drop(failed);
        sending.complete();
        assert_eq!(needed.before(), 5);
        sleep(Duration::from_secs(109)).await;
        assert_eq!(needed.before(), 7);
        sleep(Duration::from_secs(2)).await;
        assert_eq!(needed.before(), u64::MAX);
    }
}
