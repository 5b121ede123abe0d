//! The housekeeping thread, which runs once per second.
//!
//! Its records may lag, so that no sync has to wait for them.

use super::resume::WriteProbe;
use super::store::RocksStore;
use super::verify::Verifier;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

const EVERY: Duration = Duration::from_secs(1);

/// A handle to the housekeeping thread. Dropping it joins the thread.
pub(super) struct Keeper {
    signals: Arc<(Mutex<Signals>, Condvar)>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Signals {
    is_closing: bool,
    is_woken: bool,
}

impl Keeper {
    pub(super) fn start(store: Arc<RocksStore>) -> std::io::Result<Self> {
        let signals = Arc::new((Mutex::default(), Condvar::new()));
        let thread = std::thread::Builder::new()
            .name("engine-keeper".to_owned())
            .spawn({
                let signals = Arc::clone(&signals);
                move || {
                    let (mut probe, mut verifier) = (WriteProbe::default(), Verifier::new());
                    while !wait_for_next_round(&signals) {
                        store.apply_blob_request();
                        store.refresh_space();
                        store.note_manifest();
                        probe.step(&store);
                        store.corruption.maintain();
                        verifier = verifier.step(&store);
                    }
                }
            })?;
        Ok(Self {
            signals,
            thread: Some(thread),
        })
    }

    /// Starts the next round at once.
    pub(super) fn wake(&self) {
        self.signal(|signals| signals.is_woken = true);
    }

    fn signal(&self, set: impl FnOnce(&mut Signals)) {
        let (signals, wake) = &*self.signals;
        set(&mut signals.lock().unwrap_or_else(PoisonError::into_inner));
        wake.notify_one();
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        self.signal(|signals| signals.is_closing = true);
        let thread = self.thread.take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the housekeeping thread of the storage engine panicked");
        }
    }
}

/// Waits for the next round, and returns whether the engine is closing.
fn wait_for_next_round((signals, wake): &(Mutex<Signals>, Condvar)) -> bool {
    let signals = signals.lock().unwrap_or_else(PoisonError::into_inner);
    let waited = wake.wait_timeout_while(signals, EVERY, |s| !s.is_closing && !s.is_woken);
    let mut signals = waited.unwrap_or_else(PoisonError::into_inner).0;
    signals.is_woken = false;
    signals.is_closing
}
