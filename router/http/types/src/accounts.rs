//! Authentication, users, roles and quotas: `/v1/auth`, `/v1/users`, `/v1/roles` and `/v1/quotas`.

mod roles;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use self::roles::*;
use crate::is_default;
use crate::ring::ReportedPrefix;

/// A user name and a password.
#[derive(Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SignIn {
    pub user: String,
    pub password: String,
}

#[derive(Serialize, JsonSchema)]
pub struct AuthToken {
    /// The Unix time in seconds at which the token expires.
    pub expires: u64,
    /// The bearer token.
    pub token: String,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct AuthSession {
    /// The Unix time in seconds at which the session expires.
    pub expires: u64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Switch {
    /// Whether authentication is enabled.
    pub enabled: bool,
}

// `enabled` has no default, so that a foreign response cannot pass for disabled authentication.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Auth {
    #[serde(default)]
    pub duty: Duty,
    pub enabled: bool,
    /// Whether the cluster rejects writes because it is not the primary.
    #[serde(default, skip_serializing_if = "is_default")]
    pub read_only: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unlimited_watches: Option<bool>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    #[serde(default)]
    pub version: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct OwnPermissions {
    pub duty: Duty,
    pub enabled: bool,
    pub permissions: Vec<Permission>,
    pub privileges: Vec<Privilege>,
    pub roles: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
}

/// The desired state of a user. Omitted fields keep their values.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct UserSet {
    /// The password. A user without a password authenticates with a client certificate. The current password is no change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// Whether ZooKeeper clients may use `password` with SASL. Without this field, a new password has no SASL credential, and
    /// the current password keeps its setting.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub sasl: Option<bool>,
    /// The seconds for which the previous password and its tokens stay valid, at most 30 days. Without a new password, another
    /// number than before sets the remaining time, and 0 ends it. Requires format level 15.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_old_password_s: Option<u64>,
    /// The complete list of the user's roles.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub roles: Option<Vec<String>>,
}

// A client that passes the users on verbatim uses `Json` for `L`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Users<L = Vec<User>> {
    pub users: L,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct User {
    pub has_password: bool,
    pub name: String,
    /// The Unix time in seconds at which the previous password expires. Absent unless that password is still valid.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub old_password_expires: Option<u64>,
    pub roles: Vec<String>,
    /// Whether ZooKeeper clients may authenticate as the user with SASL.
    #[schemars(with = "bool")]
    pub sasl: Option<bool>,
}

/// The limits of a quota. At least one is required.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct QuotaSet {
    /// The maximum number of keys.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<u64>,
    /// The maximum bytes of keys and values, excluding history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
}

// A client that passes the quotas on verbatim uses `Json` for `L`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Quotas<L = Vec<Quota>> {
    pub quotas: L,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Quota {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bytes: Option<u64>,
    /// The label `quota` of the quota's metrics. It changes when authentication is enabled or disabled.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<u64>,
    #[serde(flatten)]
    pub prefix: ReportedPrefix,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub used: Option<Used>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Used {
    pub bytes: u64,
    pub keys: u64,
}
