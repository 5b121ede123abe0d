//! The entries of a lock's queue.

use caucus_api::shard::Record;
use serde::{Deserialize, Serialize};

use super::KIND;
use crate::directory;
use crate::queue::{HoldMode, WaitQueue};

/// The maximum number of permits of a semaphore.
pub const PERMITS_MAX: u32 = 1_000_000;

/// A kind of lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum LockKind {
    /// One holder at a time.
    Mutex,
    /// Any number of readers, and no writer.
    Read,
    /// One writer, and no readers.
    Write,
    /// A limited number of concurrent holders.
    Semaphore {
        /// The maximum number of holders.
        permits: u32,
    },
}

impl LockKind {
    /// Returns the kind of an entry with this mode, or `None` if this recipe did not write the entry.
    pub(super) fn of_mode(mode: HoldMode) -> Option<LockKind> {
        match mode {
            HoldMode::Exclusive => None,
            HoldMode::Mutex => Some(LockKind::Mutex),
            HoldMode::Writer => Some(LockKind::Write),
            HoldMode::Shared => Some(LockKind::Read),
            HoldMode::Permit { of } => Some(LockKind::Semaphore { permits: of }),
        }
    }

    /// Whether the two kinds may be in the same lock's queue.
    pub(super) fn agrees(self, other: LockKind) -> bool {
        match (self, other) {
            (LockKind::Read | LockKind::Write, LockKind::Read | LockKind::Write) => true,
            (one, other) => one == other,
        }
    }

    /// Returns the kind's name for error messages.
    pub(super) fn name(self) -> String {
        match self {
            LockKind::Mutex => "mutex".to_owned(),
            LockKind::Read => "read".to_owned(),
            LockKind::Write => "write".to_owned(),
            LockKind::Semaphore { permits } => format!("semaphore of {permits}"),
        }
    }
}

/// The value of an attempt's key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct QueueEntry {
    #[serde(flatten)]
    pub(super) kind: LockKind,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) owner: String,
    /// The TTL in seconds.
    pub(super) ttl: u64,
    #[serde(default)]
    pub(super) delay: u64,
}

impl QueueEntry {
    /// Decodes a record. Returns `None` if the key was not written by this recipe.
    pub(super) fn read(record: &Record) -> Option<QueueEntry> {
        QueueEntry::parse(&record.value)
    }

    pub(super) fn parse(value: &[u8]) -> Option<QueueEntry> {
        serde_json::from_slice(value).ok()
    }
}

/// Returns an entry's sharing mode. An entry that cannot be decoded is exclusive.
fn share(record: &Record) -> HoldMode {
    match QueueEntry::read(record).map(|entry| entry.kind) {
        Some(LockKind::Read) => HoldMode::Shared,
        Some(LockKind::Semaphore { permits }) => HoldMode::Permit { of: permits },
        Some(LockKind::Mutex) => HoldMode::Mutex,
        Some(LockKind::Write) => HoldMode::Writer,
        None => HoldMode::Exclusive,
    }
}

/// Returns the queue of a lock.
pub(super) fn queue(name: &str) -> WaitQueue {
    WaitQueue {
        prefix: directory(KIND, name),
        share,
    }
}
