//! The housekeeping thread, which runs once per second.
//!
//! Its records may lag, so that no sync has to wait for them.

use super::resume::WriteProbe;
use super::store::RocksStore;
use super::verify::Verifier;
use super::worker::{Mailbox, Worker};
use std::sync::Arc;
use std::time::Duration;

const EVERY: Duration = Duration::from_secs(1);

/// A handle to the housekeeping thread. Its state is whether the next round must start at once.
pub(super) struct Keeper(Worker<bool>);

impl Keeper {
    pub(super) fn start(store: Arc<RocksStore>) -> std::io::Result<Self> {
        Worker::start("engine-keeper", "housekeeping", move |it| run(it, &store)).map(Self)
    }

    /// Starts the next round at once.
    pub(super) fn wake(&self) {
        *self.0.mailbox.lock() = true;
        self.0.mailbox.wake.notify_one();
    }
}

fn run(mailbox: &Mailbox<bool>, store: &RocksStore) {
    let (mut probe, mut verifier) = (WriteProbe::default(), Verifier::new());
    loop {
        *mailbox.wait(EVERY, |is_woken| *is_woken) = false;
        if mailbox.is_closing() {
            return;
        }
        store.apply_blob_request();
        store.note_manifest();
        probe.step(store);
        store.corruption.maintain();
        verifier = verifier.step(store);
    }
}
