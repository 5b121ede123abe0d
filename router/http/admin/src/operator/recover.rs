//! Recovery of groups without a quorum: `POST /v1/cluster/recover`, and the data that it sets aside.

use std::collections::BTreeSet;

use caucus_accounts::ClusterPrivilege;
use caucus_http_types::cluster::{self as shown, GroupRecovery, GroupsRecover, SetAsideDiscarded};
use caucus_router::{Disagreement, RecoveredGroup, RecoveryError, RecoveryReport, SetAsideReplica};

use crate::call::{HttpCall, require};
use crate::openapi;
use crate::problem::{Code, Problem};
use crate::reply::Reply;
use crate::{body, lease};

pub(super) fn operation() -> openapi::Operation {
    let summary = "Plans or executes the recovery of groups that have lost their quorum";
    openapi::post("recover_groups", "/v1/cluster/recover", summary)
        .repeated()
        .handler(recover)
        .takes::<GroupsRecover>()
        .fails(&[
            Code::GroupNotFound,
            Code::NotRecoverable,
            Code::StalePlan,
            Code::Unavailable,
        ])
}

async fn recover(call: HttpCall<'_>) -> Result<Reply<GroupRecovery>, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    let requested: GroupsRecover = body::parse_optional(&call.payload.read().await?)?;
    let groups = BTreeSet::from_iter(requested.groups);
    let lost_nodes = requested.lost_nodes.map(BTreeSet::from_iter);
    let is_confirmed = lost_nodes.is_some();
    let done = accessor
        .recover_groups(groups, lost_nodes, deadline)
        .await?;
    let report = done.map_err(|error| Problem::new(code(&error), error.to_string()))?;
    Ok(Reply::ok(&described(&report, is_confirmed)))
}

pub(super) fn discard_operation() -> openapi::Operation {
    let summary = "Deletes the replica data that a node has set aside";
    openapi::delete("discard_set_aside", "/v1/nodes/{node}/set-aside", summary)
        .repeated()
        .handler(discard)
        .fails(&[Code::NodeNotFound, Code::Unavailable])
}

async fn discard(call: HttpCall<'_>, named: &str) -> Result<Reply<SetAsideDiscarded>, Problem> {
    let (accessor, deadline) = (call.accessor, call.deadline);
    require(accessor, ClusterPrivilege::Admin, deadline).await?;
    let map = call.views.system.map().ok_or_else(super::no_map)?;
    let node = super::stop::find(&map, named)?.0;
    let done = accessor.discard_set_aside(node, deadline).await?;
    done.map_err(|why| Problem::new(Code::Unavailable, format!("node {node}: {why}")))?;
    Ok(Reply::ok(&SetAsideDiscarded { node }))
}

fn code(error: &RecoveryError) -> Code {
    match error {
        RecoveryError::UnknownGroup(_) => Code::GroupNotFound,
        RecoveryError::Refused(_) => Code::NotRecoverable,
        RecoveryError::OtherNodes(_) => Code::StalePlan,
        RecoveryError::Unsettled(_) | RecoveryError::Interrupted(_) => Code::Unavailable,
    }
}

fn described(report: &RecoveryReport, is_recovered: bool) -> GroupRecovery {
    let group = |it: &RecoveredGroup| shown::RecoveredGroup {
        complete_revision: it.complete_revision,
        group: it.group,
        node: it.node,
        replica: it.replica,
    };
    let kept = |it: &SetAsideReplica| shown::SetAsideReplica {
        group: it.member.group,
        node: it.member.node,
        reason: it.reason.into(),
        replica: it.member.replica,
    };
    GroupRecovery {
        consistent_revision: report.consistent_revision,
        disagreements: report.disagreements.iter().map(finding).collect(),
        groups: report.groups.iter().map(group).collect(),
        lost_nodes: report.lost_nodes.iter().copied().collect(),
        partial_transactions: report.partial_transactions.clone(),
        recovered: is_recovered,
        set_aside: report.set_aside.iter().map(kept).collect(),
    }
}

fn finding(it: &Disagreement) -> shown::Disagreement {
    shown::Disagreement {
        detail: it.to_string(),
        group: it.group,
        keys: it.keys,
        leases: it.leases.iter().copied().map(lease::show).collect(),
        repaired: it.is_repaired,
        state: it.state.name().to_owned(),
    }
}
