//! The pace of a copy, which balances the latency of clients against the duration of a move.

use std::time::Duration;

use caucus_api::CommandBody;
use caucus_api::shard::Purge;
use tokio::time::{Instant, sleep_until};

/// The pass before the freeze should take no longer than this, or than this multiple of the fastest part.
const QUICK_PASS: Duration = Duration::from_millis(15);
const QUICK_PASS_PARTS: u32 = 3;
/// A group counts as serving writes for this long after its last one.
const WRITES_RECENT_FOR: Duration = Duration::from_millis(100);
/// The maximum pause between the steps of a move.
pub(super) const PAUSE_MAX: Duration = Duration::from_secs(1);
/// A pass that outlasts both this time and half of the pass before it is not catching up with the writes.
const BEHIND_AFTER: Duration = Duration::from_secs(1);
/// The number of moved records that one entry deletes on a busy node. Requests wait while a replica applies the entry.
const BUSY_PURGE_RECORDS: u32 = 250;

/// Returns the entry that deletes the next moved records.
pub(super) fn purge_command(number: u64, is_busy: bool) -> CommandBody {
    CommandBody::Purge(Purge {
        r#move: number,
        records_max: if is_busy {
            BUSY_PURGE_RECORDS
        } else {
            u32::MAX
        },
    })
}

/// Paces a copy while the vnodes are served. Within a pass, each part is followed by the pause that the throttles of the
/// source and the destination request.
///
/// A saturated group receives writes faster than such a copy sends them, so it could never be split. A copy that falls
/// behind therefore stops pausing.
pub(super) struct CopyPace {
    /// The earliest start of the next part under the rate limit.
    next: Instant,
    pause_end: Instant,
    quickest: Duration,
    /// Whether the current pass may slow down as far as bulk work does. Other passes race the writes or a compaction, so
    /// they pause for at most half of the time.
    is_bulk: bool,
    /// The highest revision of the source group, and the time until which the group counts as serving writes.
    writes: (u64, Instant),
    /// The start of the current pass.
    pass_begun: Option<Instant>,
    /// The duration of the previous pass.
    last_pass: Option<Duration>,
    /// Whether the copy was behind before the current pass.
    was_behind: bool,
    /// The bytes that this pass may still send without queueing behind the node's other copies. A last pass must be quick.
    pub(super) unqueued_bytes: usize,
}

impl CopyPace {
    pub(super) fn new(highest: u64, is_behind: bool) -> CopyPace {
        CopyPace {
            next: Instant::now(),
            pause_end: Instant::now(),
            quickest: Duration::MAX,
            is_bulk: false,
            writes: (highest, Instant::now()),
            pass_begun: None,
            last_pass: None,
            was_behind: is_behind,
            unqueued_bytes: 0,
        }
    }

    /// Starts a pass without the pause of the previous one, which would keep a short pass from counting as quick.
    pub(super) fn begin_pass(&mut self, is_bulk: bool) {
        (self.is_bulk, self.pause_end) = (is_bulk, Instant::now());
        self.pass_begun = Some(Instant::now());
    }

    /// Returns the duration of the pass.
    pub(super) fn end_pass(&mut self) -> Duration {
        self.was_behind = self.is_behind();
        let took = self.pass_begun.take().map(|begun| begun.elapsed());
        self.last_pass = took;
        took.unwrap_or_default()
    }

    /// Whether the copy has failed to catch up with the writes, in this pass or an earlier one.
    pub(super) fn is_behind(&self) -> bool {
        let is_slow =
            |(begun, last): (Instant, Duration)| begun.elapsed() >= BEHIND_AFTER.max(last / 2);
        self.was_behind || self.pass_begun.zip(self.last_pass).is_some_and(is_slow)
    }

    /// Whether the source group, whose highest revision is now `highest`, has recently applied a write.
    pub(super) fn is_serving_writes(&mut self, highest: u64) -> bool {
        if highest > self.writes.0 {
            self.writes = (highest, Instant::now() + WRITES_RECENT_FOR);
        }
        Instant::now() < self.writes.1
    }

