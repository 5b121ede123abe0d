//! The responses of a primary to its standby, under `/v1/standby/` (router/protocols/follower-mode.md). The two clusters may run different
//! releases, so tags are never reused.

use bytes::BytesMut;
use caucus_accounts::{EventGap, RequestIdentity};
use caucus_ring::wire::RuleEntry;
use prost::Message;

use crate::backup::{self, BadEntry, ClusterMetadata};
use crate::shard::{MovedLease, SourceChange};

/// The media type of the messages.
pub const MEDIA_TYPE: &str = "application/vnd.caucus.standby";

/// The reason for which the oracle, the scheduler and the groups of a follower refuse work.
pub const FOLLOWS_ANOTHER_STORE: &str = "the cluster follows another store";

/// The start of the reason for a divergence that the source's ID shows. Release 0.4.0 has stored this text.
pub const OTHER_SOURCE: &str = "the source is another cluster or has been restored";
/// The start of the reason for a divergence of a source that has kept its ID. Release 0.4.0 has stored this text.
pub const RESTORED_SOURCE: &str = "the source has been restored";
/// The start of the problem of a follower whose source is itself cut off from the primary.
pub const STALE_SOURCE: &str = "the source receives no writes";
/// The reason for which a primary serves no standby for a time.
pub const SOURCE_RESTORES: &str = "a restore or import is unfinished in the source";

/// The home vnode of an idempotency record from a cluster that routes keys differently. Every group stores such a record,
/// and every move copies it.
pub const ANY_VNODE: u32 = u32::MAX;

/// The maximum size of the changes in a frame, unless it has only one.
const FRAME_BYTES: usize = 1 << 20;

/// The current state of a primary.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct PrimaryHead {
    /// The [`history_id`].
    #[prost(string, tag = "1")]
    pub id: String,
    /// The last granted revision.
    #[prost(uint64, tag = "2")]
    pub revision: u64,
    /// The revision below which clients cannot read. It may be a second old.
    #[prost(uint64, tag = "3")]
    pub floor: u64,
    /// The number of promotions in the history of the data.
    #[prost(uint64, tag = "4")]
    pub promotions: u64,
    /// The attempts of the asking standby that currently demote the primary.
    #[prost(uint64, repeated, tag = "5")]
    pub fences: Vec<u64>,
    /// The conditions that prevent a planned promotion of the asking standby, each with its remedy.
    #[prost(string, repeated, tag = "6")]
    pub blockers: Vec<String>,
    /// The encoded `caucus_follow::SourceStanding`.
    #[prost(bytes = "vec", tag = "7")]
    pub standing: Vec<u8>,
}

/// Returns the ID of a cluster's history, which changes with its generation (deploy/caucus/protocols/backup-chains.md).
pub fn history_id(cluster: &str, generation: u64) -> String {
    format!("{cluster}-{generation}")
}

/// Returns the cluster ID within a [`history_id`].
pub fn cluster_of(history_id: &str) -> &str {
    history_id.split('-').next().unwrap_or_default()
}

/// All leases of a primary.
#[derive(Clone, PartialEq, Message)]
pub struct PrimaryLeases {
    /// The leases, each with its grant revision, TTL and owner.
    #[prost(message, repeated, tag = "1")]
    pub leases: Vec<MovedLease>,
}

/// The accounts of a primary.
#[derive(Clone, PartialEq, Message)]
pub struct PrimaryAccounts {
    /// An opaque value, which the standby repeats in its next request.
    #[prost(string, tag = "1")]
    pub tag: String,
    /// `None` if the accounts are those of the tag in the request.
    #[prost(message, optional, tag = "2")]
    pub metadata: Option<ClusterMetadata>,
}

/// The location and the naming of a primary's idempotency records.
#[derive(Clone, PartialEq, Message)]
pub struct PrimaryRequests {
    /// The groups that own keys.
    #[prost(uint32, repeated, tag = "1")]
    pub groups: Vec<u32>,
    /// The number of vnodes.
    #[prost(uint32, tag = "2")]
    pub vnodes: u32,
    /// The routing rules.
    #[prost(message, repeated, tag = "3")]
    pub rules: Vec<RuleEntry>,
    /// The inputs of the records' IDs.
    #[prost(message, optional, tag = "4")]
    pub identity: Option<RequestIdentity>,
}

