//! One thread that looks after the engine once a second.
//!
//! What it writes down may be late, so that nobody who syncs has to wait for it.

use super::resume::WriteProbe;
use super::store::Store;
use super::verify::Verifier;
use std::sync::{Arc, Condvar, Mutex, PoisonError};
use std::thread::JoinHandle;
use std::time::Duration;

const EVERY: Duration = Duration::from_secs(1);

/// Handle to the thread. Dropping it joins the thread.
pub(super) struct Keeper {
    closing: Arc<(Mutex<bool>, Condvar)>,
    thread: Option<JoinHandle<()>>,
}

impl Keeper {
    pub(super) fn start(store: Arc<Store>) -> std::io::Result<Self> {
        let closing = Arc::new((Mutex::new(false), Condvar::new()));
        let thread = std::thread::Builder::new()
            .name("engine-keeper".to_owned())
            .spawn({
                let closing = Arc::clone(&closing);
                move || {
                    let (mut probe, mut verifier) = (WriteProbe::default(), Verifier::new());
                    while !rest(&closing) {
                        store.refresh_space();
                        store.note_manifest();
                        probe.step(&store);
                        store.corruption.maintain();
                        verifier = verifier.step(&store);
                    }
                }
            })?;
        Ok(Self {
            closing,
            thread: Some(thread),
        })
    }
}

impl Drop for Keeper {
    fn drop(&mut self) {
        let (closing, wake) = &*self.closing;
        *closing.lock().unwrap_or_else(PoisonError::into_inner) = true;
        wake.notify_one();
        let thread = self.thread.take();
        if thread.is_some_and(|thread| thread.join().is_err()) {
            tracing::error!("the housekeeping thread of the storage engine panicked");
        }
    }
}

/// Waits; whether the engine closes.
fn rest((closing, wake): &(Mutex<bool>, Condvar)) -> bool {
    let closing = closing.lock().unwrap_or_else(PoisonError::into_inner);
    let waited = wake.wait_timeout_while(closing, EVERY, |closing| !*closing);
    *waited.unwrap_or_else(PoisonError::into_inner).0
}
