//! Topics: ordered message logs with retention, read by offset, with at-least-once delivery.
//!
//! ```text
//!  /@topic/name/n               the next offset, or a tombstone; its create revision is the generation
//!  /@topic/name/b               the total bytes published
//!  /@topic/name/m/offset        a batch of messages, keyed by its first offset
//!  /@topic/name/p               the retention policy
//!  /@topic/name/r               the retention state: the first retained offset
//!  /@topic/name/c/consumer      a durable consumer: its acknowledged and in-flight messages
//!  /@trash/topics/name          the index of the topics that have a tombstone
//! ```
//!
//! Offsets are dense: 0, 1, 2, … A publication is assigned its offsets when it is applied, so publishers never
//! conflict. It is stored as one key regardless of its number of messages, which makes batches fast.
//!
//! Messages are live keys, so compaction of the store does not affect them. Publishers enforce the retention policy,
//! removing a bounded amount at a time, and a periodic sweep applies the age limits of idle topics. `router/protocols/topics.md` has
//! the rules for generations and deletion.

mod batch;
mod consume;
mod consumer;
mod delete;
mod maintain;
mod publish;
mod read;
mod retain;
mod subscribe;
mod sweep;
mod trim;
mod turns;
mod view;

pub use self::batch::{MESSAGES_MAX, Message, StoredMessage};
pub use self::consume::{Fetched, ack, fetch, unacknowledged};
pub use self::consumer::{Consumer, consumer, consumers, create_consumer, remove_consumer, seek};
pub use self::delete::{deleted, remove};
pub use self::publish::{Published, publish};
pub use self::read::{TopicPage, page};
pub use self::retain::{Policy, TopicStatus, set_policy, show};
pub use self::subscribe::{Subscription, TopicDelivery, TopicPosition};
pub use self::sweep::sweep_periodically;
pub use self::view::TopicGeneration;

use bytes::Bytes;
use caucus_router::Reason;

use super::key_in;

/// The `kind` segment of the recipe's directory.
const KIND: &str = "topic";

/// The position at which to start reading.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum StartOffset {
    /// At the first retained message.
    First,
    /// After the latest message.
    Last,
    /// At this offset.
    Offset(u64),
}

/// The error of a topic operation.
#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The store request failed.
    #[error(transparent)]
    Store(#[from] caucus_router::Error),
    /// The offset is no longer retained.
    #[error("offset {offset} is no longer retained: the first is {first}")]
    Gone {
        /// The requested offset.
        offset: u64,
        /// The first retained offset.
        first: u64,
    },
    /// The request's offsets belong to another generation.
    #[error("generation {0} of the topic no longer exists, so its offsets are invalid")]
    Recreated(u64),
    /// The offset does not exist yet.
    #[error("offset {offset} is beyond the end: the next message will be {next}")]
    Beyond {
        /// The requested offset.
        offset: u64,
        /// The next offset.
        next: u64,
    },
    /// The offset is already acknowledged.
    #[error("all offsets below {acked} are already acknowledged; use `seek` to go back")]
    Behind {
        /// The first unacknowledged offset.
        acked: u64,
    },
    /// The consumer does not exist.
    #[error("there is no such consumer")]
    NoConsumer,
    /// A consumer with this name exists.
    #[error("a consumer with this name already exists")]
    Exists,
    /// The operation does not match the consumer's mode, shared or not, which is fixed at creation.
    #[error("{0}")]
    Kind(&'static str),
    /// Too many fetched messages are unacknowledged.
    #[error("too many fetched messages are not acknowledged")]
    Full,
    /// Concurrent updates did not finish before the deadline.
    #[error("the consumer is being modified concurrently")]
    Contended,
}

impl Error {
    /// Whether a read's revision is compacted. Messages are live keys, so a newer revision has them.
    fn is_compacted(&self) -> bool {
        matches!(self, Error::Store(error) if matches!(error.reason, Reason::Compacted { .. }))
    }

    /// Marks a store error's outcome as unknown, because an earlier step of the request was applied.
    fn after_write(self) -> Error {
        match self {
            Error::Store(error) => Error::Store(crate::after_write(error)),
            refusal => refusal,
        }
    }
}

fn inside(topic: &str, what: &str) -> Bytes {
    key_in(KIND, topic, &[what])
}

/// Returns the key of the batch that starts at `offset`. Keys sort in offset order.
fn messages_at(topic: &str, offset: u64) -> Bytes {
    inside(topic, &format!("m/{offset:020}"))
}

/// Returns the first offset of the batch with this key.
fn offset_of(topic: &str, key: &[u8]) -> Option<u64> {
    let digits = key.strip_prefix(&inside(topic, "m/")[..])?;
    std::str::from_utf8(digits).ok()?.parse().ok()
}
