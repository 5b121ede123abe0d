//! Follower mode: `/v1/follow`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::Key;

#[derive(Debug, Clone, Copy, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum FollowedKind {
    Etcd,
    Caucus,
}

// The type lacks `Debug`, because it contains secrets.
#[derive(Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct FollowBody {
    /// The kind of the source.
    pub kind: FollowedKind,
    /// The source's client URLs, as `http://HOST:PORT` or `https://HOST:PORT`.
    #[schemars(length(min = 1, max = 32))]
    pub endpoints: Vec<String>,
    /// The CA certificates that verify the source, in PEM format; the system's trust store by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca: Option<String>,
    /// The client certificate, in PEM format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub certificate: Option<String>,
    /// The private key of the client certificate, in PEM format.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// An administrator of the source.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The password of that user.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// Whether a former follower or a deposed primary replaces its data with a new copy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub discard: Option<bool>,
}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct PromotionBody {
    /// Whether to take over without the source, and to lose the changes that this cluster lacks. The source is fenced
    /// as soon as it responds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub force: Option<bool>,
    /// Whether to proceed although clients are connected to etcd.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ignore_clients: Option<bool>,
}

words! {
    pub enum FollowPhase {
        Primary = "primary",
        Copying = "copying",
        Following = "following",
        Promoting = "promoting",
        Aborting = "aborting",
        Forcing = "forcing",
        Opening = "opening",
        Stopped = "stopped",
        Demoting = "demoting",
        Demoted = "demoted",
        Deposed = "deposed",
    }
}

words! {
    pub enum FollowSourceKind { Etcd = "etcd", Caucus = "caucus" }
}

/// The state of a cluster that is not a primary.
#[derive(Debug, Clone, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FollowSummary {
    pub advice: Option<String>,
    pub divergence: Option<String>,
    pub endpoints: Vec<String>,
    pub kind: Option<FollowSourceKind>,
    pub phase: FollowPhase,
    pub problem: Option<String>,
    pub problem_kind: Option<String>,
    pub problem_since: Option<String>,
    pub successor: Option<Vec<String>>,
}

// A flattened `FollowSummary` would change the order of the fields.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FollowStatus {
    pub abort_reason: Option<String>,
    pub advice: Option<String>,
    pub blockers: Vec<String>,
    /// The idempotency records that the running promotion has copied, once that copy has lasted two seconds.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copied_records: Option<u64>,
    pub diverged_at: Option<u64>,
    pub divergence: Option<String>,
    pub endpoints: Vec<String>,
    pub kind: Option<FollowSourceKind>,
    pub lag_ms: Option<u64>,
    pub phase: FollowPhase,
    pub problem: Option<String>,
    pub problem_kind: Option<String>,
    pub problem_since: Option<String>,
    pub promotions: u64,
    pub recovery_lag_ms: Option<u64>,
    /// This cluster's revision, up to which a follower has its source's changes.
    pub revision: u64,
    pub source_revision: Option<u64>,
    pub successor: Option<Vec<String>>,
    /// The differences from the source that a promotion may leave.
    pub warnings: Vec<String>,
}

// The counts have no default, so that the response of another server cannot pass for a comparison without differences.
// A client that passes the differences on verbatim chooses another `D`.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "ComparedPart")]
pub struct ComparedPart<D = FollowDifference> {
    pub cursor: Option<String>,
    /// The first keys that differ.
    pub differences: Vec<D>,
    /// The number of keys that differ.
    pub different: u64,
    /// The number of the source's keys in this part.
    pub keys: u64,
    /// The revision at which both stores were read.
    pub revision: u64,
    #[serde(default)]
    pub warnings: Vec<String>,
}

#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct FollowDifference {
    #[serde(flatten)]
    pub key: Key,
    /// The first property that differs.
    pub what: DifferingProperty,
}

words! {
    pub enum DifferingProperty {
        Missing = "missing",
        Extra = "extra",
        Value = "value",
        Revision = "revision",
        Version = "version",
        Lease = "lease",
        Metadata = "metadata",
    }
}
