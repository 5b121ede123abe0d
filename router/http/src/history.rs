//! `GET /v1/kv/{key}?history`: the uncompacted changes of one key, newest first.

use caucus_api::shard::Changes;
use caucus_http_admin::times::KnownTimes;

use super::call::HttpCall;
use super::json::ObjectWriter;
use super::kv;
use super::problem::Problem;
use super::reply::{self, FullResponse};

/// The maximum number of changes per page.
const LIMIT_MAX: usize = 1000;
const LIMIT_DEFAULT: usize = 100;
const PARAMS: &[&str] = &["history", "limit", "below", "timeout", "key64"];

/// Returns one page of history; its `below` field is the cursor for the next page. `path` is as for [`kv::key_of`].
pub(super) async fn handle(
    call: &HttpCall<'_>,
    path: Option<&str>,
) -> Result<FullResponse, Problem> {
    let (accessor, params) = (call.accessor, call.checked_query(PARAMS)?);
    let key = kv::key_of(path, &params, PARAMS)?;
    let limit = params.number("limit", 1..=LIMIT_MAX)?;
    let below = params.number("below", 1..=usize::MAX >> 1)?;
    let deadline = call.deadline_of(&params)?;
    let limit = limit.unwrap_or(LIMIT_DEFAULT);
    let below = below.map_or(0, |below| below as u64);
    let (changes, revision) = accessor
        .history(key.clone(), below, limit, deadline)
        .await?;
    let revisions = changes.changes.iter().map(|change| change.revision);
    // Boxed, so that the future of a plain read stays small.
    let times = Box::pin(KnownTimes::of(accessor, revisions.collect(), deadline)).await;
    Ok(reply::object_at(revision, |object| {
        page(object, &key, &changes, &times)
    }))
}

/// Uses the writer of a read, because only that writer keeps the whitespace around a JSON value.
fn page(object: &mut ObjectWriter<'_>, key: &[u8], changes: &Changes, times: &KnownTimes) {
    object.objects("changes", &changes.changes, |object, change| {
        match &change.record {
            Some(record) => object.record(key, record, false),
            None => {
                object.key(key);
                object.boolean("deleted", true);
                object.number("revision", change.revision);
            }
        }
        times.write(object, change.revision);
    });
    if let (true, Some(last)) = (changes.more, changes.changes.last()) {
        object.number("below", last.revision);
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::placement::TimeMark;
    use caucus_http_types::kv::{History, HistoryChange};

    use super::*;
    use crate::round_trip::{items, parsed};

    #[test]
    fn a_page_matches_its_type() {
        let times = KnownTimes(vec![TimeMark {
            revision: 9,
            since_s: 60,
            until_s: 70,
        }]);
        for item in items() {
            let is_put = item.record.is_some();
            let mut changes = Changes {
                changes: vec![Default::default()],
                more: is_put,
            };
            let mut json = Vec::new();
            changes.changes[0].record = item.record;
            crate::json::object(&mut json, |it| page(it, &item.key, &changes, &times));
            let change = &parsed::<History>(&json).changes[0];
            assert_eq!(matches!(change, HistoryChange::Put(_)), is_put);
        }
    }
}
