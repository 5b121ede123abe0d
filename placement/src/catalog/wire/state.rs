//! The encoding of the whole catalog, for storage and snapshots. The ceiling is stored separately.

use caucus_api::holds::HistoryHolds;
use caucus_ring::{Epoch, Group, GroupId, Node, NodeId, PendingChanges, ReplicaId, Revision, wire};
use prost::Message;

use super::super::state::CatalogCluster;
use super::super::{Catalog, GroupRatio, NodeRecord};
use super::{ClusterSettings, DecodeError, all, plans, rebuilds, storage};

#[derive(Clone, PartialEq, Message)]
struct State {
    #[prost(uint64, tag = "1")]
    epoch: u64,
    /// Absent before the cluster is initialized, as are all the following fields.
    #[prost(message, optional, tag = "2")]
    settings: Option<ClusterSettings>,
    #[prost(message, optional, tag = "3")]
    rules: Option<wire::Rules>,
    #[prost(message, repeated, tag = "4")]
    nodes: Vec<StoredNode>,
    #[prost(message, repeated, tag = "5")]
    groups: Vec<wire::GroupMessage>,
    #[prost(message, repeated, tag = "6")]
    placement: Vec<wire::Replica>,
    /// The owner of each vnode, indexed by vnode.
    #[prost(uint32, repeated, packed = "true", tag = "7")]
    owners: Vec<u32>,
    #[prost(uint32, tag = "8")]
    next_node: u32,
    #[prost(uint32, tag = "9")]
    next_group: u32,
    #[prost(uint64, tag = "10")]
    next_replica: u64,
    // Reserved: 11, 14 compaction revision.
    #[prost(message, optional, tag = "13")]
    next_rules: Option<wire::NextRules>,
    #[prost(message, repeated, tag = "12")]
    moves: Vec<wire::Move>,
    #[prost(message, repeated, tag = "15")]
    changes: Vec<wire::WireReplicaChange>,
    #[prost(uint32, tag = "16")]
    level: u32,
    #[prost(uint32, repeated, packed = "true", tag = "17")]
    draining: Vec<u32>,
    /// The number of the last membership change or vnode move, or 0 if there was none.
    #[prost(uint64, tag = "18")]
    last_change: u64,
    #[prost(message, repeated, tag = "65")]
    rebuilds: Vec<rebuilds::StoredRebuild>,
    #[prost(uint32, repeated, packed = "true", tag = "19")]
    removed: Vec<u32>,
    #[prost(uint32, repeated, packed = "true", tag = "50")]
    lost: Vec<u32>,
    #[prost(message, repeated, tag = "22")]
    heirs: Vec<wire::NodeReplacement>,
    #[prost(uint32, repeated, packed = "true", tag = "20")]
    emptying: Vec<u32>,
    #[prost(bool, tag = "21")]
    is_paused: bool,
    #[prost(message, repeated, tag = "23")]
    planned: Vec<wire::Move>,
    #[prost(message, optional, tag = "24")]
    splits: Option<wire::WireSplits>,
    #[prost(message, optional, tag = "25")]
    group_ratio: Option<GroupRatio>,
    #[prost(uint32, repeated, packed = "true", tag = "26")]
    resizing: Vec<u32>,
    #[prost(message, optional, tag = "27")]
    stop: Option<wire::WireStop>,
    /// Absent in the catalogs of releases before 0.4.0.
    #[prost(message, optional, tag = "28")]
    holds: Option<HistoryHolds>,
    /// Absent in the catalogs of releases before 0.5.0.
    #[prost(message, optional, tag = "29")]
    plans: Option<plans::StoredPlans>,
    #[prost(uint32, repeated, packed = "true", tag = "51")]
    removing: Vec<u32>,
    #[prost(bool, tag = "60")]
    defers_skip: bool,
}

#[derive(Clone, PartialEq, Message)]
struct StoredNode {
    #[prost(message, optional, tag = "1")]
    node: Option<wire::Node>,
    /// The storage id, 16 bytes.
    #[prost(bytes = "vec", tag = "2")]
    storage: Vec<u8>,
}

impl Catalog {
    /// Encodes everything except the ceiling and the accounts.
    pub fn encode(&self) -> Vec<u8> {
        let mut state = self.cluster.as_ref().map(State::from).unwrap_or_default();
        state.epoch = self.epoch.0;
        state.encode_to_vec()
    }

    /// Decodes the output of [`encode`](Self::encode), adds the separately stored ceiling, and checks all invariants.
    pub fn decode(bytes: &[u8], ceiling: Revision) -> Result<Catalog, DecodeError> {
        let state = State::decode(bytes)?;
        let epoch = Epoch(state.epoch);
        let cluster = match state.settings {
            Some(_) => Some(state.try_into()?),
            None => None,
        };
        let catalog = Catalog {
            epoch,
            cluster,
            ceiling,
            accounts: Default::default(),
        };
        catalog.check()?;
        Ok(catalog)
    }
}

