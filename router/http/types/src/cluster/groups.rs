//! The groups, their replicas and their consistency checks.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "Group")]
pub struct GroupInfo {
    pub arc_share: f64,
    /// The membership change in progress.
    pub change: Option<ReplicaChange>,
    pub group: u32,
    pub leader: Option<u32>,
    pub replicas: Vec<ReplicaInfo>,
    pub state: GroupState,
    pub vnodes: u32,
}

words! {
    pub enum GroupState { Bootstrapping = "bootstrapping", Active = "active" }
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ReplicaChange {
    pub change: u64,
    pub joins: Option<u64>,
    pub leaves: Option<u64>,
}

// The location of a key omits `behind` and `stopped`, and a group has null for an unknown value. The document keeps the null
// of an optional field only as its first type.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "Replica")]
pub struct ReplicaInfo {
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("type" = ["null", "integer"]))]
    pub behind: Option<Option<u64>>,
    pub client_address: Option<String>,
    pub node: u32,
    pub peer_address: Option<String>,
    pub replica: u64,
    pub role: ReplicaRole,
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(extend("type" = ["null", "string"]))]
    pub stopped: Option<Option<String>>,
}

words! {
    pub enum ReplicaRole { Voter = "voter", Learner = "learner" }
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Consistency {
    pub group: u32,
    /// The latest check of all nodes.
    pub last: Option<ConsistencyCheck>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub nodes: Option<Vec<NodeConsistency>>,
    pub running: bool,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeConsistency {
    pub last: Option<ConsistencyCheck>,
    pub node: u32,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ConsistencyCheck {
    pub detail: String,
    /// The log index at which the replicas were compared.
    pub index: u64,
    pub result: ConsistencyResult,
    pub time_ms: u64,
}

words! {
    pub enum ConsistencyResult {
        Consistent = "consistent",
        Quarantined = "quarantined",
        Mismatch = "mismatch",
        Incomplete = "incomplete",
        Unreconciled = "unreconciled",
    }
}
