//! The recovery of groups without a quorum.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GroupsRecover {
    /// The groups to recover; 0 is the placement group. If omitted, all groups without a quorum are recovered.
    #[serde(default)]
    pub groups: Vec<u32>,
    /// The `lost_nodes` of the plan, as the confirmation. If omitted, the request only returns the plan.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_nodes: Option<Vec<u32>>,
}

/// The plan or the report of a recovery.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct GroupRecovery {
    /// The revision after which cross-group transactions may be partly applied.
    pub consistent_revision: Option<u64>,
    pub disagreements: Vec<Disagreement>,
    pub groups: Vec<RecoveredGroup>,
    pub lost_nodes: Vec<u32>,
    /// The revisions of the transactions of which the recovered groups lack their part.
    pub partial_transactions: Vec<u64>,
    pub recovered: bool,
    pub set_aside: Vec<SetAsideReplica>,
}

/// A group and the replica from which it continues.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RecoveredGroup {
    /// The revision after which the group's writes may be lost.
    pub complete_revision: Option<u64>,
    pub group: u32,
    pub node: u32,
    pub replica: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SetAsideReplica {
    pub group: u32,
    pub node: u32,
    pub reason: SetAsideReason,
    pub replica: u64,
}

words! {
    pub enum SetAsideReason { Stopped = "stopped", Disputed = "disputed", PossiblyNewer = "possibly_newer" }
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Disagreement {
    pub detail: String,
    pub group: u32,
    pub keys: u64,
    pub leases: Vec<String>,
    pub repaired: bool,
    pub state: String,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct SetAsideDiscarded {
    pub node: u32,
}
