//! The first revision after a forced promotion, a full restore or a recovery (router/protocols/follower-mode.md). Pure.
//!
//! The *clock revision* grows faster than any cluster's revisions. A fork that starts there therefore exceeds all earlier
//! forks, even unknown ones, provided that none of them has started above the clock revision of its own time.

use std::time::Duration;

/// The minimum number of revisions that a fork skips.
pub const SKIP_MIN: u64 = 1 << 21;
/// A skip that is safe without a clock: twelve days at a million revisions per second.
pub const REVISIONS_SKIPPED: u64 = 1 << 40;
/// The longest time for which a fork waits for the clock.
const WAIT_MAX_MS: u64 = 10_000;
/// 2026-01-01T00:00:00Z.
const EPOCH_MS: u64 = 1_767_225_600_000;
/// Each forced promotion or recovery of release 0.4.0 may add one skip to the microseconds since the epoch.
const OFFSET: u64 = 8 * REVISIONS_SKIPPED;

/// Returns the clock revision at a Unix time. It stays below 2^53, the limit of JSON numbers, for 285 years.
pub fn clock_revision(unix_ms: u64) -> u64 {
    let micros = unix_ms.saturating_sub(EPOCH_MS).saturating_mul(1000);
    micros.saturating_add(OFFSET)
}

/// Returns the time until the clock revision is [`SKIP_MIN`] above `known`.
fn lead_ms(known: u64, unix_ms: u64) -> u64 {
    let least = known.saturating_add(SKIP_MIN);
    least.saturating_sub(clock_revision(unix_ms)).div_ceil(1000)
}

/// Whether a history is too far ahead of the clock for a wait, for example because a clock is or was wrong.
pub fn is_ahead(known: u64, unix_ms: u64) -> bool {
    lead_ms(known, unix_ms) > WAIT_MAX_MS
}

/// Returns the pause that lets a fork start at the clock revision although the previous one was moments ago.
pub fn pause_before_fork(known: u64, unix_ms: u64) -> Option<Duration> {
    let lead = lead_ms(known, unix_ms);
    // The wall clock may run more slowly than the timer.
    let pause = Duration::from_millis(lead + lead / 8 + 10);
    (1..=WAIT_MAX_MS).contains(&lead).then_some(pause)
}

/// Returns the revision above which a cluster continues if it replaces another one. Call it after [`pause_before_fork`].
pub fn revision_after_fork(known: u64, unix_ms: u64) -> u64 {
    let clock = clock_revision(unix_ms);
    match lead_ms(known, unix_ms) {
        0 => clock,
        // The remainder separates two forks of the same revision.
        _ => known.saturating_add(REVISIONS_SKIPPED + clock % REVISIONS_SKIPPED),
    }
}

/// Like [`revision_after_fork`] for a recovery, which only has to exceed the revisions of its own lost nodes.
pub fn revision_after_recovery(known: u64, unix_ms: u64) -> u64 {
    revision_after_fork(known, unix_ms).min(known.saturating_add(REVISIONS_SKIPPED))
}

#[cfg(test)]
mod tests {
    use super::*;

    const NOW_MS: u64 = EPOCH_MS + 31_536_000_000;

    #[test]
    fn a_fork_exceeds_any_number_of_unknown_forks() {
        for lifetime_ms in [1, 700, 60_000, 86_400_000] {
            let (mut issued, mut now_ms) = (7, NOW_MS);
            for depth in 0..100 {
                let pause = pause_before_fork(issued, now_ms).unwrap_or_default();
                now_ms += pause.as_millis() as u64;
                let first = match depth % 3 {
                    0 => revision_after_recovery(issued, now_ms),
                    _ => revision_after_fork(issued, now_ms),
                };
                assert!(first >= issued + SKIP_MIN);
                (issued, now_ms) = (first + 500 * lifetime_ms, now_ms + lifetime_ms);
                assert!(revision_after_fork(7, now_ms) > issued);
            }
        }
    }

    #[test]
    fn a_fork_exceeds_eight_skips_of_release_0_4() {
        let issued = (NOW_MS - EPOCH_MS) * 1000 + 8 * REVISIONS_SKIPPED;
        assert!(revision_after_fork(7, NOW_MS + 1) > issued);
    }

    #[test]
    fn a_slow_clock_causes_a_full_skip_and_no_pause() {
        let known = clock_revision(NOW_MS);
        for now_ms in [0, EPOCH_MS, NOW_MS - 60_000] {
            assert!(is_ahead(known, now_ms) && pause_before_fork(known, now_ms).is_none());
            assert!(revision_after_fork(known, now_ms) >= known + REVISIONS_SKIPPED);
            assert_eq!(
                revision_after_recovery(known, now_ms),
                known + REVISIONS_SKIPPED
            );
        }
        let [early, late] = [0, 1000].map(|it| revision_after_fork(1 << 50, NOW_MS + it));
        assert_eq!(late, early + 1_000_000);
        assert_eq!(revision_after_fork(u64::MAX - 1, 0), u64::MAX);
        assert_eq!(pause_before_fork(u64::MAX, 0), None);
    }
}
