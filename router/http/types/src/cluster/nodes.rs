//! The nodes and their replicas.

use std::borrow::Cow;

use schemars::{JsonSchema, Schema, SchemaGenerator};
use serde::{Deserialize, Serialize};
use serde_json::Value;

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "Node")]
pub struct NodeInfo {
    pub build_commit: Option<String>,
    pub client_address: String,
    pub disk_bytes: Option<u64>,
    pub free_bytes: Option<u64>,
    // Only `NodeWithReplicas` has this field. It stands here because of the order of the fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(skip)]
    pub groups: Option<Vec<ReplicaOfNode>>,
    /// Whether the node has a replica of the placement group.
    pub in_placement: bool,
    /// The number of data groups that the node leads.
    pub leads: u64,
    /// The highest format level that the node supports.
    pub level: Option<u32>,
    pub node: u32,
    pub peer_address: String,
    pub release: Option<String>,
    /// The number of the node's replicas of data groups.
    pub replicas: u64,
    pub roles: NodeRoles,
    pub set_aside_bytes: Option<u64>,
    /// The time since the node's last heartbeat.
    pub silent_ms: Option<u64>,
    pub state: NodeState,
    pub suspect: Option<bool>,
    pub zone: String,
}

/// A node whose `groups` are present.
#[derive(Debug, Serialize)]
#[serde(transparent)]
pub struct NodeWithReplicas {
    pub node: NodeInfo,
}

impl JsonSchema for NodeWithReplicas {
    fn schema_name() -> Cow<'static, str> {
        "NodeWithReplicas".into()
    }

    fn json_schema(generator: &mut SchemaGenerator) -> Schema {
        let mut schema = NodeInfo::json_schema(generator);
        let fields = schema.ensure_object();
        let groups = generator.subschema_for::<Vec<ReplicaOfNode>>();
        fields["properties"]["groups"] = groups.into();
        if let Some(Value::Array(required)) = fields.get_mut("required") {
            required.push("groups".into());
        }
        schema
    }
}

words! {
    pub enum NodeState {
        Up = "up",
        Leaving = "leaving",
        Draining = "draining",
        Silent = "silent",
        Suspect = "suspect",
        Unknown = "unknown",
    }
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeRoles {
    pub placement: bool,
    pub router: bool,
    pub shard: bool,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ReplicaOfNode {
    pub behind: Option<u64>,
    pub group: u32,
    pub leads: bool,
    pub replica: u64,
    pub stopped: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct StopReservationRequest {
    /// The time for which no other node may stop, unless this one restarts earlier: 5 to 3600.
    pub seconds: u32,
}

// The verdict has no default, so that the response of another server cannot pass for one.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct SafeToStop {
    #[serde(default)]
    pub node: u32,
    pub reasons: Vec<String>,
    pub safe: bool,
}
