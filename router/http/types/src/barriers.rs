//! Single and double barriers: `/v1/barriers`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::locks::LockHolder;

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BarrierWait {
    /// The maximum wait in seconds. Defaults to one hour.
    #[serde(default)]
    pub wait: Option<f64>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct BarrierEnter {
    /// The number of parties that must enter before the barrier opens.
    pub parties: usize,
    /// The TTL of the party's lease in seconds.
    #[serde(default)]
    pub ttl: Option<i64>,
    #[serde(default)]
    pub wait: Option<f64>,
}

/// Identifies a party. The response of an entry can be passed as is.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct BarrierLeave {
    pub key: String,
    pub token: u64,
    #[serde(default)]
    pub wait: Option<f64>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct Barrier {
    pub closed: bool,
    pub ready: bool,
    pub parties: usize,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct BarrierOpen {
    pub open: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct BarrierEntered {
    #[serde(flatten)]
    pub holder: LockHolder,
    pub ttl: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct BarrierLeft {
    pub left: bool,
}
