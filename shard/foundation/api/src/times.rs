//! Detects time marks that contradict each other, because a clock has gone backwards.
//!
//! The marks do not show whether the clock was wrong before that step or after it.

use crate::placement::TimeMark;

/// The start of 2020. An earlier time comes from a clock that has not been set, and never overrides a mark.
pub const CLOCK_SET_S: u64 = 1_577_836_800;

/// The candidates for a time that the clock has shown twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the time is ambiguous, because the cluster's clock went backwards: it means either revision {before}, or a \
     revision from {first} to {last}; specify a revision instead"
)]
pub struct AmbiguousTime {
    before: u64,
    first: u64,
    last: u64,
}

fn start_s(mark: TimeMark) -> u64 {
    match mark.since_s >= CLOCK_SET_S {
        true => mark.since_s,
        false => mark.until_s,
    }
}

/// Returns the marks before and after the backward step that reaches furthest back, among those that end after `second`.
/// The marks must be in revision order.
pub fn backward_step(marks: impl Iterator<Item = TimeMark>, second: u64) -> Option<[TimeMark; 2]> {
    let mut previous = None;
    let pairs = marks.filter_map(|mark| Some([previous.replace(mark)?, mark]));
    let steps = pairs.filter(|[older, newer]| {
        // Marks with the same end are two versions of one span.
        older.until_s != newer.until_s
            && start_s(*newer) < older.until_s
            && second < older.until_s.max(newer.until_s)
    });
    steps.min_by_key(|[_, newer]| start_s(*newer))
}

/// Returns whether the first mark after `second` is reliable. Otherwise, its revisions may precede that second.
///
/// # Errors
///
/// Returns the candidates if the marks contradict each other about the second itself.
pub fn check_second(marks: &[TimeMark], second: u64) -> Result<bool, AmbiguousTime> {
    let Some([older, newer]) = backward_step(marks.iter().copied(), second) else {
        return Ok(true);
    };
    let has_ended = |mark: &&TimeMark| mark.until_s <= second;
    let (ended, later) = marks.split_at(marks.iter().take_while(has_ended).count());
    if second < start_s(newer) {
        return Ok(later
            .first()
            .is_none_or(|next| next.since_s <= start_s(newer)));
    }
    let newest = marks
        .iter()
        .rfind(has_ended)
        .map_or(0, |mark| mark.revision);
    Err(AmbiguousTime {
        before: ended.last().map_or(0, |mark| mark.revision),
        first: newest.max(older.revision),
        last: newest.max(newer.revision),
    })
}
