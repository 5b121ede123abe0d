//! Backups: what they look like, where they lie, how they are made and read.
//!
//! ```text
//!  Source ─▶ create ─▶ parts, then a manifest ─▶ Place   a folder, or object storage
//!                                                  │
//!                             Inventory, Chain ◀───┤
//!  Target ◀─ restore ◀─ verified parts ◀───────────╯
//! ```
//!
//! A backup is a folder of its own in its place. It has parts (entries of `caucus_api::backup`, compressed, and encrypted if there
//! is a key) and a manifest that names them with their checksums. The manifest is written last: what has none is no backup.
//!
//! A *full* one has all keys at one revision, one of *changes* has everything that happened from the revision of another one up to
//! its own. So a store can be restored as of any revision that is between them.
//!
//! ```
//! use caucus_backup::{Error, Place, When};
//!
//! # tokio::runtime::Runtime::new()?.block_on(async {
//! let folder = tempfile::tempdir()?;
//! let place = Place::open(&folder.path().display().to_string())?;
//! let inventory = place.list().await?;
//! assert!(matches!(inventory.chain(None, When::Latest), Err(Error::NoBackup(_))));
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! # })?;
//! # Ok::<(), Box<dyn std::error::Error>>(())
//! ```
//!
//! Deliberately absent: how a cluster is reached. Whoever makes a backup brings a [`Source`], whoever restores one a [`Target`].

mod address;
mod chain;
mod create;
mod folder;
mod inventory;
mod manifest;
mod name;
mod part;
mod pipeline;
mod place;
mod rehearsal;
mod restore;
mod s3;
mod seal;
#[cfg(test)]
mod tests;
mod under_way;
mod verify;

pub use chain::{Chain, When};
pub use create::{Ask, Contents, Created, Refused, Source, Wish, create, write_tar};
pub use inventory::{Inventory, Unreadable, expired};
pub use manifest::{Kind, Manifest};
pub use name::Name;
pub use place::Place;
pub use rehearsal::Rehearsal;
pub use restore::{Restored, Target, Where, exceeded_limit, restore, write};
pub use seal::{Key, Keyring};
pub use verify::verify;

/// Bytes of a key that an error shows.
const SHOWN_KEY_BYTES: usize = 200;

/// A backup can't be made, read or restored.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The address is neither a folder nor a bucket.
    #[error("`{place}` is not a backup destination: {why}; give a folder or s3://BUCKET/PREFIX")]
    BadPlace {
        /// As it was given.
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
    /// A file can't be read or written.
    #[error("{file}: {why}")]
    File {
        /// Its name, with that of the place.
        file: String,
        /// The reason.
        why: String,
    },
    /// Nothing can be written to standard output.
    #[error("standard output: {0}")]
    Output(String),
    /// Encoding or compression has failed.
    #[error("internal error: {0}")]
    Internal(String),
    /// Nothing that reaches what is wanted.
    #[error("there is no backup {0}")]
    NoBackup(String),
    /// The request fits the backups of several clusters.
    #[error(
        "the destination contains backups of several clusters: {0}; choose one with --cluster ID, or name a backup"
    )]
    SeveralClusters(String),
    /// The newest backup of the cluster cannot be read.
    #[error("{cause}; to restore the last readable backup instead, name it: {intact}")]
    NewestUnreadable {
        /// The error of the newest backup.
        cause: Box<Error>,
        /// The name of the newest readable one.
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
    /// It is named in a manifest.
    #[error("the backup {backup} is damaged: its file {file} is missing")]
    Missing {
        /// The backup's id.
        backup: String,
        /// The file.
        file: String,
    },
    /// Not what was written.
    #[error("the backup {backup} is damaged: its file {file} {why}")]
    Damaged {
        /// The backup's id.
        backup: String,
        /// The file.
        file: String,
        /// What is wrong with it.
        why: String,
    },
    /// It is encrypted, and no key was given.
    #[error("the backup {0} is encrypted: give its key with --key-file")]
    NeedsKey(String),
    /// It is encrypted with another one.
    #[error("the key is not the one of the backup {0}")]
    WrongKey(String),
    /// It is not encrypted, although a key was given.
    #[error(
        "the backup {0} is not encrypted, so the key cannot authenticate it: add --allow-unencrypted to accept it"
    )]
    Unencrypted(String),
    /// No key can be made of this.
    #[error("a key file has at least 32 characters, such as those of `openssl rand -hex 32`")]
    WeakKey,
    /// Made by a later release.
    #[error(
        "the backup {backup} has format {found}, and this release reads up to {known}: use the release that made it, or a later one"
    )]
    Newer {
        /// The backup's id.
        backup: String,
        /// Its format.
        found: u32,
        /// The highest that is known here.
        known: u32,
    },
    /// One at a time.
    #[error(
        "another backup is being made there, and was alive {ago_s} s ago: wait for it; one that was cut off is taken up after a minute"
    )]
    UnderWay {
        /// Seconds since its last sign of life.
        ago_s: u64,
    },
    /// The cluster that is saved or restored.
    #[error("{0}")]
    Cluster(String),
}

impl Error {
    /// An [`Error::TooLarge`] for a key.
    pub fn too_large(key: &[u8], why: String) -> Error {
        let key = key[..key.len().min(SHOWN_KEY_BYTES)].escape_ascii();
        Error::TooLarge {
            key: key.to_string(),
            why,
        }
    }

    fn no_such_backup(name: &str) -> Error {
        Error::NoBackup(format!("`{name}`: see `caucus backup list`"))
    }

    fn internal(error: impl std::fmt::Display) -> Error {
        Error::Internal(error.to_string())
    }
}
