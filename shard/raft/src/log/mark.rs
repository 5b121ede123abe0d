//! The synced mark: a file that records how far each replica's log is known to be durable. It lets a node detect at
//! startup that a log has lost its tail, for example through a disk that ignores fsync, a restored image, or a corrupt
//! WAL truncated by recovery.
//!
//! A mark is a lower bound. It may lag behind the durable position, which only weakens the check. It must never exceed
//! that position, so it is rewritten before a truncation is acknowledged. A log whose last entry has a higher term than
//! the mark has lost nothing, because a new leader overwrote it.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use caucus_engine::AtPath;
use caucus_sync::Mutex;
use prost::Message;

use crate::wire;

/// The mark of a replica with a diverged state. No log reaches it, so earlier releases do not start the replica either.
pub(crate) const DIVERGED: wire::LogId = wire::LogId {
    term: u64::MAX,
    index: u64::MAX,
};

/// The mark of a replica with committed entries that its leader lacks. No log reaches this mark either.
pub(crate) const CONTRADICTED: wire::LogId = wire::LogId {
    term: u64::MAX,
    index: u64::MAX - 1,
};

/// The durable position of one replica's log.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Mark {
    #[prost(uint32, tag = "1")]
    pub(crate) group: u32,
    #[prost(uint64, tag = "2")]
    pub(crate) replica: u64,
    #[prost(message, optional, tag = "3")]
    pub(crate) vote: Option<wire::Vote>,
    #[prost(message, optional, tag = "4")]
    pub(crate) last: Option<wire::LogId>,
    #[prost(message, optional, tag = "5")]
    pub(crate) purged: Option<wire::LogId>,
    /// The known commit index. At startup, entries up to it are reapplied immediately, without waiting for a leader.
    #[prost(uint64, tag = "6")]
    pub(crate) committed: u64,
}

#[derive(Clone, PartialEq, Message)]
struct MarkFile {
    #[prost(message, repeated, tag = "1")]
    marks: Vec<Mark>,
}

impl Mark {
    /// Describes what a log with this vote and last entry has lost, or returns `None` if it has lost nothing.
    pub(crate) fn missing(
        &self,
        vote: Option<wire::Vote>,
        last: Option<wire::LogId>,
    ) -> Option<String> {
        let rank = |vote: Option<wire::Vote>| vote.map_or(0, |vote| vote.term);
        if rank(vote) < rank(self.vote) {
            return Some(format!(
                "its vote was synced in term {} but is now in term {}",
                rank(self.vote),
                rank(vote)
            ));
        }
        let marked = self.last?;
        if marked == DIVERGED {
            return Some("its state differs from that of a quorum".to_owned());
        }
        if marked == CONTRADICTED {
            return Some("it has committed writes that the other replicas have lost".to_owned());
        }
        match last {
            Some(last) if last >= marked => None,
            // The lost writes include a truncation, so the replaced entries have returned.
            Some(last) if last.index >= marked.index => Some(format!(
                "its log was synced up to term {} but now ends in term {}",
                marked.term, last.term
            )),
            Some(last) => Some(format!(
                "its log was synced up to {} but now ends at {}",
                marked.index, last.index
            )),
            None => Some(format!(
                "its log was synced up to {} but is now empty",
                marked.index
            )),
        }
    }
}

/// The marks of all replicas of a node, and their file.
#[derive(Debug)]
pub(crate) struct Marks {
    path: Option<PathBuf>,
    /// Held during a write, so that an older file cannot replace a newer one.
    writing: Mutex<()>,
    /// Never held during disk I/O, because the runtime's workers lock it.
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    marks: BTreeMap<(u32, u64), Mark>,
    dirty: bool,
}

impl Marks {
    /// Reads the file if it exists. With no path, the marks are not persisted (memory engine).
    pub(crate) fn open(path: Option<PathBuf>) -> io::Result<Marks> {
        let mut state = State::default();
        if let Some(path) = &path {
            for mark in read(path).at(path)? {
                state.marks.insert((mark.group, mark.replica), mark);
            }
        }
        Ok(Marks {
            path,
            writing: Mutex::new(()),
            state: Mutex::new(state),
        })
    }

    pub(crate) fn get(&self, group: u32, replica: u64) -> Option<Mark> {
        let state = self.state.lock().expect("the mutex is not poisoned");
        state.marks.get(&(group, replica)).copied()
    }

    /// Returns the marks of all replicas.
    pub(crate) fn all(&self) -> Vec<Mark> {
        let state = self.state.lock().expect("the mutex is not poisoned");
        state.marks.values().copied().collect()
    }

    /// Records a replica's durable position. The next [`Marks::flush`] persists it.
    pub(crate) fn note(&self, mark: Mark) {
        let mut state = self.state.lock().expect("the mutex is not poisoned");
        let old = state.marks.insert((mark.group, mark.replica), mark);
        state.dirty |= old != Some(mark);
    }

    /// Removes a replica's mark.
    pub(crate) fn forget(&self, group: u32, replica: u64) {
        let mut state = self.state.lock().expect("the mutex is not poisoned");
        state.dirty |= state.marks.remove(&(group, replica)).is_some();
    }

    /// Persists the recorded marks.
    pub(crate) async fn flush(self: Arc<Self>) -> io::Result<()> {
        if self.path.is_none() {
            return Ok(());
        }
        let written = tokio::task::spawn_blocking(move || self.write());
        written.await.map_err(io::Error::other)?
    }

    /// Writes the file if the marks have changed. Blocks on disk I/O.
    pub(crate) fn write(&self) -> io::Result<()> {
        self.write_with(write)
    }

