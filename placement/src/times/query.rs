//! Selects time marks from the table and from the leader's pending marks.

use caucus_api::placement::{TimeMark, TimesQuery};
use caucus_api::times::backward_step;

use super::table::{TimeTable, follow};

/// Returns the marks that a query selects, in revision order.
pub(crate) fn select(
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
        let all = slices.iter().copied().flatten().copied();
        marks.extend(backward_step(all, second).into_iter().flatten());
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
