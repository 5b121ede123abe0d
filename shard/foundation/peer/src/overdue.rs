//! A wait that is measured in the ticks of the path monitor, so that links need no timers.

use caucus_sync::atomic::{AtomicBool, AtomicU32, Ordering};

/// The ticks without a response after which the path is probed.
pub(crate) const SILENT_TICKS: u32 = 5;

/// Counts the ticks for which an event has been awaited.
#[derive(Debug, Default)]
pub(crate) struct Overdue {
    ticks: AtomicU32,
    /// Set if a count has reached [`SILENT_TICKS`] since the last event.
    is_silent: AtomicBool,
}

impl Overdue {
    /// Starts the count, unless it is running.
    pub(crate) fn expect(&self) {
        if self.ticks.load(Ordering::Relaxed) == 0 {
            self.ticks.store(1, Ordering::Relaxed);
        }
    }

    /// Records the event. Loads before storing, because all cores share this cache line.
    pub(crate) fn clear(&self) {
        if self.ticks.load(Ordering::Relaxed) != 0 || self.is_silent.load(Ordering::Relaxed) {
            self.ticks.store(0, Ordering::Relaxed);
            self.is_silent.store(false, Ordering::Relaxed);
        }
    }

    /// Stops the count without recording the event.
    pub(crate) fn cancel(&self) {
        self.ticks.store(0, Ordering::Relaxed);
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.is_silent.load(Ordering::Relaxed)
    }

    /// Counts a tick, and returns the ticks so far.
    pub(crate) fn tick(&self) -> u32 {
        let next = |ticks: u32| (ticks > 0).then_some(ticks.saturating_add(1));
        let before = self
            .ticks
            .fetch_update(Ordering::Relaxed, Ordering::Relaxed, next);
        if before == Ok(SILENT_TICKS) {
            self.is_silent.store(true, Ordering::Relaxed);
        }
        before.unwrap_or(0)
    }
}