/// The response to a demotion.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct PrimaryDemoted {
    /// The last revision of the former primary.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
}

/// A length-prefixed part of the stream of changes. A frame without changes or progress is a heartbeat.
#[derive(Clone, PartialEq, Message)]
pub struct ChangeFrame {
    /// The changes, in the order of a watch. Those above `through` continue in the next frame.
    #[prost(message, repeated, tag = "1")]
    pub changes: Vec<SourceChange>,
    /// The revision up to which the stream is complete.
    #[prost(uint64, tag = "2")]
    pub through: u64,
    /// Set in the last frame of a stream that cannot continue.
    #[prost(message, optional, tag = "3")]
    pub failure: Option<ChangeFailure>,
    /// The gaps in the changes that follow.
    #[prost(message, repeated, tag = "4")]
    pub gaps: Vec<EventGap>,
}

/// The reason why a stream of changes ends.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct ChangeFailure {
    /// The message.
    #[prost(string, tag = "1")]
    pub reason: String,
    /// Whether the next changes are compacted.
    #[prost(bool, tag = "2")]
    pub is_compacted: bool,
}

impl ChangeFrame {
    /// Appends the changes of the whole revisions up to `through`, as one or more frames.
    pub fn append_changes(changes: Vec<SourceChange>, through: u64, out: &mut BytesMut) {
        let (mut frame, mut bytes) = (ChangeFrame::default(), 0);
        for change in changes {
            let size = change.encoded_len();
            if bytes > 0 && bytes + size > FRAME_BYTES {
                frame.through = change.revision.saturating_sub(1);
                std::mem::take(&mut frame).append(out);
                bytes = 0;
            }
            bytes += size;
            frame.changes.push(change);
        }
        frame.through = through;
        frame.append(out);
    }

    /// Appends the frame to `out`, with its length prefix.
    pub fn append(&self, out: &mut BytesMut) {
        out.reserve(self.encoded_len() + 10);
        let written = self.encode_length_delimited(out);
        written.expect("the buffer has enough capacity");
    }

    /// Removes and returns the first frame in the buffer, or `None` if the frame is incomplete.
    ///
    /// # Errors
    ///
    /// Fails if the frame is malformed, or larger than an entry of a backup.
    pub fn take(arrived: &mut BytesMut) -> Result<Option<ChangeFrame>, BadEntry> {
        let Some(length) = backup::first(arrived)? else {
            return Ok(None);
        };
        let encoded = crate::buffers::take_message(arrived, length);
        Ok(Some(ChangeFrame::decode_length_delimited(encoded)?))
    }
}

#[cfg(test)]
mod tests {
    use data_encoding::HEXLOWER;

    use super::*;
    use crate::limits::ZNODE_BYTES_MAX;
    use crate::shard::Record;

    fn put(revision: u64, bytes: usize) -> SourceChange {
        SourceChange {
            revision,
            key: "k".into(),
            record: Some(Record {
                value: vec![b'v'; bytes].into(),
                ..Record::default()
            }),
            event_order: 1,
        }
    }

    #[test]
    fn encoding_is_stable() {
        let mut stream = BytesMut::new();
        ChangeFrame::append_changes(vec![put(7, 1)], 9, &mut stream);
        let expected = "100a0c080712016b1a0332017620011009";
        assert_eq!(HEXLOWER.encode(&stream), expected);
    }

    #[test]
    fn a_large_revision_spans_frames_and_completes_in_the_last_one() {
        let changes = vec![put(5, 1), put(8, 1), put(8, ZNODE_BYTES_MAX), put(8, 1)];
        let mut stream = BytesMut::new();
        ChangeFrame::append_changes(changes, 9, &mut stream);
        let frames = std::iter::from_fn(|| ChangeFrame::take(&mut stream).unwrap());
        let frames: Vec<_> = frames.map(|it| (it.changes.len(), it.through)).collect();
        assert_eq!(frames, [(2, 7), (1, 7), (1, 9)]);
    }

    #[test]
    fn the_cluster_id_does_not_depend_on_the_generation() {
        assert_ne!(history_id("00ff", 0), history_id("00ff", 1));
        assert_eq!(cluster_of(&history_id("00ff", 1 << 32)), "00ff");
    }
}
