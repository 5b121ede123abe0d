//! Records of instances.

use caucus_api::shard::{Put, Record};
use serde::{Deserialize, Serialize};

use crate::Written;

/// An instance of a service.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Instance {
    /// Its address: a name or an address.
    pub address: String,
    /// Its port.
    pub port: u16,
    /// Tags to choose it by.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub tags: Vec<String>,
    /// Its metadata, for others.
    #[serde(default, skip_serializing_if = "Written::is_null")]
    pub metadata: Written,
    /// After so many seconds without a sign of life it is critical.
    pub ttl: u64,
    /// After so many seconds of being critical it is removed. Without it: at once, or with a check never.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub critical_after: Option<u64>,
    /// The check by which the nodes find out whether it is well.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub check: Option<Check>,
}

/// A check by which the nodes find out whether an instance is well.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Check {
    /// The question.
    #[serde(flatten)]
    pub probe: Probe,
    /// Seconds between two checks.
    pub interval: u64,
    /// Seconds until one has failed.
    #[serde(default = "timeout_default")]
    pub timeout: u64,
}

fn timeout_default() -> u64 {
    2
}

/// The question of a check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Probe {
    /// A `GET` of this path at the instance's address: 200 to 299 is passing, 429 a warning, all else critical.
    Http(String),
    /// A connection to this port of the instance's address.
    Tcp(u16),
}

/// The status of an instance.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, schemars::JsonSchema,
)]
#[serde(rename_all = "lowercase")]
#[schemars(rename = "ServiceStatus")]
pub enum Status {
    /// Well.
    Passing,
    /// It can be used, though something is amiss.
    Warning,
    /// Not to be used.
    Critical,
}

/// An instance's word about itself, or that of a check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Health {
    /// Its status.
    pub status: Status,
    /// The reason.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub note: String,
}

impl Status {
    /// In a word.
    pub fn name(self) -> &'static str {
        match self {
            Status::Passing => "passing",
            Status::Warning => "warning",
            Status::Critical => "critical",
        }
    }
}

impl Instance {
    /// The life of its lease, in seconds; `None`: it has none and stays until it is removed.
    pub(super) fn lease_s(&self) -> Option<u64> {
        match (self.critical_after, &self.check) {
            (Some(after), _) => Some(self.ttl.saturating_add(after)),
            (None, None) => Some(self.ttl),
            (None, Some(_)) => None,
        }
    }

    pub(super) fn read(record: &Record) -> Option<Instance> {
        serde_json::from_slice(&record.value).ok()
    }

    pub(super) fn put(&self, lease: u64) -> Put {
        put(self, lease)
    }
}

impl Health {
    pub(super) fn read(record: &Record) -> Option<Health> {
        serde_json::from_slice(&record.value).ok()
    }

    pub(super) fn put(&self, lease: u64) -> Put {
        put(self, lease)
    }
}

fn put(stored: &impl Serialize, lease: u64) -> Put {
    Put {
        // It can be written: its maps came as JSON.
        value: serde_json::to_vec(stored).unwrap_or_default().into(),
        content_type: "application/json".to_owned(),
        lease,
        ..Put::default()
    }
}
