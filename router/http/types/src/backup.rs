//! Backups and restores: `/v1/backups` and `/v1/restore`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::is_default;

/// The cluster's scheduled backups. Without a schedule, the response has only an empty list.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ScheduledBackups {
    pub backups: Vec<Backup>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub every_minutes: Option<u64>,
    /// The cause of this node's last failed attempt.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<String>,
    /// The destination.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub place: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Backup {
    pub backup: String,
    pub bytes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cluster: Option<String>,
    pub encrypted: bool,
    pub entries: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub has_users: Option<bool>,
    pub kind: String,
    pub revision: u64,
    pub stored_bytes: u64,
    pub time: String,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreBegin {
    /// Advances the revision above this value and, without a prefix, compacts the earlier history that no hold keeps.
    /// 0 leaves the revision unchanged.
    pub above: u64,
    /// Only this prefix must be empty, rather than the whole store.
    #[serde(default)]
    pub prefix: String,
    /// Performs the checks and changes nothing.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dry_run: bool,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RestoreBegun {
    /// The revision that new revisions follow.
    pub revision: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RestoredEntries {
    pub entries: u64,
    /// With `Caucus-Restore-Guard`: the applied entries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub applied: Option<Vec<RestoredEntry>>,
    pub revision: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RestoredEntry {
    /// The position of the entry in the request.
    pub index: u64,
    pub revision: u64,
    /// Whether the key already had the entry's contents.
    pub existed: bool,
}

// The type lacks `Debug`, because it contains a token.
#[derive(Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct MetadataRestored {
    pub auth_enabled: bool,
    /// The rules, directories, quotas, roles and users that the cluster already had with another definition.
    pub kept: Vec<String>,
    // A node of a release without splits omits this field.
    #[schemars(with = "Vec<String>")]
    pub skipped_splits: Option<Vec<String>>,
    /// A token of `root`, if this request has enabled authentication.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub token: Option<String>,
    /// The added users whose password hash is not supported.
    pub unusable_passwords: Vec<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum RestoreState {
    Started,
    Finished,
    Reverted,
    Abandoned,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct RestoreStateChange {
    /// The cluster takes no backups from `started` until `finished`, `reverted` or `abandoned`.
    pub state: RestoreState,
    /// The prefix of the written keys. `abandoned` also applies to all longer prefixes.
    #[serde(default)]
    pub prefix: String,
    /// With `started`: the next backup is a full backup.
    #[serde(default, skip_serializing_if = "is_default")]
    pub replaces_history: bool,
    /// With `abandoned`: lists the prefixes and changes nothing.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dry_run: bool,
    /// The ID of this run. `reverted` then ends only this run, and `finished` also earlier ones.
    #[serde(default, skip_serializing_if = "is_default")]
    pub run: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RestoreStateChanged {
    /// Whether the cluster distinguishes this run from others with its prefix.
    #[serde(skip_serializing_if = "is_default")]
    pub has_run: bool,
    /// The affected prefixes.
    pub prefixes: Vec<String>,
}
