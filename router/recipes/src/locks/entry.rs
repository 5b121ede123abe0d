//! The entries of a lock's queue.

use caucus_api::shard::{Put, Record};
use serde::{Deserialize, Serialize};

use super::{Ask, KIND};
use crate::directory;
use crate::queue::{Queue, Share};

/// The maximum number of permits of a semaphore.
pub const PERMITS_MAX: u32 = 1_000_000;

/// A kind of lock.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
pub enum Kind {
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

impl Kind {
    /// Whether the two kinds may be in the same lock's queue.
    pub(super) fn agrees(self, other: Kind) -> bool {
        match (self, other) {
            (Kind::Read | Kind::Write, Kind::Read | Kind::Write) => true,
            (one, other) => one == other,
        }
    }

    /// Returns the kind's name for error messages.
    pub(super) fn name(self) -> String {
        match self {
            Kind::Mutex => "mutex".to_owned(),
            Kind::Read => "read".to_owned(),
            Kind::Write => "write".to_owned(),
            Kind::Semaphore { permits } => format!("semaphore of {permits}"),
        }
    }
}

/// The value of an attempt's key.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Entry {
    #[serde(flatten)]
    pub(super) kind: Kind,
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(super) owner: String,
    /// The TTL in seconds.
    pub(super) ttl: u64,
    #[serde(default)]
    pub(super) delay: u64,
}

impl Entry {
    pub(super) fn of(ask: &Ask) -> Entry {
        Entry {
            kind: ask.kind,
            owner: ask.owner.clone(),
            ttl: ask.ttl_s,
            delay: ask.delay_s,
        }
    }

    /// Decodes a record. Returns `None` if the key was not written by this recipe.
    pub(super) fn read(record: &Record) -> Option<Entry> {
        Entry::parse(&record.value)
    }

    pub(super) fn parse(value: &[u8]) -> Option<Entry> {
        serde_json::from_slice(value).ok()
    }

    pub(super) fn put(&self, lease: u64) -> Put {
        Put {
            // Serialization cannot fail, because the entry contains no maps.
            value: serde_json::to_vec(self).unwrap_or_default().into(),
            content_type: "application/json".to_owned(),
            lease,
            ..Put::default()
        }
    }
}

/// Returns an entry's sharing mode. An entry that cannot be decoded is exclusive.
fn share(record: &Record) -> Share {
    match Entry::read(record).map(|entry| entry.kind) {
        Some(Kind::Read) => Share::Together,
        Some(Kind::Semaphore { permits }) => Share::Place { of: permits },
        Some(Kind::Mutex | Kind::Write) | None => Share::Alone,
    }
}

/// Returns the queue of a lock.
pub(super) fn queue(name: &str) -> Queue {
    Queue {
        prefix: directory(KIND, name),
        share,
    }
}
