//! Invariants of a catalog. Checked after each command in debug builds and tests, and when a stored
//! catalog is read.

use std::collections::BTreeSet;

use caucus_ring::{ClusterMap, Epoch, GroupId, Replica, ReplicaRole};

use super::Catalog;
use super::init::members;
use super::state::CatalogCluster;

/// A violated invariant.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("catalog invariant violated: {0}")]
pub struct Violation(String);

impl Catalog {
    /// Checks all invariants.
    pub fn check(&self) -> Result<(), Violation> {
        let Some(cluster) = &self.cluster else {
            return must(self.epoch == Epoch(0), || {
                "the epoch is set but the cluster is not initialized".to_owned()
            });
        };
        must(self.epoch > Epoch(0), || {
            "the cluster is initialized but the epoch is 0".to_owned()
        })?;
        cluster.check_nodes()?;
        cluster.check_groups()?;
        cluster.check_owners()?;
        cluster.check_pending()?;
        let map = self.map_content().map(ClusterMap::new);
        must(matches!(map, Some(Ok(_))), || {
            format!("failed to build the cluster map: {map:?}")
        })
    }
}

impl CatalogCluster {
    fn check_nodes(&self) -> Result<(), Violation> {
        let mut storages = BTreeSet::new();
        for (id, record) in &self.nodes {
            must(*id == record.node.id, || {
                format!("node {id} is stored under a different id")
            })?;
            must(id.0 > 0 && *id < self.next_node, || {
                format!("node id {id} was never allocated")
            })?;
            must(storages.insert(record.storage), || {
                format!("node {id} shares its storage with another node")
            })?;
        }
        Ok(())
    }

    fn check_groups(&self) -> Result<(), Violation> {
        let mut ids = BTreeSet::new();
        self.check_members(GroupId::PLACEMENT, &self.placement, &mut ids)?;
        for (id, group) in &self.groups {
            must(*id == group.id, || {
                format!("group {id} is stored under a different id")
            })?;
            must(id.0 > 0 && *id < self.next_group, || {
                format!("group id {id} was never allocated")
            })?;
            self.check_members(*id, &group.replicas, &mut ids)?;
            for replica in &group.replicas {
                must(self.can_hold(*id, replica.node), || {
                    format!(
                        "group {id} has a replica on node {}, which lacks the shard role",
                        replica.node
                    )
                })?;
            }
        }
        Ok(())
    }

    fn check_members(
        &self,
        group: GroupId,
        replicas: &[Replica],
        ids: &mut BTreeSet<u64>,
    ) -> Result<(), Violation> {
        members(replicas, self.replay_rules().has_room_for_successor())
            .map_err(|fault| Violation(format!("group {group}: {fault}")))?;
        for replica in replicas {
            let given = replica.id.0 > 0 && replica.id < self.next_replica;
            must(given, || {
                format!("replica id {} was never allocated", replica.id)
            })?;
            must(ids.insert(replica.id.0), || {
                format!("replica id {} is used twice", replica.id)
            })?;
        }
        Ok(())
    }

    fn check_pending(&self) -> Result<(), Violation> {
        for (id, change) in &self.pending.replicas {
            let group = self.group(*id);
            let role = |replica| Some(group.as_ref()?.replica(replica?)?.role);
            must(change.number < self.next_change, || {
                format!("change {} was never started", change.number)
            })?;
            let (joins, leaves) = (role(change.joins), role(change.leaves));
            let are_there = change.joins.is_some() == joins.is_some()
                && change.leaves.is_some() == leaves.is_some();
            // The leaving replica is a voter, or a learner whose join was rolled back.
            let is_right = match (joins, leaves) {
                (Some(joins), leaves) => {
                    joins == ReplicaRole::Learner && leaves != Some(ReplicaRole::Learner)
                }
                (None, Some(_)) => true,
                // A removal was rolled back.
                (None, None) => self.replay_rules().rolls_back_removals(),
            };
            let is_right = is_right && are_there;
            must(is_right, || {
                format!("group {id} has an invalid membership change")
            })?;
        }
        let mut busy = BTreeSet::new();
        for (number, known) in &self.pending.moves {
            let owner = if known.is_flipped {
                known.to
            } else {
                known.from
            };
            let is_right = *number < self.next_change
                && busy.insert(known.from)
                && busy.insert(known.to)
                && self.partition(&known.vnodes).keys().eq([&owner]);
            must(is_right, || format!("move {number} is invalid"))?;
        }
        for planned in &self.pending.planned {
            let mut vnodes = planned.vnodes.iter();
            let is_right = !planned.vnodes.is_empty()
                && self.groups.contains_key(&planned.to)
                && vnodes.all(|v| self.owners.get(usize::from(v.0)) == Some(&planned.from));
            must(is_right, || format!("{planned:?} is invalid"))?;
        }
        if let Some(change) = &self.pending.rules.change {
            must(change.rules.version() == self.rules.version() + 1, || {
                format!("{change:?} does not follow the current rules version")
            })?;
        }
        for group in &self.pending.emptying {
            must(self.groups.contains_key(group), || {
                format!("group {group} is being emptied but does not exist")
            })?;
        }
        for node in &self.pending.draining {
            must(self.nodes.contains_key(node), || {
                format!("node {node} is being drained but does not exist")
            })?;
        }
        let both = self.removed.iter().find(|id| self.nodes.contains_key(id));
        must(both.is_none(), || {
            format!("a removed node is still registered: {both:?}")
        })
    }

    fn check_owners(&self) -> Result<(), Violation> {
        let full = self.owners.len() == self.settings.vnodes as usize;
        must(full, || {
            format!(
                "the owner table has the wrong length: {}",
                self.owners.len()
            )
        })?;
        for (vnode, owner) in self.owners.iter().enumerate() {
            let right = match self.groups.is_empty() {
                true => *owner == GroupId::PLACEMENT,
                false => self.groups.contains_key(owner),
            };
            must(right, || {
                format!("vnode {vnode} has an invalid owner, group {owner}")
            })?;
        }
        let is_group = |id| self.groups.contains_key(&id);
        let invalid = self.splits.first_invalid(self.settings.vnodes, &is_group);
        must(invalid.is_none(), || {
            let prefix = invalid.unwrap_or_default().escape_ascii();
            format!("the split directory \"{prefix}\" is invalid")
        })
    }
}

fn must(holds: bool, otherwise: impl FnOnce() -> String) -> Result<(), Violation> {
    if holds {
        Ok(())
    } else {
        Err(Violation(otherwise()))
    }
}
