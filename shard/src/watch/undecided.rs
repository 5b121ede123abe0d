//! Reports a *hold*: undecided transactions keep the resolved revision below the highest applied or requested one.
//!
//! The history of a key is complete up to the highest applied or confirmed revision, unless a prepared transaction may
//! write the key. A report names these writes, so that a router can read ahead for its other watches (shard/protocols/watches.md).

use std::time::Duration;

use caucus_api::shard::{PreparedRange, Undecided};
use caucus_state::ReplicaView;
use tokio::time::Instant;

/// The age of a hold at its first report, and the interval between the reports of an idle group.
const IDLE_INTERVAL: Duration = Duration::from_millis(250);
/// The interval between the reports of a group that applies entries.
const BUSY_INTERVAL: Duration = Duration::from_millis(20);
/// The delay of the next report for each interest and prepared write. It bounds the CPU share of the reports.
const DELAY_PER_SPAN: Duration = Duration::from_micros(5);
/// The size of a report's ranges, beyond which neighbouring ranges are merged.
const RANGE_BYTES_MAX: usize = 256 << 10;

/// The schedule of one session's reports during a hold.
pub(super) struct UndecidedReports {
    /// The resolved revision at which the group is held.
    resolved: u64,
    /// The time of the next report.
    pub(super) due: Instant,
    /// The log index of the last report, and the time of the next one if the group applies a later entry.
    last: Option<(u64, Instant)>,
}

impl UndecidedReports {
    /// Returns the schedule for the latest view, or `None` if there is nothing to report. `reach` is the poll's.
    pub(super) fn update(
        known: Option<UndecidedReports>,
        view: &ReplicaView,
        reach: u64,
        now: Instant,
    ) -> Option<UndecidedReports> {
        let blocks_progress =
            || reach > view.resolved && view.locks.written_ranges().next().is_some();
        if view.highest <= view.resolved && !blocks_progress() {
            return None;
        }
        let Some(mut known) = known.filter(|known| known.resolved == view.resolved) else {
            return Some(UndecidedReports {
                resolved: view.resolved,
                due: now + IDLE_INTERVAL,
                last: None,
            });
        };
        if let Some((_, due)) = known.last.filter(|(index, _)| *index < view.applied.index) {
            known.due = due;
        }
        Some(known)
    }

    /// Whether the hold has lasted long enough for a report.
    pub(super) fn is_reported(&self) -> bool {
        self.last.is_some()
    }

    /// Schedules the report that follows this one, and returns the message.
    pub(super) fn send(
        &mut self,
        report: UndecidedReport,
        interests: usize,
        now: Instant,
    ) -> Box<Undecided> {
        let spans = u32::try_from(interests + report.writes).unwrap_or(u32::MAX);
        let from = now + DELAY_PER_SPAN * spans;
        self.last = Some((report.index, from + BUSY_INTERVAL));
        // After a page with events, the router may be waiting for consumers before it requests the next one.
        self.due = match report.undecided.events.is_empty() {
            true => from + IDLE_INTERVAL,
            false => from + BUSY_INTERVAL,
        };
        report.undecided
    }
}

/// The report of one view.
pub(super) struct UndecidedReport {
    pub(super) undecided: Box<Undecided>,
    /// The log index of the view.
    index: u64,
    /// The number of prepared writes.
    writes: usize,
}

impl UndecidedReport {
    /// Creates a report without a page. The confirmation of `confirmed` must precede the view.
    pub(super) fn of(view: &ReplicaView, confirmed: u64) -> UndecidedReport {
        let ranges: Vec<PreparedRange> = view.locks.written_ranges().collect();
        UndecidedReport {
            index: view.applied.index,
            writes: ranges.len(),
            undecided: Box::new(Undecided {
                highest: view.highest.max(confirmed),
                prepared: disjoint(ranges, RANGE_BYTES_MAX),
                ..Undecided::default()
            }),
        }
    }
}

/// Returns sorted, disjoint ranges that cover each key of the given ones with the same or a lower floor.
fn disjoint(mut ranges: Vec<PreparedRange>, bytes_max: usize) -> Vec<PreparedRange> {
    ranges.retain(|range| range.end.is_empty() || range.start < range.end);
    ranges.sort_by(|one, other| one.start.cmp(&other.start));
    merge(&mut ranges, |last, next| {
        last.end.is_empty() || next.start < last.end
    });
    let size = |range: &PreparedRange| 16 + range.start.len() + range.end.len();
    while ranges.len() > 1 && ranges.iter().map(size).sum::<usize>() > bytes_max {
        let mut is_second = false;
        merge(&mut ranges, |_, _| {
            is_second = !is_second;
            is_second
        });
    }
    ranges
}

/// Merges each of the sorted ranges into its predecessor if `joins` accepts the pair.
fn merge(
    ranges: &mut Vec<PreparedRange>,
    mut joins: impl FnMut(&PreparedRange, &PreparedRange) -> bool,
) {
    ranges.dedup_by(|next, last| {
        if !joins(last, next) {
            return false;
        }
        last.floor = last.floor.min(next.floor);
        if !last.end.is_empty() && (next.end.is_empty() || last.end < next.end) {
            last.end = next.end.clone();
        }
        true
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ranges(rows: &[(&'static str, &'static str, u64)]) -> Vec<PreparedRange> {
        let ranges = rows.iter().map(|&(start, end, floor)| PreparedRange {
            start: start.into(),
            end: end.into(),
            floor,
        });
        ranges.collect()
    }

    #[test]
    fn merged_ranges_cover_every_prepared_write() {
        let prepared = ranges(&[
            ("y", "z", 2),
            ("a", "d", 7),
            ("b", "c", 5),
            ("d", "e", 9),
            ("n", "m", 1),
            ("x", "", 8),
        ]);
        for (bytes_max, expected) in [
            (100, ranges(&[("a", "d", 5), ("d", "e", 9), ("x", "", 2)])),
            (40, ranges(&[("a", "e", 5), ("x", "", 2)])),
            (0, ranges(&[("a", "", 2)])),
        ] {
            assert_eq!(disjoint(prepared.clone(), bytes_max), expected);
        }
    }
}
