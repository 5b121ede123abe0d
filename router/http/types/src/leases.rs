//! Leases: `/v1/leases`.
//!
//! IDs are strings of 16 hexadecimal digits, because many JSON parsers do not support 64-bit integers.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Key, Thousandths};

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LeaseGrant {
    /// The TTL in seconds.
    #[schemars(range(min = 1))]
    pub ttl: i64,
    /// An optional client-chosen ID of 1 to 16 hexadecimal digits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lease: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct LeaseKeepalive {
    pub leases: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct LeaseGranted {
    pub lease: String,
    pub ttl: u64,
    #[serde(default)]
    pub revision: u64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct LeaseAlive {
    #[serde(default)]
    pub lease: String,
    /// The TTL in seconds, or 0 if the lease no longer exists.
    pub ttl: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LeasesAlive {
    pub leases: Vec<LeaseAlive>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "Lease")]
pub struct LeaseInfo {
    pub lease: String,
    pub ttl: u64,
    pub rest: Thousandths,
    pub revision: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LeaseWithKeys {
    #[serde(flatten)]
    pub status: LeaseInfo,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<Vec<Key>>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LeasePage {
    pub leases: Vec<LeaseInfo>,
    pub more: bool,
}
