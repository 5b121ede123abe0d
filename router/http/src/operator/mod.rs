//! Read-only operator endpoints. They use the cluster map and the reports that nodes sent to the placement leader
//! within the last second. Mutating endpoints are in `change`.

mod change;
mod described;
mod health;
mod key;
mod key_names;
mod lead;
mod plans;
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

use std::time::Duration;

use caucus_access::Frontend;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::{Explain, Forecast};
use caucus_ring::ClusterMap;
use serde_json::{Value, json};
use tokio::time::Instant;

use self::seen::ObservedCluster;
use super::problem::{Code, Problem};
use crate::call::HttpCall;

/// The status of rebalancing omits its progress if the placement leader does not respond within this time.
const PROGRESS_TIMEOUT: Duration = Duration::from_millis(500);

async fn cluster(call: HttpCall<'_>) -> Result<Value, Problem> {
    let seen = ObservedCluster::observe(&call.views.system).await?;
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
    if let Some(follow) = crate::follow::summary(call.frontend) {
        cluster["follow"] = follow;
    }
    Ok(cluster)
}

async fn nodes(call: HttpCall<'_>) -> Result<Value, Problem> {
    let seen = ObservedCluster::observe(&call.views.system).await?;
    Ok(seen.nodes().into())
}

async fn node(call: HttpCall<'_>, named: &str) -> Result<Value, Problem> {
    let seen = ObservedCluster::observe(&call.views.system).await?;
    let number = named.parse().ok();
    let found = number.and_then(|number| seen.node(number));
    found.ok_or_else(|| missing(Code::NodeNotFound, "node", named))
}

async fn groups(call: HttpCall<'_>) -> Result<Value, Problem> {
    let seen = ObservedCluster::observe(&call.views.system).await?;
    Ok(seen.groups().into())
}

async fn group(call: HttpCall<'_>, named: &str) -> Result<Value, Problem> {
    let seen = ObservedCluster::observe(&call.views.system).await?;
    let number = named.parse().ok();
    let found = number.and_then(|number| seen.group(number));
    found.ok_or_else(|| missing(Code::GroupNotFound, "group", named))
}

async fn vnodes(call: HttpCall<'_>) -> Result<Value, Problem> {
    let map = call.views.system.map().ok_or_else(seen::no_map)?;
    let group = call.params.text("group")?;
    let wanted = group.map(|named| number_of(&map, named)).transpose()?;
    let vnodes = map
        .ring()
        .iter()
        .filter(|vnode| wanted.is_none_or(|group| map.owner(*vnode).0 == group));
    let load = call
        .views
        .system
        .load(Instant::now() + seen::REPORT_TIMEOUT);
    Ok(ring::vnodes(&map, load.await.as_ref(), vnodes).into())
}

async fn vnode(call: HttpCall<'_>, named: &str) -> Result<Value, Problem> {
    let map = call.views.system.map().ok_or_else(seen::no_map)?;
    let number: Option<u32> = named.parse().ok();
    let found = map
        .ring()
        .iter()
        .find(|known| Some(known.0.into()) == number);
    let found = found.ok_or_else(|| missing(Code::VnodeNotFound, "vnode", named))?;
    let load = call
        .views
        .system
        .load(Instant::now() + seen::REPORT_TIMEOUT);
    Ok(ring::vnodes(&map, load.await.as_ref(), std::iter::once(found)).swap_remove(0))
}

async fn ring(call: HttpCall<'_>) -> Result<Value, Problem> {
    let has_key = call
        .params
        .get("key")
        .or(call.params.get("key64"))
        .is_some();
    match (has_key, call.params.get("prefix")) {
        (false, None) => {
            let map = call.views.system.map().ok_or_else(seen::no_map)?;
            Ok(ring::ring(&map, &KeyNames::of(call.frontend)))
        }
        (false, Some(prefix)) => key::describe_prefix(&call.views.system, prefix),
        (true, Some(_)) => Err(Problem::new(
            Code::BadQueryValue,
            "specify either a key or a `prefix`",
        )),
        (true, None) => key::describe(
            &call.views.system,
            call.params,
            &KeyNames::of(call.frontend),
        ),
    }
}

async fn rebalance(call: HttpCall<'_>) -> Result<Value, Problem> {
    let map = call.views.system.map().ok_or_else(seen::no_map)?;
    let mut progress = None;
    if ring::may_have_progress(&map) {
        let deadline = Instant::now() + PROGRESS_TIMEOUT;
        let reported = call.views.system.placement_report(deadline).await;
        progress = reported.and_then(|it| it.progress);
    }
    let names = KeyNames::of(call.frontend);
    Ok(ring::rebalance(&map, &names, progress.as_ref()))
}

async fn plan(call: HttpCall<'_>) -> Result<Value, Problem> {
    let frontend = &call.views.system;
    let requested = Operation::Forecast(Forecast {});
    let forecast = change::done(frontend.operate(requested, call.deadline).await)?;
    let map = frontend.map().ok_or_else(seen::no_map)?;
    Ok(ring::plan(&map, &forecast, &KeyNames::of(call.frontend)))
}

async fn explain(call: HttpCall<'_>) -> Result<Value, Problem> {
    let frontend = &call.views.system;
    let requested = Operation::Explain(Explain {});
    let reported = change::done(frontend.operate(requested, call.deadline).await)?;
    Ok(ring::explain(&reported, &KeyNames::of(call.frontend)))
}

/// Resolves the data group that a path segment or parameter names.
fn number_of(map: &ClusterMap, named: &str) -> Result<u32, Problem> {
    let known = |number: &u32| map.groups().iter().any(|group| group.id.0 == *number);
    let number = named.parse().ok().filter(known);
    number.ok_or_else(|| missing(Code::GroupNotFound, "group", named))
}

/// Resolves a data group, or the placement group for `0`.
fn any_group(frontend: &Frontend, named: &str) -> Result<u32, Problem> {
    let map = frontend.map().ok_or_else(no_map)?;
    match named {
        "0" => Ok(0),
        named => number_of(&map, named),
    }
}

fn missing(code: Code, what: &str, named: &str) -> Problem {
    let named: String = named.chars().take(32).collect();
    Problem::new(code, format!("there is no {what} `{named}`"))
}
