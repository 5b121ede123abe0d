//! The selection of backups to prune. Pure.

use std::collections::BTreeMap;

use tokio::time::Instant;

use crate::{Kind, Manifest};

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

/// The expiry of scheduled backups, which a jump of the wall clock advances by at most one interval.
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
        let seen = std::mem::take(&mut self.seen);
        let (mut age_ms, mut next_ms, mut dated) = (0_u64, now_ms, Vec::new());
        for backup in backups.iter().rev() {
            let since = seen.get(&backup.id).copied().unwrap_or(now);
            self.seen.insert(backup.id.clone(), since);
            // A longer gap is an idle period, an outage or a clock jump, and the times cannot distinguish them.
            age_ms += next_ms
                .saturating_sub(backup.time_ms)
                .min(options.interval_ms);
            age_ms = age_ms.max(now.duration_since(since).as_millis() as u64);
            next_ms = backup.time_ms;
            let confirmed_ms = age_ms.min(now_ms.saturating_sub(backup.time_ms));
            dated.push((backup, confirmed_ms >= options.keep_ms));
        }
        dated.reverse();
        unneeded(&dated)
    }
}
