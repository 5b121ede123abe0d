//! Checks and locks the data directories of stopped nodes, without writing to them.

use std::fs::{self, File, TryLockError};
use std::io::{self, ErrorKind};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use caucus_engine::rocks::{Options, StoppedStore};
use caucus_ring::FormatLevel;
use serde::Deserialize;

use crate::selection::Survivor;

/// The fields of a node's `IDENTITY` file that every format level has.
#[derive(Deserialize)]
struct IdentityFile {
    format: u32,
    #[serde(default)]
    cluster_id: Option<String>,
    #[serde(default)]
    storage_id: String,
}

/// The data directory of a stopped node. No node can start on it while this value exists.
#[derive(Debug)]
pub(crate) struct StoppedNode {
    name: String,
    path: PathBuf,
    inode: (u64, u64),
    pub(crate) cluster: String,
    storage_id: String,
    _lock: Option<File>,
}

impl StoppedNode {
    /// Checks that the directories belong to different stopped nodes of one cluster.
    pub(crate) fn open_all(paths: &[PathBuf]) -> Result<Vec<StoppedNode>, String> {
        let mut nodes: Vec<StoppedNode> = Vec::new();
        for path in paths {
            let node = StoppedNode::open(path)?;
            for other in &nodes {
                node.check_against(other)?;
            }
            nodes.push(node);
        }
        Ok(nodes)
    }

    fn open(path: &Path) -> Result<StoppedNode, String> {
        let name = path.display().to_string();
        let foreign = |why: &str| {
            format!(
                "{name} is not a data directory: {why}; pass the `node.data_dir` of a stopped node"
            )
        };
        let text = fs::read(path.join("IDENTITY")).map_err(|error| match error.kind() {
            ErrorKind::NotFound if !path.exists() => foreign("it does not exist"),
            ErrorKind::NotFound | ErrorKind::NotADirectory => foreign("it has no IDENTITY file"),
            _ => format!("cannot read {name}/IDENTITY: {error}"),
        })?;
        let identity: IdentityFile = serde_json::from_slice(&text)
            .map_err(|error| format!("{name}/IDENTITY is corrupt: {error}"))?;
        let lock = lock(path).map_err(|error| match error {
            TryLockError::WouldBlock => {
                format!("data directory {name} is in use by another process: stop its node first")
            }
            TryLockError::Error(error) => format!("cannot lock {name}/LOCK: {error}"),
        })?;
        let (format, latest) = (identity.format, FormatLevel::LATEST.number());
        if format > latest {
            return Err(format!(
                "data directory {name} has format {format}, but this release reads up to {latest}: use the release \
                 that the node ran"
            ));
        }
        let Some(cluster) = identity.cluster_id.filter(|_| path.join("store").is_dir()) else {
            return Err(format!(
                "data directory {name} has no data: its node never joined a cluster, or kept its data in memory"
            ));
        };
        Ok(StoppedNode {
            path: path.to_owned(),
            inode: inode(path).map_err(|error| format!("{name}: {error}"))?,
            name,
            cluster,
            storage_id: identity.storage_id,
            _lock: lock,
        })
    }

    fn check_against(&self, other: &StoppedNode) -> Result<(), String> {
        let (name, first) = (&self.name, &other.name);
        if self.inode == other.inode {
            Err(format!(
                "the same data directory is given twice: {first} and {name}"
            ))
        } else if self.cluster != other.cluster {
            Err(format!(
                "the data directories belong to different clusters: {first} to {}, and {name} to {}",
                other.cluster, self.cluster
            ))
        } else if self.storage_id == other.storage_id {
            Err(format!(
                "{first} and {name} are copies of the same data directory: pass only the newer copy"
            ))
        } else {
            Ok(())
        }
    }

    /// Refuses an output path inside this directory. The path need not exist yet.
    pub(crate) fn check_outside(&self, option: &str, path: &Path) -> Result<(), String> {
        let absolute = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
        let resolved = absolute.ancestors().find_map(|one| one.canonicalize().ok());
        let resolved = resolved.unwrap_or_default();
        let mut parents = absolute.ancestors().chain(resolved.ancestors());
        match parents.any(|parent| inode(parent).is_ok_and(|inode| inode == self.inode)) {
            true => Err(format!(
                "{option}: {} is inside the data directory {}, which must stay unchanged",
                path.display(),
                self.name
            )),
            false => Ok(()),
        }
    }

    /// Opens the node's store. `mirror` is a new directory for temporary files.
    pub(crate) fn survivor(&self, mirror: &Path, options: &Options) -> Result<Survivor, String> {
        let store = StoppedStore::open(&self.path.join("store"), mirror, options);
        let store = store.map_err(|error| match error.is_no_space() {
            true => format!(
                "cannot open {}: {error}; choose another --scratch-dir",
                self.name
            ),
            false => format!("{} is unusable: {error}", self.name),
        })?;
        Ok(Survivor {
            name: self.name.clone(),
            store: Arc::new(store),
            marks: Some(self.path.join("SYNCED")),
        })
    }
}

/// Identifies a directory. A canonical path cannot, because a path under `/proc/PID/root` has none.
fn inode(path: &Path) -> io::Result<(u64, u64)> {
    path.metadata().map(|found| (found.dev(), found.ino()))
}

/// Takes a shared lock, which needs only read access and conflicts with the exclusive lock of a running node.
fn lock(directory: &Path) -> Result<Option<File>, TryLockError> {
    match File::open(directory.join("LOCK")) {
        Ok(file) => file.try_lock_shared().map(|()| Some(file)),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Err(error) => Err(TryLockError::Error(error)),
    }
}
