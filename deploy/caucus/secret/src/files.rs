//! Writes private files atomically and durably.

use std::fs::{self, File, Permissions};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _, fchown};
use std::path::{Path, PathBuf};

use caucus_cli::fatal::Fatal;
use tempfile::NamedTempFile;

pub(crate) fn file_error(path: &Path, reason: impl std::fmt::Display) -> Fatal {
    Fatal::setup(format!("{}: {reason}", path.display()))
}

/// The complete contents of a file, in a temporary file of mode 0600 beside it.
pub(crate) struct StagedFile {
    temporary: NamedTempFile,
    path: PathBuf,
}

impl StagedFile {
    pub(crate) fn new(path: &Path, text: &str) -> io::Result<StagedFile> {
        let path = std::path::absolute(path)?;
        // The library's error would name the temporary file.
        let temporary = NamedTempFile::new_in(parent(&path));
        let mut temporary = temporary.map_err(|error| io::Error::from(error.kind()))?;
        temporary.write_all(text.as_bytes())?;
        temporary.as_file().sync_all()?;
        Ok(StagedFile { temporary, path })
    }

    /// Like `new`, for a file that may exist. A symbolic link is followed. The file keeps its owner, its group and the
    /// permissions within `mode_max`, so that a service can still read it.
    pub(crate) fn replacing(path: &Path, text: &str, mode_max: u32) -> io::Result<StagedFile> {
        let target = match fs::canonicalize(path) {
            Err(error) if error.kind() == ErrorKind::NotFound => {
                return StagedFile::new(path, text);
            }
            other => other?,
        };
        let old = fs::metadata(&target)?;
        if !old.is_file() {
            return Err(io::Error::other("not a regular file"));
        }
        let staged = StagedFile::new(&target, text)?;
        let file = staged.temporary.as_file();
        let new = file.metadata()?;
        if (new.uid(), new.gid()) != (old.uid(), old.gid()) {
            fchown(file, Some(old.uid()), Some(old.gid()))?;
        }
        file.set_permissions(Permissions::from_mode(old.mode() & mode_max))?;
        Ok(staged)
    }

    /// Creates the file, or fails with [`ErrorKind::AlreadyExists`].
    pub(crate) fn create(self) -> io::Result<()> {
        self.temporary.persist_noclobber(&self.path)?;
        File::open(parent(&self.path))?.sync_all()
    }

    /// Creates or replaces the files in order. Nothing else happens between the renames, so that a reader rarely sees a mix.
    pub(crate) fn replace_all(files: impl IntoIterator<Item = StagedFile>) -> Result<(), Fatal> {
        let mut paths = Vec::new();
        for StagedFile { temporary, path } in files {
            temporary
                .persist(&path)
                .map_err(|error| file_error(&path, error.error))?;
            paths.push(path);
        }
        paths.iter().try_for_each(|path| {
            let synced = File::open(parent(path)).and_then(|directory| directory.sync_all());
            synced.map_err(|error| file_error(path, error))
        })
    }
}

pub(crate) fn parent(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}

/// Locks a directory against other commands until the result is dropped.
pub(crate) fn lock(directory: &Path) -> Result<File, Fatal> {
    let locked = File::open(directory).and_then(|opened| opened.lock().map(|()| opened));
    locked.map_err(|error| file_error(directory, error))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn mode(path: &Path) -> u32 {
        fs::metadata(path).unwrap().mode() & 0o777
    }

    #[test]
    fn a_new_file_is_private_and_replaces_nothing() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        StagedFile::new(&path, "first").unwrap().create().unwrap();
        let again = StagedFile::new(&path, "second").unwrap().create();
        assert_eq!(again.unwrap_err().kind(), ErrorKind::AlreadyExists);
        assert_eq!(fs::read_to_string(&path).unwrap(), "first");
        assert_eq!(mode(&path), 0o600);
        assert_eq!(fs::read_dir(&directory).unwrap().count(), 1);
    }

    #[test]
    fn a_replacement_keeps_the_link_and_limits_the_permissions() {
        let directory = tempfile::tempdir().unwrap();
        let [path, link] = ["file", "link"].map(|name| directory.path().join(name));
        fs::write(&path, "old").unwrap();
        fs::set_permissions(&path, Permissions::from_mode(0o664)).unwrap();
        std::os::unix::fs::symlink("file", &link).unwrap();
        StagedFile::replace_all([StagedFile::replacing(&link, "new", 0o640).unwrap()]).unwrap();
        assert!(link.is_symlink());
        assert_eq!(fs::read_to_string(&path).unwrap(), "new");
        assert_eq!(mode(&path), 0o640);
    }
}
