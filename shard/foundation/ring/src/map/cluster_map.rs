//! The cluster map with its ring, through which every key is routed to a group.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, OnceLock};

use crate::lease::parse_lease_key;
use crate::{
    ClusterId, Epoch, Group, GroupId, MapContent, Node, NodeId, PendingChanges, ReplicaId, Ring,
    RingError, RoutingKey, Rules, Splits, Vnode, VnodeRanges, VnodeSet, route_range,
};

/// A read-only extract of the catalog at one epoch.
///
/// Construction checks these invariants: the owner table has one entry per vnode; every owner is a group in the map (or
/// unset, before any group exists); group and node ids are unique; and the placement group has its reserved id and owns
/// no vnodes.
#[derive(Clone, Debug)]
pub struct ClusterMap {
    /// Nodes and groups sorted by id, so that look-ups are binary searches.
    content: MapContent,
    ring: Arc<Ring>,
    /// See [`ClusterMap::shares`].
    shares: OnceLock<BTreeMap<GroupId, VnodeRanges>>,
}

/// The reason why content does not form a valid map.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MapError {
    /// The number of vnodes is invalid.
    #[error(transparent)]
    Ring(#[from] RingError),
    /// The length of the owner table differs from the number of vnodes.
    #[error("the table has {owners} owners for {vnodes} vnodes")]
    OwnerCount {
        /// The length of the owner table.
        owners: usize,
        /// The number of vnodes in the ring.
        vnodes: u32,
    },
    /// A vnode's owner is not a group in the map.
    #[error("vnode {vnode} belongs to group {group}, which doesn't exist")]
    UnknownOwner {
        /// The vnode.
        vnode: Vnode,
        /// The vnode's owner in the table.
        group: GroupId,
    },
    /// Two groups share an id, a data group has the placement group's id, or the placement group has a data group's id.
    #[error("group id {0} is used twice or for the wrong kind of group")]
    GroupId(GroupId),
    /// A split directory is malformed or names an unknown group.
    #[error("the split directory {0:?} is invalid")]
    Split(String),
    /// Two nodes share an id.
    #[error("node id {0} is used twice")]
    NodeId(NodeId),
}

impl ClusterMap {
    /// Builds the map, reusing the previous map's ring if it is still in use.
    pub fn new(mut content: MapContent) -> Result<ClusterMap, MapError> {
        let ring = Ring::shared(content.vnodes)?;
        content.nodes.sort_by_key(|node| node.id);
        content.groups.sort_by_key(|group| group.id);
        check(&content)?;
        Ok(ClusterMap {
            content,
            ring,
            shares: OnceLock::new(),
        })
    }

    /// Returns the version of the map.
    pub fn epoch(&self) -> Epoch {
        self.content.epoch
    }

    /// Returns the cluster id.
    pub fn cluster_id(&self) -> ClusterId {
        self.content.cluster_id
    }

    /// Returns the ring.
    pub fn ring(&self) -> &Arc<Ring> {
        &self.ring
    }

    /// Returns the routing rules.
    pub fn rules(&self) -> &Rules {
        &self.content.rules
    }

    /// Returns all nodes, sorted by id.
    pub fn nodes(&self) -> &[Node] {
        &self.content.nodes
    }

    /// Returns all data groups, sorted by id.
    pub fn groups(&self) -> &[Group] {
        &self.content.groups
    }

    /// Returns the placement group.
    pub fn placement(&self) -> &Group {
        &self.content.placement
    }

    /// Returns the owner of each vnode, indexed by vnode.
    pub fn owners(&self) -> &[GroupId] {
        &self.content.owners
    }

    /// Returns the split and pinned directories.
    pub fn splits(&self) -> &Splits {
        &self.content.splits
    }

    /// Whether the vnodes have owners, that is, whether data groups exist.
    pub fn has_owners(&self) -> bool {
        !self.content.groups.is_empty()
    }

