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
mod splits;
mod stop;
mod top;
mod verify;

pub use self::described::operations;
pub(super) use self::key::named;
pub(super) use self::key_names::{KeyNames, unescape};
pub use self::seen::no_map;

use std::time::Duration;

use caucus_access::Accessor;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::{Explain, Forecast};
use caucus_http_types::cluster::{GroupInfo, NodeInfo, NodeWithReplicas};
use caucus_http_types::rebalance::{Held, Rebalance, RebalancePlan};
use caucus_http_types::ring::{RingLookup, Vnode};
use caucus_ring::{ClusterMap, GroupId, NodeId};
use tokio::time::Instant;

use super::problem::{Code, Problem};
use crate::call::HttpCall;
use crate::reply::Reply;

/// The status of rebalancing omits its progress if the placement leader does not respond within this time.
const PROGRESS_TIMEOUT: Duration = Duration::from_millis(500);

async fn nodes(call: HttpCall<'_>) -> Result<Reply<Vec<NodeInfo>>, Problem> {
    Ok(Reply::ok(&seen::nodes(&seen::observe(&call).await?)))
}

async fn node(call: HttpCall<'_>, named: &str) -> Result<Reply<NodeWithReplicas>, Problem> {
    let observed = seen::observe(&call).await?;
    let id = named.parse().ok().map(NodeId);
    let found = id.and_then(|id| observed.map.node(id));
    let found = found.ok_or_else(|| missing(Code::NodeNotFound, "node", named))?;
    let mut node = seen::node(&observed, found);
    node.groups = Some(seen::replicas_of_node(&observed, found.id));
    Ok(Reply::ok(&NodeWithReplicas { node }))
}

async fn groups(call: HttpCall<'_>) -> Result<Reply<Vec<GroupInfo>>, Problem> {
    Ok(Reply::ok(&seen::groups(&seen::observe(&call).await?)))
}

async fn group(call: HttpCall<'_>, named: &str) -> Result<Reply<GroupInfo>, Problem> {
    let observed = seen::observe(&call).await?;
    let id = named.parse().ok().map(GroupId);
    let found = id.and_then(|id| observed.map.group(id));
    let found = found.ok_or_else(|| missing(Code::GroupNotFound, "group", named))?;
    Ok(Reply::ok(&seen::single_group(&observed, found)))
}

async fn vnodes(call: HttpCall<'_>) -> Result<Reply<Vec<Vnode>>, Problem> {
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
    let described = ring::vnodes(&map, load.await.as_ref(), vnodes);
    Ok(Reply::ok(&described))
}

async fn vnode(call: HttpCall<'_>, named: &str) -> Result<Reply<Vnode>, Problem> {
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
    let described = ring::vnodes(&map, load.await.as_ref(), std::iter::once(found));
    Ok(Reply::ok(&described[0]))
}

async fn ring(call: HttpCall<'_>) -> Result<Reply<RingLookup>, Problem> {
    let has_key = call
        .params
        .get("key")
        .or(call.params.get("key64"))
        .is_some();
    let (system, names) = (&call.views.system, KeyNames::of(call.accessor));
    Ok(Reply::ok(&match (has_key, call.params.get("prefix")) {
        (false, None) => {
            let map = system.map().ok_or_else(seen::no_map)?;
            RingLookup::Ring(ring::ring(&map, &names))
        }
        (false, Some(prefix)) => RingLookup::Prefix(key::describe_prefix(system, prefix)?),
        (true, None) => RingLookup::Key(key::describe(system, call.params, &names)?.into()),
        (true, Some(_)) => {
            let why = "specify either a key or a `prefix`";
            return Err(Problem::new(Code::BadQueryValue, why));
        }
    }))
}

async fn rebalance(call: HttpCall<'_>) -> Result<Reply<Rebalance>, Problem> {
    let map = call.views.system.map().ok_or_else(seen::no_map)?;
    let mut progress = None;
    if ring::may_have_progress(&map) {
        let deadline = Instant::now() + PROGRESS_TIMEOUT;
        let reported = call.views.system.placement_report(deadline).await;
        progress = reported.and_then(|it| it.progress);
    }
    let names = KeyNames::of(call.accessor);
    Ok(Reply::ok(&ring::rebalance(&map, &names, progress.as_ref())))
}

async fn plan(call: HttpCall<'_>) -> Result<Reply<RebalancePlan>, Problem> {
    let accessor = &call.views.system;
    let requested = Operation::Forecast(Forecast {});
    let forecast = change::done(accessor.operate(requested, call.deadline).await)?;
    let map = accessor.map().ok_or_else(seen::no_map)?;
    let names = KeyNames::of(call.accessor);
    Ok(Reply::ok(&ring::plan(&map, &forecast, &names)))
}

async fn explain(call: HttpCall<'_>) -> Result<Reply<Vec<Held>>, Problem> {
    let accessor = &call.views.system;
    let requested = Operation::Explain(Explain {});
    let reported = change::done(accessor.operate(requested, call.deadline).await)?;
    let names = KeyNames::of(call.accessor);
    Ok(Reply::ok(&ring::explain(&reported, &names)))
}

/// Resolves the data group that a path segment or parameter names.
fn number_of(map: &ClusterMap, named: &str) -> Result<u32, Problem> {
    let known = |number: &u32| map.groups().iter().any(|group| group.id.0 == *number);
    let number = named.parse().ok().filter(known);
    number.ok_or_else(|| missing(Code::GroupNotFound, "group", named))
}

/// Resolves a data group, or the placement group for `0`.
fn any_group(accessor: &Accessor, named: &str) -> Result<u32, Problem> {
    let map = accessor.map().ok_or_else(no_map)?;
    match named {
        "0" => Ok(0),
        named => number_of(&map, named),
    }
}

fn missing(code: Code, what: &str, named: &str) -> Problem {
    let named: String = named.chars().take(32).collect();
    Problem::new(code, format!("there is no {what} `{named}`"))
}
