//! The stored records of versions and policies.

use caucus_api::shard::Record;
use caucus_router::{Error, Outcome, Reason};
use serde::{Deserialize, Serialize};

use crate::stored::decode;

/// The default number of retained versions.
const VERSIONS_DEFAULT: u64 = 100;

/// The metadata of a version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Meta {
    /// The version number. It starts at 1 and never resets.
    pub version: u64,
    /// The oldest retained version.
    pub oldest: u64,
    /// The author.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub author: String,
    /// The authenticated user who published the version. Releases before 0.6.0 have not stored it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The reason for the publication.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub comment: String,
    /// The Unix time of the publication in milliseconds, by a node's clock.
    pub time_ms: u64,
    /// Whether this version deleted the value.
    #[serde(default)]
    pub deleted: bool,
}

/// The idempotency record of a publication.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Request {
    pub(super) fingerprint: u64,
    /// The version of each path, in request order.
    pub(super) versions: Vec<u64>,
}

impl Request {
    pub(super) fn read(record: Option<&Record>) -> Result<Option<Request>, Error> {
        decode(record, "the record of the idempotency key")
    }
}

/// The version retention policy of a namespace.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct VersionPolicy {
    /// The maximum number of versions per path, including the latest.
    pub versions_max: u64,
    /// Versions that were replaced more than this many seconds ago are removed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub age_seconds_max: Option<u64>,
}

impl Default for VersionPolicy {
    fn default() -> VersionPolicy {
        VersionPolicy {
            versions_max: VERSIONS_DEFAULT,
            age_seconds_max: None,
        }
    }
}

impl Meta {
    pub(super) fn read(record: Option<&Record>) -> Result<Option<Meta>, Error> {
        decode(record, "the metadata of a version")
    }

    /// Decodes the metadata of a retained version, whose value must exist unless the version is a deletion.
    pub(super) fn of_version(
        record: Option<&Record>,
        value: Option<&Record>,
    ) -> Result<Option<Meta>, Error> {
        match Meta::read(record)? {
            Some(meta) if !meta.deleted && value.is_none() => Err(Error {
                reason: Reason::Invalid(format!(
                    "the value of version {} is missing, probably after a direct deletion of its key",
                    meta.version
                )),
                outcome: Outcome::NotApplied,
            }),
            meta => Ok(meta),
        }
    }

    /// Decodes the metadata that accompanies a value. The value is correct without it, and is then served without a version.
    pub(super) fn of_value(record: Option<&Record>) -> Option<Meta> {
        Meta::read(record).ok().flatten()
    }
}

impl VersionPolicy {
    pub(super) fn read(record: Option<&Record>) -> Result<VersionPolicy, Error> {
        Ok(decode(record, "the retention policy of the namespace")?.unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_without_a_user_keeps_the_encoding_of_earlier_releases() {
        let old = r#"{"version":2,"oldest":1,"author":"a","time_ms":3,"deleted":false}"#;
        let mut meta: Meta = serde_json::from_str(old).unwrap();
        assert_eq!(serde_json::to_string(&meta).unwrap(), old);
        meta.user = Some("ann".to_owned());
        let new = old.replace(r#""time_ms""#, r#""user":"ann","time_ms""#);
        assert_eq!(serde_json::to_string(&meta).unwrap(), new);
    }

    #[test]
    fn a_version_with_a_missing_value_is_not_a_deletion() {
        let meta = |deleted: bool| Record {
            value: format!(r#"{{"version":1,"oldest":1,"time_ms":0,"deleted":{deleted}}}"#).into(),
            ..Record::default()
        };
        assert!(Meta::of_version(Some(&meta(false)), None).is_err());
        assert!(Meta::of_version(Some(&meta(false)), Some(&Record::default())).is_ok());
        assert!(Meta::of_version(Some(&meta(true)), None).is_ok());
    }
}