    /// Whether a replica of a data group existed and has been removed. Returns `false` for a replica that is newer than
    /// this map.
    pub fn has_lost(&self, group: GroupId, replica: ReplicaId) -> bool {
        let is_there = self
            .group(group)
            .is_some_and(|group| group.replica(replica).is_some());
        !is_there && replica < self.content.pending.next_replica
    }

    /// Whether a data group existed and has been permanently removed. Returns `false` for a group that is newer than
    /// this map.
    pub fn is_gone(&self, group: GroupId) -> bool {
        group != GroupId::PLACEMENT
            && group < self.content.pending.next_group
            && self.group(group).is_none()
    }

    /// Returns the changes in progress.
    pub fn pending(&self) -> &PendingChanges {
        &self.content.pending
    }

    /// Whether a group serves or owns keys. No request may wait for any other group, because it may never start.
    pub fn is_in_use(&self, group: GroupId) -> bool {
        self.group(group).is_some_and(|it| it.state.can_serve()) || self.owners().contains(&group)
    }

    /// Returns the content of the map.
    pub fn content(&self) -> &MapContent {
        &self.content
    }

    /// Looks up a node by id.
    pub fn node(&self, id: NodeId) -> Option<&Node> {
        let found = self.content.nodes.binary_search_by_key(&id, |node| node.id);
        found.ok().map(|index| &self.content.nodes[index])
    }

    /// Looks up a group by id, including the placement group.
    pub fn group(&self, id: GroupId) -> Option<&Group> {
        if id == GroupId::PLACEMENT {
            return Some(&self.content.placement);
        }
        let found = self
            .content
            .groups
            .binary_search_by_key(&id, |group| group.id);
        found.ok().map(|index| &self.content.groups[index])
    }

