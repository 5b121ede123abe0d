//! The wire format of the cluster map: protobuf messages defined directly in Rust.
//!
//! **Tags must never change.** A retired tag is listed as reserved and never reused; new fields take new tags. Readers
//! skip unknown fields, so an older process can read a newer map as long as the known fields keep their meaning. The
//! ring is not sent, because the number of vnodes and the seed version determine it.
//!
//! The messages are public because the catalog's encoding embeds them.

mod pending;
mod splits;

use prost::Message;

pub use self::pending::{
    WireStop, changes, decode_heirs, decode_moves, decode_next_rules, decode_planned, heirs, ids,
    level_number, moves, next_rules, pending, planned,
};
pub use self::splits::{
    WireSplitRange, WireSplits, decode_split_mode, decode_split_ranges, decode_splits, split_mode,
    split_ranges, splits,
};
use crate::{
    ClusterId, ClusterMap, Epoch, GroupId, MapContent, MapError, NodeId, ReplicaId, RulesError,
    hash,
};

/// The whole map.
#[derive(Clone, PartialEq, Message)]
pub struct Map {
    /// See [`MapContent::epoch`].
    #[prost(uint64, tag = "1")]
    pub epoch: u64,
    /// The cluster id, 16 bytes.
    #[prost(bytes = "vec", tag = "2")]
    pub cluster_id: Vec<u8>,
    /// [`hash::SEED_VERSION`] of the writer.
    #[prost(uint32, tag = "3")]
    pub seed_version: u32,
    /// The number of vnodes on the ring.
    #[prost(uint32, tag = "4")]
    pub vnodes: u32,
    /// The routing rules in force.
    #[prost(message, optional, tag = "5")]
    pub rules: Option<Rules>,
    /// All nodes.
    #[prost(message, repeated, tag = "6")]
    pub nodes: Vec<Node>,
    /// All data groups.
    #[prost(message, repeated, tag = "7")]
    pub groups: Vec<GroupMessage>,
    /// The placement group.
    #[prost(message, optional, tag = "8")]
    pub placement: Option<GroupMessage>,
    /// The owner of each vnode, indexed by vnode.
    #[prost(uint32, repeated, packed = "true", tag = "9")]
    pub owners: Vec<u32>,
    /// The vnode moves in progress.
    #[prost(message, repeated, tag = "10")]
    pub moves: Vec<Move>,
    /// See [`crate::PendingChanges::rules`]; `None` if no rules were ever changed.
    #[prost(message, optional, tag = "11")]
    pub next_rules: Option<NextRules>,
    // Reserved: 12 compaction revision.
    /// See [`crate::PendingChanges::level`]. Level 1 is encoded as 0.
    #[prost(uint32, tag = "13")]
    pub level: u32,
    /// The membership changes in progress.
    #[prost(message, repeated, tag = "14")]
    pub changes: Vec<WireReplicaChange>,
    /// Nodes that are being drained.
    #[prost(uint32, repeated, packed = "true", tag = "15")]
    pub draining: Vec<u32>,
    /// See [`crate::PendingChanges::next_replica`].
    #[prost(uint64, tag = "16")]
    pub next_replica: u64,
    /// See [`crate::PendingChanges::heirs`].
    #[prost(message, repeated, tag = "19")]
    pub heirs: Vec<NodeReplacement>,
    /// Groups that are being emptied.
    #[prost(uint32, repeated, packed = "true", tag = "17")]
    pub emptying: Vec<u32>,
    /// See [`crate::PendingChanges::is_paused`].
    #[prost(bool, tag = "18")]
    pub is_paused: bool,
    /// See [`crate::PendingChanges::next_group`].
    #[prost(uint32, tag = "20")]
    pub next_group: u32,
    /// See [`crate::PendingChanges::planned`]. These moves have no number yet.
    #[prost(message, repeated, tag = "21")]
    pub planned: Vec<Move>,
    /// See [`MapContent::splits`]; `None` for the default state.
    #[prost(message, optional, tag = "22")]
    pub splits: Option<WireSplits>,
    /// See [`crate::PendingChanges::replication`].
    #[prost(uint32, optional, tag = "23")]
    pub replication: Option<u32>,
    /// See [`crate::PendingChanges::resizing`].
    #[prost(uint32, repeated, packed = "true", tag = "24")]
    pub resizing: Vec<u32>,
    /// See [`crate::PendingChanges::stop`].
    #[prost(message, optional, tag = "25")]
    pub stop: Option<WireStop>,
}

