//! Watches: `/v1/watch`.

use schemars::JsonSchema;
use serde::de::Error as _;
use serde::{Deserialize, Deserializer, Serialize};
use serde_json::value::RawValue;

use crate::kv::Record;
use crate::problem::MessageHead;
use crate::{Json, Key, is_default};

#[derive(Debug, Serialize, JsonSchema)]
#[serde(tag = "event", rename_all = "lowercase")]
pub enum WatchMessage {
    /// One key of the initial state.
    State {
        #[serde(flatten)]
        record: Record,
    },
    /// The end of the initial state.
    Synced(WatchSynced),
    /// The changes of one revision.
    Changes(WatchChanges),
    /// No further change has this revision or a lower one.
    Progress { revision: u64 },
    // Any other message, such as that of a newer server.
    #[serde(skip)]
    Other(MessageHead),
}

// The derived implementation would buffer the values.
impl<'de> Deserialize<'de> for WatchMessage {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<WatchMessage, D::Error> {
        let json = Box::<RawValue>::deserialize(deserializer)?;
        WatchMessage::parse(json.get()).map_err(D::Error::custom)
    }
}

impl WatchMessage {
    pub fn parse(json: &str) -> serde_json::Result<WatchMessage> {
        let head: MessageHead = serde_json::from_str(json)?;
        Ok(match (head.event.as_str(), head.revision) {
            ("state", _) => WatchMessage::State {
                record: serde_json::from_str(json)?,
            },
            ("synced", _) => WatchMessage::Synced(serde_json::from_str(json)?),
            ("changes", _) => WatchMessage::Changes(serde_json::from_str(json)?),
            ("progress", Some(revision)) => WatchMessage::Progress { revision },
            _ => WatchMessage::Other(head),
        })
    }
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct WatchSynced {
    pub revision: u64,
    /// The number of keys in the initial state.
    pub items: u64,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(inline)]
pub struct WatchChanges {
    pub revision: u64,
    /// With `order=group`, the group of the changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub group: Option<u32>,
    /// Whether the next message continues this revision.
    #[serde(skip_serializing_if = "is_default")]
    pub more: bool,
    pub changes: Vec<WatchedChange>,
}

/// The change of one key. Only a `put` has a value, `create_revision`, `version` and a lease.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "Change")]
pub struct WatchedChange {
    #[serde(rename = "type")]
    pub kind: KeyChangeKind,
    #[serde(flatten)]
    pub key: Key,
    #[serde(skip_serializing_if = "Json::is_absent")]
    pub value: Json,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    pub revision: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub create_revision: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub version: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub previous: Option<Previous>,
}

words! {
    pub enum KeyChangeKind { Put = "put", Delete = "delete" }
}

/// The record before a change.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Previous {
    #[serde(skip_serializing_if = "Json::is_absent")]
    pub value: Json,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value64: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub content_type: Option<String>,
    pub revision: u64,
    pub create_revision: u64,
    pub version: u64,
}
