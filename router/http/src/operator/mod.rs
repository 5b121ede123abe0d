//! Read-only operator endpoints. They use the cluster map and the reports that nodes sent to the placement leader
//! within the last second. Mutating endpoints are in `change`.

pub(super) mod change;
mod described;
mod health;
mod key;
mod key_names;
mod lead;
mod rebuild;
mod recover;
mod ring;
mod routes;
mod seen;
mod split_points;
mod splits;
mod stop;
mod top;
mod verify;

pub(super) use self::described::operations;
pub(super) use self::key::named;
pub(super) use self::key_names::{KeyNames, unescape};
pub(super) use self::seen::no_map;

use caucus_api::placement::operate::Operation;
use caucus_api::placement::{Explain, Forecast};
use caucus_ring::ClusterMap;
use serde_json::{Value, json};
use tokio::time::Instant;

use self::seen::ObservedCluster;
use super::problem::{Code, Problem};
use super::view::{ViewRequest, Viewed};

const VNODES_PARAMS: &[&str] = &["group"];
const RING_PARAMS: &[&str] = &["key", "key64"];

/// Handles `GET /v1/cluster`.
pub(super) async fn cluster(view: ViewRequest) -> Viewed {
    view.params(&[])?;
    let seen = ObservedCluster::observe(&view.frontend).await?;
    let (map, mut cluster) = (&seen.map, health::describe(&seen));
    let pending = map.pending();
    let resizing = Value::from_iter(pending.resizing.iter().map(|group| group.0));
    cluster["cluster_id"] = map.cluster_id().to_string().into();
    cluster["epoch"] = map.epoch().0.into();
    cluster["level"] = pending.level.into();
    cluster["vnodes"] = map.ring().vnodes().into();
    cluster["replication"] = json!({ "factor": pending.replication, "resizing": resizing });
    cluster["nodes"] = seen.nodes().into();
    cluster["placement"] = json!({ "replicas": seen.replicas(map.placement()) });
    cluster["groups"] = seen.groups().into();
    Ok(cluster)
}

/// Handles `GET /v1/nodes`.
pub(super) async fn nodes(view: ViewRequest) -> Viewed {
    view.params(&[])?;
    let seen = ObservedCluster::observe(&view.frontend).await?;
    Ok(seen.nodes().into())
}

/// Handles `GET /v1/nodes/{n}`.
pub(super) async fn node(view: ViewRequest) -> Viewed {
    view.params(&[])?;
    let seen = ObservedCluster::observe(&view.frontend).await?;
    let number = view.segment.parse().ok();
    let found = number.and_then(|number| seen.node(number));
    found.ok_or_else(|| missing(Code::NodeNotFound, "node", &view.segment))
}

/// Handles `GET /v1/groups`.
pub(super) async fn groups(view: ViewRequest) -> Viewed {
    view.params(&[])?;
    let seen = ObservedCluster::observe(&view.frontend).await?;
    Ok(seen.groups().into())
}

/// Handles `GET /v1/groups/{g}`.
pub(super) async fn group(view: ViewRequest) -> Viewed {
    view.params(&[])?;
    let seen = ObservedCluster::observe(&view.frontend).await?;
    let number = view.segment.parse().ok();
    let found = number.and_then(|number| seen.group(number));
    found.ok_or_else(|| missing(Code::GroupNotFound, "group", &view.segment))
}

/// Handles `GET /v1/vnodes?group=`.
pub(super) async fn vnodes(view: ViewRequest) -> Viewed {
    let params = view.params(VNODES_PARAMS)?;
    let map = view.frontend.map().ok_or_else(seen::no_map)?;
    let group = params.text("group")?;
    let wanted = group.map(|named| number_of(&map, named)).transpose()?;
    let vnodes = map
        .ring()
        .iter()
        .filter(|vnode| wanted.is_none_or(|group| map.owner(*vnode).0 == group));
    let load = view.frontend.load(Instant::now() + seen::REPORT_TIMEOUT);
    Ok(ring::vnodes(&map, load.await.as_ref(), vnodes).into())
}

/// Handles `GET /v1/vnodes/{v}`.
pub(super) async fn vnode(view: ViewRequest) -> Viewed {
    view.params(&[])?;
    let map = view.frontend.map().ok_or_else(seen::no_map)?;
    let number: Option<u32> = view.segment.parse().ok();
    let found = map
        .ring()
        .iter()
        .find(|known| Some(known.0.into()) == number);
    let found = found.ok_or_else(|| missing(Code::VnodeNotFound, "vnode", &view.segment))?;
    let load = view.frontend.load(Instant::now() + seen::REPORT_TIMEOUT);
    Ok(ring::vnodes(&map, load.await.as_ref(), std::iter::once(found)).swap_remove(0))
}

/// Handles `GET /v1/ring?key=`.
pub(super) async fn ring(view: ViewRequest) -> Viewed {
    let params = view.params(RING_PARAMS)?;
    match (params.get("key"), params.get("key64")) {
        (None, None) => {
            let map = view.frontend.map().ok_or_else(seen::no_map)?;
            Ok(ring::ring(&map, &view.names))
        }
        _ => key::describe(&view.frontend, &params, &view.names),
    }
}

/// Handles `GET /v1/rebalance`.
pub(super) async fn rebalance(view: ViewRequest) -> Viewed {
    view.params(&[])?;
    let map = view.frontend.map().ok_or_else(seen::no_map)?;
    Ok(ring::rebalance(&map, &view.names))
}

/// Handles `GET /v1/rebalance/plan`.
pub(super) async fn plan(view: ViewRequest) -> Viewed {
    view.params(&[])?;
    let frontend = &view.frontend;
    let deadline = Instant::now() + frontend.options().timeout;
    let requested = Operation::Forecast(Forecast {});
    let forecast = change::done(frontend.operate(requested, deadline).await)?;
    let map = frontend.map().ok_or_else(seen::no_map)?;
    Ok(ring::plan(&map, &forecast, &view.names))
}

/// Handles `GET /v1/rebalance/explain`.
pub(super) async fn explain(view: ViewRequest) -> Viewed {
    view.params(&[])?;
    let frontend = &view.frontend;
    let deadline = Instant::now() + frontend.options().timeout;
    let requested = Operation::Explain(Explain {});
    let reported = change::done(frontend.operate(requested, deadline).await)?;
    Ok(ring::explain(&reported, &view.names))
}

/// Resolves the data group that a path segment or parameter names.
fn number_of(map: &ClusterMap, named: &str) -> Result<u32, Problem> {
    let known = |number: &u32| map.groups().iter().any(|group| group.id.0 == *number);
    let number = named.parse().ok().filter(known);
    number.ok_or_else(|| missing(Code::GroupNotFound, "group", named))
}

/// Resolves a data group, or the placement group for `0`.
fn any_group(map: &ClusterMap, named: &str) -> Result<u32, Problem> {
    match named {
        "0" => Ok(0),
        named => number_of(map, named),
    }
}

fn missing(code: Code, what: &str, named: &str) -> Problem {
    let named: String = named.chars().take(32).collect();
    Problem::new(code, format!("there is no {what} `{named}`"))
}