/// The replacement for a draining node.
#[derive(Clone, PartialEq, Message)]
pub struct NodeReplacement {
    /// The draining node.
    #[prost(uint32, tag = "1")]
    pub of: u32,
    /// The node that receives its replicas.
    #[prost(uint32, tag = "2")]
    pub heir: u32,
}

/// A vnode move.
#[derive(Clone, PartialEq, Message)]
pub struct Move {
    /// The move number.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The source group.
    #[prost(uint32, tag = "2")]
    pub from: u32,
    /// The destination group.
    #[prost(uint32, tag = "3")]
    pub to: u32,
    /// The vnodes, as a packed set.
    #[prost(bytes = "vec", tag = "4")]
    pub vnodes: Vec<u8>,
    /// See [`crate::VnodeMove::is_flipped`].
    #[prost(bool, tag = "5")]
    pub is_flipped: bool,
}

/// A membership change of a group.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct WireReplicaChange {
    /// The group.
    #[prost(uint32, tag = "1")]
    pub group: u32,
    /// See [`crate::ReplicaChange::number`].
    #[prost(uint64, tag = "2")]
    pub number: u64,
    /// The joining replica, or 0 for none.
    #[prost(uint64, tag = "3")]
    pub joins: u64,
    /// The leaving replica, or 0 for none.
    #[prost(uint64, tag = "4")]
    pub leaves: u64,
}

/// A table of routing rules.
#[derive(Clone, PartialEq, Message)]
pub struct Rules {
    /// See [`crate::Rules::version`].
    #[prost(uint64, tag = "1")]
    pub version: u64,
    /// Sorted by prefix.
    #[prost(message, repeated, tag = "2")]
    pub entries: Vec<RuleEntry>,
}

/// The state of routing rule changes.
#[derive(Clone, PartialEq, Message)]
pub struct NextRules {
    /// See [`crate::RulesChange::rules`]. `None` if no change is in progress; fields 2 to 4 are then absent.
    #[prost(message, optional, tag = "1")]
    pub rules: Option<Rules>,
    /// The affected vnodes, as a packed set.
    #[prost(bytes = "vec", tag = "2")]
    pub vnodes: Vec<u8>,
    /// The groups that have completed the current check.
    #[prost(uint32, repeated, packed = "true", tag = "3")]
    pub done: Vec<u32>,
    /// See [`crate::RulesChange::since`].
    #[prost(uint64, tag = "4")]
    pub closed_at: u64,
    /// See [`crate::NextRules::since`].
    #[prost(uint64, tag = "5")]
    pub since: u64,
    /// See [`crate::NextRules::refused`].
    #[prost(bytes = "vec", optional, tag = "6")]
    pub refused: Option<Vec<u8>>,
    /// See [`crate::RulesChange::is_closing`].
    #[prost(bool, tag = "7")]
    pub is_closing: bool,
}

/// One routing rule.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct RuleEntry {
    /// See [`crate::RuleEntry::prefix`].
    #[prost(bytes = "vec", tag = "1")]
    pub prefix: Vec<u8>,
    /// 1 segments, 2 directory, 3 whole key, 4 tag.
    #[prost(uint32, tag = "2")]
    pub kind: u32,
    /// The number of segments, for kind 1.
    #[prost(uint32, tag = "3")]
    pub segments: u32,
}

/// A node.
#[derive(Clone, PartialEq, Message)]
pub struct Node {
    /// The node id.
    #[prost(uint32, tag = "1")]
    pub id: u32,
    /// `host:port` for nodes.
    #[prost(string, tag = "2")]
    pub peer_address: String,
    /// `host:port` for clients.
    #[prost(string, tag = "3")]
    pub client_address: String,
    /// The zone, which may be empty.
    #[prost(string, tag = "4")]
    pub zone: String,
    /// A bit set: 1 router, 2 shard, 4 placement. Readers ignore other bits.
    #[prost(uint32, tag = "5")]
    pub roles: u32,
    // Reserved: 6 software version, 8 weight.
}

/// A group.
#[derive(Clone, PartialEq, Message)]
pub struct GroupMessage {
    /// The group id.
    #[prost(uint32, tag = "1")]
    pub id: u32,
    /// 1 bootstrapping, 2 active. Reserved: 3 retired.
    #[prost(uint32, tag = "2")]
    pub state: u32,
    /// The members, preferred leader first.
    #[prost(message, repeated, tag = "3")]
    pub replicas: Vec<Replica>,
}

