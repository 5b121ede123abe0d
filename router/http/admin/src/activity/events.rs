//! The timeline of cluster events.

use std::ops::RangeInclusive;

use caucus_activity::events::{ClusterEvent, ClusterEventKind};
use caucus_http_types::activity::{self as shown, ClusterEvents, EventSeverity};

use super::query::{ActivityQuery, IDS};
use crate::call::HttpCall;
use crate::openapi::{self, Operation, range, text};
use crate::operator::{KeyNames, unescape};
use crate::params::{Params, impossible};
use crate::problem::Problem;
use crate::reply::Reply;

const LIMIT_MAX: usize = 10_000;
const TIMES: RangeInclusive<usize> = 0..=1 << 53;

pub(super) fn operation() -> Operation {
    openapi::get(
        "list_events",
        "/v1/events",
        "Lists cluster events, newest first",
    )
    .handler(get)
    .query(&["limit", "since_ms", "until_ms", "kind", "node", "group"])
    .limit(LIMIT_MAX, "events, 100 by default")
    .param(
        "since_ms",
        range(TIMES),
        "the earliest time, in Unix milliseconds",
    )
    .param(
        "until_ms",
        range(TIMES),
        "the latest time, in Unix milliseconds",
    )
    .param("kind", text(), "kinds or categories, separated by commas")
    .param("node", range(IDS), "only the events that affect this node")
    .param(
        "group",
        range(IDS),
        "only the events that affect this group",
    )
}

async fn get(call: HttpCall<'_>) -> Result<Reply<ClusterEvents>, Problem> {
    let query = ActivityQuery::begin(call.accessor, call.params).await?;
    let params = call.params;
    let limit = params.number("limit", 1..=LIMIT_MAX)?.unwrap_or(100);
    let since = params.number("since_ms", TIMES)?.unwrap_or(0) as u64;
    let until = params.number("until_ms", TIMES)?.unwrap_or(usize::MAX) as u64;
    let (kinds, node, group) = (kinds(params)?, query.id("node")?, query.id("group")?);
    let pulled = query.activity.pull_events(&query.all_nodes()).await;
    let events = query.activity.events(limit + 1, |event| {
        (since..=until).contains(&event.time_ms)
            && (kinds.is_empty()
                || kinds.contains(&&*event.kind)
                || kinds.contains(&&*event.category))
            && node.is_none_or(|node| event.nodes.contains(&node))
            && group.is_none_or(|group| event.groups.contains(&group))
    });
    let names = KeyNames::of(call.accessor);
    let visible = |event: &ClusterEvent| match event.directory().map(unescape) {
        None => row(event),
        Some(Some(directory)) if names.is_visible(&directory) => row(event),
        Some(directory) => {
            row(&event.without_directory(query.map.vnode(&directory.unwrap_or_default())))
        }
    };
    Ok(Reply::uncached(&ClusterEvents {
        events: events.iter().take(limit).map(visible).collect(),
        missing: query.missing(&pulled.missing),
        more: events.len() > limit,
        time_ms: query.activity.now_ms(),
    }))
}

fn kinds<'a>(params: &'a Params<'_>) -> Result<Vec<&'a str>, Problem> {
    let known = ClusterEventKind::FILTERS;
    let mut kinds: Vec<_> = params
        .text("kind")?
        .into_iter()
        .flat_map(|text| text.split(','))
        .collect();
    if !kinds.iter().all(|kind| known.contains(kind)) {
        return Err(impossible(
            "kind",
            &format!("one or more of {}", known.join(", ")),
        ));
    }
    kinds.sort_unstable();
    kinds.dedup();
    Ok(kinds)
}

fn row(event: &ClusterEvent) -> shown::ClusterEvent {
    shown::ClusterEvent {
        category: event.category.clone(),
        groups: event.groups.clone(),
        id: event.id.clone(),
        kind: event.kind.clone(),
        message: event.message.clone(),
        nodes: event.nodes.clone(),
        severity: match event.is_warning {
            true => EventSeverity::Warning,
            false => EventSeverity::Info,
        },
        time_ms: event.time_ms,
    }
}
