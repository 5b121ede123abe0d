//! Finds the revision whose state the cluster had at a time. The module performs no I/O.

use caucus_api::placement::TimeMarks;
use caucus_api::times::{AmbiguousTime, check_second};

/// The last revision that is known to have been granted by a requested time.
#[derive(Debug, PartialEq, Eq)]
pub struct Moment {
    /// The revision.
    pub revision: u64,
    /// The second whose final state the revision has. It precedes the requested one if marks have been merged there.
    pub second: u64,
}

/// The reason why a time has no revision.
#[derive(Debug, PartialEq, Eq)]
pub enum MomentError {
    /// The time is after this Unix second, which the cluster's clock shows.
    Future(u64),
    /// The time is before this Unix second, at which the marks start.
    Unrecorded(u64),
    /// The clock has shown the time twice.
    Ambiguous(AmbiguousTime),
}

/// Returns the moment of a Unix second, from the marks around it.
///
/// # Errors
///
/// The marks do not cover the second, or contradict each other.
pub fn moment_in(times: &TimeMarks, second: u64) -> Result<Moment, MomentError> {
    if second > times.now_s {
        return Err(MomentError::Future(times.now_s));
    }
    let (ended, later) = times
        .marks
        .split_at(times.marks.partition_point(|mark| mark.until_s <= second));
    let Some(last) = ended.last() else {
        let first = later.first().map_or(times.now_s, |first| first.until_s);
        return Err(MomentError::Unrecorded(first));
    };
    let is_reliable = check_second(&times.marks, second).map_err(MomentError::Ambiguous)?;
    let known_until = match later.first() {
        None => second,
        Some(next) if is_reliable && next.since_s <= times.now_s => next.since_s.saturating_sub(1),
        // The clock has gone backwards, so the next revision can be older than its mark.
        Some(_) => last.until_s,
    };
    Ok(Moment {
        revision: last.revision,
        second: known_until.clamp(last.until_s, second),
    })
}

#[cfg(test)]
mod tests {
    use caucus_api::placement::TimeMark;

    use super::*;

    #[test]
    fn a_time_selects_no_later_revision() {
        let mark = |revision, since_s, until_s| TimeMark {
            revision,
            since_s,
            until_s,
        };
        let marks = vec![mark(3, 0, 10), mark(7, 20, 59), mark(9, 70, 70)];
        let times = TimeMarks { marks, now_s: 100 };
        for (requested, revision, second) in [
            (10, 3, 10),
            (19, 3, 19),
            (30, 3, 19),
            (59, 7, 59),
            (69, 7, 69),
            (100, 9, 100),
        ] {
            assert_eq!(
                moment_in(&times, requested),
                Ok(Moment { revision, second })
            );
        }
        assert_eq!(moment_in(&times, 9), Err(MomentError::Unrecorded(10)));
        assert_eq!(moment_in(&times, 101), Err(MomentError::Future(100)));
    }

    #[test]
    fn a_time_after_a_clock_excursion_is_imprecise_or_refused() {
        const START: u64 = 1_800_000_000;
        let mark = |revision, since_s: u64, until_s: u64| TimeMark {
            revision,
            since_s: START + since_s,
            until_s: START + until_s,
        };
        let (marks, now_s) = (vec![mark(3, 0, 0), mark(4, 900, 900)], START + 60);
        let mut times = TimeMarks { marks, now_s };
        assert_eq!(moment_in(&times, START + 30).unwrap().second, START);
        times.marks.push(mark(9, 20, 901));
        let Err(MomentError::Ambiguous(error)) = moment_in(&times, START + 30) else {
            panic!("the time must be ambiguous");
        };
        let error = error.to_string();
        assert!(error.contains("3, or a revision from 4 to 9"), "{error}");
    }
}
