//! Parses the log that the preload library writes.

use std::collections::HashMap;
use std::path::{Path, PathBuf};

/// A change to a directory entry.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum DirectoryChange {
    /// A file or directory was created.
    Created { file: u64, path: PathBuf },
    /// A file was renamed. `saved` preserves the file that it replaced.
    Renamed {
        file: u64,
        from: PathBuf,
        to: PathBuf,
        saved: Option<PathBuf>,
    },
    /// A file was unlinked.
    Removed {
        path: PathBuf,
        saved: Option<PathBuf>,
    },
}

impl DirectoryChange {
    /// Returns the directory that must be synced to make the change durable.
    pub(crate) fn directory(&self) -> &Path {
        let path = match self {
            DirectoryChange::Created { path, .. } | DirectoryChange::Removed { path, .. } => path,
            DirectoryChange::Renamed { to, .. } => to,
        };
        path.parent().expect("the path has a parent")
    }
}

/// The parsed log. Files are identified by inode number.
#[derive(Debug, Default)]
pub(crate) struct SyncLog {
    /// The synced length of each file.
    pub(crate) synced: HashMap<u64, u64>,
    /// The log line of each directory's last sync.
    pub(crate) settled: HashMap<u64, usize>,
    /// The directory changes, with their log lines.
    pub(crate) changes: Vec<(usize, DirectoryChange)>,
}

/// Returns the log lines that mark a file as durable at exactly this length.
pub(crate) fn synced(file: u64, length: u64) -> String {
    format!("T\t{file}\t{length}\nS\t{file}\t{length}\n")
}

impl SyncLog {
    /// Parses the log. Its last line may be incomplete if the process died while writing it.
    pub(crate) fn parse(text: &str) -> SyncLog {
        let mut notes = SyncLog::default();
        let whole = text.rsplit_once('\n').map_or("", |(whole, _)| whole);
        for (at, line) in whole.lines().enumerate() {
            notes.line(at, line);
        }
        notes
    }

    fn line(&mut self, at: usize, line: &str) {
        let words: Vec<&str> = line.split('\t').collect();
        let number = |word: &str| -> u64 { word.parse().unwrap_or_else(|_| panic!("{line}")) };
        let saved = |word: &str| (word != "-").then(|| PathBuf::from(word));
        match words[..] {
            ["S", file, length] => {
                self.settled.insert(number(file), at);
                // If two threads sync the same file, the one that saw the shorter length may be logged last.
                let synced = self.synced.entry(number(file)).or_default();
                *synced = number(length).max(*synced);
            }
            ["T", file, length] => {
                let synced = self.synced.entry(number(file)).or_default();
                *synced = number(length).min(*synced);
            }
            ["C", file, path] => {
                let file = number(file);
                self.synced.insert(file, 0);
                let path = path.into();
                self.changes
                    .push((at, DirectoryChange::Created { file, path }));
            }
            ["R", file, from, to, before] => {
                let change = DirectoryChange::Renamed {
                    file: number(file),
                    from: from.into(),
                    to: to.into(),
                    saved: saved(before),
                };
                self.changes.push((at, change));
            }
            ["U", path, before] => {
                let (path, saved) = (path.into(), saved(before));
                self.changes
                    .push((at, DirectoryChange::Removed { path, saved }));
            }
            _ => panic!("malformed log line: {line}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn on_disk(lines: &str) -> Option<u64> {
        SyncLog::parse(lines).synced.get(&7).copied()
    }

    #[test]
    fn synced_length_holds_until_the_file_is_truncated() {
        assert_eq!(on_disk("C\t7\t/d/a\n"), Some(0));
        assert_eq!(on_disk("C\t7\t/d/a\nS\t7\t10\n"), Some(10));
        // A slower thread logs its older length last.
        assert_eq!(on_disk("S\t7\t20\nS\t7\t10\n"), Some(20));
        assert_eq!(on_disk("S\t7\t20\nT\t7\t5\n"), Some(5));
        assert_eq!(on_disk("S\t7\t20\nT\t7\t5\nS\t7\t8\n"), Some(8));
        // The inode number is reused.
        assert_eq!(on_disk("S\t7\t20\nC\t7\t/d/b\n"), Some(0));
        assert_eq!(on_disk(&format!("S\t7\t20\n{}", synced(7, 12))), Some(12));
    }
}
