//! A wait that is measured in the ticks of the path monitor, so that links need no timers.

use caucus_sync::atomic::{AtomicU32, Ordering::Relaxed};

/// The ticks without a response after which the path is probed.
pub(crate) const SILENT_TICKS: u32 = 5;
/// This bit is set if a count has reached [`SILENT_TICKS`] since the last event.
const IS_SILENT: u32 = 1 << 31;
/// The bits of the count, which is 0 while no event is awaited.
const TICKS: u32 = !IS_SILENT;

/// Counts the ticks for which an event has been awaited.
#[derive(Debug, Default)]
pub(crate) struct Overdue(AtomicU32);

impl Overdue {
    /// Starts the count, unless it is running.
    pub(crate) fn expect(&self) {
        let start = |state: u32| (state & TICKS == 0).then_some(state | 1);
        _ = self.0.try_update(Relaxed, Relaxed, start);
    }

    /// Records the event. Loads before storing, because all cores share this cache line.
    pub(crate) fn clear(&self) {
        if self.0.load(Relaxed) != 0 {
            self.0.swap(0, Relaxed);
        }
    }

    /// Stops the count without recording the event.
    pub(crate) fn cancel(&self) {
        let stop = |state: u32| Some(state & IS_SILENT);
        _ = self.0.try_update(Relaxed, Relaxed, stop);
    }

    pub(crate) fn is_silent(&self) -> bool {
        self.0.load(Relaxed) & IS_SILENT != 0
    }

    /// Counts a tick, and returns the ticks so far.
    pub(crate) fn tick(&self) -> u32 {
        let next = |state: u32| match state & TICKS {
            0 | TICKS => None,
            SILENT_TICKS => Some((state + 1) | IS_SILENT),
            _ => Some(state + 1),
        };
        let (Ok(before) | Err(before)) = self.0.try_update(Relaxed, Relaxed, next);
        before & TICKS
    }
}