/// A member of a group.
#[derive(Clone, PartialEq, Message)]
pub struct Replica {
    /// The replica id.
    #[prost(uint64, tag = "1")]
    pub id: u64,
    /// The node that hosts the replica.
    #[prost(uint32, tag = "2")]
    pub node: u32,
    /// 1 voter, 2 learner.
    #[prost(uint32, tag = "3")]
    pub role: u32,
}

/// The bytes are not a cluster map that this process can use.
#[derive(Clone, Debug, PartialEq, thiserror::Error)]
pub enum DecodeError {
    /// The bytes are not valid protobuf.
    #[error("not a protobuf message: {0}")]
    Protobuf(#[from] prost::DecodeError),
    /// A field is missing or has a value that this process doesn't know.
    #[error("field {field} has the unknown value {value}")]
    Field {
        /// The field's name.
        field: &'static str,
        /// The field's value.
        value: u64,
    },
    /// The writer hashes differently.
    #[error("the ring uses hash seed {0}, but this process uses seed {seed}", seed = hash::SEED_VERSION)]
    SeedVersion(u32),
    /// The routing rules aren't valid.
    #[error(transparent)]
    Rules(#[from] RulesError),
    /// The map violates an invariant.
    #[error(transparent)]
    Map(#[from] MapError),
}

impl ClusterMap {
    /// Encodes the map.
    pub fn encode(&self) -> Vec<u8> {
        let content = self.content();
        let map = Map {
            epoch: content.epoch.0,
            cluster_id: content.cluster_id.0.to_vec(),
            seed_version: hash::SEED_VERSION,
            vnodes: content.vnodes,
            rules: Some((&content.rules).into()),
            nodes: content.nodes.iter().map(Node::from).collect(),
            groups: content.groups.iter().map(GroupMessage::from).collect(),
            placement: Some((&content.placement).into()),
            owners: content.owners.iter().map(|group| group.0).collect(),
            level: level_number(&content.pending),
            changes: changes(&content.pending),
            draining: ids(&content.pending.draining),
            next_replica: content.pending.next_replica.0,
            heirs: heirs(&content.pending),
            moves: moves(&content.pending),
            next_rules: next_rules(&content.pending),
            emptying: ids(&content.pending.emptying),
            is_paused: content.pending.is_paused,
            replication: content.pending.replication,
            resizing: ids(&content.pending.resizing),
            stop: content.pending.stop.map(Into::into),
            next_group: content.pending.next_group.0,
            planned: planned(&content.pending.planned),
            splits: splits(&content.splits),
        };
        map.encode_to_vec()
    }

    /// Decodes a map.
    pub fn decode(bytes: &[u8]) -> Result<ClusterMap, DecodeError> {
        Ok(ClusterMap::new(content(bytes)?)?)
    }
}

fn content(bytes: &[u8]) -> Result<MapContent, DecodeError> {
    let map = Map::decode(bytes)?;
    if map.seed_version != hash::SEED_VERSION {
        return Err(DecodeError::SeedVersion(map.seed_version));
    }
    Ok(MapContent {
        epoch: Epoch(map.epoch),
        cluster_id: cluster_id(&map.cluster_id)?,
        vnodes: map.vnodes,
        rules: map.rules.unwrap_or_default().try_into()?,
        nodes: map.nodes.into_iter().map(Into::into).collect(),
        groups: map
            .groups
            .into_iter()
            .map(TryInto::try_into)
            .collect::<Result<_, _>>()?,
        placement: map.placement.ok_or(unknown("placement", 0))?.try_into()?,
        owners: map.owners.into_iter().map(GroupId).collect(),
        splits: decode_splits(map.splits)?,
        pending: crate::PendingChanges {
            next_replica: ReplicaId(map.next_replica),
            next_group: GroupId(map.next_group),
            heirs: decode_heirs(map.heirs),
            moves: decode_moves(map.moves)?,
            planned: decode_planned(map.planned)?,
            emptying: map.emptying.into_iter().map(GroupId).collect(),
            is_paused: map.is_paused,
            rules: decode_next_rules(map.next_rules)?,
            replication: map.replication,
            resizing: map.resizing.into_iter().map(GroupId).collect(),
            stop: map.stop.map(Into::into),
            ..pending(map.level, map.changes, map.draining)
        },
    })
}

/// Decodes a cluster id from its 16 bytes.
pub fn cluster_id(bytes: &[u8]) -> Result<ClusterId, DecodeError> {
    let id = bytes
        .try_into()
        .map_err(|_| unknown("cluster_id length", bytes.len() as u64))?;
    Ok(ClusterId(id))
}

fn unknown(field: &'static str, value: u64) -> DecodeError {
    DecodeError::Field { field, value }
}

impl From<&crate::Rules> for Rules {
    fn from(rules: &crate::Rules) -> Rules {
        let entries = rules.entries().iter().map(RuleEntry::from).collect();
        Rules {
            version: rules.version(),
            entries,
        }
    }
}

impl TryFrom<Rules> for crate::Rules {
    type Error = DecodeError;

    fn try_from(rules: Rules) -> Result<crate::Rules, DecodeError> {
        let entries = rules
            .entries
            .into_iter()
            .map(TryInto::try_into)
            .collect::<Result<_, _>>()?;
        Ok(crate::Rules::new(rules.version, entries)?)
    }
}

impl From<&crate::RuleEntry> for RuleEntry {
    fn from(entry: &crate::RuleEntry) -> RuleEntry {
        let (kind, segments) = match entry.rule {
            crate::Rule::Segments(segments) => (1, segments),
            crate::Rule::Directory => (2, 0),
            crate::Rule::WholeKey => (3, 0),
            crate::Rule::Tag => (4, 0),
        };
        RuleEntry {
            prefix: entry.prefix.clone(),
            kind,
            segments,
        }
    }
}

impl TryFrom<RuleEntry> for crate::RuleEntry {
    type Error = DecodeError;

    fn try_from(entry: RuleEntry) -> Result<crate::RuleEntry, DecodeError> {
        let rule = match entry.kind {
            1 => crate::Rule::Segments(entry.segments),
            2 => crate::Rule::Directory,
            3 => crate::Rule::WholeKey,
            4 => crate::Rule::Tag,
            other => return Err(unknown("rule.kind", other.into())),
        };
        Ok(crate::RuleEntry {
            prefix: entry.prefix,
            rule,
        })
    }
}

impl From<&crate::Node> for Node {
    fn from(node: &crate::Node) -> Node {
        Node {
            id: node.id.0,
            peer_address: node.peer_address.clone(),
            client_address: node.client_address.clone(),
            zone: node.zone.clone(),
            roles: role_bits(node.roles),
        }
    }
}

impl From<Node> for crate::Node {
    fn from(node: Node) -> crate::Node {
        crate::Node {
            id: NodeId(node.id),
            peer_address: node.peer_address,
            client_address: node.client_address,
            zone: node.zone,
            roles: roles(node.roles),
        }
    }
}

/// Encodes roles as the bits of [`Node::roles`].
pub fn role_bits(roles: crate::Roles) -> u32 {
    u32::from(roles.router) | u32::from(roles.shard) << 1 | u32::from(roles.placement) << 2
}

/// Decodes the bits of [`Node::roles`].
pub fn roles(bits: u32) -> crate::Roles {
    crate::Roles {
        router: bits & 1 != 0,
        shard: bits & 2 != 0,
        placement: bits & 4 != 0,
    }
}

impl From<&crate::Group> for GroupMessage {
    fn from(group: &crate::Group) -> GroupMessage {
        let state = match group.state {
            crate::GroupState::Bootstrapping => 1,
            crate::GroupState::Active => 2,
        };
        let replicas = group.replicas.iter().map(Replica::from).collect();
        GroupMessage {
            id: group.id.0,
            state,
            replicas,
        }
    }
}

impl TryFrom<GroupMessage> for crate::Group {
    type Error = DecodeError;

    fn try_from(group: GroupMessage) -> Result<crate::Group, DecodeError> {
        let state = match group.state {
            1 => crate::GroupState::Bootstrapping,
            2 => crate::GroupState::Active,
            other => return Err(unknown("group.state", other.into())),
        };
        let replicas = group
            .replicas
            .into_iter()
            .map(TryInto::try_into)
            .collect::<Result<_, _>>()?;
        Ok(crate::Group {
            id: GroupId(group.id),
            state,
            replicas,
        })
    }
}

impl From<&crate::Replica> for Replica {
    fn from(replica: &crate::Replica) -> Replica {
        let role = match replica.role {
            crate::ReplicaRole::Voter => 1,
            crate::ReplicaRole::Learner => 2,
        };
        Replica {
            id: replica.id.0,
            node: replica.node.0,
            role,
        }
    }
}

impl TryFrom<Replica> for crate::Replica {
    type Error = DecodeError;

    fn try_from(replica: Replica) -> Result<crate::Replica, DecodeError> {
        let role = match replica.role {
            1 => crate::ReplicaRole::Voter,
            2 => crate::ReplicaRole::Learner,
            other => return Err(unknown("replica.role", other.into())),
        };
        Ok(crate::Replica {
            id: ReplicaId(replica.id),
            node: NodeId(replica.node),
            role,
        })
    }
}
