//! Recovery of groups without a quorum: `POST /v1/cluster/recover`, and the data that it sets aside.

use std::collections::BTreeSet;

use caucus_accounts::ClusterPrivilege;
use caucus_router::{Disagreement, RecoveredGroup, RecoveryError, RecoveryReport, SetAsideReplica};
use serde_json::{Value, json};

use crate::call::{HttpCall, require};
use crate::openapi::{self, fields, number, or_null, word};
use crate::problem::{Code, Problem};
use crate::{body, lease};

#[derive(Default, serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
struct GroupsRecover {
    /// The groups to recover; 0 is the placement group. If omitted, all groups without a quorum are recovered.
    #[serde(default)]
    groups: Vec<u32>,
    /// The `lost_nodes` of the plan, as the confirmation. If omitted, the request only returns the plan.
    lost_nodes: Option<Vec<u32>>,
}

pub(super) fn operation() -> openapi::Operation {
    let group = fields().numbers("group node replica");
    let group = group.has("complete_revision", or_null(number()));
    let finding = fields().numbers("group keys").texts("state detail");
    let finding = finding.booleans("repaired").list("leases", lease::schema());
    let kept = fields().numbers("group node replica");
    let kept = kept.has("reason", word("stopped disputed possibly_newer"));
    let report = fields()
        .booleans("recovered")
        .list("lost_nodes", number())
        .list("groups", group.named("RecoveredGroup"))
        .list("set_aside?", kept.named("SetAsideReplica"))
        .list("partial_transactions", number())
        .list("disagreements", finding.named("Disagreement"))
        .has("consistent_revision", or_null(number()));
    let summary = "Plans or executes the recovery of groups that have lost their quorum";
    openapi::post("recover_groups", "/v1/cluster/recover", summary)
        .repeated()
        .handler(recover)
        .takes::<GroupsRecover>()
        .gives(200, report.named("GroupRecovery"))
        .fails(&[
            Code::MixedVersions,
            Code::GroupNotFound,
            Code::NotRecoverable,
            Code::StalePlan,
            Code::Unavailable,
        ])
}

async fn recover(call: HttpCall<'_>) -> Result<Value, Problem> {
    let (frontend, deadline) = (call.frontend, call.deadline);
    let requested: GroupsRecover = body::parse_optional(&call.payload.read().await?)?;
    let groups = BTreeSet::from_iter(requested.groups);
    let lost_nodes = requested.lost_nodes.map(BTreeSet::from_iter);
    let is_confirmed = lost_nodes.is_some();
    let done = frontend
        .recover_groups(groups, lost_nodes, deadline)
        .await?;
    let report = done.map_err(|error| Problem::new(code(&error), error.to_string()))?;
    Ok(described(&report, is_confirmed))
}

pub(super) fn discard_operation() -> openapi::Operation {
    let summary = "Deletes the replica data that a node has set aside";
    openapi::delete("discard_set_aside", "/v1/nodes/{node}/set-aside", summary)
        .repeated()
        .handler(discard)
        .gives(200, fields().numbers("node").named("SetAsideDiscarded"))
        .fails(&[Code::NodeNotFound, Code::Unavailable])
}

async fn discard(call: HttpCall<'_>, named: &str) -> Result<Value, Problem> {
    let (frontend, deadline) = (call.frontend, call.deadline);
    require(frontend, ClusterPrivilege::Admin, deadline).await?;
    let map = call.views.system.map().ok_or_else(super::no_map)?;
    let node = super::stop::find(&map, named)?.0;
    let done = frontend.discard_set_aside(node, deadline).await?;
    done.map_err(|why| Problem::new(Code::Unavailable, format!("node {node}: {why}")))?;
    Ok(json!({ "node": node }))
}

fn code(error: &RecoveryError) -> Code {
    match error {
        RecoveryError::FormatLevel(_) => Code::MixedVersions,
        RecoveryError::UnknownGroup(_) => Code::GroupNotFound,
        RecoveryError::Refused(_) => Code::NotRecoverable,
        RecoveryError::OtherNodes(_) => Code::StalePlan,
        RecoveryError::Unsettled(_) | RecoveryError::Interrupted(_) => Code::Unavailable,
    }
}

fn described(report: &RecoveryReport, is_recovered: bool) -> Value {
    let group = |it: &RecoveredGroup| {
        json!({
            "group": it.group,
            "node": it.node,
            "replica": it.replica,
            "complete_revision": it.complete_revision,
        })
    };
    let kept = |SetAsideReplica { member, reason }: &SetAsideReplica| {
        json!({
            "group": member.group,
            "node": member.node,
            "replica": member.replica,
            "reason": reason,
        })
    };
    json!({
        "recovered": is_recovered,
        "lost_nodes": report.lost_nodes,
        "groups": report.groups.iter().map(group).collect::<Vec<_>>(),
        "set_aside": report.set_aside.iter().map(kept).collect::<Vec<_>>(),
        "partial_transactions": report.partial_transactions,
        "consistent_revision": report.consistent_revision,
        "disagreements": report.disagreements.iter().map(finding).collect::<Vec<_>>(),
    })
}

fn finding(it: &Disagreement) -> Value {
    json!({
        "group": it.group,
        "state": it.state.name(),
        "repaired": it.is_repaired,
        "keys": it.keys,
        "leases": it.leases.iter().copied().map(lease::show).collect::<Vec<_>>(),
        "detail": it.to_string(),
    })
}
