//! Rebalancing: `/v1/rebalance`.

mod plans;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::plans::*;
use crate::is_default;
use crate::ring::{RangeMove, ReportedPrefix, Share};

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Rebalance {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub draining: Vec<DrainingNode>,
    /// The groups that are being removed.
    pub emptying: Vec<u32>,
    pub epoch: u64,
    pub groups: Vec<Share>,
    pub moves: Vec<VnodeMove>,
    pub paused: bool,
    pub planned: Vec<QueuedMove>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub progress: Option<RebalanceProgress>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub range_moves: Vec<RangeMove>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub replica_moves: Vec<RunningReplicaMove>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct DrainingNode {
    pub node: u32,
    /// The number of replicas that the node still has.
    pub replicas: usize,
}

/// A move in progress. A move of key ranges has 0 vnodes, and names its directory.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct VnodeMove {
    pub change: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copied_bytes: Option<u64>,
    pub from: u32,
    #[serde(flatten)]
    pub prefix: ReportedPrefix,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remaining_bytes: Option<u64>,
    pub state: VnodeMoveState,
    pub to: u32,
    pub vnodes: usize,
}

words! {
    pub enum VnodeMoveState { Copying = "copying", Cleaning = "cleaning" }
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct QueuedMove {
    pub from: u32,
    pub to: u32,
    pub vnodes: usize,
}

/// A membership change in progress. Node 0 means none.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RunningReplicaMove {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copied_bytes: Option<u64>,
    pub from: u32,
    pub group: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub remaining_bytes: Option<u64>,
    pub to: u32,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RebalanceProgress {
    pub bytes_per_s: u64,
    pub copied_bytes: u64,
    pub remaining_bytes: u64,
    pub remaining_seconds: Option<u64>,
}

/// A deviation from the desired placement.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Held {
    pub remedy: Option<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub skew: bool,
    pub what: String,
    pub why: String,
}
