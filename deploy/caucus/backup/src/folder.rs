//! Operations on a local folder for which `object_store` requires more than every file system offers, or sets no mode. All of
//! them block.
//!
//! Backups hold all values and the password hashes, so new folders have mode 0700, and new files 0600.

use std::collections::BTreeSet;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, OpenOptionsExt as _};
use std::path::Path;

/// Returns the names in a folder without inspecting the entries. `object_store` fails an entire listing because of one
/// symbolic link loop or one name with a control character.
pub(crate) fn names(folder: &Path) -> io::Result<Vec<String>> {
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut names = Vec::new();
    for entry in entries {
        names.extend(entry?.file_name().into_string().ok());
    }
    Ok(names)
}

/// Creates a folder and the missing ones above it.
pub(crate) fn create(folder: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(folder)
}

/// Writes a file atomically and durably, and creates its folder if necessary. `publish` gives a temporary file its name: a
/// rename replaces an existing file, and a hard link does not.
pub(crate) fn write(
    path: &Path,
    bytes: &[u8],
    publish: fn(&Path, &Path) -> io::Result<()>,
) -> io::Result<()> {
    let folder = path.parent().ok_or(ErrorKind::InvalidInput)?;
    if !folder.is_dir() {
        create(folder)?;
        File::open(folder.join(".."))?.sync_all()?;
    }
    let mut number = 1_u64;
    let temporary = loop {
        let mut temporary = path.as_os_str().to_owned();
        temporary.push(format!("#{number}"));
        if create_new(temporary.as_ref(), bytes)? {
            break temporary;
        }
        number += 1;
    };
    let published = publish(temporary.as_ref(), path);
    if published.is_err() {
        _ = fs::remove_file(&temporary);
    }
    published?;
    File::open(folder)?.sync_all()
}

/// Renames a file, replacing an existing one.
pub(crate) fn replace(from: &Path, to: &Path) -> io::Result<()> {
    fs::rename(from, to)
}

/// Renames a file, unless the name exists.
pub(crate) fn link(from: &Path, to: &Path) -> io::Result<()> {
    fs::hard_link(from, to)?;
    _ = fs::remove_file(from);
    Ok(())
}

/// Creates a file; `false` if it exists. `object_store` uses a hard link for this, which many network shares do not support.
pub(crate) fn create_new(path: &Path, bytes: &[u8]) -> io::Result<bool> {
    let mut options = File::options();
    let mut file = match options.write(true).create_new(true).mode(0o600).open(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::AlreadyExists => return Ok(false),
        Err(error) => return Err(error),
    };
    let written = file.write_all(bytes).and_then(|()| file.sync_all());
    if written.is_err() {
        _ = fs::remove_file(path);
    }
    written.map(|()| true)
}

/// Deletes files of a folder, and the folder if it is empty then.
pub(crate) fn remove(folder: &Path, files: &BTreeSet<String>) -> io::Result<()> {
    for name in files {
        match fs::remove_file(folder.join(name)) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(error),
            _ => {}
        }
    }
    _ = fs::remove_dir(folder);
    Ok(())
}
