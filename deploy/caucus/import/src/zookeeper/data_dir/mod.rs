//! Rebuilds the znodes of a stopped ZooKeeper server from its newest valid snapshot and the transaction logs after it.
//!
//! The files are streamed, so the memory use is that of the tree plus one transaction.

mod log;
mod snappy;
mod snapshot;
#[cfg(test)]
mod tests;
mod transaction;
mod tree;

use std::path::{Path, PathBuf};

use self::log::LogReader;
use self::transaction::LoggedTxn;
use self::tree::ReplayedTree;
use super::source::SourceTree;

/// The maximum length of a field or a transaction. A larger length counts as corruption.
const LENGTH_MAX: usize = 128 << 20;
/// The version in the header of snapshots and logs.
const FILE_VERSION: i32 = 2;

/// The contents of a data directory.
#[derive(Debug)]
pub(super) struct LoadedDataDir {
    pub(super) tree: SourceTree,
    /// The snapshot that was used.
    pub(super) snapshot: PathBuf,
    /// The number of transactions after the snapshot.
    pub(super) transactions: u64,
}

/// A snapshot or a log, with the zxid in its name.
type NumberedFile = (i64, PathBuf);

/// The state of a replay.
struct LogReplay {
    tree: ReplayedTree,
    /// The zxid of the last applied transaction.
    zxid: i64,
    transactions: u64,
    /// The tree digest in the last applied transaction.
    digest: Option<i64>,
    /// Whether the transactions span several epochs. The zxids do not reveal a gap at the end of an epoch.
    spans_epochs: bool,
}

/// Reads a data directory. `log_dir` is the directory of the logs, if the user has named one.
pub(super) fn load(
    dir: &Path,
    log_dir: Option<&Path>,
    warn: &mut dyn FnMut(String),
) -> Result<LoadedDataDir, String> {
    let snapshots = list(dir, "snapshot.")?;
    let Some((newest, _)) = snapshots.last() else {
        return Err(format!("{} contains no ZooKeeper snapshot", dir.display()));
    };
    let logs = list(log_dir.unwrap_or(dir), "log.")?;
    let log_dir_name = log_dir.unwrap_or(dir).display();
    if logs.is_empty() {
        let why = format!("{log_dir_name} contains no transaction logs");
        if log_dir != Some(dir) {
            return Err(format!(
                "{why}: set --data-log-dir to the server's `dataLogDir`, or to the data directory to import only the snapshot"
            ));
        }
        warn(format!("{why}, so changes after the snapshot are missing"));
    }
    let (tree, (zxid, snapshot)) = newest_valid(&snapshots, warn)?;
    // A snapshot is fuzzy: it includes some of the transactions that were applied while it was written.
    let needed = tree.highest_zxid().max(*newest);
    let mut replay = LogReplay {
        tree,
        zxid,
        transactions: 0,
        digest: None,
        spans_epochs: false,
    };
    let first = logs.iter().rposition(|(first, _)| first - 1 <= zxid);
    for log in &logs[first.unwrap_or(0)..] {
        replay.apply_log(log, warn)?;
    }
    if replay.zxid < needed {
        return Err(format!(
            "{log_dir_name}: a transaction log is missing or truncated: the logs end at zxid {:#x}, but a snapshot includes zxid {needed:#x}",
            replay.zxid
        ));
    }
    if replay.digest.is_some_and(|own| own != replay.tree.digest()) {
        let why = format!(
            "{log_dir_name}: the znodes do not match ZooKeeper's digest at zxid {:#x}",
            replay.zxid
        );
        // ZooKeeper itself only logs a mismatch, so a working ensemble can have one.
        if replay.spans_epochs {
            return Err(format!(
                "{why}: the last transaction log of an epoch may be missing"
            ));
        }
        warn(format!("{why}; the server's data may be inconsistent"));
    }
    let tree = replay.tree.finish(replay.zxid);
    Ok(LoadedDataDir {
        tree: tree.map_err(|why| format!("{}: {why}", snapshot.display()))?,
        snapshot,
        transactions: replay.transactions,
    })
}

/// Lists the files whose names are a prefix and a zxid, in zxid order. `dir` may be `version-2` or its parent.
fn list(dir: &Path, prefix: &str) -> Result<Vec<NumberedFile>, String> {
    let versioned = dir.join("version-2");
    let dir = if versioned.is_dir() { &versioned } else { dir };
    let failed = |error: std::io::Error| format!("{}: {error}", dir.display());
    let mut files = Vec::new();
    for entry in std::fs::read_dir(dir).map_err(failed)? {
        let entry = entry.map_err(failed)?;
        let name = entry.file_name();
        let Some(rest) = name.to_str().and_then(|name| name.strip_prefix(prefix)) else {
            continue;
        };
        let digits = rest.strip_suffix(".gz").or(rest.strip_suffix(".snappy"));
        if let Ok(zxid @ 0..) = i64::from_str_radix(digits.unwrap_or(rest), 16) {
            files.push((zxid, entry.path()));
        }
    }
    files.sort();
    Ok(files)
}

/// Reads the newest snapshot that is valid. A server that stops during a snapshot leaves an incomplete one.
fn newest_valid(
    snapshots: &[NumberedFile],
    warn: &mut dyn FnMut(String),
) -> Result<(ReplayedTree, NumberedFile), String> {
    let mut failures = Vec::new();
    for file in snapshots.iter().rev() {
        match snapshot::read(&file.1) {
            Ok(tree) => {
                for why in failures {
                    warn(format!("{why}; using an older snapshot"));
                }
                return Ok((tree, file.clone()));
            }
            Err(why) => failures.push(why),
        }
    }
    let newest = failures.into_iter().next().unwrap_or_default();
    Err(format!("no snapshot is valid: {newest}"))
}

impl LogReplay {
    fn apply_log(
        &mut self,
        (first, file): &NumberedFile,
        warn: &mut dyn FnMut(String),
    ) -> Result<(), String> {
        let mut log = LogReader::open(file)?;
        // The name reveals a gap even if the file has no complete record.
        self.check_gap(*first).map_err(|why| log.at(&why))?;
        while let Some(record) = log.next_record(warn)? {
            let txn = LoggedTxn::decode(record).map_err(|why| log.at(&why))?;
            self.check_gap(txn.zxid).map_err(|why| log.at(&why))?;
            if txn.zxid > self.zxid {
                self.spans_epochs |= txn.zxid - 1 != self.zxid;
                (self.zxid, self.digest) = (txn.zxid, txn.digest);
                self.transactions += 1;
                self.tree.apply(txn);
            }
        }
        Ok(())
    }

    /// Fails if transactions are missing before `next`. A zxid is an epoch and a counter that restarts at 1.
    fn check_gap(&self, next: i64) -> Result<(), String> {
        let starts_epoch = next >> 32 > self.zxid >> 32 && next & 0xffff_ffff == 1;
        match next <= self.zxid.saturating_add(1) || starts_epoch {
            true => Ok(()),
            false => Err(format!(
                "a transaction log is missing or truncated: zxid {next:#x} follows zxid {:#x}",
                self.zxid
            )),
        }
    }
}
