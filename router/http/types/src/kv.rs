//! Keys, listings, history, compaction and the times of revisions: `/v1/kv`, `/v1/compact` and `/v1/times`.

use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use crate::problem::ProblemDetails;
use crate::{Json, Key};

/// A key with its value. A request with `keys_only` gets no value and no media type.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Record {
    #[serde(flatten)]
    pub key: Key,
    #[serde(default, skip_serializing_if = "Json::is_absent")]
    pub value: Json,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    // This field has no default, so that the response of another kind of server is an error.
    pub revision: u64,
    #[serde(default)]
    pub create_revision: u64,
    #[serde(default)]
    pub version: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<String>,
    #[serde(flatten)]
    pub times: ChangeTimes,
}

// Only a history has these fields.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ChangeTimes {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub earliest_time: Option<String>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct WasPut {
    #[serde(flatten)]
    pub key: Key,
    // The field has no default, as in a record.
    pub revision: u64,
    #[serde(default)]
    pub create_revision: u64,
    #[serde(default)]
    pub version: u64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct WasDeleted {
    /// The number of deleted keys.
    pub deleted: u64,
    #[serde(default)]
    pub revision: u64,
}

/// The optional body of a delete, as in a batch.
#[derive(Debug, Deserialize, JsonSchema)]
pub struct KeyDeleteBody {
    pub if_revision: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct IncrementBody {
    /// The amount to add. Defaults to 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub by: Option<i64>,
}

// A client chooses another `R` to skip the records, or to keep their text.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(bound(deserialize = "R: Deserialize<'de>"))]
#[schemars(rename = "Page")]
pub struct Page<R = Record> {
    #[serde(default)]
    pub items: Vec<R>,
    /// The common prefixes of the keys that contain the delimiter.
    #[serde(default)]
    pub prefixes: Vec<String>,
    /// The common prefixes that are not UTF-8, in base64.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub prefixes64: Vec<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
    // The field has no default, as in a record.
    pub revision: u64,
}

// One line of a streamed listing.
#[derive(Debug, JsonSchema)]
#[schemars(inline, untagged)]
pub enum ListingLine {
    Record(Record),
    Prefix(FoldedPrefix),
    End(ListingEnd),
    Problem(ProblemDetails),
}

/// The common prefix of keys that contain the delimiter.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(untagged)]
pub enum FoldedPrefix {
    Text { prefix: String },
    Binary { prefix64: String },
}

/// The last line of a complete listing.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ListingEnd {
    #[schemars(extend("const" = true))]
    pub end: bool,
    /// The number of preceding lines.
    pub items: u64,
    pub revision: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cursor: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct History {
    pub changes: Vec<HistoryChange>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub below: Option<u64>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
#[schemars(inline)]
pub enum HistoryChange {
    Put(Record),
    Deletion(Deletion),
}

impl HistoryChange {
    /// Returns the record that a put has written.
    pub fn record(&self) -> Option<&Record> {
        match self {
            HistoryChange::Put(record) => Some(record),
            HistoryChange::Deletion(_) => None,
        }
    }

    pub fn revision(&self) -> u64 {
        match self {
            HistoryChange::Put(record) => record.revision,
            HistoryChange::Deletion(deletion) => deletion.revision,
        }
    }

    pub fn times(&self) -> &ChangeTimes {
        match self {
            HistoryChange::Put(record) => &record.times,
            HistoryChange::Deletion(deletion) => &deletion.times,
        }
    }
}

// The derived implementation would buffer the record's value.
impl<'de> Deserialize<'de> for HistoryChange {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<HistoryChange, D::Error> {
        let json = Box::<RawValue>::deserialize(deserializer)?;
        serde_json::from_str(json.get())
            .map(HistoryChange::Deletion)
            .or_else(|_| serde_json::from_str(json.get()).map(HistoryChange::Put))
            .map_err(D::Error::custom)
    }
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Deletion {
    #[serde(flatten)]
    pub key: Key,
    #[schemars(extend("const" = true))]
    pub deleted: bool,
    pub revision: u64,
    #[serde(flatten)]
    pub times: ChangeTimes,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct CompactBody {
    /// Discards history up to this revision. A request has either this field or `keep_seconds`.
    #[schemars(range(min = 1))]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<u64>,
    /// Discards only history that is older than this number of seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_seconds: Option<u64>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Compaction {
    /// The revision up to which history is discarded.
    pub compacted: u64,
    /// With `keep_seconds`, whether the request has discarded history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advanced: Option<bool>,
    /// With `keep_seconds`, the age of the revision, if the request has discarded history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub kept_seconds: Option<u64>,
}

impl Compaction {
    /// Returns the result of a compaction to a revision.
    pub fn up_to(compacted: u64) -> Compaction {
        Compaction {
            compacted,
            ..Compaction::default()
        }
    }
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TimeMarks {
    pub marks: Vec<TimeMark>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct TimeMark {
    pub revision: u64,
    pub since_s: u64,
    pub until_s: u64,
}
