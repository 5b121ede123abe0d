//! The identity of a data directory.
//!
//! The file `IDENTITY` names the cluster, the node and the storage. It is created at the first start and checked at
//! every later one, so that a node never runs on data of another cluster, of another node or in a newer format. The
//! file `LOCK` is locked while a process uses the directory.
//!
//! Invariant: a storage ID identifies one uninterrupted history of data. A node that loses its data generates a new ID.
//! The memory engine therefore gets a new identity at every start, and a store without an identity is not opened.

pub(crate) mod set_aside;

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io::{self, Write};
use std::net::IpAddr;
use std::num::NonZeroU32;
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use caucus_engine::AtPath;
use caucus_ring::FormatLevel;
use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use serde::{Deserialize, Serialize};

use crate::config::{Engine, ValidatedConfig};

/// The format level of a new directory. The level then follows the cluster's, so that a release that cannot read the
/// data refuses to open the directory.
const FIRST_FORMAT: u32 = 1;
const IDENTITY: &str = "IDENTITY";
const LOCK: &str = "LOCK";
const STORE: &str = "store";
/// The name of the sync marks file.
pub(crate) const MARKS: &str = "SYNCED";

/// An error that makes a data directory unusable.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("data directory {dir} belongs to cluster `{found}`, not `{expected}`")]
    OtherCluster {
        dir: PathBuf,
        found: String,
        expected: String,
    },
    #[error("data directory {dir} belongs to node {found}, not {expected}")]
    OtherNode {
        dir: PathBuf,
        found: u32,
        expected: u32,
    },
    #[error("data directory {0} was created with a different storage.engine")]
    OtherEngine(PathBuf),
    #[error("data directory {dir} has format {found}; this release reads up to {}", FormatLevel::LATEST.number())]
    NewerFormat { dir: PathBuf, found: u32 },
    #[error("data directory {0} is in use by another process")]
    InUse(PathBuf),
    #[error("data directory {0} contains data but no IDENTITY file")]
    Missing(PathBuf),
    #[error(
        "the node cannot rejoin, because its configuration names no other node: run `caucus rejoin --data-dir {0} \
         --seed HOST:PORT`, or delete {0}/REJOIN to cancel"
    )]
    NoSeeds(PathBuf),
    #[error("{path}: {message}")]
    Corrupt { path: PathBuf, message: String },
    #[error("data directory {dir}: {cause}")]
    System { dir: PathBuf, cause: io::Error },
}

impl Error {
    /// Whether the operator has to change something before another start can succeed.
    pub(crate) fn is_setup(&self) -> bool {
        match self {
            Error::OtherCluster { .. }
            | Error::OtherNode { .. }
            | Error::OtherEngine(_)
            | Error::NewerFormat { .. }
            | Error::InUse(_)
            | Error::Missing(_)
            | Error::NoSeeds(_)
            | Error::Corrupt { .. } => true,
            // Other errors may be transient, such as a full disk or a file system that is not mounted yet.
            Error::System { cause, .. } => matches!(
                cause.kind(),
                io::ErrorKind::PermissionDenied
                    | io::ErrorKind::NotADirectory
                    | io::ErrorKind::AlreadyExists
                    | io::ErrorKind::ReadOnlyFilesystem
            ),
        }
    }
}

/// The content of `IDENTITY`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct DataDirIdentity {
    format: u32,
    engine: Engine,
    cluster_name: String,
    /// The cluster ID in hexadecimal; `None` until the node has registered.
    cluster_id: Option<String>,
    /// The node ID; `None` until the cluster has assigned one. While `cluster_id` is `None`, it is only the requested
    /// ID.
    node: Option<NonZeroU32>,
    /// The storage ID: 16 random bytes in hexadecimal.
    storage_id: String,
    /// Set if the directory was created to replace a node.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    rejoin: Option<Rejoined>,
    /// Whether the node required credentials at its last start.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    requires_credentials: bool,
    /// The IP address that a node with a secret file advertised to its peers at its last start.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    peer_ip: Option<IpAddr>,
}

