//! The selection of backups to prune. Pure.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::{Kind, Manifest};

const DAY_MS: u64 = 86_400_000;
/// The number of long gaps between scheduled backups that add up to the retention period.
const GAPS_PER_RETENTION: u64 = 7;

/// The backups that no restore to `time_ms` or later needs. `backups` are in the order of an [`Inventory`](crate::Inventory);
/// each cluster keeps its last full backup before that time, and all that follow it.
///
/// Each backup precedes its base in the result, so an interrupted deletion leaves only backups that can be restored.
pub fn expired(backups: &[Manifest], time_ms: u64) -> Vec<&Manifest> {
    let mut expired = Vec::new();
    for backups in backups.chunk_by(|one, other| one.cluster == other.cluster) {
        let newest_ms = backups[backups.len() - 1].time_ms;
        let (mut reached_ms, mut dated) = (0, Vec::new());
        for backup in backups {
            // No backup is older than its predecessors. A time from the future would stop all pruning, so it is not inherited.
            if backup.time_ms <= newest_ms {
                reached_ms = backup.time_ms.max(reached_ms);
            }
            dated.push((backup, backup.time_ms.max(reached_ms) <= time_ms));
        }
        expired.extend(unneeded(&dated));
    }
    expired
}

/// Like [`expired`] for the last `keep_ms`, but an unusually long gap after a backup may be a clock jump, and counts as a usual one.
pub fn expired_by_age(backups: &[Manifest], keep_ms: u64, now_ms: u64) -> Vec<&Manifest> {
    let mut selected = Vec::new();
    for backups in backups.chunk_by(|one, other| one.cluster == other.cluster) {
        let usual_ms = usual_gap_ms(backups);
        let (mut time_ms, mut rest_ms) = (now_ms.saturating_sub(keep_ms), keep_ms);
        let mut next_ms = now_ms;
        for backup in backups.iter().rev() {
            let gap_ms = next_ms.saturating_sub(backup.time_ms);
            rest_ms = rest_ms.saturating_sub(gap_ms.min(usual_ms));
            if rest_ms == 0 {
                break;
            }
            time_ms = time_ms.saturating_sub(gap_ms.saturating_sub(usual_ms));
            next_ms = backup.time_ms;
        }
        selected.extend(expired(backups, time_ms));
    }
    selected
}

/// The median gap between the backups of one cluster, plus a quarter for jitter; at least one day.
fn usual_gap_ms(backups: &[Manifest]) -> u64 {
    // One run can create an incremental and a full backup of the same revision.
    let mut gaps: Vec<u64> = backups
        .windows(2)
        .filter(|pair| pair[0].revision != pair[1].revision)
        .map(|pair| pair[1].time_ms.saturating_sub(pair[0].time_ms))
        .collect();
    gaps.sort_unstable();
    let median = gaps.get(gaps.len().saturating_sub(1) / 2);
    median.map_or(DAY_MS, |&gap| gap.saturating_add(gap / 4).max(DAY_MS))
}

/// Selects from the backups of one cluster, each of which is marked as old or not.
fn unneeded<'a>(dated: &[(&'a Manifest, bool)]) -> Vec<&'a Manifest> {
    let base = dated
        .iter()
        .rposition(|(backup, is_old)| *is_old && backup.kind == Kind::Full);
    let (mut unneeded, mut is_needed) = (Vec::new(), false);
    for &(backup, is_old) in dated[..base.unwrap_or(0)].iter().rev() {
        // After a clock has been set back, a recent backup can precede an old one. It keeps its chain.
        is_needed |= !is_old;
        if !is_needed {
            unneeded.push(backup);
        }
        is_needed &= backup.kind != Kind::Full;
    }
    unneeded
}

/// The timing of scheduled backups.
#[derive(Debug, Clone, Copy)]
pub struct ExpiryOptions {
    /// The interval between backups.
    pub interval_ms: u64,
    /// The period that must stay restorable.
    pub keep_ms: u64,
}

/// The expiry of scheduled backups. A clock jump advances it by at most one interval or a seventh of the retention period.
#[derive(Debug, Default)]
pub struct ScheduledExpiry {
    /// When each existing backup was first seen, on the monotonic clock.
    seen: BTreeMap<String, Instant>,
}

impl ScheduledExpiry {
    /// Like [`expired`] for the backups of one cluster, but the monotonic clock or the later backups must confirm each age.
    pub fn expired<'a>(
        &mut self,
        backups: &'a [Manifest],
        options: ExpiryOptions,
        (now, now_ms): (Instant, u64),
    ) -> Vec<&'a Manifest> {
        // A restart resets `seen`, so the gaps alone must expire the backups of a cluster that rarely changes.
        let gap_max_ms = (options.keep_ms / GAPS_PER_RETENTION).max(options.interval_ms);
        let seen = std::mem::take(&mut self.seen);
        let (mut age_ms, mut next_ms, mut dated) = (0_u64, now_ms, Vec::new());
        for backup in backups.iter().rev() {
            let since = seen.get(&backup.id).copied().unwrap_or(now);
            self.seen.insert(backup.id.clone(), since);
            // A longer gap is an idle period, an outage or a clock jump, and the times cannot distinguish them.
            age_ms += next_ms.saturating_sub(backup.time_ms).min(gap_max_ms);
            age_ms = age_ms.max(now.duration_since(since).as_millis() as u64);
            next_ms = backup.time_ms;
            let confirmed_ms = age_ms.min(now_ms.saturating_sub(backup.time_ms));
            dated.push((backup, confirmed_ms >= options.keep_ms));
        }
        dated.reverse();
        unneeded(&dated)
    }
}
