//! Group membership: `/v1/members`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Json;

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default, deny_unknown_fields)]
pub struct MemberJoin {
    /// The member ID. If omitted, one is generated.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub id: Option<String>,
    /// The TTL of the member's lease in seconds. Defaults to 10.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ttl: Option<i64>,
    /// Metadata that is visible to other clients.
    #[serde(skip_serializing_if = "Json::is_absent")]
    pub metadata: Json,
    /// An existing lease to use instead of `ttl`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lease: Option<String>,
}

#[derive(Debug, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct MemberChange {
    /// Metadata that is visible to other clients.
    pub metadata: Json,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct Member {
    pub id: String,
    pub metadata: Json,
    pub lease: String,
    pub joined: u64,
    /// The revision of the last change of the metadata.
    pub changed: u64,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct MemberList {
    pub members: Vec<Member>,
}

#[derive(Debug, Serialize, JsonSchema)]
#[serde(tag = "event", rename_all = "lowercase")]
pub enum MembershipEvent {
    /// The members at the start of the stream.
    Members {
        members: Vec<Member>,
        revision: u64,
    },
    Joined(MemberUpdate),
    Changed(MemberUpdate),
    Left(MemberUpdate),
}

#[derive(Debug, Serialize, JsonSchema)]
#[schemars(inline)]
pub struct MemberUpdate {
    #[serde(flatten)]
    pub member: Member,
    pub revision: u64,
}