    /// Returns the part of a key that is hashed.
    pub fn routing_key<'k>(&self, key: &'k [u8]) -> RoutingKey<'k> {
        self.content.rules.routing_key(key)
    }

    /// Returns a key's vnode, which depends on the key and the rules but not on the epoch.
    pub fn vnode(&self, key: &[u8]) -> Vnode {
        self.ring.vnode(self.routing_key(key))
    }

    /// Returns a vnode's owner, or [`GroupId::PLACEMENT`] if it has none. The owner has the vnode's leases, and all of
    /// its keys except for the ranges of split directories.
    pub fn owner(&self, vnode: Vnode) -> GroupId {
        let owner = self.content.owners.get(usize::from(vnode.0));
        owner.copied().unwrap_or(GroupId::PLACEMENT)
    }

    /// Returns the groups that own keys of a vnode.
    pub fn groups_of(&self, vnode: Vnode) -> BTreeSet<GroupId> {
        let directories = self.splits().in_vnode(vnode).iter();
        let ranges = directories.flat_map(|directory| &directory.ranges);
        let groups = ranges.map(|range| range.group);
        groups.chain([self.owner(vnode)]).collect()
    }

    /// Returns a key's vnode and the group that owns it. [`GroupId::PLACEMENT`] means that no groups exist yet (see
    /// `has_owners`).
    pub fn locate(&self, key: &[u8]) -> (Vnode, GroupId) {
        let vnode = self.vnode(key);
        let of_range = self.splits().owner(vnode, key);
        (vnode, of_range.unwrap_or_else(|| self.owner(vnode)))
    }

    /// Returns a request's home group, given its smallest key or range start.
    pub fn home(&self, smallest_key: &[u8]) -> GroupId {
        match parse_lease_key(smallest_key) {
            Some(lease) => self.owner(self.ring.lease_vnode(lease)),
            None => self.locate(smallest_key).1,
        }
    }

    /// Returns the vnodes that keys in `[start, end)` can map to; see [`route_range`]. Split vnodes are clipped to the
    /// range, so that the result involves only the groups whose ranges overlap it.
    pub fn route_range(&self, start: &[u8], end: &[u8]) -> VnodeRanges {
        let mut keys = VnodeRanges::from(route_range(&self.content.rules, &self.ring, start, end));
        for directory in &self.splits().directories {
            if !directory.ranges.is_empty() && keys.vnodes().contains(directory.vnode) {
                keys.clip(directory.vnode, start, end);
            }
        }
        keys
    }

    /// Partitions a set of keys by owner, in ascending group order. No subset is empty.
    pub fn split_by_group(&self, keys: &VnodeRanges) -> Vec<(GroupId, VnodeRanges)> {
        match keys.vnodes().only() {
            Some(vnode) if !self.splits().is_split(vnode) => {
                vec![(self.owner(vnode), keys.clone())]
            }
            None if self.is_whole_ring(keys) => {
                Vec::from_iter(self.shares().iter().map(|(id, own)| (*id, own.clone())))
            }
            _ => Vec::from_iter(self.splits().partition(self.owners(), keys)),
        }
    }

    fn is_whole_ring(&self, keys: &VnodeRanges) -> bool {
        let vnodes = self.ring.vnodes();
        keys.vnodes().len() == vnodes as usize && *keys == VnodeRanges::from(VnodeSet::full(vnodes))
    }

    /// Returns the keys of each group that owns any. The ring is partitioned once per map, because the tasks of all groups
    /// need their shares at the same time.
    pub fn shares(&self) -> &BTreeMap<GroupId, VnodeRanges> {
        self.shares.get_or_init(|| {
            let all = VnodeSet::full(self.ring.vnodes()).into();
            self.splits().partition(self.owners(), &all)
        })
    }

    /// Returns the keys of some vnodes that a group owns.
    pub fn owned_in(&self, group: GroupId, vnodes: VnodeSet) -> VnodeRanges {
        let share = self.shares().get(&group);
        share.map(|own| own.within(&vnodes)).unwrap_or_default()
    }

    /// Returns all keys that a group owns.
    pub fn owned_by(&self, group: GroupId) -> VnodeRanges {
        self.shares().get(&group).cloned().unwrap_or_default()
    }
}

/// Maps are equal if their content is equal, because the content determines the ring.
impl PartialEq for ClusterMap {
    fn eq(&self, other: &ClusterMap) -> bool {
        self.content == other.content
    }
}

impl Eq for ClusterMap {}

/// Checks the map's invariants. `content` must be sorted.
fn check(content: &MapContent) -> Result<(), MapError> {
    if content.owners.len() != content.vnodes as usize {
        return Err(MapError::OwnerCount {
            owners: content.owners.len(),
            vnodes: content.vnodes,
        });
    }
    if content.placement.id != GroupId::PLACEMENT {
        return Err(MapError::GroupId(content.placement.id));
    }
    if let Some(pair) = content
        .nodes
        .windows(2)
        .find(|pair| pair[0].id == pair[1].id)
    {
        return Err(MapError::NodeId(pair[0].id));
    }
    let mut ids = BTreeSet::from([GroupId::PLACEMENT]);
    if let Some(twice) = content.groups.iter().find(|group| !ids.insert(group.id)) {
        return Err(MapError::GroupId(twice.id));
    }
    let nobody_owns = content.groups.is_empty();
    let owned = (0..=u16::MAX).map(Vnode).zip(&content.owners);
    for (vnode, owner) in owned {
        let known = ids.contains(owner) && (nobody_owns || *owner != GroupId::PLACEMENT);
        if !known {
            return Err(MapError::UnknownOwner {
                vnode,
                group: *owner,
            });
        }
    }
    let is_group = |id| id != GroupId::PLACEMENT && ids.contains(&id);
    match content.splits.first_invalid(content.vnodes, &is_group) {
        Some(prefix) => Err(MapError::Split(prefix.escape_ascii().to_string())),
        None => Ok(()),
    }
}