    fn write_with(&self, store: impl FnOnce(&Path, &[u8]) -> io::Result<()>) -> io::Result<()> {
        // A caller whose marks are part of a write in progress also waits here, until they are durable.
        let _writing = self.writing.lock().expect("the mutex is not poisoned");
        let mut state = self.state.lock().expect("the mutex is not poisoned");
        let Some(path) = self.path.as_deref().filter(|_| state.dirty) else {
            return Ok(());
        };
        let file = MarkFile {
            marks: state.marks.values().copied().collect(),
        };
        state.dirty = false;
        drop(state);
        let stored = store(path, &file.encode_to_vec()).at(path);
        self.state.lock().expect("the mutex is not poisoned").dirty |= stored.is_err();
        // A replica that stops for this error must be able to recognize a full disk.
        stored.map_err(|error| io::Error::other(caucus_engine::Error::from(error)))
    }
}

fn read(path: &Path) -> io::Result<Vec<Mark>> {
    let bytes = match fs::read(path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let corrupt_error = || io::Error::new(io::ErrorKind::InvalidData, "the synced mark is corrupt");
    let (crc, body) = bytes.split_first_chunk::<4>().ok_or_else(corrupt_error)?;
    if u32::from_le_bytes(*crc) != crc32c::crc32c(body) {
        return Err(corrupt_error());
    }
    let file = MarkFile::decode(body).map_err(|_| corrupt_error())?;
    Ok(file.marks)
}

fn write(path: &Path, body: &[u8]) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file = File::create(&new)?;
    file.write_all(&crc32c::crc32c(body).to_le_bytes())?;
    file.write_all(body)?;
    file.sync_data()?;
    fs::rename(&new, path)?;
    if let Some(directory) = path.parent() {
        File::open(directory)?.sync_all()?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{LogId, Vote};

    fn vote(term: u64) -> Option<Vote> {
        Some(Vote {
            term,
            replica: 1,
            committed: true,
        })
    }

    fn at(term: u64, index: u64) -> Option<LogId> {
        Some(LogId { term, index })
    }

    #[test]
    fn lost_log_tail_is_detected() {
        let mark = Mark {
            group: 1,
            replica: 2,
            vote: vote(3),
            last: at(3, 10),
            purged: None,
            committed: 0,
        };
        assert_eq!(mark.missing(vote(3), at(3, 10)), None);
        assert_eq!(mark.missing(vote(4), at(3, 12)), None);
        assert_eq!(
            mark.missing(vote(5), at(4, 7)),
            None,
            "overwritten by a leader of term 4"
        );
        assert!(mark.missing(vote(3), at(3, 9)).is_some());
        assert!(mark.missing(vote(3), at(2, 20)).is_some());
        assert!(mark.missing(vote(3), None).is_some());
        assert!(mark.missing(vote(2), at(3, 10)).is_some());
        assert!(mark.missing(None, at(3, 10)).is_some());
    }

    #[test]
    fn marks_persist_and_corruption_is_detected() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("SYNCED");
        let marks = Marks::open(Some(path.clone())).unwrap();
        let mark = Mark {
            group: 1,
            replica: 2,
            vote: vote(3),
            last: at(3, 10),
            purged: at(1, 4),
            committed: 9,
        };
        marks.note(mark);
        marks.write().unwrap();
        assert_eq!(
            Marks::open(Some(path.clone())).unwrap().get(1, 2),
            Some(mark)
        );
        let whole = fs::read(&path).unwrap();
        let is_corrupt = |bytes: &[u8]| {
            fs::write(&path, bytes).unwrap();
            Marks::open(Some(path.clone())).is_err()
        };
        for at in 0..whole.len() {
            let mut flipped = whole.clone();
            flipped[at] ^= 1;
            assert!(is_corrupt(&flipped), "flipped at {at}");
            assert!(is_corrupt(&whole[..at]), "truncated at {at}");
        }
        assert!(is_corrupt(&vec![0; whole.len()]), "zeroed");
    }

    #[test]
    fn a_write_neither_blocks_nor_loses_a_concurrent_mark() {
        let marks = Marks::open(None).unwrap();
        let path = Some(PathBuf::new());
        let marks = Marks { path, ..marks };
        let mark = |committed| Mark {
            committed,
            ..Mark::default()
        };
        marks.note(mark(1));
        let slow = marks.write_with(|_, _| {
            assert!(marks.state.try_lock().is_ok() && marks.writing.try_lock().is_err());
            marks.note(mark(2));
            Ok(())
        });
        slow.unwrap();
        let failed = marks.write_with(|_, _| Err(io::Error::other("simulated")));
        assert!(failed.is_err());
        let mut stored = Vec::new();
        let retried = marks.write_with(|_, body| stored.write_all(body));
        retried.unwrap();
        assert_eq!(MarkFile::decode(&stored[..]).unwrap().marks, [mark(2)]);
    }

    #[test]
    fn errors_name_the_file() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("SYNCED");
        let marks = Marks::open(Some(path.clone())).unwrap();
        marks.note(Mark::default());
        let full = marks.write_with(|_, _| Err(io::ErrorKind::StorageFull.into()));
        let full: caucus_engine::Error = full.unwrap_err().downcast().unwrap();
        assert!(full.is_no_space() && full.to_string().contains("SYNCED: "));
        fs::create_dir(&path).unwrap();
        let unreadable = Marks::open(Some(path)).unwrap_err();
        assert!(unreadable.to_string().contains("SYNCED: "), "{unreadable}");
    }
}
