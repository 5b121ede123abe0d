//! The times of revisions: `GET /v1/times`, and the conversions that history and undo use.

use std::time::Duration;

use caucus_access::Frontend;
use caucus_api::limits::TIME_MARKS_MAX;
use caucus_api::placement::{TimeMark, TimeMarks, TimesQuery};
use caucus_api::times::check_second;
use http::StatusCode;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::time::Instant;

use super::call::HttpCall;
use super::json::ObjectWriter;
use super::openapi::{self, Operation, fields};
use super::problem::{Code, Problem, invalid};
use super::reply::{self, Answer};

/// The longest wait for optional times, so that a history stays readable while the placement group has no quorum.
const OPTIONAL_WAIT_MAX: Duration = Duration::from_secs(2);

pub(super) fn operations() -> Vec<Operation> {
    let mark = fields()
        .numbers("revision since_s until_s")
        .named("TimeMark");
    vec![
        openapi::get("list_times", "/v1/times", "Lists when revisions were granted").handler(list)
            .more(
                "Each mark covers the revisions after the previous mark, up to its `revision`. They were granted from \
                 the Unix second `since_s` to the end of the second `until_s`. A `since_s` of 0 is unknown.",
            )
            .query(&["after", "limit", "timeout"])
            .param("after", openapi::number(), "only marks above this revision")
            .limit(TIME_MARKS_MAX, "marks")
            .gives(200, fields().list("marks", mark))
            .fails(&[Code::MixedVersions]),
    ]
}

async fn list(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let query = TimesQuery {
        after: call
            .params
            .number("after", 0..=usize::MAX >> 1)?
            .unwrap_or(0) as u64,
        limit: call
            .params
            .number("limit", 1..=TIME_MARKS_MAX)?
            .unwrap_or(TIME_MARKS_MAX) as u32,
        ..TimesQuery::default()
    };
    let times = call.frontend.list_time_marks(query, call.deadline).await?;
    let times = times.ok_or_else(not_recorded)?;
    Ok(reply::object(StatusCode::OK, |object| {
        object.objects("marks", times.marks, |object, mark| {
            object.number("revision", mark.revision);
            object.number("since_s", mark.since_s);
            object.number("until_s", mark.until_s);
        });
    }))
}

fn not_recorded() -> Problem {
    let why = "revisions have no times below format level 8; use a revision, or see `caucus cluster upgrade`";
    Problem::new(Code::MixedVersions, why)
}

/// The times of some revisions, as far as they are known.
pub(super) struct KnownTimes(Vec<TimeMark>);

impl KnownTimes {
    /// Looks up revisions. A failed lookup yields no times.
    pub(super) async fn of(
        frontend: &Frontend,
        revisions: Vec<u64>,
        deadline: Instant,
    ) -> KnownTimes {
        if revisions.is_empty() {
            return KnownTimes(Vec::new());
        }
        let query = TimesQuery {
            revisions,
            ..TimesQuery::default()
        };
        let deadline = deadline.min(Instant::now() + OPTIONAL_WAIT_MAX);
        let times = frontend.time_marks(query, deadline).await;
        KnownTimes(times.ok().flatten().unwrap_or_default().marks)
    }

    /// Writes the `time` of a revision. If only a span is known, `time` is its end and `earliest_time` its start.
    pub(super) fn write(&self, object: &mut ObjectWriter<'_>, revision: u64) {
        let mark = self
            .0
            .get(self.0.partition_point(|mark| mark.revision < revision));
        let Some(mark) = mark.filter(|mark| mark.since_s > 0) else {
            return;
        };
        object.text("time", &format(mark.until_s));
        if mark.since_s < mark.until_s {
            object.text("earliest_time", &format(mark.since_s));
        }
    }
}

/// The last revision that is known to have been granted by a requested time.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Moment {
    pub(super) revision: u64,
    /// The second whose final state the revision has. It precedes the requested one if marks have been merged there.
    pub(super) second: u64,
}

/// Converts an RFC 3339 time into a revision.
pub(super) async fn moment(
    frontend: &Frontend,
    text: &str,
    deadline: Instant,
) -> Result<Moment, Problem> {
    let second =
        parse(text).ok_or_else(|| invalid("the time must have the form 2026-12-21T09:30:00Z"))?;
    let query = TimesQuery {
        second: Some(second),
        ..TimesQuery::default()
    };
    let times = frontend.time_marks(query, deadline).await?;
    moment_in(&times.ok_or_else(not_recorded)?, second)
}

fn moment_in(times: &TimeMarks, second: u64) -> Result<Moment, Problem> {
    if second > times.now_s {
        let now = format(times.now_s);
        return Err(invalid(format!(
            "the time is in the future: the cluster's clock shows {now}"
        )));
    }
    let (ended, later) = times
        .marks
        .split_at(times.marks.partition_point(|mark| mark.until_s <= second));
    let Some(last) = ended.last() else {
        let first = format(later.first().map_or(times.now_s, |first| first.until_s));
        return Err(invalid(format!(
            "the cluster has recorded times only since {first}; use a revision"
        )));
    };
    let is_reliable = check_second(&times.marks, second).map_err(|why| invalid(why.to_string()))?;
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

/// Returns the last second that a time includes. A time without a fraction includes its whole second.
fn parse(text: &str) -> Option<u64> {
    let second = OffsetDateTime::parse(text, &Rfc3339).ok()?.unix_timestamp();
    Some((second - i64::from(text.contains('.'))).max(0) as u64)
}

/// Formats a Unix second as an RFC 3339 time in UTC.
pub(super) fn format(second: u64) -> String {
    let time = i64::try_from(second).ok();
    let time = time.and_then(|second| OffsetDateTime::from_unix_timestamp(second).ok());
    time.and_then(|time| time.format(&Rfc3339).ok())
        .unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_fraction_excludes_the_rest_of_its_second() {
        assert_eq!(parse("1970-01-01T00:01:00Z"), Some(60));
        assert_eq!(parse("1970-01-01T01:01:00.5+01:00"), Some(59));
        assert_eq!(parse("1970-01-01 00:01"), None);
        assert_eq!(format(60), "1970-01-01T00:01:00Z");
    }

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
        for (requested, cause) in [
            (9, "only since 1970-01-01T00:00:10Z"),
            (101, "in the future"),
        ] {
            let error = moment_in(&times, requested).unwrap_err().to_string();
            assert!(error.contains(cause), "{error}");
        }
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
        let error = moment_in(&times, START + 30).unwrap_err().to_string();
        assert!(error.contains("3, or a revision from 4 to 9"), "{error}");
    }
}
