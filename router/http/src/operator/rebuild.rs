//! `POST /v1/groups/{g}/rebuild`: replaces a replica with a new one on the same node.

use caucus_api::placement::RebuildReplica;
use caucus_api::placement::operate::Operation;

use crate::payload::Payload;
use crate::problem::Problem;
use crate::{body, openapi};

#[derive(serde::Deserialize, schemars::JsonSchema)]
#[serde(deny_unknown_fields)]
struct ReplicaRebuild {
    /// The node whose replica is rebuilt.
    node: u32,
    /// The ID of that replica. If it is given, a retry cannot rebuild the replica's successor.
    replica: Option<u64>,
}

pub(super) fn operation() -> openapi::Operation {
    let path = "/v1/groups/{group}/rebuild";
    let summary = "Rebuilds a replica on its node from the other replicas";
    openapi::post("rebuild_replica", path, summary).takes::<ReplicaRebuild>()
}

pub(super) async fn parse(group: u32, payload: &mut Payload) -> Result<Operation, Problem> {
    let body = payload.read().await?;
    let ReplicaRebuild { node, replica } = body::parse(&body)?;
    Ok(Operation::RebuildReplica(RebuildReplica {
        group,
        node,
        replica: replica.unwrap_or(0),
    }))
}
