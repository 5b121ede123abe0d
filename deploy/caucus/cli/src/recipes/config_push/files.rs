//! Reads the files of a directory.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::Read as _;
use std::path::{Path, PathBuf};

use caucus_process::git;
use globset::{GlobBuilder, GlobMatcher};

use crate::fatal::Fatal;
use crate::notice;

/// The size limit of a configuration value.
const FILE_BYTES_MAX: u64 = 1 << 20;
/// The limits of a directory, which is held in memory.
const ENTRIES_MAX: usize = 100_000;
const TOTAL_BYTES_MAX: usize = 256 << 20;
/// The files of version control systems and file managers, which are never configuration.
const BOOKKEEPING: &str =
    ".git .gitattributes .gitignore .gitkeep .gitmodules .github .hg .svn .DS_Store Thumbs.db";

/// A pattern of `--exclude` or `--charset`.
#[derive(Debug, Clone)]
pub(super) struct NamePattern(GlobMatcher);

impl NamePattern {
    /// As in `.gitignore`, a pattern without an inner slash applies at any depth.
    pub(super) fn parse(pattern: &str) -> Result<NamePattern, globset::Error> {
        let pattern = pattern.trim_end_matches('/');
        let pattern = match pattern.contains('/') {
            true => pattern.trim_start_matches("./").trim_start_matches('/'),
            false => &format!("**/{pattern}"),
        };
        let glob = GlobBuilder::new(pattern).literal_separator(true).build()?;
        Ok(NamePattern(glob.compile_matcher()))
    }

    /// Whether a relative name, or a directory above it, matches.
    pub(super) fn matches(&self, name: &str) -> bool {
        let mut ancestors = Path::new(name).ancestors();
        ancestors.any(|path| self.0.is_match(path))
    }
}

/// Whether a relative name, or a directory above it, is neither published nor pruned.
pub(super) fn is_excluded(name: &str, exclusions: &[NamePattern]) -> bool {
    let is_bookkeeping = |segment: &str| BOOKKEEPING.split(' ').any(|it| it == segment);
    name.split('/').any(is_bookkeeping) || exclusions.iter().any(|pattern| pattern.matches(name))
}

/// Whether git's rules apply. They do not if git ignores the whole directory, such as the output of a build.
pub(super) fn obeys_git(directory: &Path) -> Result<bool, Fatal> {
    let root = directory
        .canonicalize()
        .map_err(|error| unusable(directory, error))?;
    Ok(!git::is_ignored(&root).map_err(git_failure)?)
}

pub(super) fn git_failure(error: std::io::Error) -> Fatal {
    Fatal::setup(format!(
        "cannot find the files that git ignores: {error}; --no-ignore publishes them too"
    ))
}

struct DirectoryWalk<'a> {
    obeys_git: bool,
    /// The canonical path of the directory.
    root: PathBuf,
    exclusions: &'a [NamePattern],
    /// The canonical paths of the directories that are being read.
    open: Vec<PathBuf>,
    files: BTreeMap<String, Vec<u8>>,
    entry_count: usize,
    total_bytes: usize,
}

fn unusable(path: &Path, why: impl std::fmt::Display) -> Fatal {
    Fatal::setup(format!("{}: {why}", path.display()))
}

/// Returns the contents of all files by their names relative to `directory`.
pub(super) fn read(
    directory: &Path,
    exclusions: &[NamePattern],
    obeys_git: bool,
) -> Result<BTreeMap<String, Vec<u8>>, Fatal> {
    let root = directory.canonicalize();
    let root = root.map_err(|error| unusable(directory, error))?;
    let mut walk = DirectoryWalk {
        open: vec![root.clone()],
        root,
        exclusions,
        obeys_git,
        files: BTreeMap::new(),
        entry_count: 0,
        total_bytes: 0,
    };
    walk.directory(directory, "")?;
    Ok(walk.files)
}

impl DirectoryWalk<'_> {
    fn directory(&mut self, directory: &Path, prefix: &str) -> Result<(), Fatal> {
        let names = fs::read_dir(directory).and_then(|entries| {
            let names = entries.map(|entry| Ok(entry?.file_name()));
            names.collect::<Result<BTreeSet<_>, _>>()
        });
        let names = names.map_err(|error| unusable(directory, error))?;
        let asked = names
            .iter()
            .filter(|_| self.obeys_git)
            .filter_map(|name| name.to_str());
        let ignored = git::ignored(directory, asked).map_err(git_failure)?;
        for own_name in names {
            let path = directory.join(&own_name);
            let name = format!("{prefix}{}", own_name.to_string_lossy());
            if is_excluded(&name, self.exclusions) {
                continue;
            }
            if own_name.to_str().is_some_and(|name| ignored.contains(name)) {
                notice!("skipping {}, which git ignores", name.escape_debug());
                continue;
            }
            if own_name.to_str().is_none() || name.chars().any(|it| it.is_ascii_control()) {
                let why = "the name is not UTF-8 or has a control character; rename or --exclude the file";
                return Err(unusable(&path, why));
            }
            self.entry(&path, name)?;
            self.entry_count += 1;
            if self.entry_count > ENTRIES_MAX || self.total_bytes > TOTAL_BYTES_MAX {
                let megabytes = TOTAL_BYTES_MAX >> 20;
                let why = format!("the directory exceeds {ENTRIES_MAX} files or {megabytes} MiB");
                return Err(unusable(&self.root, why));
            }
        }
        Ok(())
    }

    fn entry(&mut self, path: &Path, name: String) -> Result<(), Fatal> {
        let target = path.canonicalize().map_err(|error| unusable(path, error))?;
        // A link in a checkout could otherwise publish any file of the machine.
        let inside = target.strip_prefix(&self.root);
        if !inside.is_ok_and(|name| !is_excluded(&name.to_string_lossy(), &[])) {
            let why = "the link leads outside the directory's files; copy the file, or --exclude the link";
            return Err(unusable(path, why));
        }
        if self.obeys_git && path.is_symlink() && git::is_ignored(&target).map_err(git_failure)? {
            return Err(unusable(
                path,
                "git ignores the link's target; --exclude the link",
            ));
        }
        if self.open.contains(&target) {
            return Err(unusable(path, "the link leads to a directory above it"));
        }
        if target.is_dir() {
            self.open.push(target);
            self.directory(path, &format!("{name}/"))?;
            self.open.pop();
            return Ok(());
        }
        if !target.is_file() {
            return Err(unusable(path, "this is not a regular file"));
        }
        let mut bytes = Vec::new();
        let file = fs::File::open(&target);
        let read = file.and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
        if read.map_err(|error| unusable(path, error))? as u64 > FILE_BYTES_MAX {
            return Err(unusable(path, "the file exceeds a value's limit of 1 MiB"));
        }
        self.total_bytes += bytes.len();
        self.files.insert(name, bytes);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exclusions_match_like_those_of_git() {
        for (pattern, name, expected) in [
            ("*.md", "a/README.md", true),
            ("secrets/", "a/secrets/key", true),
            ("/a.yml", "a.yml", true),
            ("/a.yml", "b/a.yml", false),
            ("a/*.yml", "a/b/c.yml", false),
            ("x", ".git/config", true),
            ("x", ".env", false),
        ] {
            let exclusions = [NamePattern::parse(pattern).unwrap()];
            assert_eq!(is_excluded(name, &exclusions), expected, "{pattern} {name}");
        }
    }
}