impl From<&CatalogCluster> for State {
    fn from(cluster: &CatalogCluster) -> State {
        State {
            epoch: 0,
            settings: Some((&cluster.settings).into()),
            rules: Some((&cluster.rules).into()),
            nodes: cluster.nodes.values().map(StoredNode::from).collect(),
            groups: cluster.groups.values().map(Into::into).collect(),
            placement: cluster.placement.iter().map(Into::into).collect(),
            owners: cluster.owners.iter().map(|group| group.0).collect(),
            next_node: cluster.next_node.0,
            next_group: cluster.next_group.0,
            next_replica: cluster.next_replica.0,
            changes: wire::changes(&cluster.pending),
            level: wire::level_number(&cluster.pending),
            draining: wire::ids(&cluster.pending.draining),
            last_change: cluster.next_change.saturating_sub(1),
            rebuilds: rebuilds::encode(&cluster.rebuilds),
            removed: wire::ids(&cluster.removed),
            lost: wire::ids(&cluster.lost),
            removing: wire::ids(&cluster.removing),
            defers_skip: cluster.defers_skip,
            heirs: wire::heirs(&cluster.pending),
            moves: wire::moves(&cluster.pending),
            emptying: wire::ids(&cluster.pending.emptying),
            is_paused: cluster.pending.is_paused,
            resizing: wire::ids(&cluster.pending.resizing),
            stop: cluster.pending.stop.map(Into::into),
            holds: Some(cluster.holds.clone()).filter(|it| *it != HistoryHolds::default()),
            planned: wire::planned(&cluster.pending.planned),
            plans: plans::encode(&cluster.plans),
            splits: wire::splits(&cluster.splits),
            group_ratio: cluster.group_ratio,
            next_rules: wire::next_rules(&cluster.pending),
        }
    }
}

impl TryFrom<State> for CatalogCluster {
    type Error = DecodeError;

    fn try_from(state: State) -> Result<CatalogCluster, DecodeError> {
        let nodes: Vec<NodeRecord> = all(state.nodes)?;
        let groups: Vec<Group> = all(state.groups)?;
        Ok(CatalogCluster {
            settings: state
                .settings
                .ok_or(DecodeError::Missing("the settings"))?
                .try_into()?,
            rules: state.rules.unwrap_or_default().try_into()?,
            nodes: nodes
                .into_iter()
                .map(|record| (record.node.id, record))
                .collect(),
            groups: groups.into_iter().map(|group| (group.id, group)).collect(),
            placement: all(state.placement)?,
            owners: state.owners.into_iter().map(GroupId).collect(),
            splits: wire::decode_splits(state.splits)?,
            group_ratio: state.group_ratio,
            next_node: NodeId(state.next_node),
            next_group: GroupId(state.next_group),
            next_replica: ReplicaId(state.next_replica),
            pending: PendingChanges {
                heirs: wire::decode_heirs(state.heirs),
                moves: wire::decode_moves(state.moves)?,
                planned: wire::decode_planned(state.planned)?,
                emptying: state.emptying.into_iter().map(GroupId).collect(),
                is_paused: state.is_paused,
                resizing: state.resizing.into_iter().map(GroupId).collect(),
                stop: state.stop.map(Into::into),
                rules: wire::decode_next_rules(state.next_rules)?,
                ..wire::pending(state.level, state.changes, state.draining)
            },
            rebuilds: rebuilds::decode(state.rebuilds),
            next_change: state.last_change.saturating_add(1),
            removed: state.removed.into_iter().map(NodeId).collect(),
            lost: state.lost.into_iter().map(NodeId).collect(),
            removing: state.removing.into_iter().map(NodeId).collect(),
            defers_skip: state.defers_skip,
            holds: state.holds.unwrap_or_default(),
            plans: plans::decode(state.plans.unwrap_or_default())?,
        })
    }
}

impl From<&NodeRecord> for StoredNode {
    fn from(record: &NodeRecord) -> StoredNode {
        let node = wire::Node::from(&record.node);
        StoredNode {
            node: Some(node),
            storage: record.storage.0.to_vec(),
        }
    }
}

impl TryFrom<StoredNode> for NodeRecord {
    type Error = DecodeError;

    fn try_from(stored: StoredNode) -> Result<NodeRecord, DecodeError> {
        let node: Node = stored.node.ok_or(DecodeError::Missing("the node"))?.into();
        Ok(NodeRecord {
            node,
            storage: storage(&stored.storage)?,
        })
    }
}