/// The origin of a directory whose node has its ID assigned by the cluster, whatever the configuration says.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct Rejoined {
    /// The configured ID that the assigned one overrides.
    overrides: Option<NonZeroU32>,
    /// Peer addresses in addition to the configured ones.
    seeds: Vec<String>,
}

/// A data directory that this process has locked.
#[derive(Debug)]
pub(crate) struct DataDir {
    path: PathBuf,
    identity: DataDirIdentity,
    /// The lock, which the operating system releases when the process exits for any reason.
    _lock: File,
}

impl DataDir {
    /// Locks the directory and reads or creates its identity.
    pub(crate) fn open(config: &ValidatedConfig) -> Result<DataDir, Error> {
        let path = config.node.data_dir.clone();
        make(&path).map_err(system(&path))?;
        let lock = lock(&path)?;
        let is_rejoining = set_aside::rejoin_if_requested(&path, config)?;
        let identity = match read(&path)? {
            Some(created) if is_rejoining => created,
            Some(found)
                if found.engine == Engine::RocksDb || config.storage.engine != found.engine =>
            {
                check(&path, found, config)?
            }
            Some(_) | None => create(&path, config, None)?,
        };
        Ok(DataDir {
            path,
            identity,
            _lock: lock,
        })
    }

    /// Returns the directory of the storage engine.
    pub(crate) fn store(&self) -> PathBuf {
        self.path.join(STORE)
    }

    /// Returns the file that this process keeps open and locked. Its content has no meaning.
    pub(crate) fn lock_file(&self) -> PathBuf {
        self.path.join(LOCK)
    }

    /// Returns the storage ID: 16 random bytes, generated once per directory.
    pub(crate) fn storage_id(&self) -> Vec<u8> {
        from_hex(&self.identity.storage_id).expect("the storage ID was validated when it was read")
    }

    /// Returns the node ID, if it is known.
    pub(crate) fn node(&self) -> Option<NonZeroU32> {
        self.identity.node
    }

    /// Returns the peer addresses that were recorded when the node rejoined.
    pub(crate) fn seeds(&self) -> &[String] {
        self.identity.rejoin.as_ref().map_or(&[], |it| &it.seeds)
    }

    /// Returns the cluster ID, if it is known.
    pub(crate) fn cluster_id(&self) -> Option<Vec<u8>> {
        self.identity.cluster_id.as_deref().and_then(from_hex)
    }

    /// Returns the highest format level of the data that the directory may contain.
    pub(crate) fn level(&self) -> u32 {
        self.identity.format
    }

    /// Records that the directory may contain data of this format level.
    pub(crate) fn raise(&mut self, level: u32) -> Result<(), Error> {
        self.replace(DataDirIdentity {
            format: level.max(self.identity.format),
            ..self.identity.clone()
        })
    }

    /// Whether the node required credentials at its last start.
    pub(crate) fn requires_credentials(&self) -> bool {
        self.identity.requires_credentials
    }

    /// Records whether the node requires credentials, and the IP address that it advertises to its peers.
    pub(crate) fn record_exposure(
        &mut self,
        requires_credentials: bool,
        peer_ip: Option<IpAddr>,
    ) -> Result<(), Error> {
        self.replace(DataDirIdentity {
            requires_credentials,
            peer_ip,
            ..self.identity.clone()
        })
    }

    /// Persists the result of the registration. Fails if different IDs are already stored.
    pub(crate) fn remember(&mut self, node: NonZeroU32, cluster_id: &[u8]) -> Result<(), Error> {
        let cluster_id = HEXLOWER.encode(cluster_id);
        let has_registered = self.identity.cluster_id.is_some();
        let registered = self.identity.node.filter(|_| has_registered);
        if let Some(found) = registered.filter(|found| *found != node) {
            return Err(Error::OtherNode {
                dir: self.path.clone(),
                found: found.get(),
                expected: node.get(),
            });
        }
        let known = self.identity.cluster_id.as_ref();
        if let Some(found) = known.filter(|found| **found != cluster_id) {
            return Err(Error::OtherCluster {
                dir: self.path.clone(),
                found: found.clone(),
                expected: cluster_id,
            });
        }
        // A new node joins no cluster below the floor. With a lower level, it could not restart beside the previous release.
        let joined = (!has_registered).then_some(FormatLevel::FLOOR.number());
        self.replace(DataDirIdentity {
            format: self.identity.format.max(joined.unwrap_or_default()),
            node: Some(node),
            cluster_id: Some(cluster_id),
            ..self.identity.clone()
        })
    }

