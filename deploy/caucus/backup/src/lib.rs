//! Backups: their format, their destinations, and how they are created and restored.
//!
//! ```text
//!  BackupSource ─▶ create ─▶ parts, then a manifest ─▶ Destination   a folder, or object storage
//!                                                        │
//!                                   Inventory, Chain ◀───┤
//!  RestoreTarget ◀─ restore ◀─ verified parts ◀──────────╯
//! ```
//!
//! Each backup is a folder in its destination. The folder contains parts (entries of `caucus_api::backup`, compressed,
//! and encrypted if there is a key) and a manifest that lists the parts with their checksums. The manifest is written
//! last, so a folder without a manifest is not a backup.
//!
//! A *full* backup contains all keys at one revision. An *incremental* backup contains all changes from the revision of
//! another backup up to its own, so a store can be restored to any revision in between. Both must have the same *generation*:
//! a cluster starts a new one whenever it discards or replaces its history.
//!
//! ```
//! use caucus_backup::{Destination, Error, RestorePoint};
//!
//! # tokio::runtime::Runtime::new()?.block_on(async {
//! let folder = tempfile::tempdir()?;
//! let destination = Destination::open(&folder.path().display().to_string())?;
//! let inventory = destination.list().await?;
//! assert!(matches!(inventory.chain(None, RestorePoint::Latest), Err(Error::NoBackup(_))));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! This crate does not connect to a cluster. The caller provides a [`BackupSource`] for a backup and a [`RestoreTarget`] for a
//! restore.

mod address;
mod attempt;
mod bucket;
mod chain;
mod claim;
mod create;
mod destination;
mod dry_run;
mod expiry;
mod folder;
mod gaps;
mod inventory;
pub mod listing;
mod manifest;
mod name;
mod part;
mod pipeline;
mod plaintext;
mod point_in_time;
mod restore;
mod s3;
mod seal;
mod splitter;
#[cfg(test)]
mod tests;
mod times;
mod verify;

pub use chain::{Chain, RestorePoint};
pub use create::{
    BackupOptions, BackupSource, Contents, Created, SourceError, SourceRequest, create, write_tar,
};
pub use destination::Destination;
pub use dry_run::DryRun;
pub use expiry::{ExpiryOptions, ScheduledExpiry, expired, expired_by_age};
pub use gaps::{BackupAge, revision_floor};
pub use inventory::{Inventory, Unreadable};
pub use manifest::{Kind, Manifest, MetadataSummary};
pub use name::BackupName;
pub use plaintext::check_plaintext;
pub use point_in_time::{PointInTime, Shortfall};
pub use restore::{KeySelection, RestoreTarget, Restored, exceeded_limit, restore, write};
pub use seal::{Key, Keyring};
pub use times::BackupTimes;
pub use verify::verify;

/// The maximum number of key bytes that an error message shows.
const SHOWN_KEY_BYTES: usize = 200;

