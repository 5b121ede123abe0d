//! Names of backups: `REVISION-KIND-CLUSTER`, followed by `-NUMBER` if that name was taken. Pure.

use std::fmt;

use crate::Kind;

/// Characters of the cluster ID in a name.
const CLUSTER_CHARS: usize = 8;
const REVISION_DIGITS: usize = 20;

/// The name of a backup. Within one cluster, the order of names is the order in which the backups were made.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct BackupName {
    pub(crate) revision: u64,
    pub(crate) kind: Kind,
    /// Starts at 1. A new key requires a second full backup of the same revision.
    pub(crate) number: u32,
    /// The start of the cluster ID.
    pub(crate) cluster: String,
}

impl BackupName {
    pub(crate) fn new(kind: Kind, revision: u64, cluster: &str) -> BackupName {
        BackupName {
            revision,
            kind,
            number: 1,
            cluster: cluster.chars().take(CLUSTER_CHARS).collect(),
        }
    }

    /// Returns `None` if the text is not the name of a backup.
    pub fn parse(text: &str) -> Option<BackupName> {
        let mut words = text.split('-');
        let revision = words.next()?.parse().ok()?;
        let kind = match words.next()? {
            "full" => Kind::Full,
            "changes" => Kind::Changes,
            _ => return None,
        };
        let mut name = BackupName::new(kind, revision, words.next()?);
        if let Some(number) = words.next() {
            name.number = number.parse().ok()?;
        }
        let is_cluster = name.cluster.bytes().all(|byte| byte.is_ascii_hexdigit());
        (is_cluster && name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for BackupName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (revision, kind) = (self.revision, self.kind.as_str());
        write!(f, "{revision:0REVISION_DIGITS$}-{kind}-{}", self.cluster)?;
        match self.number {
            1 => Ok(()),
            number => write!(f, "-{number}"),
        }
    }
}
