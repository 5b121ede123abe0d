//! History holds: `/v1/holds`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HoldSettings {
    /// Whether holds can be taken, and etcd's `Compact` only raises the floor. Disabling releases all holds.
    pub enabled: bool,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct HoldBody {
    /// The oldest revision to keep; the current one by default. It may be below the floor.
    #[schemars(range(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// The seconds after which the hold expires unless it is taken again; 3600 by default.
    #[schemars(range(min = 1, max = 2_592_000))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<u32>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct HistoryHolds {
    pub enabled: bool,
    /// The revision below which clients get `compacted`.
    pub floor: u64,
    pub holds: Vec<HistoryHold>,
    /// The revision below which history is removed.
    pub oldest_revision: u64,
    /// Whether a nearly full disk overrides the holds.
    pub overridden: bool,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct HistoryHold {
    pub broken: bool,
    /// The oldest revision that the hold keeps.
    pub held_revision: u64,
    pub name: String,
    pub rest: u32,
    pub ttl: u32,
}
