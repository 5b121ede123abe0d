//! The service registry, `/v1/services`, and its targets for Prometheus.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Json, or_default};

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceRegister {
    /// A host name or an IP address. The response header `Caucus-Warning` names what DNS or Prometheus cannot serve.
    pub address: String,
    pub port: u16,
    #[serde(
        default,
        deserialize_with = "or_default",
        skip_serializing_if = "Vec::is_empty"
    )]
    pub tags: Vec<String>,
    /// Any JSON value, which is stored verbatim.
    #[serde(default, skip_serializing_if = "Json::is_absent")]
    pub metadata: Json,
    /// The seconds without a heartbeat until the instance is critical. Defaults to 30; not allowed with `check`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ttl: Option<i64>,
    /// The seconds that the instance may stay critical before it is removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub critical_after: Option<u64>,
    /// An active health check, which the nodes run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<ServiceCheck>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<ServiceStatus>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceCheck {
    /// The path of an HTTP check. A status of 200 to 299 passes, and 429 is a warning.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    /// The port of a TCP check, as an alternative to `http`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tcp: Option<u16>,
    /// The check interval in seconds.
    pub interval: u64,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeout: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ServiceHeartbeat {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub status: Option<ServiceStatus>,
    #[serde(
        default,
        deserialize_with = "or_default",
        skip_serializing_if = "String::is_empty"
    )]
    pub note: String,
}

/// The status of an instance. An instance with a warning is usable but degraded, and a critical one must not be used.
#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum ServiceStatus {
    Passing,
    Warning,
    Critical,
}

words! {
    pub enum InstanceStatus { Passing = "passing", Warning = "warning", Critical = "critical" }
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Instance {
    pub id: String,
    pub address: String,
    pub port: u16,
    pub tags: Vec<String>,
    pub metadata: Json,
    pub status: InstanceStatus,
    pub note: String,
    pub ttl: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub critical_after: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub check: Option<InstanceCheck>,
    pub revision: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct InstanceCheck {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub http: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tcp: Option<u16>,
    pub interval: u64,
    pub timeout: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Instances {
    pub instances: Vec<Instance>,
}

// A client that passes instances on verbatim uses raw JSON for `I`.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(tag = "event", rename_all = "lowercase")]
pub enum ServiceMessage<I = Instance> {
    /// All instances.
    Instances(InstanceSnapshot<I>),
    /// With the parameter `changes`, the difference from the previous message.
    Changed(InstanceChanges<I>),
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct InstanceSnapshot<I = Instance> {
    pub instances: Vec<I>,
    pub revision: u64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(inline)]
pub struct InstanceChanges<I = Instance> {
    pub instances: Vec<I>,
    /// The IDs of the removed instances.
    pub removed: Vec<String>,
    pub revision: u64,
}

/// One target in the format of Prometheus' HTTP service discovery.
#[derive(Debug, Serialize, JsonSchema)]
pub struct TargetGroup {
    pub targets: Vec<String>,
    pub labels: BTreeMap<String, String>,
}
