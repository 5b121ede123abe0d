//! Split and pinned directories: `/v1/splits`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ReportedPrefix;

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct SplitChange {
    pub action: SplitAction,
    /// The directory: a routing key that ends with `/`. `enable_auto` and `disable_auto` take none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix: Option<String>,
    /// The directory in base64, instead of `prefix`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub prefix64: Option<String>,
    /// For `split`: the first keys of additional ranges. Without any, the directory is spread evenly over all groups.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at: Option<Vec<String>>,
    /// Like `at`, in base64.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at64: Option<Vec<String>>,
    /// The group for the ranges of `at`. By default, the placement leader chooses a group for each range.
    #[schemars(range(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub to: Option<u32>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
#[schemars(inline)]
pub enum SplitAction {
    Split,
    Merge,
    Pin,
    Release,
    EnableAuto,
    DisableAuto,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SplitChanged {
    pub epoch: u64,
    pub level: u32,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub target: Option<Vec<SplitRange>>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Splits {
    /// Whether the cluster splits and merges directories automatically.
    pub auto: bool,
    pub directories: Vec<SplitDirectory>,
    pub epoch: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SplitDirectory {
    pub changing: bool,
    pub mode: SplitMode,
    #[serde(flatten)]
    pub prefix: ReportedPrefix,
    pub ranges: Vec<SplitRange>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub target: Vec<SplitRange>,
    pub vnode: u32,
}

words! {
    pub enum SplitMode { Auto = "auto", Manual = "manual", Pinned = "pinned" }
}

#[derive(Debug, Default, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SplitRange {
    pub group: u32,
    #[serde(flatten)]
    pub start: ReportedStart,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct RangeMove {
    #[serde(flatten)]
    pub end: ReportedEnd,
    pub from: u32,
    #[serde(flatten)]
    pub prefix: ReportedPrefix,
    #[serde(flatten)]
    pub start: ReportedStart,
    pub to: u32,
}

byte_fields! {
    pub struct ReportedStart { start, start64, start_hidden }
}

byte_fields! {
    pub struct ReportedEnd { end, end64, end_hidden }
}
