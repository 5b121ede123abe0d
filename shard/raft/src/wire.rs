//! The disk and wire encodings of openraft's types, defined here so that an openraft upgrade cannot change them.
//!
//! Tags are permanent. The tests at the end of this file pin the on-disk encodings.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use caucus_engine::record::encode_record;
use prost::Message;
use prost::encoding::{WireType, encode_key, encode_varint};

use crate::types::{
    self, EntryPayload, LeaderId, Member, Payload, SnapshotMeta, StoredMembership, committed,
};

#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct Vote {
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) replica: u64,
    #[prost(bool, tag = "3")]
    pub(crate) committed: bool,
}

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Message)]
pub(crate) struct LogId {
    #[prost(uint64, tag = "1")]
    pub(crate) term: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) index: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Membership {
    /// One set of voters, or two during joint consensus.
    #[prost(message, repeated, tag = "1")]
    pub(crate) configs: Vec<Voters>,
    #[prost(btree_map = "uint64, uint32", tag = "2")]
    pub(crate) nodes: BTreeMap<u64, u32>,
    /// The id of the membership entry, when the membership is stored outside that entry.
    #[prost(message, optional, tag = "3")]
    pub(crate) log_id: Option<LogId>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Voters {
    #[prost(uint64, repeated, tag = "1")]
    pub(crate) replicas: Vec<u64>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct WireEntry {
    #[prost(message, required, tag = "1")]
    pub(crate) log_id: LogId,
    /// The command. An entry with neither a command nor a membership is blank.
    #[prost(bytes = "bytes", optional, tag = "2")]
    pub(crate) command: Option<Bytes>,
    #[prost(message, optional, tag = "3")]
    pub(crate) membership: Option<Membership>,
}

/// The field number of [`WireEntry::command`].
const COMMAND_TAG: u32 = 2;
/// The field number of [`AppendRequest::entries`].
const ENTRIES_TAG: u32 = 5;
/// The capacity for the bytes that precede a command.
const ENTRY_PREFIX_BYTES: usize = 40;
/// The mean size from which the commands of an append cost less to share than to copy.
const SHARED_COMMAND_BYTES_MIN: usize = 4 << 10;

/// Frames an entry as a log record, and returns it with its chain value. The command is copied only once, to the
/// end of the record.
pub(crate) fn log_record(entry: &types::Entry, prev_chain: u64) -> (Bytes, u64) {
    let mut prefix = Vec::with_capacity(ENTRY_PREFIX_BYTES);
    let command = WireEntry::from(entry).encode_prefix(&mut prefix);
    encode_record(prev_chain, &[&prefix, &command])
}

impl WireEntry {
    /// Encodes the entry up to the bytes of its command, and returns those.
    fn encode_prefix(mut self, prefix: &mut Vec<u8>) -> Bytes {
        // An entry with a command has no membership, so the command is its last field.
        let command = self.command.take();
        self.encode_raw(prefix);
        if let Some(command) = &command {
            encode_key(COMMAND_TAG, WireType::LengthDelimited, prefix);
            encode_varint(command.len() as u64, prefix);
        }
        command.unwrap_or_default()
    }
}

/// The applied position of a state, which is stored with that state.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Applied {
    #[prost(message, optional, tag = "1")]
    pub(crate) last: Option<LogId>,
    #[prost(message, required, tag = "2")]
    pub(crate) membership: Membership,
}

/// The recipient of a Raft message.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct To {
    #[prost(uint32, tag = "1")]
    pub(crate) group: u32,
    #[prost(uint64, tag = "2")]
    pub(crate) replica: u64,
}

/// A check whether a voter still supports a leader.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct LeaderCheck {
    /// The voter.
    #[prost(message, required, tag = "1")]
    pub(crate) to: To,
    #[prost(uint64, tag = "2")]
    pub(crate) term: u64,
    /// The leader's replica id.
    #[prost(uint64, tag = "3")]
    pub(crate) leader: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ReadIndexRequest {
    #[prost(message, repeated, tag = "1")]
    pub(crate) leaders: Vec<LeaderCheck>,
}

/// One result per check, in request order.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct ReadIndexResponse {
    #[prost(bool, repeated, tag = "1")]
    pub(crate) supported: Vec<bool>,
}