    /// Whether a pass of this duration promises a short freeze. A slower one means that the nodes are busy at the moment,
    /// typically with a flush that the copy has caused.
    pub(super) fn is_quick(&self, took: Duration) -> bool {
        took <= QUICK_PASS.max(self.quickest.saturating_mul(QUICK_PASS_PARTS))
    }

    /// Records the latency of a part, and the pause that the throttles request after it.
    pub(super) fn note(&mut self, took: Duration, requested: Duration) {
        self.quickest = self.quickest.min(took);
        let pause = match self.is_bulk {
            _ if self.is_behind() => Duration::ZERO,
            true => requested,
            false => requested.min(took),
        };
        self.pause_end = Instant::now() + pause.min(PAUSE_MAX);
    }

    /// Waits until the next part may be sent, and reserves at least `least` for it.
    pub(super) async fn wait(&mut self, least: Duration) {
        let start = self.next.max(self.pause_end);
        // A timer rounds even a past deadline up to the next millisecond.
        if start > Instant::now() {
            sleep_until(start).await;
        }
        self.next = Instant::now() + least;
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    /// Returns the pause that follows a part with this latency, if the throttles are at their floor.
    async fn pause_after(pace: &mut CopyPace, took: Duration) -> Duration {
        let begun = Instant::now();
        pace.note(took, 3 * took);
        pace.wait(Duration::ZERO).await;
        begun.elapsed()
    }

    #[test]
    fn busy_node_limits_a_purge() {
        let purge = Purge {
            r#move: 7,
            records_max: BUSY_PURGE_RECORDS,
        };
        assert_eq!(purge_command(7, true), CommandBody::Purge(purge));
    }

    #[tokio::test(start_paused = true)]
    async fn copy_that_halves_its_passes_keeps_yielding() {
        let mut pace = CopyPace::new(0, false);
        for took in [100 * SECOND, 49 * SECOND, SECOND / 10, SECOND * 9 / 10] {
            pace.begin_pass(false);
            advance(took).await;
            assert!(!pace.is_behind(), "{took:?}");
            assert_eq!(pace.end_pass(), took);
            advance(5 * SECOND).await;
        }
        assert_eq!(pause_after(&mut pace, SECOND / 2).await, SECOND / 2);
    }

    #[tokio::test(start_paused = true)]
    async fn bulk_pass_follows_the_throttles_up_to_the_maximum_pause() {
        let mut pace = CopyPace::new(0, false);
        pace.begin_pass(true);
        assert_eq!(pause_after(&mut pace, SECOND / 10).await, SECOND * 3 / 10);
        assert_eq!(pause_after(&mut pace, SECOND).await, PAUSE_MAX);
    }

    #[tokio::test(start_paused = true)]
    async fn new_pass_keeps_the_rate_limit_but_not_the_pause() {
        let mut pace = CopyPace::new(0, false);
        pace.begin_pass(true);
        pace.wait(SECOND / 10).await;
        pace.note(SECOND, SECOND);
        pace.end_pass();
        pace.begin_pass(false);
        pace.wait(Duration::ZERO).await;
        assert_eq!(pace.end_pass(), SECOND / 10);
    }

    #[tokio::test(start_paused = true)]
    async fn copy_that_falls_behind_stops_pausing() {
        let mut pace = CopyPace::new(0, false);
        pace.begin_pass(true);
        advance(10 * SECOND).await;
        pace.end_pass();
        pace.begin_pass(false);
        advance(5 * SECOND).await;
        assert!(pace.is_behind());
        pace.end_pass();
        pace.begin_pass(false);
        assert!(pace.is_behind(), "the copy must not fall behind again");
        assert_eq!(pause_after(&mut pace, SECOND / 2).await, Duration::ZERO);
    }
}
