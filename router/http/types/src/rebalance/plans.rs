//! Rebalancing plans and their outcomes.

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize};

use crate::ring::RangeMove;
use crate::{is_default, or_default};

/// A plan as returned by `GET /v1/rebalance/plan`. Its other fields are informational and ignored.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct PlanToApply {
    #[serde(default)]
    pub epoch: u64,
    #[serde(
        default,
        deserialize_with = "non_null",
        skip_serializing_if = "Option::is_none"
    )]
    #[schemars(with = "Vec<PlanStep>")]
    pub steps: Option<Vec<PlanStep>>,
    #[serde(
        default,
        deserialize_with = "or_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub replicas: Vec<PlanReplicaMove>,
    #[serde(
        default,
        deserialize_with = "or_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub new_groups: Vec<PlanNewGroup>,
    #[serde(
        default,
        deserialize_with = "or_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub removed_groups: Vec<u32>,
    /// Unless this list is empty, the plan includes all unfinished splits and merges.
    #[serde(
        default,
        deserialize_with = "or_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub range_moves: Vec<PlanRangeMove>,
    /// Validates the plan and returns its steps, without starting it.
    #[serde(
        default,
        deserialize_with = "or_default",
        skip_serializing_if = "is_default"
    )]
    pub dry_run: bool,
}

impl PlanToApply {
    pub fn steps(&self) -> &[PlanStep] {
        self.steps.as_deref().unwrap_or_default()
    }
}

fn non_null<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<Vec<PlanStep>>, D::Error> {
    Vec::deserialize(deserializer).map(Some)
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct PlanStep {
    pub from: u32,
    pub to: u32,
    pub vnodes: Vec<u32>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct PlanReplicaMove {
    pub group: u32,
    /// The node that loses a replica, or 0 for none.
    pub from: u32,
    /// The node that gains a replica, or 0 for none.
    pub to: u32,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct PlanNewGroup {
    pub group: u32,
    pub nodes: Vec<u32>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct PlanRangeMove {
    pub from: u32,
    pub to: u32,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RebalancePlan {
    /// The estimated number of bytes to copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    pub epoch: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub estimated_seconds: Option<u64>,
    pub groups: Vec<PlannedShare>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub new_groups: Vec<NewGroupStep>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub original: Option<PlanSummary>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub range_moves: Vec<RangeMove>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub removed_groups: Vec<u32>,
    pub replicas: Vec<ReplicaStep>,
    pub steps: Vec<Step>,
    pub waits_for: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Applied {
    /// The estimated number of bytes to copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    #[serde(skip_serializing_if = "is_default")]
    pub dry_run: bool,
    pub epoch: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub estimated_seconds: Option<u64>,
    pub level: u32,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub new_groups: Vec<NewGroupStep>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub original: Option<PlanSummary>,
    /// The ID of the plan in the history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub plan: Option<u64>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub removed_groups: Vec<u32>,
    pub replicas: Vec<ReplicaStep>,
    pub steps: Vec<Step>,
}

/// A move of vnodes between two groups.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Step {
    pub arc_share: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    pub from: u32,
    pub to: u32,
    pub vnodes: Vec<u32>,
}

/// A move of a replica between two nodes. Node 0 means none.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ReplicaStep {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// Whether the move belongs to a drain.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<bool>,
    pub from: u32,
    pub group: u32,
    pub to: u32,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NewGroupStep {
    pub group: u32,
    pub nodes: Vec<u32>,
}

/// The epoch and the number of steps with which the server has returned a plan.
// A node of release 0.6.0 applies only the vnode moves of a plan without them, which matters during a rolling upgrade.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PlanSummary {
    pub epoch: u64,
    pub steps: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PlannedShare {
    pub arc_share: f64,
    pub group: u32,
    /// The share of the ring after the plan completes.
    pub planned_share: f64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct PlanStatus {
    pub changes: u64,
    pub changes_left: u64,
    pub origin: PlanOrigin,
    pub plan: u64,
    pub state: PlanState,
}

words! {
    pub enum PlanOrigin { Automatic = "automatic", Apply = "apply", VnodeMove = "vnode_move" }
}

words! {
    pub enum PlanState {
        Running = "running",
        Completed = "completed",
        Aborted = "aborted",
        Superseded = "superseded",
    }
}
