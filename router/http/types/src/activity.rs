//! The recent activity of a cluster: traffic, usage, hot spots, slow requests and events.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Key;

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeNames {
    pub nodes: Vec<NodeName>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeName {
    pub name: Option<String>,
    pub node: u32,
}

/// A node whose data the response lacks.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MissingNode {
    pub name: Option<String>,
    pub node: u32,
    pub reason: MissingReason,
}

words! {
    pub enum MissingReason {
        Unreachable = "unreachable",
        Timeout = "timeout",
        Unsupported = "unsupported",
        Busy = "busy",
    }
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ClusterTraffic {
    pub current: Traffic,
    pub history: Vec<TrafficStep>,
    pub missing: Vec<MissingNode>,
    pub nodes: Vec<NodeTraffic>,
    pub step_s: u64,
    pub time_ms: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Traffic {
    pub etcd: TrafficRates,
    pub http: TrafficRates,
    pub total: TrafficRates,
    pub zookeeper: TrafficRates,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TrafficRates {
    pub errors_per_s: f64,
    pub p50_ms: Option<f64>,
    pub p90_ms: Option<f64>,
    pub p99_ms: Option<f64>,
    pub requests_per_s: f64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TrafficStep {
    pub etcd: TrafficRates,
    pub http: TrafficRates,
    /// The number of nodes that have data for the step.
    pub nodes: usize,
    pub time_ms: u64,
    pub total: TrafficRates,
    pub zookeeper: TrafficRates,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeTraffic {
    pub cpu_cores: Option<f64>,
    pub current: Traffic,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub history: Option<Vec<NodeTrafficStep>>,
    pub memory_bytes: Option<u64>,
    pub name: Option<String>,
    pub node: u32,
    pub uptime_s: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct NodeTrafficStep {
    pub cpu_cores: Option<f64>,
    pub errors_per_s: f64,
    pub memory_bytes: Option<u64>,
    pub p50_ms: Option<f64>,
    pub p90_ms: Option<f64>,
    pub p99_ms: Option<f64>,
    pub requests_per_s: f64,
    pub time_ms: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UserLoads {
    pub missing: Vec<MissingNode>,
    /// Whether the response has only the caller's own usage.
    pub others_hidden: bool,
    pub time_ms: u64,
    pub users: Vec<UserLoad>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UserLoad {
    pub bytes_per_s: u64,
    pub connections: u64,
    pub refusals_per_s: f64,
    pub requests_per_s: f64,
    pub scanned_bytes_per_s: u64,
    pub user: String,
    pub waits_per_s: f64,
    pub watches: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct HotKeys {
    pub keys: Vec<HotKey>,
    pub missing: Vec<MissingNode>,
    pub time_ms: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct HotKey {
    pub group: u32,
    #[serde(flatten)]
    pub key: Key,
    pub key_hidden: bool,
    pub node: u32,
    pub requests_per_s: f64,
    pub vnode: u32,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct SlowRequests {
    pub missing: Vec<MissingNode>,
    pub requests: Vec<SlowRequest>,
    pub threshold_ms: u64,
    pub time_ms: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct SlowRequest {
    pub detail: String,
    pub failed: bool,
    #[serde(flatten)]
    pub key: Key,
    pub key_hidden: bool,
    pub node: u32,
    pub operation: String,
    pub protocol: String,
    pub result: String,
    pub time_ms: u64,
    pub took_ms: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

// A client that passes events on verbatim uses `Json` for `E`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ClusterEvents<E: Default = ClusterEvent> {
    pub events: Vec<E>,
    pub missing: Vec<MissingNode>,
    pub more: bool,
    pub time_ms: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ClusterEvent {
    pub category: String,
    pub groups: Vec<u32>,
    pub id: String,
    pub kind: String,
    pub message: String,
    pub nodes: Vec<u32>,
    pub severity: EventSeverity,
    pub time_ms: u64,
}

words! {
    pub enum EventSeverity { Info = "info", Warning = "warning" }
}

/// A row of a ranking. The parameter `by` determines its fields.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Busy {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub arc_share: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    #[serde(flatten)]
    pub directory: BusyDirectory,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<u32>,
    #[serde(flatten)]
    pub key: BusyKey,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reads_per_s: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests_per_s: Option<f64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub vnode: Option<u32>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub writes_per_s: Option<f64>,
}

byte_fields! {
    pub struct BusyDirectory { directory, directory64, directory_hidden }
}

byte_fields! {
    pub struct BusyKey { key, key64, key_hidden }
}