/// Whether a replica has no entry except the initial membership.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub(crate) struct BlankResponse {
    #[prost(bool, tag = "1")]
    pub(crate) is_blank: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct AppendRequest {
    #[prost(message, required, tag = "1")]
    pub(crate) to: To,
    /// The stream id. Appends of one stream are handled in order, and a failure ends the stream.
    #[prost(uint64, tag = "2")]
    pub(crate) stream: u64,
    #[prost(message, required, tag = "3")]
    pub(crate) vote: Vote,
    #[prost(message, optional, tag = "4")]
    pub(crate) prev: Option<LogId>,
    #[prost(message, repeated, tag = "5")]
    pub(crate) entries: Vec<WireEntry>,
    #[prost(message, optional, tag = "6")]
    pub(crate) commit: Option<LogId>,
}

impl AppendRequest {
    /// Encodes the request as a first piece and further ones, which share the buffers of large commands.
    pub(crate) fn into_pieces(mut self) -> (Bytes, Vec<Bytes>) {
        let commands = self.entries.iter().filter_map(|it| it.command.as_ref());
        let bytes: usize = commands.map(Bytes::len).sum();
        let mut tail = Vec::new();
        if bytes >= SHARED_COMMAND_BYTES_MIN * self.entries.len() {
            for entry in std::mem::take(&mut self.entries) {
                let mut prefix: Vec<u8> = Vec::with_capacity(ENTRY_PREFIX_BYTES);
                encode_key(ENTRIES_TAG, WireType::LengthDelimited, &mut prefix);
                encode_varint(entry.encoded_len() as u64, &mut prefix);
                let command = entry.encode_prefix(&mut prefix);
                tail.extend([Bytes::from(prefix), command]);
            }
        }
        (self.encode_to_vec().into(), tail)
    }
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct AppendResponse {
    #[prost(enumeration = "AppendResult", tag = "1")]
    pub(crate) result: i32,
    #[prost(message, optional, tag = "2")]
    pub(crate) log_id: Option<LogId>,
    #[prost(message, optional, tag = "3")]
    pub(crate) higher: Option<Vote>,
    #[prost(enumeration = "DiskSpace", tag = "4")]
    pub(crate) space: i32,
    /// In the response to a heartbeat, the follower's longest recent stall.
    #[prost(uint32, tag = "5")]
    pub(crate) stall_ms: u32,
}

/// The disk space of a follower's node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum DiskSpace {
    Sufficient = 0,
    Low = 1,
    Full = 2,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum AppendResult {
    /// The replica is not on this node, or has stopped.
    Unavailable = 0,
    /// The log matches up to `log_id`.
    Matched = 1,
    /// The log differs at `log_id`.
    Conflict = 2,
    /// The replica has seen a newer leader or candidate, given in `higher`.
    HigherVote = 3,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct VoteRequest {
    #[prost(message, required, tag = "1")]
    pub(crate) to: To,
    #[prost(message, required, tag = "2")]
    pub(crate) vote: Vote,
    #[prost(message, optional, tag = "3")]
    pub(crate) last: Option<LogId>,
    #[prost(bool, tag = "4")]
    pub(crate) transfer: bool,
    #[prost(bool, tag = "5")]
    pub(crate) pre_vote: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct VoteResponse {
    /// The replica's vote, or absent if the replica is not on this node or has stopped.
    #[prost(message, optional, tag = "1")]
    pub(crate) vote: Option<Vote>,
    #[prost(bool, tag = "2")]
    pub(crate) granted: bool,
    #[prost(message, optional, tag = "3")]
    pub(crate) last: Option<LogId>,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct TransferRequest {
    #[prost(message, required, tag = "1")]
    pub(crate) to: To,
    #[prost(message, required, tag = "2")]
    pub(crate) from: Vote,
    #[prost(uint64, tag = "3")]
    pub(crate) target: u64,
    #[prost(message, optional, tag = "4")]
    pub(crate) last: Option<LogId>,
}

/// One frame of a snapshot stream.
#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct SnapshotChunk {
    #[prost(message, required, tag = "1")]
    pub(crate) to: To,
    #[prost(message, required, tag = "2")]
    pub(crate) vote: Vote,
    /// The chunk number, starting at 0 in each transfer.
    #[prost(uint64, tag = "3")]
    pub(crate) sequence: u64,
    #[prost(message, repeated, tag = "4")]
    pub(crate) pairs: Vec<Pair>,
    /// A summary of the transfer, set in the last chunk.
    #[prost(message, optional, tag = "5")]
    pub(crate) end: Option<SnapshotEnd>,
    /// The estimated size of the whole state on disk, set in the first chunk. Zero is unknown.
    #[prost(uint64, tag = "6")]
    pub(crate) state_bytes: u64,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct Pair {
    /// The key without its storage id.
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) key: Bytes,
    #[prost(bytes = "bytes", tag = "2")]
    pub(crate) value: Bytes,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct SnapshotEnd {
    #[prost(message, required, tag = "1")]
    pub(crate) applied: Applied,
    #[prost(uint64, tag = "2")]
    pub(crate) pairs: u64,
    /// The XXH3 hash of all keys and values in order.
    #[prost(fixed64, tag = "3")]
    pub(crate) hash: u64,
    /// Whether the sender knows of a mismatch, which the receiver may have missed.
    #[prost(bool, tag = "4")]
    pub(crate) is_disputed: bool,
}

#[derive(Clone, PartialEq, Eq, Message)]
pub(crate) struct SnapshotResponse {
    #[prost(bool, tag = "1")]
    pub(crate) accepted: bool,
    #[prost(message, optional, tag = "2")]
    pub(crate) vote: Option<Vote>,
    #[prost(string, tag = "3")]
    pub(crate) reason: String,
}

impl From<types::Vote> for Vote {
    fn from(vote: types::Vote) -> Vote {
        Vote {
            term: vote.leader_id.term,
            replica: vote.leader_id.voted_for,
            committed: vote.committed,
        }
    }
}

impl From<Vote> for types::Vote {
    fn from(vote: Vote) -> types::Vote {
        types::Vote {
            leader_id: LeaderId {
                term: vote.term,
                voted_for: vote.replica,
            },
            committed: vote.committed,
        }
    }
}

impl From<types::LogId> for LogId {
    fn from(id: types::LogId) -> LogId {
        LogId {
            term: id.leader_id.term,
            index: id.index,
        }
    }
}

impl From<LogId> for types::LogId {
    fn from(id: LogId) -> types::LogId {
        types::LogId {
            leader_id: committed(id.term),
            index: id.index,
        }
    }
}

impl From<&types::Membership> for Membership {
    fn from(membership: &types::Membership) -> Membership {
        Membership {
            configs: membership
                .get_joint_config()
                .iter()
                .map(|voters| Voters {
                    replicas: voters.iter().copied().collect(),
                })
                .collect(),
            nodes: membership.nodes().map(|(id, m)| (*id, m.node)).collect(),
            log_id: None,
        }
    }
}

impl From<Membership> for types::Membership {
    fn from(membership: Membership) -> types::Membership {
        let configs: Vec<BTreeSet<u64>> = membership
            .configs
            .into_iter()
            .map(|voters| voters.replicas.into_iter().collect())
            .collect();
        let nodes: BTreeMap<u64, Member> = membership
            .nodes
            .into_iter()
            .map(|(id, node)| (id, Member { node }))
            .collect();
        // Only memberships that openraft accepted are ever encoded. One that it rejects on decoding becomes the empty
        // membership, with which a replica can neither vote nor lead.
        types::Membership::new(configs, nodes).unwrap_or_default()
    }
}

impl From<&StoredMembership> for Membership {
    fn from(stored: &StoredMembership) -> Membership {
        Membership {
            log_id: stored.log_id().map(LogId::from),
            ..Membership::from(stored.membership())
        }
    }
}

impl From<Membership> for StoredMembership {
    fn from(membership: Membership) -> StoredMembership {
        let log_id = membership.log_id.map(types::LogId::from);
        StoredMembership::new(log_id, membership.into())
    }
}

impl Applied {
    pub(crate) fn meta(&self) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: self.last.map(Into::into),
            last_membership: self.membership.clone().into(),
        }
    }
}

impl From<&types::Entry> for WireEntry {
    fn from(entry: &types::Entry) -> WireEntry {
        let (command, membership) = match &entry.payload {
            EntryPayload::Blank => (None, None),
            EntryPayload::Normal(payload) => (Some(payload.0.clone()), None),
            EntryPayload::Membership(membership) => (None, Some(membership.into())),
        };
        WireEntry {
            log_id: entry.log_id.into(),
            command,
            membership,
        }
    }
}

impl From<WireEntry> for types::Entry {
    fn from(entry: WireEntry) -> types::Entry {
        let payload = match (entry.command, entry.membership) {
            (_, Some(membership)) => EntryPayload::Membership(membership.into()),
            (Some(command), None) => EntryPayload::Normal(Payload(command)),
            (None, None) => EntryPayload::Blank,
        };
        types::Entry {
            log_id: entry.log_id.into(),
            payload,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn on_disk_encodings_are_stable() {
        let vote = Vote {
            term: 3,
            replica: 7,
            committed: true,
        };
        assert_eq!(vote.encode_to_vec(), [8, 3, 16, 7, 24, 1]);
        let entry = WireEntry {
            log_id: LogId { term: 2, index: 9 },
            command: Some(Bytes::from_static(b"ab")),
            membership: None,
        };
        assert_eq!(
            entry.encode_to_vec(),
            [10, 4, 8, 2, 16, 9, 18, 2, b'a', b'b']
        );
        let membership = Membership {
            configs: vec![Voters {
                replicas: vec![1, 2],
            }],
            nodes: BTreeMap::from([(1, 10), (2, 20)]),
            log_id: Some(LogId { term: 1, index: 1 }),
        };
        let applied = Applied {
            last: Some(LogId { term: 2, index: 9 }),
            membership,
        };
        assert_eq!(
            applied.encode_to_vec(),
            [
                10, 4, 8, 2, 16, 9, 18, 24, 10, 4, 10, 2, 1, 2, 18, 4, 8, 1, 16, 10, 18, 4, 8, 2,
                16, 20, 26, 4, 8, 1, 16, 1
            ]
        );
    }

    #[test]
    fn entries_round_trip() {
        let members = types::Membership::new(
            vec![BTreeSet::from([1, 2])],
            BTreeMap::from([
                (1, Member { node: 4 }),
                (2, Member { node: 5 }),
                (3, Member { node: 6 }),
            ]),
        )
        .unwrap();
        for payload in [
            EntryPayload::Blank,
            EntryPayload::Normal(Payload(Bytes::from_static(b"x"))),
            EntryPayload::Normal(Payload(Bytes::new())),
            EntryPayload::Membership(members),
        ] {
            let entry = types::Entry {
                log_id: LogId { term: 1, index: 5 }.into(),
                payload,
            };
            let bytes = WireEntry::from(&entry).encode_to_vec();
            let back: types::Entry = WireEntry::decode(&bytes[..]).unwrap().into();
            assert_eq!(back, entry);
            assert_eq!(log_record(&entry, 7), encode_record(7, &[&bytes]));
        }
    }

    #[test]
    fn a_log_record_copies_its_command_once() {
        const COMMAND_BYTES: usize = 1 << 20;
        let entry = types::Entry {
            log_id: LogId { term: 1, index: 5 }.into(),
            payload: EntryPayload::Normal(Payload(vec![7; COMMAND_BYTES].into())),
        };
        let bytes = caucus_fuzz::allocated_bytes(|| _ = log_record(&entry, 7));
        assert_eq!(bytes / COMMAND_BYTES, 1);
    }

    #[test]
    fn an_append_shares_its_large_commands() {
        for (bytes, copies_shared) in [(10, 0), (100_000, 2)] {
            let command = Bytes::from(vec![7_u8; bytes]);
            let entry = |index: u64| WireEntry {
                log_id: LogId { term: 2, index },
                command: (index != 2).then(|| command.clone()),
                membership: (index == 2).then(Membership::default),
            };
            let request = AppendRequest {
                entries: (1..=3).map(entry).collect(),
                commit: Some(LogId { term: 2, index: 1 }),
                ..AppendRequest::default()
            };
            let (body, tail) = request.clone().into_pieces();
            let shared = tail.iter().filter(|it| it.as_ptr() == command.as_ptr());
            assert_eq!(shared.count(), copies_shared);
            let mut joined = body.to_vec();
            tail.iter()
                .for_each(|piece| joined.extend_from_slice(piece));
            assert_eq!(AppendRequest::decode(&joined[..]).unwrap(), request);
        }
    }
}