    fn replace(&mut self, next: DataDirIdentity) -> Result<(), Error> {
        if next != self.identity {
            write(&self.path, &next)?;
            self.identity = next;
        }
        Ok(())
    }
}

/// Returns the node's ID and its last IP address, without locking the directory. [`DataDir::open`] reports any error.
pub(crate) fn stored_node(dir: &Path) -> Option<(u32, Option<IpAddr>)> {
    let identity = read(dir).ok()??;
    Some((identity.node?.get(), identity.peer_ip))
}

fn system(dir: &Path) -> impl Fn(io::Error) -> Error {
    move |cause| Error::System {
        dir: dir.to_owned(),
        cause,
    }
}

fn lock(dir: &Path) -> Result<File, Error> {
    let mut options = OpenOptions::new();
    let file = options
        .create(true)
        .truncate(false)
        .write(true)
        .open(dir.join(LOCK));
    let file = file.at(&dir.join(LOCK)).map_err(system(dir))?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(Error::InUse(dir.to_owned())),
        Err(TryLockError::Error(cause)) => Err(system(dir)(cause)),
    }
}

fn read(dir: &Path) -> Result<Option<DataDirIdentity>, Error> {
    /// The field that every format has.
    #[derive(Deserialize)]
    struct Format {
        format: u32,
    }

    let path = dir.join(IDENTITY);
    let text = match fs::read_to_string(&path).at(&path) {
        Ok(text) => text,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(cause) => return Err(system(dir)(cause)),
    };
    let corrupt = |message: String| Error::Corrupt {
        path: path.clone(),
        message,
    };
    let Format { format } =
        serde_json::from_str(&text).map_err(|error| corrupt(error.to_string()))?;
    if format > FormatLevel::LATEST.number() {
        return Err(Error::NewerFormat {
            dir: dir.to_owned(),
            found: format,
        });
    }
    let identity: DataDirIdentity =
        serde_json::from_str(&text).map_err(|error| corrupt(error.to_string()))?;
    match from_hex(&identity.storage_id) {
        Some(id) if id.len() == 16 => Ok(Some(identity)),
        _ => Err(corrupt(
            "storage_id is not 16 bytes in hexadecimal".to_owned(),
        )),
    }
}

fn check(
    dir: &Path,
    mut found: DataDirIdentity,
    config: &ValidatedConfig,
) -> Result<DataDirIdentity, Error> {
    // A failed attempt to join leaves nothing that belongs to a cluster.
    if found.node.is_none() && found.cluster_name != config.cluster.name {
        found.cluster_name.clone_from(&config.cluster.name);
        write(dir, &found)?;
    }
    if found.cluster_name != config.cluster.name {
        return Err(Error::OtherCluster {
            dir: dir.to_owned(),
            found: found.cluster_name,
            expected: config.cluster.name.clone(),
        });
    }
    if found.engine != config.storage.engine {
        return Err(Error::OtherEngine(dir.to_owned()));
    }
    if found
        .rejoin
        .as_ref()
        .is_some_and(|rejoin| rejoin.overrides == config.node_id())
    {
        return Ok(found);
    }
    match (found.node, config.node_id()) {
        // The node may have rejoined under an ID that differs from the configured one.
        (Some(_), _) if config.cluster.rejoin_after_data_loss => Ok(found),
        (Some(found), Some(expected)) if found != expected => Err(Error::OtherNode {
            dir: dir.to_owned(),
            found: found.get(),
            expected: expected.get(),
        }),
        (None, Some(node)) => {
            found.node = Some(node);
            write(dir, &found)?;
            Ok(found)
        }
        (Some(_), _) | (None, None) => Ok(found),
    }
}

