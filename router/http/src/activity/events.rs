//! The timeline of cluster events.

use std::ops::RangeInclusive;

use caucus_activity::events::{ClusterEvent, ClusterEventKind};
use serde_json::{Value, json};

use super::query::{ActivityQuery, IDS, response_schema};
use crate::accounts::json_of;
use crate::call::HttpCall;
use crate::openapi::{self, Operation, fields, number, range, text, word};
use crate::operator::{KeyNames, unescape};
use crate::params::{Params, impossible};
use crate::problem::Problem;
use crate::reply::Answer;

const LIMIT_MAX: usize = 10_000;
const TIMES: RangeInclusive<usize> = 0..=1 << 53;

pub(super) fn operation() -> Operation {
    let event = fields()
        .texts("id kind category message")
        .numbers("time_ms")
        .has("severity", word("info warning"))
        .list("nodes", number())
        .list("groups", number());
    let response = response_schema().booleans("more");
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
    .gives(200, response.list("events", event.named("ClusterEvent")))
}

async fn get(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let query = ActivityQuery::begin(call.frontend, call.params).await?;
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
    let names = KeyNames::of(call.frontend);
    let visible = |event: &ClusterEvent| match event.directory().map(unescape) {
        None => row(event),
        Some(Some(directory)) if names.is_visible(&directory) => row(event),
        Some(directory) => {
            row(&event.without_directory(query.map.vnode(&directory.unwrap_or_default())))
        }
    };
    let mut response = query.response(&pulled.missing);
    response["more"] = (events.len() > limit).into();
    response["events"] = events.iter().take(limit).map(visible).collect();
    Ok(json_of(&response))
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

fn row(event: &ClusterEvent) -> Value {
    json!({
        "id": event.id,
        "time_ms": event.time_ms,
        "kind": event.kind,
        "category": event.category,
        "severity": if event.is_warning { "warning" } else { "info" },
        "message": event.message,
        "nodes": event.nodes,
        "groups": event.groups,
    })
}
