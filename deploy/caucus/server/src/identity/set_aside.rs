//! Sets a node's data aside, so that the node rejoins its cluster under a new ID.
//!
//! ```text
//!   write REJOIN ─▶ next start: move the data to set-aside-N/ ─▶ write a new IDENTITY ─▶ delete REJOIN
//! ```
//!
//! No data is deleted: `set-aside-N` is a complete data directory. `REJOIN` stays until the last step, so a start after a
//! crash resumes the steps. `IDENTITY` moves first, so that the old identity never runs without its store.

use std::path::{Path, PathBuf};
use std::{fs, io};

use caucus_engine::AtPath;

use super::{
    Error, IDENTITY, MARKS, Rejoined, STORE, create, lock, read, sync, system, write_lines,
};
use crate::config::ValidatedConfig;

/// The request. The file has one additional seed address per line.
const REJOIN: &str = "REJOIN";
const PREFIX: &str = "set-aside-";
/// The directory while it is incomplete.
const PART: &str = "set-aside.part";
/// A store that never held a replica, while it is being deleted.
const UNUSED: &str = "store.unused";

/// Treats a missing file as success.
fn if_present(result: io::Result<()>) -> io::Result<()> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Makes the next start set the data aside and rejoin.
pub(crate) fn request_rejoin(dir: &Path, seeds: &[String]) -> Result<(), Error> {
    write_lines(dir, REJOIN, seeds).map_err(system(dir))
}

/// Fails if a process uses the directory.
pub(crate) fn check_unused(dir: &Path) -> Result<(), Error> {
    // A lock file that another user creates here could keep the node from starting.
    match dir.join(super::LOCK).exists() {
        true => lock(dir).map(drop),
        false => Ok(()),
    }
}

/// Whether the directory has any file of a node.
pub(crate) fn has_data(dir: &Path) -> bool {
    let names = [IDENTITY, MARKS, STORE, PART];
    names.iter().any(|name| dir.join(name).exists())
}

/// Returns a directory that was set aside, if there is one.
pub(crate) fn find(dir: &Path) -> Option<PathBuf> {
    let mut entries = fs::read_dir(dir).ok()?.flatten();
    let found = entries.find(|entry| entry.file_name().to_string_lossy().starts_with(PREFIX));
    found.map(|entry| entry.path())
}

/// Returns the total size of the directories that were set aside.
pub(crate) fn total_bytes(dir: &Path) -> u64 {
    size_of_entries(dir, PREFIX)
}

/// Follows no links. An unreadable entry counts as empty, because an operator may be deleting it.
fn size_of_entries(dir: &Path, prefix: &str) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().to_string_lossy().starts_with(prefix))
        .map(|entry| match entry.metadata() {
            Ok(found) if found.is_dir() => size_of_entries(&entry.path(), ""),
            found => found.map_or(0, |file| file.len()),
        })
        .sum()
}

/// Carries out a request of [`request_rejoin`], and returns whether there was one. The caller holds the lock.
pub(super) fn rejoin_if_requested(dir: &Path, config: &ValidatedConfig) -> Result<bool, Error> {
    let request = dir.join(REJOIN);
    let seeds: Vec<String> = match fs::read_to_string(&request).at(&request) {
        Ok(text) => text.lines().map(str::to_owned).collect(),
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
        Err(cause) => return Err(system(dir)(cause)),
    };
    let (own, configured) = (config.advertise_peer(), config.placement_addresses());
    if seeds.iter().chain(&configured).all(|seed| *seed == own) {
        return Err(Error::NoSeeds(dir.to_owned()));
    }
    if has_data(dir) {
        let aside = move_aside(dir).map_err(system(dir))?;
        tracing::warn!(
            directory = %aside.display(),
            "the node's data was set aside; delete that directory once the cluster is healthy"
        );
    }
    let overrides = config.node_id();
    create(dir, config, Some(Rejoined { overrides, seeds }))?;
    let done = fs::remove_file(&request)
        .at(&request)
        .and_then(|()| sync(dir));
    done.map(|()| true).map_err(system(dir))
}

fn move_aside(dir: &Path) -> io::Result<PathBuf> {
    let part = dir.join(PART);
    fs::create_dir_all(&part).at(&part)?;
    for name in [IDENTITY, MARKS, STORE] {
        if_present(fs::rename(dir.join(name), part.join(name))).at(&dir.join(name))?;
        sync(&part)?;
        sync(dir)?;
    }
    let mut names = (1..u32::MAX).map(|number| dir.join(format!("{PREFIX}{number}")));
    let free = names.find(|name| !name.exists());
    let aside = free.ok_or(io::ErrorKind::AlreadyExists)?;
    fs::rename(part, &aside).at(&aside)?;
    sync(dir)?;
    Ok(aside)
}

/// Deletes the files that a refused start has created, unless the node has ever registered. The caller has verified that
/// the store holds no replica. A request to rejoin stays in effect.
pub(crate) fn discard_unregistered(dir: &Path) -> Result<(), Error> {
    let _lock = lock(dir)?;
    let Some(refused) = read(dir)?.filter(|identity| identity.cluster_id.is_none()) else {
        return Ok(());
    };
    // Without the request, the next start would use the configured ID, and a sole initial member would create a new cluster.
    if let Some(rejoin) = refused.rejoin {
        request_rejoin(dir, &rejoin.seeds)?;
    }
    let [unused, store, marks, identity] = [UNUSED, STORE, MARKS, IDENTITY].map(|it| dir.join(it));
    let attempt = || {
        // The rename is atomic, so a crash leaves neither part of a store nor a store without an identity.
        if_present(fs::remove_dir_all(&unused)).at(&unused)?;
        if_present(fs::rename(&store, &unused)).at(&store)?;
        if_present(fs::remove_file(&marks)).at(&marks)?;
        sync(dir)?;
        fs::remove_file(&identity).at(&identity)?;
        if_present(fs::remove_dir_all(&unused)).at(&unused)?;
        sync(dir)
    };
    attempt().map_err(system(dir))
}
