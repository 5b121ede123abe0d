//! Locks: `/v1/locks`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Key, is_default, or_default};

#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct LockAcquire {
    /// The TTL of the lock's lease in seconds. Defaults to 30.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<i64>,
    /// The maximum wait in seconds, up to one hour. Defaults to 0.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "is_default")]
    pub wait: f64,
    #[serde(deserialize_with = "or_default", skip_serializing_if = "is_default")]
    pub kind: RequestedLockKind,
    /// The maximum number of concurrent holders of a semaphore.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub permits: Option<u32>,
    /// A description of the holder, visible to other clients.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "is_default")]
    pub owner: String,
    /// The number of seconds that the lock stays taken after its holder's TTL expires.
    #[serde(deserialize_with = "or_default", skip_serializing_if = "is_default")]
    pub delay: u64,
    /// An existing lease to use instead of `ttl`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum RequestedLockKind {
    #[default]
    Mutex,
    Read,
    Write,
    Semaphore,
}

/// Identifies a lock holder. The response of an acquire can be passed as is.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct LockHeld {
    pub key: String,
    pub token: u64,
}

// The fields that identify the holder of a lock, a leader, or a party in a barrier.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct LockHolder {
    pub key: String,
    pub token: u64,
    pub lease: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct LockAcquired {
    #[serde(flatten)]
    pub holder: LockHolder,
    /// The TTL in seconds, unless the request has named a lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<u64>,
    #[serde(flatten)]
    pub mode: LockMode,
}

words! {
    pub enum LockKind { Mutex = "mutex", Read = "read", Write = "write", Semaphore = "semaphore" }
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct LockMode {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kind: Option<LockKind>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub permits: Option<u32>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LockAttempt {
    #[serde(flatten)]
    pub key: Key,
    pub token: u64,
    pub lease: String,
    #[serde(flatten)]
    pub mode: LockMode,
    pub owner: String,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct LockQueue {
    pub lock: String,
    pub holders: Vec<LockAttempt>,
    pub waiters: Vec<LockAttempt>,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct LockReleased {
    pub released: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct LockChecked {
    pub held: bool,
}
