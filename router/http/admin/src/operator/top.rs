//! Hot spots of the last ten seconds. The placement leader has the load of vnodes, and the nodes have the busiest keys.

use std::collections::BTreeMap;

use caucus_access::Accessor;
use caucus_activity::MissingReason;
use caucus_api::placement::{Load, VnodeLoad};
use caucus_http_types::activity::{Busy, BusyDirectory, BusyKey};
use caucus_ring::{ClusterMap, NodeId};
use http::HeaderValue;
use tokio::time::Instant;

use super::{KeyNames, ring, seen};
use crate::activity::ActivityQuery;
use crate::call::HttpCall;
use crate::params::impossible;
use crate::problem::{Code, Problem};
use crate::reply::Reply;

/// The default number of rows.
const ROWS: usize = 20;
pub(super) const ROWS_MAX: usize = 1000;
/// The weight of a write relative to a read when rows are ranked.
const WRITE_COST: f32 = 4.0;

/// The rows, and the nodes that are missing from them.
type Ranking = (Vec<Busy>, Vec<(NodeId, MissingReason)>);

/// The body is a list, so a `Caucus-Warning` header names each node whose keys are missing.
pub(super) async fn top(call: HttpCall<'_>) -> Result<Reply<Vec<Busy>>, Problem> {
    let rows = call.params.number("limit", 1..=ROWS_MAX)?.unwrap_or(ROWS);
    let (accessor, names) = (&call.views.system, KeyNames::of(call.accessor));
    let query = || ActivityQuery::begin(accessor, call.params);
    let (rows, missing) = match call.params.text("by")? {
        None | Some("group") => (by_load(accessor, rows, groups).await?, Vec::new()),
        Some("vnode") => (by_load(accessor, rows, vnodes).await?, Vec::new()),
        Some("directory") => directories(&query().await?, rows, &names).await,
        Some("key") => keys(&query().await?, rows, &names).await,
        Some(_) => return Err(impossible("by", "`group`, `vnode`, `directory` or `key`")),
    };
    let mut response = Reply::ok(&rows);
    for (NodeId(node), _) in missing {
        let warning = format!("node {node} did not report its keys, so the ranking omits them");
        let warning = HeaderValue::try_from(warning).expect("the text is ASCII");
        response.headers_mut().append("caucus-warning", warning);
    }
    Ok(response)
}

/// Ranks the load that the placement leader has recorded.
async fn by_load(
    accessor: &Accessor,
    rows: usize,
    rank: fn(&ClusterMap, &Load, usize) -> Vec<Busy>,
) -> Result<Vec<Busy>, Problem> {
    let map = accessor.map().ok_or_else(seen::no_map)?;
    let load = accessor.load(Instant::now() + seen::REPORT_TIMEOUT).await;
    let why = "the placement leader is not responding";
    let load = load.ok_or_else(|| Problem::new(Code::Unavailable, why))?;
    Ok(rank(&map, &load, rows))
}

/// Ranks groups by load, busiest first.
fn groups(map: &ClusterMap, load: &Load, rows: usize) -> Vec<Busy> {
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
    let rows = groups.iter().take(rows);
    rows.map(|(group, sum)| load_row(*group, sum)).collect()
}

fn load_row(group: u32, load: &VnodeLoad) -> Busy {
    Busy {
        bytes: Some(load.bytes),
        group: Some(group),
        reads_per_s: Some(rounded(load.reads)),
        writes_per_s: Some(rounded(load.writes)),
        ..Busy::default()
    }
}

/// Ranks vnodes. A split vnode has one row for each of its groups.
fn vnodes(map: &ClusterMap, load: &Load, rows: usize) -> Vec<Busy> {
    let mut parts: Vec<_> = ring::load_by_group(map, load).collect();
    parts.sort_by(|(_, _, one), (_, _, other)| cost(other).total_cmp(&cost(one)));
    let busiest = parts.into_iter().take(rows);
    let rows = busiest.map(|(vnode, group, part)| Busy {
        arc_share: Some(ring::arc(map, vnode)),
        vnode: Some(vnode.0.into()),
        ..load_row(group, &part)
    });
    rows.collect()
}

/// Ranks directories, counting only the busiest keys.
async fn directories(query: &ActivityQuery<'_>, rows: usize, names: &KeyNames) -> Ranking {
    let keys = query
        .activity
        .hot_keys(&query.all_nodes(), usize::MAX)
        .await;
    let busiest = keys.directories().into_iter().take(rows);
    let rows = busiest.map(|(directory, requests)| Busy {
        directory: match names.is_visible(directory) {
            true => BusyDirectory::of(directory),
            false => BusyDirectory::hidden(),
        },
        requests_per_s: Some(rounded(requests)),
        ..Busy::default()
    });
    (rows.collect(), keys.missing)
}

async fn keys(query: &ActivityQuery<'_>, rows: usize, names: &KeyNames) -> Ranking {
    let keys = query.activity.hot_keys(&query.all_nodes(), rows).await;
    let rows = keys.nodes.iter().map(|(_, reported)| Busy {
        group: Some(query.map.locate(&reported.key).1.0),
        key: match names.is_visible(&reported.key) {
            true => BusyKey::of(&reported.key),
            false => BusyKey::hidden(),
        },
        requests_per_s: Some(rounded(reported.requests)),
        vnode: Some(reported.vnode),
        ..Busy::default()
    });
    (rows.collect(), keys.missing)
}

fn cost(reported: &VnodeLoad) -> f32 {
    reported.reads + WRITE_COST * reported.writes
}

/// Rounds to one decimal place, because rates are sampled.
pub(super) fn rounded(rate: f32) -> f64 {
    (f64::from(rate) * 10.0).round() / 10.0
}
