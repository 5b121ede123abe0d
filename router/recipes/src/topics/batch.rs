//! Messages and the storage format of batches.

use bytes::Bytes;
use prost::Message as _;

use super::TopicGeneration;
use crate::stored::malformed;

/// The maximum number of messages per publication.
pub const MESSAGES_MAX: usize = 1000;
/// The media type of a stored batch.
pub(super) const CONTENT_TYPE: &str = "application/vnd.caucus.messages";

/// A message to publish.
#[derive(Clone, PartialEq, prost::Message)]
pub struct Message {
    /// The message key, by which consumers can filter.
    #[prost(bytes = "bytes", tag = "1")]
    pub key: Bytes,
    /// The payload.
    #[prost(bytes = "bytes", tag = "2")]
    pub value: Bytes,
    /// The payload's media type.
    #[prost(string, tag = "3")]
    pub content_type: String,
}

/// The messages of one publication. The encoding is persistent and must stay compatible.
#[derive(Clone, PartialEq, prost::Message)]
pub(super) struct Batch {
    #[prost(message, repeated, tag = "1")]
    pub(super) messages: Vec<Message>,
    /// The Unix time of the publication in milliseconds.
    #[prost(uint64, tag = "2")]
    pub(super) time_ms: u64,
}

/// A stored message, with its offset and time.
#[derive(Debug, Clone, PartialEq)]
pub struct StoredMessage {
    /// The generation in which the offset is valid.
    pub generation: TopicGeneration,
    /// The message's offset.
    pub offset: u64,
    /// The Unix time of the publication in milliseconds, by a node's clock.
    pub time_ms: u64,
    /// The message.
    pub message: Message,
}

impl Batch {
    /// Decodes the batch that starts at offset `first`. A publication is never empty.
    pub(super) fn read(stored: &Bytes, first: u64) -> Result<Batch, caucus_router::Error> {
        let batch = Batch::decode(stored.clone()).ok();
        let batch = batch.filter(|batch| !batch.messages.is_empty());
        batch.ok_or_else(|| malformed(&format!("the publication at offset {first}")))
    }

    /// Returns the messages at or after `offset`, in a batch that starts at `first`.
    pub(super) fn from(
        self,
        generation: TopicGeneration,
        first: u64,
        offset: u64,
    ) -> impl Iterator<Item = StoredMessage> {
        let time_ms = self.time_ms;
        // A restored key can name any offset, and readers need the offset after each message.
        let numbered = (first..u64::MAX).zip(self.messages);
        numbered
            .filter(move |(at, _)| *at >= offset)
            .map(move |(offset, message)| StoredMessage {
                generation,
                offset,
                time_ms,
                message,
            })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_delivered_offset_has_a_successor() {
        let batch = Batch {
            messages: vec![Message::default(); 3],
            ..Batch::default()
        };
        let offsets = batch
            .from(TopicGeneration(1), u64::MAX - 1, 0)
            .map(|stored| stored.offset);
        assert_eq!(Vec::from_iter(offsets), [u64::MAX - 1]);
    }

    #[test]
    fn the_batch_encoding_is_stable() {
        let batch = Batch {
            messages: vec![Message {
                key: Bytes::from_static(b"k"),
                value: Bytes::from_static(b"vv"),
                content_type: "t".to_owned(),
            }],
            time_ms: 300,
        };
        let bytes = b"\x0a\x0a\x0a\x01k\x12\x02vv\x1a\x01t\x10\xac\x02";
        assert_eq!(batch.encode_to_vec(), bytes);
        assert_eq!(Batch::read(&Bytes::from_static(bytes), 7).unwrap(), batch);
        let offsets: Vec<u64> = batch
            .from(TopicGeneration(1), 7, 0)
            .map(|stored| stored.offset)
            .collect();
        assert_eq!(offsets, [7]);
    }
}
