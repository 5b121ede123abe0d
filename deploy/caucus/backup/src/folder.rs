//! Operations on a local folder for which `object_store` requires more than every file system offers. All of them block.

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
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

/// Creates a file; `false` if it exists. `object_store` uses a hard link for this, which many network shares do not support.
pub(crate) fn create_new(path: &Path, bytes: &[u8]) -> io::Result<bool> {
    let mut file = match File::create_new(path) {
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
