//! Recovery of groups without a quorum: `POST /v1/cluster/recover`.

use std::collections::BTreeSet;

use caucus_router::{Disagreement, RecoveredGroup, RecoveryError, RecoveryReport};
use serde_json::{Value, json};

use crate::body;
use crate::call::HttpCall;
use crate::openapi::{self, fields, number, or_null};
use crate::problem::{Code, Problem};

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
    let finding = finding.booleans("repaired").list("leases", openapi::text());
    let report = fields()
        .booleans("recovered")
        .list("lost_nodes", number())
        .list("groups", group.named("RecoveredGroup"))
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
    json!({
        "recovered": is_recovered,
        "lost_nodes": report.lost_nodes,
        "groups": report.groups.iter().map(group).collect::<Vec<_>>(),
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
        "leases": it.leases.iter().map(u64::to_string).collect::<Vec<_>>(),
        "detail": it.to_string(),
    })
}
