//! Roles and their permissions: `/v1/roles`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::ring::PlainPrefix;
use crate::{Key, is_default};

/// The desired state of a role.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RoleSet {
    #[serde(default)]
    pub permissions: Vec<PermissionSet>,
    #[serde(default)]
    pub duty: RequestedDuty,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limits: Option<RequestedLimits>,
    /// All privileges of the role. If the field is omitted, an existing role keeps its privileges and a new role has none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub privileges: Option<Vec<RequestedPrivilege>>,
}

/// A permission for exactly one of `key`, `prefix` and `from`. A range ends before `to`, or is unbounded without it.
/// Binary keys go into the fields that end in `64`, as base64.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PermissionSet {
    pub access: RequestedAccess,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub from64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to64: Option<String>,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum RequestedAccess {
    #[default]
    Read,
    Write,
    Readwrite,
}

/// The role's level of cluster privileges. Each level includes the previous ones.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum RequestedDuty {
    #[default]
    None,
    Status,
    Rebalance,
    Admin,
}

/// A cluster-wide operation that a role may perform.
#[derive(Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
#[schemars(inline)]
pub enum RequestedPrivilege {
    Compact,
}

/// Per-node limits for each user with this role. 0 means unlimited, and so does an omitted field, unless noted.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(inline)]
pub struct RequestedLimits {
    /// The maximum number of requests per second.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests_per_s: Option<u32>,
    /// The maximum number of open watches.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub watches: Option<u32>,
    /// The maximum number of live leases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leases: Option<u32>,
    /// The maximum number of bytes written and returned per second. If omitted, the limit is kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_per_s: Option<u64>,
    /// The maximum number of bytes scanned per second. If omitted, the limit is kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scanned_bytes_per_s: Option<u64>,
    /// The maximum number of concurrent expensive requests, such as listings. If omitted, the limit is kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expensive_requests: Option<u32>,
    /// The maximum number of open connections. If omitted, the limit is kept.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connections: Option<u32>,
}

// A client that passes the roles on verbatim uses `Json` for `L`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Roles<L = Vec<Role>> {
    pub roles: L,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Role {
    pub duty: Duty,
    #[serde(skip_serializing_if = "is_default")]
    pub limits: RoleLimits,
    pub name: String,
    pub permissions: Vec<Permission>,
    pub privileges: Vec<Privilege>,
}

/// Per-node limits for each user with this role. An omitted field means unlimited.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RoleLimits {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes_per_s: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub connections: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub expensive_requests: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub leases: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests_per_s: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scanned_bytes_per_s: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub watches: Option<u64>,
}

/// A permission for a key, for a prefix, or for the range from `from` to before `to`.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Permission {
    pub access: PermissionAccess,
    #[serde(flatten)]
    pub from: PermissionFrom,
    #[serde(flatten)]
    pub key: Key,
    #[serde(flatten)]
    pub prefix: PlainPrefix,
    #[serde(flatten)]
    pub to: PermissionTo,
}

byte_fields! {
    pub struct PermissionFrom { from, from64 }
}

byte_fields! {
    pub struct PermissionTo { to, to64 }
}

words! {
    pub enum PermissionAccess { Read = "read", Write = "write", ReadWrite = "readwrite" }
}

words! {
    pub enum Duty { None = "none", Status = "status", Rebalance = "rebalance", Admin = "admin" }
}

words! {
    pub enum Privilege { Compact = "compact" }
}
