//! The gaps that a full restore leaves in revisions and sequences. Pure.
//!
//! Clients have seen numbers that were issued after the backup, by the lost cluster or by an earlier restore of the same
//! backup. No file records those numbers, so the gaps grow with the wall clock.

use caucus_api::forks::{REVISIONS_SKIPPED, clock_revision, is_ahead, revision_after_fork};

/// The minimum distance between the source's last revision and the first new one.
const REVISIONS_APART: u64 = 1_000_000_000;
const ZNODE_GAP_MIN: u64 = 1_000_000;
const ZNODE_GAP_PER_S: u64 = 10;
const ZNODE_GAP_MAX: u64 = 500_000_000;

/// Returns the revision that new revisions must exceed if the source's highest revision is `known`.
pub fn revision_floor(known: u64) -> u64 {
    known.saturating_add(REVISIONS_APART)
}

/// The times of a backup and of its restore, in milliseconds of Unix time.
#[derive(Debug, Clone, Copy)]
pub struct BackupAge {
    /// The time of the backup.
    pub backup_ms: u64,
    /// The time of the restore.
    pub now_ms: u64,
}

impl BackupAge {
    fn elapsed_ms(self) -> u64 {
        self.now_ms.saturating_sub(self.backup_ms)
    }

    /// Returns the revision that new revisions must exceed if the source had reached `known` at the time `known_ms`. It is
    /// at least 500,000 higher for each second by which the restore is later.
    pub fn revision_floor(self, known: u64, known_ms: u64) -> u64 {
        if !is_ahead(known, known_ms.min(self.now_ms)) {
            return revision_after_fork(known, self.now_ms);
        }
        // This term exceeds one other fork, and orders the restores. It grows more slowly, so the clock takes over again.
        let ahead = revision_floor(known).saturating_add(self.elapsed_ms().saturating_mul(500));
        clock_revision(self.now_ms).max(ahead.saturating_add(2 * REVISIONS_SKIPPED))
    }

    /// Returns the sequence offset of a restore whose revisions exceed `floor`. After a forced promotion, the backup's
    /// offset `saved` can be ahead of both its revisions and the clock.
    pub fn sequence_offset(self, saved: u64, floor: u64) -> u64 {
        floor.max(self.revision_floor(saved, self.backup_ms))
    }

    /// Returns the amount by which the counters of sequential znodes advance.
    pub fn znode_gap(self) -> u32 {
        let gap = ZNODE_GAP_MIN + self.elapsed_ms() / 1000 * ZNODE_GAP_PER_S;
        gap.min(ZNODE_GAP_MAX) as u32
    }
}

/// Returns the offset that a sequence includes, if the key records one.
pub(crate) fn applied_offset(key: &[u8], value: &[u8]) -> Option<u64> {
    if !key.starts_with(b"/@counter/") || !key.ends_with(b"/offset") {
        return None;
    }
    // A malformed or excessive value must not fail the restore.
    let offset: u64 = std::str::from_utf8(value).ok()?.parse().ok()?;
    (offset < (1 << 52)).then_some(offset)
}

/// Advances a znode's count of created children by `gap`, or by half of the remaining positive numbers if that is less.
pub(crate) fn advance_znode_counter(created: u32, gap: u32) -> u32 {
    match created {
        // A container without children would be deleted as soon as its count is positive.
        0 => 0,
        _ => created + gap.min(i32::MAX.cast_unsigned().saturating_sub(created) / 2),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// 2027-01-01T00:00:00Z.
    const BACKUP_MS: u64 = 1_798_761_600_000;

    fn after(seconds: u64) -> BackupAge {
        BackupAge {
            backup_ms: BACKUP_MS,
            now_ms: BACKUP_MS + seconds * 1000,
        }
    }

    fn floor(seconds: u64, known: u64) -> u64 {
        after(seconds).revision_floor(known, BACKUP_MS)
    }

    #[test]
    fn a_later_restore_starts_above_an_earlier_one() {
        let clock = clock_revision(BACKUP_MS);
        for known in [
            0,
            81_234,
            clock - REVISIONS_APART,
            clock + REVISIONS_APART,
            1 << 50,
        ] {
            for seconds in (0..2000).chain([86_400, 1_000_000_000]) {
                let first = floor(seconds, known);
                assert!(first >= known + REVISIONS_APART && first < 1 << 53);
                assert!(floor(seconds + 1, known) >= first + 500_000);
            }
        }
        let unset_clock = BackupAge {
            now_ms: 0,
            ..after(0)
        };
        for known in [7, clock] {
            assert!(unset_clock.revision_floor(known, BACKUP_MS) > known + REVISIONS_SKIPPED);
        }
    }

    #[test]
    fn a_restore_starts_above_an_earlier_forced_promotion_or_recovery() {
        for known in [7, floor(0, 0), 1 << 50] {
            let forced = revision_after_fork(known + 1000, after(60).now_ms);
            assert!(floor(61, known) >= forced + 500_000);
        }
    }

    #[test]
    fn an_older_backup_starts_above_chained_restores() {
        let mut known = 7;
        for seconds in (10..200).step_by(10) {
            let first = after(seconds).revision_floor(known, after(seconds - 9).now_ms);
            assert!(first > known && floor(seconds + 1, 7) >= first + 500_000);
            known = first + 1000;
        }
    }

    #[test]
    fn sequences_advance_from_an_offset_that_is_ahead_of_the_clock() {
        let known = clock_revision(BACKUP_MS - 60_000);
        let offset = |seconds, saved| after(seconds).sequence_offset(saved, floor(seconds, known));
        let ahead = known + REVISIONS_SKIPPED;
        for seconds in [0, 60, 86_400, 2_000_000, 100_000_000] {
            assert!(offset(seconds, ahead) > ahead + 2 * REVISIONS_SKIPPED);
            assert!(offset(seconds + 1, ahead) >= offset(seconds, ahead) + 500_000);
            for saved in [0, known] {
                assert_eq!(offset(seconds, saved), floor(seconds, known));
            }
        }
    }

    #[test]
    fn the_keys_of_a_sequence_show_its_offset() {
        let key = b"/@counter/ids/offset";
        assert_eq!(applied_offset(key, b"12"), Some(12));
        assert_eq!(applied_offset(key, b"x"), None);
        assert_eq!(applied_offset(key, b"9007199254740992"), None);
        assert_eq!(applied_offset(b"/@counter/ids/value", b"12"), None);
        assert_eq!(applied_offset(b"/app/offset", b"12"), None);
    }

    #[test]
    fn znode_counters_advance_within_31_bits() {
        assert_eq!(after(60).znode_gap(), 1_000_600);
        assert_eq!(after(1 << 32).znode_gap(), 500_000_000);
        let max = i32::MAX.cast_unsigned();
        for (created, advanced) in [(0, 0), (5, 1005), (max - 10, max - 5), (max + 3, max + 3)] {
            assert_eq!(advance_znode_counter(created, 1000), advanced);
        }
    }
}
