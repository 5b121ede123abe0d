//! Routing rules, which select the part of a key that determines its group.

use std::sync::Arc;

use caucus_access::Accessor;
use caucus_api::placement::SetRoute;
use caucus_api::placement::operate::Operation;
use caucus_http_types::ring::{RequestedRule, Route, RouteRule, RouteSet, Routes};
use caucus_ring::{ClusterMap, Rule, RuleEntry, Rules, wire};
use tokio::time::Instant;

use super::change::done;
use super::{KeyNames, key, seen};
use crate::call::HttpCall;
use crate::problem::{Code, Problem, invalid};
use crate::reply::Reply;
use crate::{body, openapi};

/// The query parameters of `PUT` and `DELETE`.
const PARAMS: &[&str] = &["prefix", "prefix64", "if_version", "timeout"];

pub(super) fn operations() -> [openapi::Operation; 3] {
    const ROUTES: &str = "/v1/routes";
    let codes = &[
        Code::KeyEmpty,
        Code::KeyTooLong,
        Code::InvalidRequest,
        Code::PrefixNotEmpty,
        Code::OtherVersion,
        Code::InProgress,
        Code::BadTarget,
        Code::Unavailable,
    ];
    let list = "Lists the routing rules";
    let set = "Sets the routing rule for a prefix";
    [
        openapi::get("list_routes", ROUTES, list).shows(routes),
        openapi::put("set_route", ROUTES, set)
            .handler(self::set)
            .query(PARAMS)
            .takes::<RouteSet>()
            .fails(codes),
        openapi::delete(
            "remove_route",
            ROUTES,
            "Removes the routing rule for a prefix",
        )
        .handler(remove)
        .query(PARAMS)
        .fails(codes),
    ]
}

fn requested(wanted: &RouteSet) -> Result<Rule, Problem> {
    match (wanted.rule, wanted.segments) {
        (RequestedRule::Segments, Some(segments)) => Ok(Rule::Segments(segments)),
        (RequestedRule::Directory, None) => Ok(Rule::Directory),
        (RequestedRule::Key, None) => Ok(Rule::WholeKey),
        (RequestedRule::Tag, None) => Ok(Rule::Tag),
        (RequestedRule::Segments, None) | (_, Some(_)) => Err(invalid(
            "the `segments` field is required for the rule `segments` and not allowed for other rules",
        )),
    }
}

async fn routes(call: HttpCall<'_>) -> Result<Reply<Routes>, Problem> {
    let map = call.views.system.map().ok_or_else(seen::no_map)?;
    Ok(described(map.rules(), &KeyNames::of(call.accessor)))
}

async fn set(call: HttpCall<'_>) -> Result<Reply<Routes>, Problem> {
    let wanted: RouteSet = body::parse(&call.payload.read().await?)?;
    change(call, Some(requested(&wanted)?)).await
}

async fn remove(call: HttpCall<'_>) -> Result<Reply<Routes>, Problem> {
    change(call, None).await
}

/// Sets or removes a rule, and responds once the change is in effect.
async fn change(call: HttpCall<'_>, rule: Option<Rule>) -> Result<Reply<Routes>, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    let prefix = key::named(call.params, "prefix", "prefix64")?;
    let version = call.params.number("if_version", 0..=usize::MAX >> 1)?;
    let wanted = rule.map(|rule| RuleEntry {
        prefix: prefix.to_vec(),
        rule,
    });
    let checked = Rules::new(0, wanted.iter().cloned().collect());
    let checked = checked.map_err(|error| Problem::new(Code::InvalidRequest, error.to_string()))?;
    if let Some(wanted) = &wanted {
        check_tree(accessor, wanted, &checked, deadline).await?;
    }
    let encoded = wanted.as_ref().map(wire::RuleEntry::from);
    let requested = Operation::SetRoute(SetRoute {
        prefix: prefix.clone(),
        kind: encoded.as_ref().map_or(0, |encoded| encoded.kind),
        segments: encoded.as_ref().map_or(0, |encoded| encoded.segments),
        version: version.map(|version| version as u64),
    });
    let operated = done(accessor.operate(requested, deadline).await)?;
    let map = in_force(accessor, operated.change, deadline).await?;
    let names = KeyNames::of(accessor);
    if was_applied(map.rules(), operated.change, &prefix, wanted.as_ref())? {
        return Ok(described(map.rules(), &names));
    }
    caucus_access::changes::record_rollback();
    Err(refused(&map, &names))
}

