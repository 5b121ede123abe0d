//! Operator endpoints that modify the cluster.

use caucus_accounts::ClusterPrivilege;
use caucus_api::placement::leaving_node::Change;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::{
    Abort, EmptyGroup, LeavingNode, MoveReplica, MoveVnodes, OperationResult, Plan, PlannedMove,
    Upgrade,
};
use caucus_ring::{ClusterMap, GroupId};
use caucus_router::PlacementError;
use http::StatusCode;
use http::request::Parts;
use serde_json::json;
use tokio::time::Instant;

use super::{
    any_group, lead, missing, number_of, rebuild, recover, ring, routes, seen, splits, stop,
};
use crate::call::{HttpCall, TIMEOUT, require};
use crate::openapi::{self, decimal, fields, list, number};
use crate::params::Params;
use crate::payload::Payload;
use crate::problem::{Code, Problem, invalid};
use crate::reply::{self, Answer};
use crate::{body, route};

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "ReplicaMove")]
struct Move {
    /// The node that loses a replica. If omitted, the group gains a replica.
    from: Option<u32>,
    /// The node that gains a replica. If omitted, the group loses a replica.
    to: Option<u32>,
}

impl Move {
    fn of(self, group: u32) -> Result<Operation, Problem> {
        match (self.from, self.to) {
            (None, None) => Err(invalid(
                "specify `from` (the node that loses a replica), `to` (the node that gains one), or both",
            )),
            (Some(0), _) | (_, Some(0)) => Err(invalid("node ids start at 1")),
            (from, to) => Ok(Operation::MoveReplica(MoveReplica {
                group,
                from: from.unwrap_or(0),
                to: to.unwrap_or(0),
            })),
        }
    }
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "NodeReplace")]
struct Replace {
    /// The replacement node.
    with: u32,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "VnodesMove")]
struct Vnodes {
    vnodes: Vec<u32>,
    /// The destination group.
    to: u32,
}

