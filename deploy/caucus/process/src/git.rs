//! Asks git which files it ignores. Only git knows all the rules, and the tracked files to which they do not apply.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// The variables that select a repository. A hook inherits them, with paths that are relative to another directory.
const REPOSITORY_VARIABLES: [&str; 3] = ["GIT_DIR", "GIT_WORK_TREE", "GIT_INDEX_FILE"];

/// Whether git ignores a file or a directory, given by its canonical path. The top of a work tree is never ignored.
pub fn is_ignored(path: &Path) -> io::Result<bool> {
    match (path.parent(), path.file_name()) {
        (Some(parent), Some(name)) if !is_top_of_work_tree(path) => {
            Ok(!ignored(parent, [&*name.to_string_lossy()])?.is_empty())
        }
        _ => Ok(false),
    }
}

/// Returns the ignored ones of some names relative to `directory`. They need not exist. Outside a work tree, git does not run.
pub fn ignored<'a>(
    directory: &Path,
    names: impl IntoIterator<Item = &'a str>,
) -> io::Result<BTreeSet<String>> {
    // Git refuses a path through a link or a submodule, so it runs in the deepest directory that exists.
    let mut groups = BTreeMap::<PathBuf, BTreeMap<String, &str>>::new();
    for name in names {
        let splits = name.rmatch_indices('/');
        let mut splits = splits.map(|(at, _)| (directory.join(&name[..at]), &name[at + 1..]));
        let deepest = splits.find(|(parent, _)| parent.is_dir());
        let (parent, rest) = deepest.unwrap_or_else(|| (directory.to_owned(), name));
        // A leading colon would have a special meaning.
        let path = format!("./{rest}");
        groups.entry(parent).or_default().insert(path, name);
    }
    let mut found = BTreeSet::new();
    for (parent, names) in groups {
        if parent.canonicalize()?.ancestors().any(is_top_of_work_tree) {
            let input = String::from_iter(names.keys().flat_map(|path| [path.as_str(), "\0"]));
            let output = check_ignore(&parent, &input)?;
            let listed = output.split('\0').filter_map(|path| names.get(path));
            found.extend(listed.map(|name| (*name).to_owned()));
        }
    }
    Ok(found)
}

fn is_top_of_work_tree(directory: &Path) -> bool {
    let git = directory.join(".git");
    git.is_file() || git.join("HEAD").exists()
}

fn check_ignore(directory: &Path, input: &str) -> io::Result<String> {
    let mut git = Command::new("git");
    git.args(["check-ignore", "-z", "--stdin"])
        .current_dir(directory);
    git.stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(Stdio::piped());
    for name in REPOSITORY_VARIABLES {
        git.env_remove(name);
    }
    let cannot_run = |error| io::Error::other(format!("cannot run git: {error}"));
    let mut child = git.spawn().map_err(cannot_run)?;
    let mut stdin = child.stdin.take().expect("standard input is a pipe");
    let output = std::thread::scope(|scope| {
        // The write fails only if git has exited, which the status then explains.
        scope.spawn(move || stdin.write_all(input.as_bytes()));
        child.wait_with_output()
    })?;
    // The status 1 means that no name is ignored.
    if matches!(output.status.code(), Some(0 | 1)) {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let message = String::from_utf8_lossy(&output.stderr);
    let reason = message.lines().next().unwrap_or("no message");
    Err(io::Error::other(format!(
        "git check-ignore failed: {reason}"
    )))
}
