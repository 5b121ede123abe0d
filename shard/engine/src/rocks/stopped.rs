//! Read-only access to the store of a stopped node.
//!
//! An ordinary open changes the directory: it repairs the WAL, flushes, and starts a new manifest. This module opens a
//! *mirror* in another directory instead, in RocksDB's read-only mode. The mirror links to the tables and blob files,
//! and has copies of all other files, so the WAL repair never touches the original.

use super::store::{OpenMode, RocksStore};
use super::{Options, blobs, format};
use crate::error::{AtPath, Error, Result};
use crate::{Direction, Reader, Scan, Snapshot, Space};
use bytes::Bytes;
use std::fs::{self, File};
use std::io;
use std::path::Path;

/// The contents of a stopped node's store, as the node would find them at its next start.
pub struct StoppedStore(RocksStore);

impl StoppedStore {
    /// Opens the store in `path`, which may be read-only and is never modified. `mirror` is a new directory that
    /// receives a copy of the WAL; the caller deletes it after dropping the store. The WAL is replayed into memory.
    pub fn open(path: &Path, mirror: &Path, options: &Options) -> Result<StoppedStore> {
        let path = std::path::absolute(path)?;
        if !format::is_sealed(&path) {
            let context = format!("{} has no format file", path.display());
            return Err(Error::Format { context });
        }
        mirror_files(&path, mirror)?;
        mirror_files(&format::database(&path), &format::database(mirror))?;
        RocksStore::open_for(OpenMode::ReadOnly, mirror, options).map(StoppedStore)
    }
}

fn mirror_files(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to).at(to)?;
    for entry in fs::read_dir(from).at(from)? {
        let entry = entry.at(from)?;
        let (name, original) = (entry.file_name(), entry.path());
        let (text, copy) = (name.to_string_lossy(), to.join(&name));
        if text.ends_with(".sst") || text.ends_with(blobs::SUFFIX) {
            std::os::unix::fs::symlink(original, &copy).at(&copy)?;
        } else if original.is_file() {
            // `fs::copy` would also copy read-only permissions.
            let mut source = File::open(&original).at(&original)?;
            let mut target = File::create(&copy).at(&copy)?;
            // Either file may be the cause.
            io::copy(&mut source, &mut target).at(&copy).at(&original)?;
        }
    }
    Ok(())
}

impl Snapshot for StoppedStore {}

impl Reader for StoppedStore {
    fn get(&self, space: Space, key: &[u8]) -> Result<Option<Bytes>> {
        self.0.get(space, key)
    }

    fn scan<'a>(
        &'a self,
        space: Space,
        start: &[u8],
        end: &[u8],
        direction: Direction,
    ) -> Result<Box<dyn Scan + Send + 'a>> {
        self.0.scan(space, start, end, direction)
    }
}
