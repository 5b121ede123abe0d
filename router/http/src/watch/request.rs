//! Parses requests to `/v1/watch`.

use std::time::Duration;

use bytes::Bytes;
use caucus_ring::Revision;
use caucus_router::Listing;
use caucus_router::watch::WatchSpec;

use super::filter::{Filter, KeyChangeKind};
use super::write::ChangeFields;
use crate::call::HttpCall;
use crate::frames;
use crate::key;
use crate::params::{Params, impossible};
use crate::problem::{Code, Problem};
use caucus_api::range::{prefix_end, successor};

pub(super) const PARAMS: &[&str] = &[
    "key",
    "key64",
    "prefix",
    "start",
    "end",
    "from",
    "initial",
    "previous",
    "keys_only",
    "only",
    "glob",
    "depth",
    "changed",
    "order",
    "progress",
    "require_leader",
    "timeout",
];

/// The minimum interval of progress notifications, in seconds.
const PROGRESS_MIN: usize = 1;
/// The maximum interval of progress notifications, in seconds.
const PROGRESS_MAX: usize = 3600;

/// A validated watch request.
pub(super) struct HttpWatchRequest {
    pub(super) spec: WatchSpec,
    pub(super) filter: Filter,
    /// The listing for the initial snapshot, if one was requested.
    pub(super) initial: Option<Listing>,
    pub(super) progress: Option<Duration>,
    /// Whether the watch ends if one of its groups makes no progress.
    pub(super) requires_leader: bool,
    /// Whether a large revision may span several messages. A header selects this.
    pub(super) accepts_fragments: bool,
    /// The timeout of each internal request that the stream makes.
    pub(super) timeout: Duration,
}

/// Parses and validates a request.
pub(super) fn parse(call: &HttpCall<'_>) -> Result<HttpWatchRequest, Problem> {
    let (parts, params) = (call.parts, call.checked_query(PARAMS)?);
    let (start, end, prefix) = range(&params)?;
    let resumed = frames::last_event_id(parts)?;
    let from = params.number("from", 1..=usize::MAX >> 1)?;
    let initial = params.flag("initial")?;
    if initial && from.is_some() {
        return Err(Problem::new(
            Code::BadQueryValue,
            "`initial` starts from the current state and cannot be combined with `from`",
        ));
    }
    let from = match resumed {
        Some(last) => Some(Revision(last + 1)),
        None => from.map(|from| Revision(from as u64)),
    };
    let by_group = match params.get("order") {
        None | Some(b"revision") => false,
        Some(b"group") => true,
        Some(_) => return Err(impossible("order", "`revision` or `group`")),
    };
    let filter = filter(&params, &prefix)?;
    let progress = params.number("progress", PROGRESS_MIN..=PROGRESS_MAX)?;
    let spec = WatchSpec {
        previous: filter.show.previous || filter.needs_previous(),
        by_group,
        reports_read_ahead: false,
        only_group: None,
        strict: from.is_some(),
        from,
        start,
        end,
    };
    // A resuming client has already received the initial snapshot.
    let initial = (initial && resumed.is_none()).then(|| Listing {
        start: spec.start.clone(),
        end: listing_end(&spec),
        keys_only: filter.show.keys_only,
        ..Listing::default()
    });
    Ok(HttpWatchRequest {
        filter,
        spec,
        initial,
        progress: progress.map(|seconds| Duration::from_secs(seconds as u64)),
        requires_leader: params.flag("require_leader")?,
        accepts_fragments: parts
            .headers
            .get("caucus-fragments")
            .is_some_and(|value| value == "true"),
        timeout: call.timeout(&params)?,
    })
}

/// Returns the start key, the range end (`None` for a single key) and the common prefix.
fn range(params: &Params<'_>) -> Result<(Bytes, Option<Bytes>, Bytes), Problem> {
    let bytes = |name| Bytes::copy_from_slice(params.get(name).unwrap_or(b""));
    let given = |name| params.get(name).is_some();
    let ways = [
        given("key"),
        given("key64"),
        given("prefix"),
        given("start") || given("end"),
    ];
    if ways.iter().filter(|given| **given).count() > 1 {
        return Err(Problem::new(
            Code::BadQueryValue,
            "specify at most one of `key`, `key64`, `prefix`, or `start` and `end`; omit them to watch all keys",
        ));
    }
    if given("key") {
        let key = key::checked(bytes("key"))?;
        return Ok((key.clone(), None, key));
    }
    if let Some(encoded) = params.get("key64") {
        let key = key::from_base64(encoded)?;
        return Ok((key.clone(), None, key));
    }
    let prefix = bytes("prefix");
    let (start, end) = match given("prefix") {
        true => (prefix.clone(), prefix_end(&prefix).unwrap_or_default()),
        false => (bytes("start"), bytes("end")),
    };
    if !end.is_empty() && start >= end {
        return Err(impossible(
            "end",
            "greater than `start`, or the range is empty",
        ));
    }
    Ok((start, Some(end), prefix))
}

fn listing_end(spec: &WatchSpec) -> Bytes {
    spec.end.clone().unwrap_or_else(|| successor(&spec.start))
}

fn filter(params: &Params<'_>, prefix: &Bytes) -> Result<Filter, Problem> {
    let only = match params.get("only") {
        None => None,
        Some(b"put") => Some(KeyChangeKind::Put),
        Some(b"delete") => Some(KeyChangeKind::Delete),
        Some(_) => return Err(impossible("only", "`put` or `delete`")),
    };
    let glob = params.get("glob").map(super::filter::glob).transpose()?;
    Ok(Filter {
        only,
        glob,
        depth: params.number("depth", 1..=4096)?,
        prefix: prefix.len(),
        changed: params.flag("changed")?,
        show: ChangeFields {
            keys_only: params.flag("keys_only")?,
            previous: params.flag("previous")?,
        },
    })
}
