//! The undo of a prefix: `/v1/undo`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::{Key, is_default};

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Undo {
    /// The prefix of the keys. An empty prefix selects all keys.
    pub prefix: String,
    /// The revision whose state is restored. A request has either this field or `to_time`.
    #[schemars(range(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to_revision: Option<u64>,
    /// The RFC 3339 time whose state is restored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to_time: Option<String>,
    /// The `revision` of the preview or of the previous page. Keys that have changed since are not overwritten.
    #[schemars(range(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The `cursor` of the previous page.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    /// The maximum number of keys to read from each of the two revisions.
    #[schemars(range(min = 1, max = 1000))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub limit: Option<usize>,
    /// Restores keys whose lease has ended as keys without a lease, instead of skipping them.
    #[serde(default, skip_serializing_if = "is_default")]
    pub detach_ended_leases: bool,
    /// Lists the changes and writes nothing.
    #[serde(default, skip_serializing_if = "is_default")]
    pub dry_run: bool,
}

// The revisions have no default, because a client sends them back with the request that writes.
// A client that passes unknown fields of the changes on chooses another `C`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "UndoPage")]
pub struct UndoPage<C = UndoChange> {
    pub to_revision: u64,
    /// With `to_time`, the second whose final state `to_revision` has.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to_time: Option<String>,
    /// The revision of the preview.
    pub revision: u64,
    /// The number of revisions that the cluster retains, if it compacts by count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_revisions: Option<u64>,
    pub changes: Vec<C>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct UndoChange {
    #[serde(flatten)]
    pub key: Key,
    pub action: UndoAction,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<String>,
}

words! {
    pub enum UndoAction {
        Recreate = "recreate",
        Revert = "revert",
        Delete = "delete",
        SkipEndedLease = "skip_ended_lease",
        SkipReserved = "skip_reserved",
        Conflict = "conflict",
    }
}
