//! Hot spots of the last ten seconds. The placement leader has the load of vnodes, and the nodes have the busiest keys.

use std::collections::BTreeMap;

use caucus_access::Frontend;
use caucus_activity::MissingReason;
use caucus_api::placement::{Load, VnodeLoad};
use caucus_ring::{ClusterMap, NodeId};
use http::{HeaderValue, StatusCode};
use serde_json::{Value, json};
use tokio::time::Instant;

use super::{KeyNames, ring, seen};
use crate::activity::ActivityQuery;
use crate::call::HttpCall;
use crate::params::impossible;
use crate::problem::{Code, Problem};
use crate::reply::{self, Answer};

/// The default number of rows.
const ROWS: usize = 20;
pub(super) const ROWS_MAX: usize = 1000;
/// The weight of a write relative to a read when rows are ranked.
const WRITE_COST: f32 = 4.0;

/// The rows, and the nodes that are missing from them.
type Ranking = (Vec<Value>, Vec<(NodeId, MissingReason)>);

/// The body is a list, so a `Caucus-Warning` header names each node whose keys are missing.
pub(super) async fn top(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let rows = call.params.number("limit", 1..=ROWS_MAX)?.unwrap_or(ROWS);
    let (frontend, names) = (&call.views.system, KeyNames::of(call.frontend));
    let query = || ActivityQuery::begin(frontend, call.params);
    let (rows, missing) = match call.params.text("by")? {
        None | Some("group") => (by_load(frontend, rows, groups).await?, Vec::new()),
        Some("vnode") => (by_load(frontend, rows, vnodes).await?, Vec::new()),
        Some("directory") => directories(&query().await?, rows, &names).await?,
        Some("key") => keys(&query().await?, rows, &names).await?,
        Some(_) => return Err(impossible("by", "`group`, `vnode`, `directory` or `key`")),
    };
    let mut answer = reply::value(StatusCode::OK, &rows.into());
    for (NodeId(node), _) in missing {
        let warning = format!("node {node} did not report its keys, so the ranking omits them");
        let warning = HeaderValue::try_from(warning).expect("the text is ASCII");
        answer.headers_mut().append("caucus-warning", warning);
    }
    Ok(answer)
}

/// Ranks the load that the placement leader has recorded.
async fn by_load(
    frontend: &Frontend,
    rows: usize,
    rank: fn(&ClusterMap, &Load, usize) -> Vec<Value>,
) -> Result<Vec<Value>, Problem> {
    let map = frontend.map().ok_or_else(seen::no_map)?;
    let load = frontend.load(Instant::now() + seen::REPORT_TIMEOUT).await;
    let why = "the placement leader is not responding or runs an older release";
    let load = load.ok_or_else(|| Problem::new(Code::Unavailable, why))?;
    Ok(rank(&map, &load, rows))
}

/// Ranks groups by load, busiest first.
fn groups(map: &ClusterMap, load: &Load, rows: usize) -> Vec<Value> {
    let all = map.groups().iter();
    let mut groups: BTreeMap<u32, VnodeLoad> = all
        .map(|group| (group.id.0, VnodeLoad::default()))
        .collect();
    for (_, group, part) in ring::load_by_group(map, load) {
        if let Some(sum) = groups.get_mut(&group) {
            ring::add_load(sum, &part);
        }
    }
    let mut groups: Vec<(u32, VnodeLoad)> = groups.into_iter().collect();
    groups.sort_by(|(_, one), (_, other)| cost(other).total_cmp(&cost(one)));
    let rows = groups.iter().take(rows).map(|(group, reported)| {
        json!({
            "group": group,
            "reads_per_s": rounded(reported.reads),
            "writes_per_s": rounded(reported.writes),
            "bytes": reported.bytes,
        })
    });
    rows.collect()
}

/// Ranks vnodes. A split vnode has one row for each of its groups.
fn vnodes(map: &ClusterMap, load: &Load, rows: usize) -> Vec<Value> {
    let mut parts: Vec<_> = ring::load_by_group(map, load).collect();
    parts.sort_by(|(_, _, one), (_, _, other)| cost(other).total_cmp(&cost(one)));
    let busiest = parts.into_iter().take(rows);
    let rows = busiest.map(|(vnode, group, part)| ring::vnode_row(map, vnode, group, Some(part)));
    rows.collect()
}

/// Ranks directories, counting only the busiest keys.
async fn directories(
    query: &ActivityQuery<'_>,
    rows: usize,
    names: &KeyNames,
) -> Result<Ranking, Problem> {
    let (keys, missing) = query.hot_keys(usize::MAX).await?;
    let mut directories = BTreeMap::<&[u8], f32>::new();
    for (_, reported) in &keys {
        let end = reported.key.iter().rposition(|byte| *byte == b'/');
        let directory = &reported.key[..end.map_or(0, |end| end + 1)];
        *directories.entry(directory).or_default() += reported.requests;
    }
    let mut directories: Vec<(&[u8], f32)> = directories.into_iter().collect();
    directories.sort_by(|(_, one), (_, other)| other.total_cmp(one));
    let rows = directories
        .into_iter()
        .take(rows)
        .map(|(directory, requests)| {
            let mut row = json!({ "requests_per_s": rounded(requests) });
            names.write(&mut row, "directory", directory);
            row
        });
    Ok((rows.collect(), missing))
}

async fn keys(
    query: &ActivityQuery<'_>,
    rows: usize,
    names: &KeyNames,
) -> Result<Ranking, Problem> {
    let (keys, missing) = query.hot_keys(rows).await?;
    let rows = keys.iter().map(|(_, reported)| {
        let (_, group) = query.map.locate(&reported.key);
        let mut row = json!({
            "vnode": reported.vnode,
            "group": group.0,
            "requests_per_s": rounded(reported.requests),
        });
        names.write(&mut row, "key", &reported.key);
        row
    });
    Ok((rows.collect(), missing))
}

fn cost(reported: &VnodeLoad) -> f32 {
    reported.reads + WRITE_COST * reported.writes
}

/// Rounds to one decimal place, because rates are sampled.
pub(super) fn rounded(rate: f32) -> f64 {
    (f64::from(rate) * 10.0).round() / 10.0
}
