//! The manifest, which holds a backup's metadata.

use aws_lc_rs::digest::{SHA256, digest};
use caucus_api::backup::{ClusterMetadata, SavedSplits};
use data_encoding::HEXLOWER;
use prost::Message as _;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::{BackupName, BackupTimes, Error, Key};

/// The file name of the manifest. No part has this name.
pub(crate) const FILE: &str = "manifest.json";
/// The highest format that this release reads and writes.
pub(crate) const FORMAT: u32 = caucus_api::backup::FORMAT;

/// The kind of a backup. At the same revision, the incremental backup precedes the full one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Kind {
    /// An incremental backup: all changes after one revision, up to its own.
    Changes,
    /// All keys at its revision.
    Full,
}

impl Kind {
    /// Returns the word that backup names and listings use for this kind.
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Changes => "changes",
            Kind::Full => "full",
        }
    }
}

/// The metadata of a backup.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// The backup's name in its destination. Names sort by revision.
    pub id: String,
    /// The format version, which increases when the encoding changes.
    pub format: u32,
    /// The ID of the cluster.
    pub cluster: String,
    /// The generation of the cluster's history. Absent if the writer or the node had an earlier release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub generation: Option<u64>,
    /// Whether the backup is full or incremental.
    pub kind: Kind,
    /// The base revision of an incremental backup.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<u64>,
    /// The revision of the backup.
    pub revision: u64,
    /// The time at which that revision was current, in milliseconds of Unix time.
    pub time_ms: u64,
    /// The release that created the backup.
    pub release: String,
    /// The number of entries: keys or key changes, leases and metadata.
    pub entries: u64,
    /// The uncompressed size of all entries, in bytes.
    pub bytes: u64,
    /// The fingerprint of the key, if the backup is encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Describes the cluster metadata in the parts. Absent if the backup has none, as in format 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub metadata: Option<MetadataSummary>,
    /// The times of the revisions. Absent if the cluster recorded none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub times: Option<BackupTimes>,
    /// The parts, in read order.
    pub parts: Vec<BackupPart>,
    /// Absent from unencrypted backups, and from encrypted ones of earlier releases.
    #[serde(skip)]
    pub(crate) mac: Option<Mac>,
}

/// Identifies the cluster metadata in a backup.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct MetadataSummary {
    /// The version of the routing rules.
    pub rules_version: u64,
    /// The version of the users, roles and quotas.
    pub accounts_version: u64,
    /// Whether users and roles are missing, because the creator of the backup had no permission to read them.
    pub users_omitted: bool,
    /// A checksum of the manual splits, the pins and the setting for automatic splits, which have no version. Absent
    /// from the backups of earlier releases without splits.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub splits_checksum: Option<u64>,
}

/// The checksum has 48 bits, so that every JSON reader represents it exactly.
fn splits_checksum(splits: &SavedSplits) -> u64 {
    let hash = digest(&SHA256, &splits.decisions().encode_to_vec());
    let bytes = hash.as_ref()[..6].iter();
    bytes.fold(0, |sum, byte| (sum << 8) | u64::from(*byte))
}

impl MetadataSummary {
    pub(crate) fn of(metadata: &ClusterMetadata) -> MetadataSummary {
        MetadataSummary {
            rules_version: metadata.rules_version,
            accounts_version: metadata.accounts_version,
            users_omitted: metadata.users_omitted,
            splits_checksum: metadata.splits.as_ref().map(splits_checksum),
        }
    }

    /// Whether this metadata has anything that the metadata of an earlier backup lacks.
    pub(crate) fn adds_to(self, earlier: Option<MetadataSummary>) -> bool {
        earlier.is_none_or(|earlier| {
            self.rules_version > earlier.rules_version
                || self.accounts_version > earlier.accounts_version
                || earlier.users_omitted && !self.users_omitted
                || self.splits_checksum.is_some() && self.splits_checksum != earlier.splits_checksum
        })
    }
}

/// The MAC of a manifest, with the exact text that it covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mac {
    text: String,
    digits: String,
}

/// A file of entries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupPart {
    /// The file name.
    pub file: String,
    /// The file size in bytes.
    pub bytes: u64,
    /// The SHA-256 checksum of the file, in hexadecimal.
    pub sha256: String,
}

