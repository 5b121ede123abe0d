//! The times of revisions: `GET /v1/times`, and the conversions that history and undo use.

use std::time::Duration;

use caucus_access::Accessor;
use caucus_api::limits::TIME_MARKS_MAX;
use caucus_api::placement::{TimeMark, TimesQuery};
use caucus_http_types::kv as shown;
use caucus_recipes::undo::{Moment, MomentError, moment_in};
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;
use tokio::time::Instant;

use super::call::HttpCall;
use super::json::ObjectWriter;
use super::openapi::{self, Operation};
use super::problem::{Problem, invalid};
use super::reply::Reply;

/// The longest wait for optional times, so that a history stays readable while the placement group has no quorum.
const OPTIONAL_WAIT_MAX: Duration = Duration::from_secs(2);

/// Returns the operations of this module.
pub fn operations() -> Vec<Operation> {
    vec![
        openapi::get("list_times", "/v1/times", "Lists when revisions were granted").handler(list)
            .more(
                "Each mark covers the revisions after the previous mark, up to its `revision`. They were granted from \
                 the Unix second `since_s` to the end of the second `until_s`. A `since_s` of 0 is unknown.",
            )
            .query(&["after", "limit", "timeout"])
            .param("after", openapi::number(), "only marks above this revision")
            .limit(TIME_MARKS_MAX, "marks"),
    ]
}

async fn list(call: HttpCall<'_>) -> Result<Reply<shown::TimeMarks>, Problem> {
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
    let times = call.accessor.list_time_marks(query, call.deadline).await?;
    let marks = times.marks.iter().map(|mark| shown::TimeMark {
        revision: mark.revision,
        since_s: mark.since_s,
        until_s: mark.until_s,
    });
    let marks = marks.collect();
    Ok(Reply::ok(&shown::TimeMarks { marks }))
}

/// The times of some revisions, as far as they are known.
pub struct KnownTimes(pub Vec<TimeMark>);

impl KnownTimes {
    /// Looks up revisions. A failed lookup yields no times.
    pub async fn of(accessor: &Accessor, revisions: Vec<u64>, deadline: Instant) -> KnownTimes {
        if revisions.is_empty() {
            return KnownTimes(Vec::new());
        }
        let query = TimesQuery {
            revisions,
            ..TimesQuery::default()
        };
        let deadline = deadline.min(Instant::now() + OPTIONAL_WAIT_MAX);
        let times = accessor.time_marks(query, deadline).await;
        KnownTimes(times.unwrap_or_default().marks)
    }

    /// Writes the `time` of a revision. If only a span is known, `time` is its end and `earliest_time` its start.
    pub fn write(&self, object: &mut ObjectWriter<'_>, revision: u64) {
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

/// Converts an RFC 3339 time into a revision.
pub(super) async fn moment(
    accessor: &Accessor,
    text: &str,
    deadline: Instant,
) -> Result<Moment, Problem> {
    let second =
        parse(text).ok_or_else(|| invalid("the time must have the form 2026-12-21T09:30:00Z"))?;
    let query = TimesQuery {
        second: Some(second),
        ..TimesQuery::default()
    };
    let times = accessor.time_marks(query, deadline).await?;
    let moment = moment_in(&times, second);
    moment.map_err(|error| {
        invalid(match error {
            MomentError::Future(now) => {
                let now = format(now);
                format!("the time is in the future: the cluster's clock shows {now}")
            }
            MomentError::Unrecorded(first) => {
                let first = format(first);
                format!("the cluster has recorded times only since {first}; use a revision")
            }
            MomentError::Ambiguous(why) => why.to_string(),
        })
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
}
