//! The thread that measures the free space and the WAL, so that heartbeats, reports and scrapes do not wait for a hung disk.
//! It also adjusts RocksDB's limits to each measurement.

use super::store::RocksStore;
use super::worker::{Mailbox, Worker};
use std::sync::Arc;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(100);
/// The size of the WAL costs a directory listing, so only one of this many rounds updates a known size.
const WAL_ROUNDS: u32 = 10;

/// A handle to the thread. Its state is the last size of the WAL.
pub(super) struct DiskUsageSampler(Worker<u64>);

impl DiskUsageSampler {
    pub(super) fn start(store: Arc<RocksStore>) -> std::io::Result<Self> {
        Worker::start("engine-usage", "disk usage", move |it| run(it, &store)).map(Self)
    }

    pub(super) fn wal_bytes(&self) -> u64 {
        *self.0.mailbox.lock()
    }
}

fn run(mailbox: &Mailbox<u64>, store: &RocksStore) {
    let mut wal_bytes = 0;
    for round in (0..WAL_ROUNDS).cycle() {
        if round == 0 || wal_bytes == 0 {
            wal_bytes = store.wal_bytes();
            *mailbox.lock() = wal_bytes;
        }
        drop(mailbox.wait(INTERVAL, |_| false));
        if mailbox.is_closing() {
            return;
        }
        store.adjust_limits();
    }
}