/// The file: the manifest, and the checksum and MAC of its text. Earlier releases ignore the MAC.
#[derive(Serialize, Deserialize)]
struct Signed<'a> {
    #[serde(borrow)]
    manifest: &'a RawValue,
    sha256: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    mac: Option<String>,
}

pub(crate) fn sha256(bytes: &[u8]) -> String {
    HEXLOWER.encode(digest(&SHA256, bytes).as_ref())
}

impl Manifest {
    /// Returns the backup's time in RFC 3339 format.
    pub fn time(&self) -> String {
        let time = OffsetDateTime::from_unix_timestamp((self.time_ms / 1000) as i64).ok();
        let time = time.and_then(|time| time.format(&Rfc3339).ok());
        time.unwrap_or_else(|| self.time_ms.to_string())
    }

    /// Whether the backup belongs to a generation. An absent generation counts as the first one.
    pub(crate) fn is_of(&self, generation: Option<u64>) -> bool {
        self.generation.unwrap_or(0) == generation.unwrap_or(0)
    }

    /// Whether the manifest has a MAC.
    pub fn has_mac(&self) -> bool {
        self.mac.is_some()
    }

    /// Whether the manifest has a valid MAC of this key.
    pub(crate) fn is_signed_by(&self, key: &Key) -> bool {
        let mac = self.mac.as_ref();
        mac.is_some_and(|mac| key.verifies(&mac.text, &mac.digits))
    }

    /// Sets the lowest format that describes the parts, so that earlier releases can read a backup without metadata.
    pub(crate) fn settle_format(&mut self) {
        self.format = if self.metadata.is_some() { FORMAT } else { 1 };
    }

    /// Completes the manifest: adds the MAC if there is a key, and returns the file.
    pub(crate) fn finish(&mut self, key: Option<&Key>) -> Result<Vec<u8>, serde_json::Error> {
        let manifest = serde_json::value::to_raw_value(self)?;
        self.mac = key.map(|key| Mac {
            text: manifest.get().to_owned(),
            digits: key.mac(manifest.get()),
        });
        serde_json::to_vec(&Signed {
            sha256: sha256(manifest.get().as_bytes()),
            manifest: &manifest,
            mac: self.mac.as_ref().map(|mac| mac.digits.clone()),
        })
    }

    /// Returns the path of one of the backup's files in its destination.
    pub(crate) fn path(&self, file: &str) -> String {
        format!("{}/{file}", self.id)
    }

    /// Whether the name agrees with the kind, the revision and the cluster.
    pub(crate) fn is_well_named(&self) -> bool {
        let expected = BackupName::new(self.kind, self.revision, &self.cluster);
        BackupName::parse(&self.id).is_some_and(|name| BackupName { number: 1, ..name } == expected)
    }

    /// Parses and validates a manifest file. `backup` is the name of the folder that contains the file.
    pub(crate) fn from_file(backup: &str, file: &[u8]) -> Result<Manifest, Error> {
        let corrupt = |why: String| Error::corrupt(backup, FILE, why);
        let signed: Signed<'_> = serde_json::from_slice(file)
            .map_err(|error| corrupt(format!("is not a manifest: {error}")))?;
        if sha256(signed.manifest.get().as_bytes()) != signed.sha256 {
            return Err(corrupt("has a checksum mismatch".to_owned()));
        }
        /// The fields that all format versions share.
        #[derive(Deserialize)]
        struct Common {
            format: u32,
        }
        let text = signed.manifest.get();
        let common: Common =
            serde_json::from_str(text).map_err(|error| corrupt(error.to_string()))?;
        if common.format > FORMAT {
            return Err(Error::Newer {
                backup: backup.to_owned(),
                found: common.format,
                known: FORMAT,
            });
        }
        let mut manifest: Manifest =
            serde_json::from_str(text).map_err(|error| corrupt(error.to_string()))?;
        if manifest.id != backup || !manifest.is_well_named() {
            return Err(corrupt(format!("belongs to the backup {}", manifest.id)));
        }
        manifest.mac = signed.mac.map(|digits| Mac {
            text: text.to_owned(),
            digits,
        });
        Ok(manifest)
    }
}
