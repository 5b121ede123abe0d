//! Serves queries for time marks from the table and from the leader's pending marks. A query writes nothing.

use caucus_api::PlacementResponseBody;
use caucus_api::limits::TIME_MARKS_MAX;
use caucus_api::placement::{Response, TimeMark, TimeMarks, TimesQuery};
use tokio::sync::oneshot;

use super::table::{TimeTable, follow};
use crate::oracle::OracleRequest;
use crate::requests::{invalid, response_of, unavailable};
use crate::service::Placement;

impl Placement {
    pub(crate) async fn query_times(&self, query: TimesQuery) -> Response {
        if query.revisions.len() + query.limit as usize > TIME_MARKS_MAX {
            return invalid(format!("a query may select at most {TIME_MARKS_MAX} marks"));
        }
        // The oracle confirms the leadership, so the marks cover every revision granted before the query.
        let (sender, confirmed) = oneshot::channel();
        self.call_oracle(OracleRequest::Last, None, move |response| {
            _ = sender.send(response);
        });
        let confirmed = confirmed.await;
        let confirmed = confirmed.unwrap_or_else(|_| unavailable("the service has shut down"));
        if !matches!(confirmed.body, Some(PlacementResponseBody::LastGranted(_))) {
            return confirmed;
        }
        // A mark leaves the pending list after it has entered the table, so this order misses none.
        let now_s = self.pending_marks.now_s();
        let pending = self.pending_marks.all();
        let marks = select(&self.view.times(), pending, &query);
        response_of(PlacementResponseBody::Times(TimeMarks { marks, now_s }))
    }
}

/// Returns the marks that a query selects, in revision order.
pub(super) fn select(
    table: &TimeTable,
    pending: Vec<TimeMark>,
    query: &TimesQuery,
) -> Vec<TimeMark> {
    let tail = tail(table.last(), pending);
    let slices: Vec<&[TimeMark]> = table.slices().chain([&tail[..]]).collect();
    // Splits the marks by a predicate that holds for the older ones.
    let split = |is_older: &dyn Fn(&TimeMark) -> bool| -> Vec<_> {
        let slices = slices.iter();
        slices
            .map(|marks| marks.split_at(marks.partition_point(is_older)))
            .collect()
    };
    let newer = |is_older: &dyn Fn(&TimeMark) -> bool| {
        split(is_older).into_iter().flat_map(|(_, newer)| newer)
    };
    let mut marks: Vec<TimeMark> = Vec::new();
    for revision in &query.revisions {
        marks.extend(newer(&|mark| mark.revision < *revision).next());
    }
    marks.extend(newer(&|mark| mark.revision <= query.after).take(query.limit as usize));
    if let Some(second) = query.second {
        let has_ended = |mark: &TimeMark| mark.until_s <= second;
        marks.extend(
            split(&has_ended)
                .iter()
                .rev()
                .find_map(|(older, _)| older.last()),
        );
        marks.extend(newer(&has_ended).next());
    }
    marks.sort_unstable_by_key(|mark| mark.revision);
    marks.dedup();
    marks
}

/// Returns the pending marks that the table lacks, with the times that the table will give them.
fn tail(mut last: Option<TimeMark>, pending: Vec<TimeMark>) -> Vec<TimeMark> {
    let mut tail = Vec::new();
    for mark in pending {
        if last.is_none_or(|last| mark.revision > last.revision) {
            let (mark, replaces) = follow(last, mark);
            tail.pop_if(|_| replaces);
            tail.push(mark);
            last = Some(mark);
        }
    }
    tail
}