/// A plan as returned by `GET /v1/rebalance/plan`. Its other fields are informational and ignored.
#[derive(Default, serde::Deserialize, schemars::JsonSchema)]
#[schemars(rename = "PlanToApply")]
struct Planned {
    #[serde(default)]
    epoch: u64,
    #[serde(default)]
    steps: Vec<PlannedStep>,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[schemars(rename = "PlanStep")]
struct PlannedStep {
    from: u32,
    to: u32,
    vnodes: Vec<u32>,
}

impl Planned {
    fn plan(self) -> Result<Plan, Problem> {
        let steps = self.steps.into_iter();
        let moves = steps.map(|step| PlannedMove {
            from: step.from,
            to: step.to,
            vnodes: step.vnodes,
        });
        let moves: Vec<PlannedMove> = moves.collect();
        match self.epoch == 0 && !moves.is_empty() {
            true => Err(invalid(
                "a plan with steps must include the `epoch` that it was made for",
            )),
            false => Ok(Plan {
                epoch: self.epoch,
                moves,
            }),
        }
    }
}

#[derive(Default, serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "GroupsAdd")]
struct Groups {
    /// The number of groups to add. Defaults to 1.
    count: Option<u32>,
}

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
struct ReplicationChange {
    /// The number of replicas of each data group: 1 to 7.
    factor: u32,
}

const NODE_PARAMS: &[&str] = &["timeout", "dead"];
const GROUP_PARAMS: &[&str] = &["timeout", "undo"];

/// The error codes with which the placement leader may reject an operation.
pub(super) const REFUSALS: &[Code] = &[
    Code::MixedVersions,
    Code::NodeNotFound,
    Code::GroupNotFound,
    Code::VnodeNotFound,
    Code::LastGroup,
    Code::TooFewNodes,
    Code::NodeInUse,
    Code::NodeAlive,
    Code::InProgress,
    Code::ReplicaBehind,
    Code::ReplicaExists,
    Code::StalePlan,
    Code::Paused,
    Code::OtherVersion,
    Code::InvalidRequest,
    Code::Unavailable,
    Code::BadTarget,
];

/// Returns the schema of a plan step, as [`ring::steps`] writes it.
pub(super) fn step() -> serde_json::Value {
    let step = fields().numbers("from to").has("arc_share", decimal());
    step.has("vnodes", list(number())).named("Step")
}

pub(super) fn operations() -> Vec<openapi::Operation> {
    let operations = of_nodes().into_iter().chain(of_groups());
    let operations = operations.chain([
        rebuild::operation(),
        openapi::post(
            "set_replication",
            "/v1/cluster/replication",
            "Changes the replication factor",
        )
        .takes::<ReplicationChange>(),
    ]);
    // Generated clients derive a type name from the released name of this schema.
    let done = || fields().numbers("level change?").named("Operated");
    let operations = operations
        .chain(of_rebalancing())
        .map(|it| it.gives(200, done()).gives(202, done()));
    let (apply, transfer) = ("/v1/rebalance/apply", "/v1/groups/{group}/transfer-leader");
    let applied = fields().numbers("level epoch").list("steps", step());
    let applied = applied.named("Applied");
    let operations = operations.chain([
        openapi::post("apply_plan", apply, "Applies a rebalancing plan")
            .takes::<Planned>()
            .gives(200, applied.clone())
            .gives(202, applied),
        openapi::post(
            "transfer_leader",
            transfer,
            "Transfers a group's leadership to another node",
        )
        .takes::<lead::Transfer>()
        .gives(200, fields().numbers("group leader")),
        openapi::post(
            "verify_group",
            "/v1/groups/{group}/verify",
            "Starts a consistency check of a group",
        )
        .gives(202, super::verify::schema()),
        stop::reservation(),
    ]);
    operations
        .map(|it| it.query(TIMEOUT).fails(REFUSALS))
        .chain([recover::operation().query(TIMEOUT)])
        .collect()
}

fn of_nodes() -> [openapi::Operation; 4] {
    const NODE: &str = "/v1/nodes/{node}";
    let (drain, add) = ("/v1/nodes/{node}/drain", "/v1/nodes/{node}/add");
    let replace = "/v1/nodes/{node}/replace";
    [
        openapi::post("drain_node", drain, "Moves all replicas off a node"),
        openapi::post("add_node", add, "Allows replicas on a drained node again"),
        openapi::post(
            "replace_node",
            replace,
            "Moves all replicas of a node to a replacement node",
        )
        .takes::<Replace>(),
        openapi::delete("remove_node", NODE, "Removes a node from the cluster").query(NODE_PARAMS),
    ]
}

fn of_groups() -> [openapi::Operation; 4] {
    const GROUP: &str = "/v1/groups/{group}";
    let (replica, vnodes) = ("/v1/groups/{group}/move-replica", "/v1/vnodes/move");
    [
        openapi::post("add_groups", "/v1/groups", "Adds groups").takes::<Groups>(),
        openapi::delete(
            "remove_group",
            GROUP,
            "Removes a group after moving its vnodes to other groups",
        )
        .query(GROUP_PARAMS),
        openapi::post("move_replica", replica, "Moves a replica to another node").takes::<Move>(),
        openapi::post("move_vnodes", vnodes, "Moves vnodes to another group").takes::<Vnodes>(),
    ]
}

fn of_rebalancing() -> [openapi::Operation; 4] {
    let (upgrade, pause) = ("/v1/cluster/upgrade", "/v1/rebalance/pause");
    let (resume, abort) = ("/v1/rebalance/resume", "/v1/rebalance/abort");
    [
        openapi::post(
            "upgrade",
            upgrade,
            "Raises the format level to enable a release's new features",
        ),
        openapi::post("pause", pause, "Pauses automatic rebalancing"),
        openapi::post("resume", resume, "Resumes automatic rebalancing"),
        openapi::post(
            "abort",
            abort,
            "Pauses rebalancing and rolls back moves in progress",
        ),
    ]
}

/// Rejects a method that the path's OpenAPI operations do not include.
fn check_method(parts: &Parts) -> Result<(), Problem> {
    match route::endpoint(parts.uri.path()) {
        Some(endpoint) if endpoint.accepts(&parts.method) => Ok(()),
        Some(endpoint) => Err(Problem::method_not_allowed(&endpoint.allow)),
        None => Err(Problem::method_not_allowed("GET")),
    }
}

/// Responds when the operation has completed (200) or started (202).
pub(crate) async fn handle(call: HttpCall<'_>) -> Result<Answer, Problem> {
    let (frontend, parts) = (call.frontend, call.parts);
    let until = Instant::now() + frontend.options().timeout;
    require(frontend, ClusterPrivilege::Rebalance, until).await?;
    check_method(parts)?;
    let segments: Vec<&str> = parts.uri.path().split('/').skip(2).collect();
    if segments == ["routes"] {
        return routes::change(call).await;
    }
    let known: &[&str] = match segments[..] {
        ["nodes", _] => NODE_PARAMS,
        ["groups", _] => GROUP_PARAMS,
        _ => TIMEOUT,
    };
    let params = call.params(known)?;
    let timeout = call.timeout(&params)?;
    if let ["nodes", node, "safe-to-stop"] = segments[..] {
        let verdict = stop::reserve(call, node, timeout).await?;
        return Ok(reply::value(StatusCode::OK, &verdict));
    }
    let deadline = Instant::now() + timeout;
    if segments == ["cluster", "recover"] {
        return recover::handle(call, deadline).await;
    }
    if segments == ["splits"] {
        return Box::pin(splits::change(call, deadline)).await;
    }
    let map = frontend.map().ok_or_else(seen::no_map)?;
    if let ["groups", group, "transfer-leader"] = segments[..] {
        let group = any_group(&map, group)?;
        return lead::transfer(call, group, deadline).await;
    }
    if let ["groups", group, "verify"] = segments[..] {
        return super::verify::start(frontend, any_group(&map, group)?, deadline).await;
    }
    let operation = match segments[..] {
        ["groups", group, "rebuild"] => {
            rebuild::parse(any_group(&map, group)?, call.payload).await?
        }
        _ => operation(&segments, &map, &params, call.payload).await?,
    };
    let is_plan = matches!(operation, Operation::Plan(_));
    let operated = frontend.operate(operation, deadline).await;
    match is_plan {
        true => taken(&map, &done(operated)?),
        false => described(operated),
    }
}

async fn operation(
    segments: &[&str],
    map: &ClusterMap,
    params: &Params<'_>,
    payload: &mut Payload,
) -> Result<Operation, Problem> {
    let node = |named: &str, change, heir| {
        let number = named.parse().ok();
        let known = number.filter(|number| map.nodes().iter().any(|node| node.id.0 == *number));
        // Removal is idempotent, so it accepts a node that is no longer in the map.
        let node = match change {
            Change::Remove => number,
            _ => known,
        };
        let node = node.ok_or_else(|| missing(Code::NodeNotFound, "node", named))?;
        Ok::<_, Problem>(Operation::Node(LeavingNode {
            node,
            change: change.into(),
            is_dead: params.flag("dead")?,
            heir,
        }))
    };
    Ok(match segments {
        ["groups", group, "move-replica"] => {
            let group = any_group(map, group)?;
            body::parse::<Move>(&payload.read().await?)?.of(group)?
        }
        ["nodes", named, "replace"] => {
            let Replace { with } = body::parse(&payload.read().await?)?;
            node(named, Change::Replace, with)?
        }
        ["nodes", named, "drain"] => node(named, Change::Drain, 0)?,
        ["nodes", named, "add"] => node(named, Change::Add, 0)?,
        ["nodes", named] => node(named, Change::Remove, 0)?,
        ["vnodes", "move"] => {
            let body = payload.read().await?;
            let Vnodes { vnodes, to } = body::parse(&body)?;
            Operation::MoveVnodes(MoveVnodes { vnodes, to })
        }
        ["groups"] => {
            let requested: Groups = body::parse_optional(&payload.read().await?)?;
            Operation::AddGroups(requested.count.unwrap_or(1))
        }
        ["groups", named] => {
            let undo = params.flag("undo")?;
            // Removal is idempotent, so it accepts a group that is already gone.
            let gone = named.parse().ok();
            let gone = gone.filter(|group| !undo && map.is_gone(GroupId(*group)));
            let group = gone.map_or_else(|| number_of(map, named), Ok)?;
            Operation::EmptyGroup(EmptyGroup { group, undo })
        }
        ["rebalance", "abort"] => Operation::Abort(Abort {}),
        ["rebalance", "apply"] => {
            let body = payload.read().await?;
            Operation::Plan(body::parse_any::<Planned>(&body)?.plan()?)
        }
        ["rebalance", "pause"] => Operation::Pause(true),
        ["rebalance", "resume"] => Operation::Pause(false),
        ["cluster", "replication"] => {
            let ReplicationChange { factor } = body::parse(&payload.read().await?)?;
            Operation::SetReplication(factor)
        }
        ["cluster", "upgrade"] => Operation::Upgrade(Upgrade {}),
        _ => return Err(Problem::no_route(&format!("/v1/{}", segments.join("/")))),
    })
}

fn described(operated: Result<OperationResult, PlacementError>) -> Result<Answer, Problem> {
    let operated = done(operated)?;
    let status = match operated.change {
        0 => StatusCode::OK,
        _ => StatusCode::ACCEPTED,
    };
    Ok(reply::object(status, |object| {
        object.number("level", operated.level.into());
        if operated.change != 0 {
            object.number("change", operated.change);
        }
    }))
}

/// Builds the response for an accepted plan.
fn taken(map: &ClusterMap, operated: &OperationResult) -> Result<Answer, Problem> {
    let status = match operated.planned.is_empty() {
        true => StatusCode::OK,
        false => StatusCode::ACCEPTED,
    };
    let steps = ring::steps(map, &operated.planned);
    let body = json!({ "level": operated.level, "epoch": operated.epoch, "steps": steps });
    Ok(reply::value(status, &body))
}

/// Converts a failed or rejected operation into a problem.
pub(super) fn done(
    operated: Result<OperationResult, PlacementError>,
) -> Result<OperationResult, Problem> {
    let operated = operated.map_err(|error| match error {
        PlacementError::Invalid(_) => Problem::new(
            Code::MixedVersions,
            "the placement leader runs an older release that does not support this operation",
        ),
        PlacementError::Refused(why) => Problem::new(Code::BadTarget, why),
        error => Problem::new(Code::Unavailable, error.to_string()),
    })?;
    if !operated.refusal.is_empty() {
        return Err(Problem::new(code(&operated.refusal), operated.detail));
    }
    Ok(operated)
}

/// Maps a rejection to its code. An unknown one, as from a newer release, becomes `BadTarget`.
fn code(refusal: &str) -> Code {
    let mut known = REFUSALS.iter().copied();
    let found = known.find(|code| code.name() == refusal);
    found.unwrap_or(Code::BadTarget)
}
