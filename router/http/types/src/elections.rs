//! Elections: `/v1/elections`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;

use crate::locks::LockHolder;
use crate::{Json, Key, given};

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct Campaign<'a> {
    /// The TTL of the candidate's lease in seconds. Defaults to 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<i64>,
    /// The maximum wait in seconds. Defaults to one hour.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wait: Option<f64>,
    /// The candidate's value, which observers see.
    #[serde(borrow, deserialize_with = "given")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<&'a RawValue>,
    /// An existing lease to use instead of `ttl`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<String>,
}

/// Identifies a candidate. The response of a campaign can be passed as is.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Candidacy<'a> {
    pub key: String,
    pub token: u64,
    #[serde(borrow, default, deserialize_with = "given")]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value: Option<&'a RawValue>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Elected {
    #[serde(flatten)]
    pub holder: LockHolder,
    /// The TTL in seconds, unless the request has named a lease.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<u64>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
#[schemars(rename = "Candidate")]
pub struct CandidateInfo {
    #[serde(flatten)]
    pub key: Key,
    pub token: u64,
    pub lease: String,
    #[serde(skip_serializing_if = "Json::is_absent")]
    pub value: Json,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub value64: Option<String>,
    pub content_type: String,
    pub revision: u64,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct Election {
    pub election: String,
    pub candidates: Vec<CandidateInfo>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(tag = "event", rename_all = "lowercase")]
pub enum ElectionEvent {
    Leader {
        #[serde(flatten)]
        leader: CandidateInfo,
        at: u64,
    },
    /// The election has no leader.
    None {
        #[serde(skip_serializing_if = "Option::is_none")]
        at: Option<u64>,
    },
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct Proclaimed {
    pub proclaimed: bool,
}

#[derive(Debug, Serialize, JsonSchema)]
pub struct Resigned {
    pub resigned: bool,
}
