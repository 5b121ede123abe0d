//! Keeps the commands of unapplied entries out of memory.
//!
//! openraft collects a whole committed range before it applies the first entry, and reads up to 1,024 further entries
//! ahead. It therefore receives entries with empty commands, and the state machine reads the commands page by page.
//! The entries stay in the log until then: a committed entry is never truncated, and a purge follows the applied state.

use std::io;
use std::ops::Range;
use std::vec;

use bytes::Bytes;

use super::Log;
use crate::types::{Entry, EntryPayload};

impl Log {
    /// Returns the entries of a range with empty commands.
    pub(super) fn read_without_commands(&self, range: Range<u64>) -> io::Result<Vec<Entry>> {
        let (mut entries, mut next) = (Vec::new(), range.start);
        while next < range.end {
            let mut page = self.read(next, range.end, self.place.read_bytes_max)?;
            let Some(last) = page.last() else { break };
            next = last.log_id.index + 1;
            for entry in &mut page {
                if let EntryPayload::Normal(command) = &mut entry.payload {
                    command.0 = Bytes::new();
                }
            }
            entries.append(&mut page);
        }
        Ok(entries)
    }
}

/// Restores the commands of consecutive entries, and holds one page of the log at a time.
pub(crate) struct CommandReader {
    page: vec::IntoIter<Entry>,
    last: u64,
}

impl CommandReader {
    /// Creates a reader for the entries up to the index `last`.
    pub(crate) fn new(last: u64) -> CommandReader {
        let page = Vec::new().into_iter();
        CommandReader { page, last }
    }

    /// Returns an entry with its command. The entries that openraft reapplies at startup already have theirs.
    pub(crate) fn complete(&mut self, log: &Log, entry: Entry) -> io::Result<Entry> {
        if !matches!(&entry.payload, EntryPayload::Normal(command) if command.0.is_empty()) {
            return Ok(entry);
        }
        let is_wanted = |stored: &Entry| stored.log_id == entry.log_id;
        if let Some(stored) = self.page.find(is_wanted) {
            return Ok(stored);
        }
        let index = entry.log_id.index;
        let page = log.read(index, self.last + 1, log.place.read_bytes_max)?;
        self.page = page.into_iter();
        let stored = self.page.find(is_wanted);
        stored.ok_or_else(|| io::Error::other(format!("committed log entry {index} is missing")))
    }
}