/// Whether the change to `version` has set or removed the rule. A refusal also raises the version.
fn was_applied(
    rules: &Rules,
    version: u64,
    prefix: &[u8],
    wanted: Option<&RuleEntry>,
) -> Result<bool, Problem> {
    let is_wanted = rules.entries().iter().find(|entry| entry.prefix == prefix) == wanted;
    if !is_wanted && rules.version() > version {
        let why = "the change was refused or replaced during a concurrent change of the rules; repeat the request";
        return Err(Problem::new(Code::Unavailable, why));
    }
    Ok(is_wanted)
}

/// Refuses a new rule that divides a ZooKeeper tree. `alone` holds only that rule.
async fn check_tree(
    accessor: &Accessor,
    wanted: &RuleEntry,
    alone: &Rules,
    deadline: Instant,
) -> Result<(), Problem> {
    let (system, map) = (
        accessor.as_system(),
        accessor.map().ok_or_else(seen::no_map)?,
    );
    let divides = system.divides_znode_tree(map.rules(), wanted, alone, deadline);
    match divides.await? {
        true => Err(invalid(
            "the rule would divide a ZooKeeper tree, whose znodes must share a vnode; use separate trees \
             (`zookeeper.tree`) to spread the load",
        )),
        false => Ok(()),
    }
}

/// Waits for a cluster map whose rules are at `version` or later.
async fn in_force(
    accessor: &Accessor,
    version: u64,
    deadline: Instant,
) -> Result<Arc<ClusterMap>, Problem> {
    let mut map = accessor.map().ok_or_else(seen::no_map)?;
    while map.rules().version() < version {
        let next = accessor.map_after(map.epoch(), deadline).await;
        map = next.ok_or_else(|| {
            let why = match map.pending().moves.is_empty() {
                true => "the groups have not responded yet; repeat the request to get the result",
                false => "the rules change after the vnode moves in progress finish; repeat the request to get the \
                 result; `caucus cluster status` names a stuck move and its remedy",
            };
            Problem::new(Code::InProgress, why)
        })?;
    }
    Ok(map)
}

/// Returns the reason that the rules were not changed.
fn refused(map: &ClusterMap, names: &KeyNames) -> Problem {
    match map.pending().rules.refused.as_deref() {
        Some(key) if !key.is_empty() => {
            let key = names.quote(key);
            let why = format!(
                "the rule would move the key {key}; delete the affected keys and discard their history \
                 (`caucus compact`) first"
            );
            Problem::new(Code::PrefixNotEmpty, why)
        }
        _ => Problem::new(
            Code::Unavailable,
            "a group did not respond in time, so the rules are unchanged; retry when `caucus cluster \
             status` reports a healthy cluster",
        ),
    }
}

fn described(rules: &Rules, names: &KeyNames) -> Reply<Routes> {
    let routes = rules.entries().iter().map(|entry| {
        let (rule, segments) = match entry.rule {
            Rule::Segments(segments) => (RouteRule::Segments, Some(segments)),
            Rule::Directory => (RouteRule::Directory, None),
            Rule::WholeKey => (RouteRule::Key, None),
            Rule::Tag => (RouteRule::Tag, None),
        };
        Route {
            prefix: names.prefix(&entry.prefix),
            rule,
            segments,
        }
    });
    Reply::ok(&Routes {
        routes: routes.collect(),
        version: rules.version(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_later_version_does_not_confirm_a_change() {
        let rules = Rules::new(3, Vec::new()).unwrap();
        let wanted = RuleEntry {
            prefix: b"/a/".to_vec(),
            rule: Rule::WholeKey,
        };
        assert_eq!(was_applied(&rules, 3, b"/a/", Some(&wanted)), Ok(false));
        assert!(was_applied(&rules, 2, b"/a/", Some(&wanted)).is_err());
        assert_eq!(was_applied(&rules, 2, b"/a/", None), Ok(true));
    }
}
