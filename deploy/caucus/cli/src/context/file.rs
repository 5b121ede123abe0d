//! The file that stores the contexts.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::edit::rewritten;
use crate::endpoints::expand_home;
use crate::fatal::Fatal;
use crate::text;

/// The errors that mean that no contexts exist. A service account may have no accessible home directory.
const ABSENT: [ErrorKind; 3] = [
    ErrorKind::NotFound,
    ErrorKind::NotADirectory,
    ErrorKind::PermissionDenied,
];

/// The contents of the file.
#[derive(Default, Deserialize, Serialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct ContextFile {
    pub(super) current: Option<String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) contexts: BTreeMap<String, SavedContext>,
}

/// The connection settings of one cluster.
#[derive(Default, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
pub(super) struct SavedContext {
    pub(super) endpoints: Vec<String>,
    pub(super) secret: Option<PathBuf>,
    pub(super) cacert: Option<PathBuf>,
    pub(super) cert: Option<PathBuf>,
    pub(super) key: Option<PathBuf>,
    pub(super) user: Option<String>,
    pub(super) password: Option<String>,
}

fn location() -> Option<PathBuf> {
    let path = |name| {
        std::env::var_os(name)
            .filter(|it| !it.is_empty())
            .map(PathBuf::from)
    };
    path("CAUCUS_CONTEXTS_FILE").or_else(|| {
        let base = path("XDG_CONFIG_HOME").filter(|base| base.is_absolute());
        let base = base.or_else(|| Some(path("HOME")?.join(".config")))?;
        Some(base.join("caucus/contexts.toml"))
    })
}

/// Warns if `CAUCUS_CONTEXTS_FILE` names a file that counts as absent. A path below `/dev/null` disables contexts on purpose.
pub(super) fn warn_if_unreadable() {
    let path = PathBuf::from(std::env::var_os("CAUCUS_CONTEXTS_FILE").unwrap_or_default());
    if !path.as_os_str().is_empty()
        && !path.starts_with("/dev/null")
        && let Err(error) = fs::metadata(&path)
        && ABSENT.contains(&error.kind())
    {
        let path = path.display();
        crate::notice!("warning: CAUCUS_CONTEXTS_FILE: {path}: {error}; no context applies");
    }
}

/// Resolves a file name of a context. A relative name is looked up beside the contexts first.
pub(super) fn resolved(file: &Path) -> PathBuf {
    let file = expand_home(file);
    let beside = location().map(|contexts| contexts.with_file_name(&file));
    beside.filter(|beside| beside.exists()).unwrap_or(file)
}

fn file_error(path: &Path, reason: impl std::fmt::Display) -> Fatal {
    Fatal::setup(format!("{}: {reason}", path.display()))
}

/// Describes an invalid file. Only the message of a syntax error is shown, because any other could quote a password.
fn fault(text: &str, error: &toml::de::Error) -> String {
    let before = text.bytes().take(error.span().map_or(0, |span| span.start));
    let line = before.filter(|byte| *byte == b'\n').count() + 1;
    let Err(syntax) = toml::de::DeTable::parse(text) else {
        return format!(
            "line {line} is invalid: a context is a TOML table with the list `endpoints` and the optional strings \
             `secret`, `cacert`, `cert`, `key`, `user` and `password`"
        );
    };
    let hint = text::lookalike(text, line).map_or(String::new(), |it| format!("; {it}"));
    format!("line {line} is invalid: {}{hint}", syntax.message())
}

impl ContextFile {
    /// Reads the user's contexts.
    pub(super) fn load() -> Result<ContextFile, Fatal> {
        location().map_or_else(
            || Ok(ContextFile::default()),
            |path| Ok(ContextFile::read(&path)?.0),
        )
    }