fn create(
    dir: &Path,
    config: &ValidatedConfig,
    rejoin: Option<Rejoined>,
) -> Result<DataDirIdentity, Error> {
    if dir.join(STORE).exists() {
        return Err(Error::Missing(dir.to_owned()));
    }
    let mut storage_id = [0; 16];
    fill_random(&mut storage_id).map_err(system(dir))?;
    let identity = DataDirIdentity {
        format: FIRST_FORMAT,
        engine: config.storage.engine,
        cluster_name: config.cluster.name.clone(),
        cluster_id: None,
        node: config.node_id().filter(|_| rejoin.is_none()),
        rejoin,
        requires_credentials: false,
        peer_ip: None,
        storage_id: HEXLOWER.encode(&storage_id),
    };
    write(dir, &identity)?;
    Ok(identity)
}

/// Creates a private directory and its parents, and syncs them so that they survive a power loss.
fn make(path: &Path) -> io::Result<()> {
    let is_missing = |dir: &&Path| !dir.as_os_str().is_empty() && !dir.exists();
    let missing: Vec<&Path> = path.ancestors().take_while(is_missing).collect();
    fs::DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(path)?;
    make_private(path)?;
    for dir in missing {
        let parent = dir.parent().filter(|parent| !parent.as_os_str().is_empty());
        sync(parent.unwrap_or(Path::new(".")))?;
    }
    Ok(())
}

/// Removes the access of other users. Only its owner can do that to a mount point, so the store is protected separately.
fn make_private(dir: &Path) -> io::Result<()> {
    let restrict = |dir: &Path| match fs::metadata(dir)?.permissions().mode() {
        mode if mode & 0o007 == 0 => Ok(()),
        mode => fs::set_permissions(dir, fs::Permissions::from_mode(mode & !0o007)),
    };
    match restrict(dir) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            let directories = fs::read_dir(dir)?.flatten().map(|entry| entry.path());
            // A directory of another owner, such as lost+found, has no data of the node.
            directories
                .filter(|path| path.is_dir())
                .for_each(|path| _ = restrict(&path));
            Ok(())
        }
        result => result,
    }
}

fn sync(dir: &Path) -> io::Result<()> {
    File::open(dir).and_then(|file| file.sync_all()).at(dir)
}

fn write(dir: &Path, identity: &DataDirIdentity) -> Result<(), Error> {
    let text = serde_json::to_string_pretty(identity).expect("every field serializes to JSON");
    write_lines(dir, IDENTITY, &[text]).map_err(system(dir))
}

/// Replaces a file atomically and durably.
fn write_lines(dir: &Path, name: &str, lines: &[String]) -> io::Result<()> {
    let temporary = dir.join(format!("{name}.new"));
    let replace = || {
        let mut file = File::create(&temporary)?;
        lines.iter().try_for_each(|line| writeln!(file, "{line}"))?;
        file.sync_all()?;
        fs::rename(&temporary, dir.join(name))
    };
    replace().at(&temporary)?;
    sync(dir)
}

/// Fills a buffer with random bytes from the operating system.
pub(crate) fn fill_random(bytes: &mut [u8]) -> io::Result<()> {
    let drawn = rustix::rand::getrandom(&mut *bytes, rustix::rand::GetRandomFlags::empty())?;
    // The kernel serves requests of up to 256 bytes in full.
    match drawn == bytes.len() {
        true => Ok(()),
        false => Err(io::Error::other("the system returned too few random bytes")),
    }
}

fn from_hex(text: &str) -> Option<Vec<u8>> {
    HEXLOWER_PERMISSIVE.decode(text.as_bytes()).ok()
}

#[cfg(test)]
#[path = "identity_tests.rs"]
mod tests;
