//! Operator endpoints that modify the cluster.

use caucus_api::placement::leaving_node::Change;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::{
    Abort, EmptyGroup, LeavingNode, MoveReplica, MoveVnodes, OperationResult, RebuildReplica,
    Upgrade,
};
use caucus_http_types::cluster::{
    Consistency, GroupsAdd, LeadTransfer, NodeReplace, Operated, ReplicaMove, ReplicaRebuild,
    ReplicationChange,
};
use caucus_http_types::rebalance::{Applied, PlanToApply};
use caucus_http_types::ring::VnodesMove;
use caucus_ring::{GroupId, NodeId};
use caucus_router::PlacementError;
use http::StatusCode;

use super::plans::apply_plan;
use super::{any_group, lead, missing, no_map, number_of, recover, stop};
use crate::body;
use crate::call::{HttpCall, TIMEOUT};
use crate::openapi;
use crate::problem::{Code, Problem, invalid};
use crate::reply::{FullResponse, Reply};

/// The error codes with which the placement leader may reject an operation.
pub(super) const REFUSALS: &[Code] = &[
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

pub(super) fn operations() -> Vec<openapi::Operation> {
    let operations = of_nodes().into_iter().chain(of_groups());
    let operations = operations.chain([
        openapi::post(
            "rebuild_replica",
            "/v1/groups/{group}/rebuild",
            "Rebuilds a replica on its node from the other replicas",
        )
        .handler(rebuild_replica)
        .takes::<ReplicaRebuild>(),
        openapi::post(
            "set_replication",
            "/v1/cluster/replication",
            "Changes the replication factor",
        )
        .handler(set_replication)
        .takes::<ReplicationChange>(),
    ]);
    let operations = operations
        .chain(of_rebalancing())
        .map(|it| it.returns::<Operated>(200).returns::<Operated>(202));
    let (apply, transfer) = ("/v1/rebalance/apply", "/v1/groups/{group}/transfer-leader");
    let operations = operations.chain([
        openapi::post("apply_plan", apply, "Applies a rebalancing plan")
            .handler(apply_plan)
            .takes::<PlanToApply>()
            .returns::<Applied>(202),
        openapi::post(
            "transfer_leader",
            transfer,
            "Transfers a group's leadership to another node",
        )
        .handler(lead::transfer)
        .takes::<LeadTransfer>(),
        openapi::post(
            "verify_group",
            "/v1/groups/{group}/verify",
            "Starts a consistency check of a group",
        )
        .handler(super::verify::start)
        .returns::<Consistency>(202),
        stop::reservation(),
    ]);
    operations
        .map(|it| it.query(TIMEOUT).fails(REFUSALS))
        .chain([recover::operation().query(TIMEOUT)])
        .chain([recover::discard_operation().query(TIMEOUT)])
        .collect()
}

fn of_nodes() -> [openapi::Operation; 4] {
    const NODE: &str = "/v1/nodes/{node}";
    let (drain, add) = ("/v1/nodes/{node}/drain", "/v1/nodes/{node}/add");
    let replace = "/v1/nodes/{node}/replace";
    [
        openapi::post("drain_node", drain, "Moves all replicas off a node").handler(drain_node),
        openapi::post("add_node", add, "Allows replicas on a drained node again").handler(add_node),
        openapi::post(
            "replace_node",
            replace,
            "Moves all replicas of a node to a replacement node",
        )
        .handler(replace_node)
        .takes::<NodeReplace>(),
        openapi::delete("remove_node", NODE, "Removes a node from the cluster")
            .handler(remove_node)
            .query(&["timeout", "dead"]),
    ]
}

fn of_groups() -> [openapi::Operation; 4] {
    const GROUP: &str = "/v1/groups/{group}";
    let (replica, vnodes) = ("/v1/groups/{group}/move-replica", "/v1/vnodes/move");
    [
        openapi::post("add_groups", "/v1/groups", "Adds groups")
            .idempotency(openapi::IdempotencyUse::AtMostOnce)
            .handler(add_groups)
            .takes::<GroupsAdd>(),
        openapi::delete(
            "remove_group",
            GROUP,
            "Removes a group after moving its vnodes to other groups",
        )
        .handler(remove_group)
        .query(&["timeout", "undo"]),
        openapi::post("move_replica", replica, "Moves a replica to another node")
            .handler(move_replica)
            .takes::<ReplicaMove>(),
        openapi::post("move_vnodes", vnodes, "Moves vnodes to another group")
            .handler(move_vnodes)
            .takes::<VnodesMove>(),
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
        )
        .repeated()
        .handler(self::upgrade)
        .fails(&[Code::MixedVersions]),
        openapi::post("pause", pause, "Pauses automatic rebalancing").handler(self::pause),
        openapi::post("resume", resume, "Resumes automatic rebalancing").handler(self::resume),
        openapi::post(
            "abort",
            abort,
            "Pauses rebalancing and rolls back moves in progress",
        )
        .handler(self::abort),
    ]
}

async fn drain_node(call: HttpCall<'_>, named: &str) -> Result<FullResponse, Problem> {
    change_node(call, named, Change::Drain, 0).await
}

async fn add_node(call: HttpCall<'_>, named: &str) -> Result<FullResponse, Problem> {
    change_node(call, named, Change::Add, 0).await
}

