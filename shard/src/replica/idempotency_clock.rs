//! The clock by which a group expires idempotency keys.
//!
//! This clock must never run faster than real time, or a key would expire early and its request could execute twice.
//! Wall clocks jump and differ, so none is used. A leader continues from the time in the group's state, at
//! the rate of its own monotonic clock. The time pauses between leaders, which only retains keys for longer.
//!
//! Why this suffices: if a key is stamped `t` at real time `r`, every later leader's time at `r2` is at most
//! `t + (r2 - r)`. A leader anchors its clock at a time that was proposed before the anchoring, because an elected
//! leader's log holds everything from earlier terms that can ever commit. By induction, the distance between two
//! timestamps is at most the real time between them. A leader that has not applied its whole log anchors too low. It
//! then expires keys later, and the state machine raises the timestamps of its keys to the stored time.
//!
//! The time of an earlier release returns to 0 whenever its group has no records, so an unapplied entry may have lowered it.
//! A leader therefore never anchors at such a time, but at the origin of the indexed time. The state machine raises the time
//! of the first entry, and the leader continues from there.

use std::sync::Arc;
use std::time::Duration;

use caucus_state::idempotency::{INDEXED_FROM_MS, is_indexed};

/// A monotonic clock that returns the time since an arbitrary origin.
pub type MonotonicClock = Arc<dyn Fn() -> Duration + Send + Sync>;

/// The group's clock on its leader.
pub(crate) struct IdempotencyClock {
    clock: MonotonicClock,
    window: Duration,
    term: u64,
    /// The group's time at `origin`.
    base: u64,
    /// The reading of the monotonic clock at the last anchoring.
    origin: Duration,
}

impl IdempotencyClock {
    /// Creates a clock that retains keys for `window`.
    pub(crate) fn new(clock: MonotonicClock, window: Duration) -> IdempotencyClock {
        IdempotencyClock {
            clock,
            window,
            term: 0,
            base: 0,
            origin: Duration::ZERO,
        }
    }

    /// Returns, for an entry of this term, the timestamp of its idempotency keys and the time before which keys expire.
    /// `stored` is the time in the group's state.
    pub(crate) fn now(&mut self, term: u64, stored: u64) -> (u64, u64) {
        let stored = if is_indexed(stored) {
            stored
        } else {
            INDEXED_FROM_MS
        };
        let clock = (self.clock)();
        let passed = clock.saturating_sub(self.origin).as_millis() as u64;
        let mut time = self.base.saturating_add(passed);
        if term != self.term || stored > time {
            (self.term, self.base, self.origin) = (term, stored, clock);
            time = stored;
        }
        (time, time.saturating_sub(self.window.as_millis() as u64))
    }
}

#[cfg(test)]
mod tests {

    use caucus_sync::atomic::{AtomicU64, Ordering};

    use super::*;

    const WINDOW: Duration = Duration::from_secs(60);
    const ORIGIN: u64 = INDEXED_FROM_MS;

    /// Returns a leader's idempotency clock and its underlying clock in microseconds.
    fn time() -> (IdempotencyClock, Arc<AtomicU64>) {
        let clock = Arc::new(AtomicU64::new(7_000_000));
        let shown = clock.clone();
        let shown = Arc::new(move || Duration::from_micros(shown.load(Ordering::Relaxed)));
        (IdempotencyClock::new(shown, WINDOW), clock)
    }

    #[test]
    fn group_time_advances_with_the_monotonic_clock() {
        let (mut time, clock) = time();
        assert_eq!(time.now(1, ORIGIN), (ORIGIN, ORIGIN - 60_000));
        for _ in 0..10_000 {
            clock.fetch_add(100, Ordering::Relaxed);
            time.now(1, ORIGIN);
        }
        assert_eq!(time.now(1, ORIGIN), (ORIGIN + 1000, ORIGIN - 59_000));
        clock.fetch_add(60_000_000, Ordering::Relaxed);
        assert_eq!(time.now(1, ORIGIN + 900), (ORIGIN + 61_000, ORIGIN + 1000));
    }

    #[test]
    fn new_leader_continues_from_the_stored_time() {
        let (mut time, clock) = time();
        let stored = ORIGIN + 500_000;
        assert_eq!(time.now(3, stored), (stored, stored - 60_000));
        clock.fetch_add(1_000_000, Ordering::Relaxed);
        assert_eq!(time.now(3, stored).0, stored + 1000);
        // The replica leads again. The time that passed on its clock between the terms does not count.
        clock.fetch_add(9_000_000_000, Ordering::Relaxed);
        assert_eq!(time.now(5, stored + 500), (stored + 500, stored - 59_500));
    }

    #[test]
    fn leader_does_not_anchor_at_the_time_of_an_earlier_release() {
        let (mut time, clock) = time();
        assert_eq!(time.now(1, 500_000), (ORIGIN, ORIGIN - 60_000));
        clock.fetch_add(2_000, Ordering::Relaxed);
        // The rest of the log has lowered the time, and the leader's first entry then converts it.
        assert_eq!(time.now(1, 700).0, ORIGIN + 2);
        assert_eq!(time.now(1, ORIGIN + 700).0, ORIGIN + 700);
    }

    #[test]
    fn lagging_clock_jumps_forward_and_never_back() {
        let (mut time, clock) = time();
        assert_eq!(time.now(1, ORIGIN).0, ORIGIN);
        clock.fetch_add(2_000, Ordering::Relaxed);
        assert_eq!(time.now(1, ORIGIN + 300).0, ORIGIN + 300);
        clock.fetch_add(2_000, Ordering::Relaxed);
        assert_eq!(time.now(1, ORIGIN + 300).0, ORIGIN + 302);
        assert_eq!(time.now(1, ORIGIN).0, ORIGIN + 302);
    }
}