    /// Returns the contexts and their text.
    fn read(path: &Path) -> Result<(ContextFile, String), Fatal> {
        let metadata = match fs::metadata(path) {
            Err(error) if ABSENT.contains(&error.kind()) => return Ok(Default::default()),
            other => other.map_err(|error| file_error(path, error))?,
        };
        if !metadata.is_file() {
            return Err(file_error(path, "the contexts must be in a regular file"));
        }
        if metadata.mode() & 0o077 != 0 {
            return Err(file_error(
                path,
                "other users have access to this file of credentials; run `chmod 600` on it",
            ));
        }
        let text = text::read(path)?;
        let file = toml::from_str(&text).map_err(|error| file_error(path, fault(&text, &error)))?;
        Ok((file, text))
    }

    /// Changes the file atomically, and keeps its comments. A lock on its directory serializes concurrent commands.
    pub(super) fn update(
        change: impl FnOnce(&mut ContextFile) -> Result<(), Fatal>,
    ) -> Result<(), Fatal> {
        let path = location().ok_or_else(|| {
            Fatal::setup("the contexts have no location: set HOME or CAUCUS_CONTEXTS_FILE")
        })?;
        let path = link_target(&path).map_err(|error| file_error(&path, error))?;
        let _lock =
            lock(path.parent().unwrap_or(&path)).map_err(|error| file_error(&path, error))?;
        let (mut file, text) = ContextFile::read(&path)?;
        change(&mut file)?;
        let values = toml::Table::try_from(&file).map_err(|error| file_error(&path, error))?;
        let text = rewritten(&text, &values);
        let text = text.ok_or_else(|| {
            file_error(
                &path,
                "the file's layout does not allow this change; edit it by hand",
            )
        })?;
        replace(&path, &text).map_err(|error| file_error(&path, error))
    }

    pub(super) fn named(&self, name: &str) -> Result<&SavedContext, Fatal> {
        let missing = || format!("the context `{name}` does not exist; see `caucus context list`");
        self.contexts
            .get(name)
            .ok_or_else(|| Fatal::setup(missing()))
    }
}

/// Follows symbolic links, even to a missing file, so that a replacement of the file keeps them.
fn link_target(path: &Path) -> io::Result<PathBuf> {
    const LINKS_MAX: usize = 40;
    let mut path = std::path::absolute(path)?;
    for _ in 0..LINKS_MAX {
        match fs::read_link(&path) {
            Ok(target) => path.set_file_name(target),
            Err(_) => return Ok(path),
        }
    }
    Err(io::Error::from_raw_os_error(libc::ELOOP))
}

fn lock(directory: &Path) -> io::Result<File> {
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(directory)?;
    let directory = File::open(directory)?;
    directory.lock()?;
    Ok(directory)
}

fn replace(path: &Path, text: &str) -> io::Result<()> {
    let temporary = path.with_extension(format!("{:x}.tmp", fastrand::u64(..)));
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&temporary)?;
    file.write_all(text.as_bytes())
        .and_then(|()| file.sync_all())
        .and_then(|()| fs::rename(&temporary, path))
        .inspect_err(|_| drop(fs::remove_file(&temporary)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_name_their_cause_but_no_value() {
        for (line, cause) in [
            ("password = secret", "must be quoted"),
            ("password =\u{a0}'secret'", "non-ASCII space"),
            ("password = \u{201c}secret\u{201d}", "typographic quotes"),
            ("endpoints = 'secret'", "the list `endpoints`"),
        ] {
            let text = format!("[contexts.a]\n{line}\n");
            let error = toml::from_str::<ContextFile>(&text).err().expect(line);
            let message = fault(&text, &error);
            assert!(message.starts_with("line 2 "), "{message}");
            assert!(
                message.contains(cause) && !message.replace("`secret`", "").contains("secret"),
                "{message}"
            );
        }
    }

    #[test]
    fn a_link_to_a_missing_file_is_followed() {
        let link = std::env::temp_dir().join(format!("caucus-link-{:x}", fastrand::u64(..)));
        let file = link.with_extension("toml");
        std::os::unix::fs::symlink(file.file_name().unwrap(), &link).unwrap();
        let target = link_target(&link);
        fs::remove_file(&link).unwrap();
        assert_eq!(target.unwrap(), file);
    }
}