/// An error in creating, reading or restoring a backup.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The address is neither a folder nor a bucket.
    #[error("`{place}` is not a backup destination: {why}; give a folder or s3://BUCKET/PREFIX")]
    InvalidDestination {
        /// The address as it was given.
        place: String,
        /// The reason.
        why: String,
    },
    /// The folder cannot be created, or the S3 client cannot be configured.
    #[error("cannot open {place}: {why}")]
    Open {
        /// The address.
        place: String,
        /// The cause.
        why: String,
    },
    /// A file cannot be read or written.
    #[error("{file}: {why}")]
    File {
        /// The path of the file, including the destination.
        file: String,
        /// The reason.
        why: String,
    },
    /// Writing to standard output failed.
    #[error("standard output: {0}")]
    Output(String),
    /// Encoding or compression failed.
    #[error("internal error: {0}")]
    Internal(String),
    /// No backup matches the requested name, cluster, revision or time.
    #[error("there is no backup {0}")]
    NoBackup(String),
    /// The request matches the backups of several clusters.
    #[error(
        "the destination contains backups of several clusters: {0}; choose one with --cluster ID, or name a backup"
    )]
    SeveralClusters(String),
    /// The backups' time marks contradict each other about the requested time.
    #[error(transparent)]
    AmbiguousTime(#[from] caucus_api::times::AmbiguousTime),
    /// The newest backup of the cluster cannot be read.
    #[error("{cause}; to restore the last readable backup instead, name it: {intact}")]
    NewestUnreadable {
        /// The error of the newest backup.
        cause: Box<Error>,
        /// The name of the newest readable backup.
        intact: String,
    },
    /// The selection contains only part of the ZooKeeper tree with this root, or moves its znodes.
    #[error(
        "a ZooKeeper tree can only be restored as a whole: use --prefix {0} with --to-prefix /@zk/NAME/ for a copy of the tree, or a --to-prefix outside /@zk/ for the data as plain keys"
    )]
    PartOfTree(String),
    /// A key or its value exceeds a limit of the cluster.
    #[error("cannot write `{key}`: {why}")]
    TooLarge {
        /// The start of the key, escaped.
        key: String,
        /// The limit.
        why: String,
    },
    /// A file is missing, or its content differs from what was written.
    #[error("the backup {backup} is corrupt: its file {file} {why}")]
    Corrupt {
        /// The backup's ID.
        backup: String,
        /// The file.
        file: String,
        /// The defect that was found.
        why: String,
    },
    /// The backup is encrypted, and no key was given.
    #[error("the backup {0} is encrypted: specify its key with --key-file")]
    NeedsKey(String),
    /// The backup is encrypted with a different key.
    #[error("wrong key for the backup {0}")]
    WrongKey(String),
    /// The backup is not encrypted, although a key was given.
    #[error(
        "the backup {0} is not encrypted, so the key cannot authenticate it: add --allow-unencrypted to accept it"
    )]
    Unencrypted(String),
    /// A new backup has no key, but its destination requires one for this reason.
    #[error("no backup was written, because {0}: specify --key-file, or add --unencrypted")]
    PlaintextRefused(&'static str),
    /// The key file is too short.
    #[error(
        "a key file must contain at least 32 characters; generate one with `openssl rand -hex 32`"
    )]
    WeakKey,
    /// The backup has the format of a later release.
    #[error(
        "the backup {backup} has format {found}, but this release supports formats up to {known}: use \
         the release that created it, or a later one"
    )]
    Newer {
        /// The backup's ID.
        backup: String,
        /// The backup's format version.
        found: u32,
        /// The highest format version that this release supports.
        known: u32,
    },
    /// Another backup is in progress in the same destination.
    #[error(
        "another backup is in progress in this destination (last heartbeat {ago_s} s ago): wait for it \
         to finish; an interrupted backup can be resumed after a minute"
    )]
    InProgress {
        /// Seconds since the last heartbeat of that backup.
        ago_s: u64,
    },
    /// The cluster takes no backups now. The text is the cluster's.
    #[error("{0}")]
    RestoreUnfinished(String),
    /// An error from the cluster that is being backed up or restored.
    #[error("{0}")]
    Cluster(String),
}

impl Error {
    /// Returns an [`Error::TooLarge`] for a key.
    pub fn too_large(key: &[u8], why: String) -> Error {
        let key = key[..key.len().min(SHOWN_KEY_BYTES)].escape_ascii();
        Error::TooLarge {
            key: key.to_string(),
            why,
        }
    }

    fn corrupt(backup: &str, file: &str, why: impl Into<String>) -> Error {
        Error::Corrupt {
            backup: backup.to_owned(),
            file: file.to_owned(),
            why: why.into(),
        }
    }

    fn no_such_backup(name: &str) -> Error {
        Error::NoBackup(format!("named `{name}`: see `caucus backup list`"))
    }

    fn internal(error: impl std::fmt::Display) -> Error {
        Error::Internal(error.to_string())
    }
}
