//! What a backup says of itself.

use aws_lc_rs::digest::{SHA256, digest};
use data_encoding::HEXLOWER;
use serde::{Deserialize, Serialize};
use serde_json::value::RawValue;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use crate::{Error, Key, Name};

/// The name of its file; parts have others.
pub(crate) const FILE: &str = "manifest.json";
/// The highest format that this release reads, and the one that it writes.
pub(crate) const FORMAT: u32 = 1;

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
    /// The word for it in names and listings.
    pub fn as_str(self) -> &'static str {
        match self {
            Kind::Changes => "changes",
            Kind::Full => "full",
        }
    }
}

/// A backup, by what it says of itself.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// Its name in its place, in the order of revisions.
    pub id: String,
    /// Rises when something is written in another way.
    pub format: u32,
    /// The ID of the cluster.
    pub cluster: String,
    /// What is in it.
    pub kind: Kind,
    /// Of changes: the revision that they follow.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<u64>,
    /// As of when it is.
    pub revision: u64,
    /// The time when that was the newest revision, in milliseconds of Unix time.
    pub time_ms: u64,
    /// The release that made it.
    pub release: String,
    /// Keys, or changes of keys, and leases.
    pub entries: u64,
    /// All entries, before they were compressed.
    pub bytes: u64,
    /// By which a key can be told from others, if it is encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub key: Option<String>,
    /// Its files, in the order in which they are read.
    pub parts: Vec<Part>,
    /// Absent from unencrypted backups, and from encrypted ones of earlier releases.
    #[serde(skip)]
    pub(crate) mac: Option<Mac>,
}

/// The MAC of a manifest, with the exact text that it covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Mac {
    text: String,
    digits: String,
}

/// A file with entries.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Part {
    /// Its name.
    pub file: String,
    /// Its length.
    pub bytes: u64,
    /// Of all of its bytes, in hexadecimal digits.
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
    /// Its time, as people read it: by RFC 3339.
    pub fn time(&self) -> String {
        let time = OffsetDateTime::from_unix_timestamp((self.time_ms / 1000) as i64).ok();
        let time = time.and_then(|time| time.format(&Rfc3339).ok());
        time.unwrap_or_else(|| self.time_ms.to_string())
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

    pub(crate) fn damaged(&self, why: impl Into<String>) -> Error {
        Error::Damaged {
            backup: self.id.clone(),
            file: FILE.to_owned(),
            why: why.into(),
        }
    }

    /// Whether the name agrees with the kind, the revision and the cluster.
    pub(crate) fn is_well_named(&self) -> bool {
        let expected = Name::new(self.kind, self.revision, &self.cluster);
        Name::parse(&self.id).is_some_and(|name| Name { number: 1, ..name } == expected)
    }

    /// `backup`: the folder that the file lies in.
    pub(crate) fn from_file(backup: &str, file: &[u8]) -> Result<Manifest, Error> {
        let damaged = |why: String| Error::Damaged {
            backup: backup.to_owned(),
            file: FILE.to_owned(),
            why,
        };
        let signed: Signed<'_> = serde_json::from_slice(file)
            .map_err(|error| damaged(format!("is not a manifest: {error}")))?;
        if sha256(signed.manifest.get().as_bytes()) != signed.sha256 {
            return Err(damaged("has another checksum than it says".to_owned()));
        }
        /// What all formats have in common.
        #[derive(Deserialize)]
        struct Common {
            format: u32,
        }
        let text = signed.manifest.get();
        let common: Common =
            serde_json::from_str(text).map_err(|error| damaged(error.to_string()))?;
        if common.format > FORMAT {
            return Err(Error::Newer {
                backup: backup.to_owned(),
                found: common.format,
                known: FORMAT,
            });
        }
        let mut manifest: Manifest =
            serde_json::from_str(text).map_err(|error| damaged(error.to_string()))?;
        if manifest.id != backup || !manifest.is_well_named() {
            return Err(damaged(format!("belongs to the backup {}", manifest.id)));
        }
        manifest.mac = signed.mac.map(|digits| Mac {
            text: text.to_owned(),
            digits,
        });
        Ok(manifest)
    }
}
