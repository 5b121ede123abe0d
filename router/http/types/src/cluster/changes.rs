//! The changes of nodes and groups.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// An operation that has completed or started.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Operated {
    pub level: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub change: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct NodeReplace {
    /// The replacement node.
    pub with: u32,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct GroupsAdd {
    /// The number of groups to add. Defaults to 1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u32>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplicaMove {
    /// The node that loses a replica. If omitted, the group gains a replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<u32>,
    /// The node that gains a replica. If omitted, the group loses a replica.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<u32>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplicaRebuild {
    /// The node whose replica is rebuilt.
    pub node: u32,
    /// The ID of that replica. If it is given, a retry cannot rebuild the replica's successor.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replica: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReplicationChange {
    /// The number of replicas of each data group: 1 to 7.
    pub factor: u32,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LeadTransfer {
    /// The target node. If omitted, the best candidate is chosen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<u32>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct GroupLeader {
    pub group: u32,
    pub leader: u32,
}
