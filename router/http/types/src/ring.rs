//! The ownership of keys: `/v1/ring`, `/v1/vnodes`, `/v1/routes` and `/v1/splits`.

mod routes;
mod splits;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::routes::*;
pub use self::splits::*;
use crate::Key;
use crate::cluster::ReplicaInfo;

/// The load is null if the placement leader does not report it.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Vnode {
    pub arc_share: f64,
    pub bytes: Option<u64>,
    pub group: u32,
    pub reads_per_s: Option<f64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub split_groups: Vec<u32>,
    pub vnode: u32,
    pub writes_per_s: Option<f64>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct VnodesMove {
    pub vnodes: Vec<u32>,
    /// The destination group.
    pub to: u32,
}

// The query selects the variant.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
pub enum RingLookup {
    Ring(Ring),
    Key(Box<Home>),
    Prefix(PrefixGroups),
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Ring {
    pub epoch: u64,
    pub groups: Vec<Share>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub splits: Vec<SplitDirectory>,
    pub vnodes: u32,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Share {
    pub arc_share: f64,
    pub group: u32,
    pub vnodes: u32,
}

/// The location of a key. The range and the split mode are present if its directory is split or pinned.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Home {
    pub epoch: u64,
    pub group: u32,
    #[serde(flatten)]
    pub key: Key,
    pub leader: Option<LeadingNode>,
    /// The position of the routing key on the ring, in hexadecimal.
    pub position: String,
    #[serde(flatten)]
    pub range_end: HomeRangeEnd,
    #[serde(flatten)]
    pub range_start: HomeRangeStart,
    pub replicas: Option<Vec<ReplicaInfo>>,
    #[serde(flatten)]
    pub routing_key: RoutingKey,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub split_mode: Option<SplitMode>,
    pub vnode: u32,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LeadingNode {
    pub client_address: Option<String>,
    pub node: u32,
}

/// The groups that an operation on a prefix involves.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PrefixGroups {
    pub cluster_group_count: usize,
    pub epoch: u64,
    pub group_count: usize,
    pub groups: Vec<u32>,
    #[serde(flatten)]
    pub prefix: PlainPrefix,
}

byte_fields! {
    pub struct PlainPrefix { prefix, prefix64 }
}

byte_fields! {
    pub struct ReportedPrefix { prefix, prefix64, prefix_hidden }
}

byte_fields! {
    pub struct RoutingKey { routing_key, routing_key64 }
}

byte_fields! {
    pub struct HomeRangeStart { range_start, range_start64, range_start_hidden }
}

byte_fields! {
    pub struct HomeRangeEnd { range_end, range_end64, range_end_hidden }
}