async fn replace_node(call: HttpCall<'_>, named: &str) -> Result<FullResponse, Problem> {
    let NodeReplace { with } = body::parse(&call.payload.read().await?)?;
    change_node(call, named, Change::Replace, with).await
}

async fn remove_node(call: HttpCall<'_>, named: &str) -> Result<FullResponse, Problem> {
    change_node(call, named, Change::Remove, 0).await
}

async fn change_node(
    call: HttpCall<'_>,
    named: &str,
    change: Change,
    heir: u32,
) -> Result<FullResponse, Problem> {
    let map = call.accessor.map().ok_or_else(no_map)?;
    // Removal is idempotent, so it accepts a node that is no longer in the map.
    let accepts = |node: &u32| change == Change::Remove || map.node(NodeId(*node)).is_some();
    let node = named.parse().ok().filter(accepts);
    let leaving = LeavingNode {
        node: node.ok_or_else(|| missing(Code::NodeNotFound, "node", named))?,
        change: change.into(),
        is_dead: call.params.flag("dead")?,
        heir,
    };
    operate(call, Operation::Node(leaving)).await
}

async fn add_groups(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    let GroupsAdd { count } = body::parse_optional(&call.payload.read().await?)?;
    operate(call, Operation::AddGroups(count.unwrap_or(1))).await
}

async fn remove_group(call: HttpCall<'_>, named: &str) -> Result<FullResponse, Problem> {
    let map = call.accessor.map().ok_or_else(no_map)?;
    let undo = call.params.flag("undo")?;
    // Removal is idempotent, so it accepts a group that is already gone.
    let gone = named.parse().ok();
    let gone = gone.filter(|group| !undo && map.is_gone(GroupId(*group)));
    let group = gone.map_or_else(|| number_of(&map, named), Ok)?;
    operate(call, Operation::EmptyGroup(EmptyGroup { group, undo })).await
}

async fn move_replica(call: HttpCall<'_>, named: &str) -> Result<FullResponse, Problem> {
    let group = any_group(call.accessor, named)?;
    let requested: ReplicaMove = body::parse(&call.payload.read().await?)?;
    operate(call, replica_change(group, &requested)?).await
}

fn replica_change(group: u32, requested: &ReplicaMove) -> Result<Operation, Problem> {
    match (requested.from, requested.to) {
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

async fn rebuild_replica(call: HttpCall<'_>, named: &str) -> Result<FullResponse, Problem> {
    let group = any_group(call.accessor, named)?;
    let ReplicaRebuild { node, replica } = body::parse(&call.payload.read().await?)?;
    let rebuild = RebuildReplica {
        group,
        node,
        replica: replica.unwrap_or(0),
    };
    operate(call, Operation::RebuildReplica(rebuild)).await
}

async fn move_vnodes(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    let VnodesMove { vnodes, to } = body::parse(&call.payload.read().await?)?;
    operate(call, Operation::MoveVnodes(MoveVnodes { vnodes, to })).await
}

async fn set_replication(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    let ReplicationChange { factor } = body::parse(&call.payload.read().await?)?;
    operate(call, Operation::SetReplication(factor)).await
}

async fn upgrade(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    operate(call, Operation::Upgrade(Upgrade {})).await
}

async fn pause(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    operate(call, Operation::Pause(true)).await
}

async fn resume(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    operate(call, Operation::Pause(false)).await
}

async fn abort(call: HttpCall<'_>) -> Result<FullResponse, Problem> {
    operate(call, Operation::Abort(Abort {})).await
}

/// Responds when the operation has completed (200) or started (202).
async fn operate(call: HttpCall<'_>, operation: Operation) -> Result<FullResponse, Problem> {
    call.accessor.map().ok_or_else(no_map)?;
    let operated = done(call.accessor.operate(operation, call.deadline).await)?;
    let status = match operated.change {
        0 => StatusCode::OK,
        _ => StatusCode::ACCEPTED,
    };
    let reply = Reply::ok(&Operated {
        level: operated.level,
        change: Some(operated.change).filter(|id| *id != 0),
        plan: Some(operated.plan).filter(|id| *id != 0),
    });
    Ok(reply.with_status(status).into())
}

/// Converts a failed or rejected operation into a problem.
pub(super) fn done(
    operated: Result<OperationResult, PlacementError>,
) -> Result<OperationResult, Problem> {
    let operated = operated.map_err(failure)?;
    if !operated.refusal.is_empty() {
        return Err(Problem::new(code(&operated.refusal), operated.detail));
    }
    Ok(operated)
}

pub(super) fn failure(error: PlacementError) -> Problem {
    match error {
        PlacementError::Invalid(why) => invalid(why),
        PlacementError::Refused(why) => Problem::new(Code::BadTarget, why),
        error => Problem::new(Code::Unavailable, error.to_string()),
    }
}

/// Maps a rejection to its code. An unknown one, as from a newer release, becomes `BadTarget`.
pub(super) fn code(refusal: &str) -> Code {
    let mut known = REFUSALS.iter().copied().chain([Code::MixedVersions]);
    let found = known.find(|code| code.name() == refusal);
    found.unwrap_or(Code::BadTarget)
}
