//! Converts a time into the revision to restore. The result never includes a write that is known to be later.

use caucus_api::placement::TimeMark;
use caucus_api::times::check_second;

use crate::{Error, Kind, Manifest};

/// A mark that is further ahead of its backup's own time comes from a wrong clock.
const CLOCK_SKEW_S_MAX: u64 = 60;

/// The state that a restore to a time reaches.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PointInTime {
    /// The revision to restore.
    pub revision: u64,
    /// The last Unix second, up to the requested one, in which the cluster is known to have had this state.
    pub second: u64,
    /// The reason why the state may lack writes from before the requested time; `None` if the state is exact.
    pub shortfall: Option<Shortfall>,
}

/// The reason why a restore reaches only an earlier state than the requested one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Shortfall {
    /// The backup that contains the time has no revision times.
    #[error("the following backup has no revision times")]
    NoTimes,
    /// The cluster had merged its time marks, or its clock had gone backwards.
    #[error("the backup does not record the exact times of the following revisions")]
    Imprecise,
    /// No incremental backup covers the time.
    #[error("no backup contains the changes that follow it")]
    Gap,
    /// The time is after the newest backup.
    #[error(
        "no newer backup exists; if the cluster is running, `caucus backup create` saves any later changes"
    )]
    AfterNewest,
}

impl PointInTime {
    /// Selects the state at `time_ms` from the backups of one cluster, which are ordered by name.
    pub(crate) fn select(all: &[Manifest], time_ms: u64) -> Result<PointInTime, Error> {
        let second = time_ms / 1000;
        // Only these seconds have ended by the requested time.
        let has_ended = |mark: &TimeMark| mark.until_s < time_ms.saturating_add(1) / 1000;
        let marked = all.iter().flat_map(|backup| {
            let ended = marks(backup).filter(has_ended);
            ended.map(move |mark| (mark.revision, complete_s(backup, mark)))
        });
        let taken = all.iter().filter(|backup| backup.time_ms <= time_ms);
        let end = |backup: &Manifest| (backup.revision, backup.time_ms / 1000);
        // The time of a backup comes from its creator's clock, and the cluster's clock takes precedence.
        let agreed = taken
            .clone()
            .filter(|backup| marks(backup).all(|mark| mark.until_s <= second));
        let best = marked.chain(agreed.map(end)).max();
        let Some((revision, known_s)) = best.or_else(|| taken.map(end).min()) else {
            let first = all.iter().min_by_key(|backup| backup.time_ms);
            return Err(Error::NoBackup(first.map_or("there".to_owned(), |first| {
                format!(
                    "at or before that time: the earliest is from {}",
                    first.time()
                )
            })));
        };
        let is_reliable = check_second(&joined_marks(all), second)?;
        let (unchanged_s, shortfall) = successor(all, revision);
        let unchanged_s = if is_reliable { unchanged_s } else { 0 };
        let known_s = known_s.max(unchanged_s).min(second);
        Ok(PointInTime {
            revision,
            second: known_s,
            shortfall: (known_s < second).then_some(shortfall),
        })
    }
}

fn marks(backup: &Manifest) -> impl Iterator<Item = TimeMark> {
    backup.times.iter().flat_map(|times| times.marks())
}

/// Returns the last second that a mark of a backup completes. After a backward step of the clock, the newest mark ends in a
/// second that has not begun, and later revisions can still join it.
fn complete_s(backup: &Manifest, mark: TimeMark) -> u64 {
    let is_open =
        mark.revision == backup.revision && mark.since_s.max(backup.time_ms / 1000) < mark.until_s;
    mark.until_s - u64::from(is_open)
}

/// Returns the marks of all backups in revision order.
fn joined_marks(all: &[Manifest]) -> Vec<TimeMark> {
    let mut joined: Vec<TimeMark> = all.iter().flat_map(marks).collect();
    joined.sort_by_key(|mark| (mark.revision, mark.until_s));
    joined.dedup_by_key(|mark| mark.revision);
    let mut previous_s = 0_u64;
    for mark in &mut joined {
        // Marks also overlap if the cluster has merged them between two backups. After a backward step of the clock, a
        // mark ends at most one second after its predecessor.
        if mark.until_s > previous_s.saturating_add(1) {
            mark.since_s = mark.since_s.max(previous_s);
        }
        previous_s = mark.until_s;
    }
    joined
}

/// Returns the last second before the revision that follows `revision`, or 0 if it is unknown, and the reason why no
/// later second is known.
fn successor(all: &[Manifest], revision: u64) -> (u64, Shortfall) {
    let mut later = all
        .iter()
        .filter(|backup| backup.revision > revision)
        .peekable();
    if later.peek().is_none() {
        return (0, Shortfall::AfterNewest);
    }
    let continues = |backup: &&Manifest| {
        backup.kind == Kind::Changes && backup.after.is_some_and(|after| after <= revision)
    };
    let Some(next) = later.find(continues) else {
        return (0, Shortfall::Gap);
    };
    match marks(next).find(|mark| mark.revision > revision) {
        Some(mark) if mark.since_s > next.time_ms / 1000 + CLOCK_SKEW_S_MAX => {
            (0, Shortfall::Imprecise)
        }
        Some(mark) => (mark.since_s.saturating_sub(1), Shortfall::Imprecise),
        None => (0, Shortfall::NoTimes),
    }
}
