//! Balances leaders across nodes. After a rolling restart, the last node leads no group and its peers carry its load.

use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::iter::successors;

use caucus_ring::{GroupId, NodeId, ReplicaRole};

use super::{Weights, group_weights};
use crate::catalog::Catalog;

/// The oracle serves the requests of all groups, and costs its node about as much as leading `1 / ORACLE_PART` of them.
const ORACLE_PART: u64 = 16;

/// A possible leadership transfer.
#[derive(Clone, Copy)]
struct LeaderMove {
    group: GroupId,
    to: NodeId,
    weight: u64,
}

/// The load that each node leads, and the transfers that it could make.
#[derive(Default)]
struct LeaderLoads {
    loads: BTreeMap<NodeId, u64>,
    moves: BTreeMap<NodeId, Vec<LeaderMove>>,
}

/// Returns the leaderships that should be transferred, each with its target node, if the gain is significant. `leaders`
/// maps groups to their leaders' nodes, `usable` holds the live nodes, and `oracle` is the placement leader's node. The
/// `held` groups keep their leaders.
///
/// The busiest node that can be relieved goes first. No transfer leaves another node as busy as the one that it relieves. The
/// transfers share no node, so they can run concurrently.
pub fn lead(
    catalog: &Catalog,
    leaders: &BTreeMap<GroupId, NodeId>,
    usable: &BTreeSet<NodeId>,
    oracle: Option<NodeId>,
    weights: &Weights,
    held: &BTreeSet<GroupId>,
) -> Vec<(GroupId, NodeId)> {
    let pending = catalog.pending();
    let groups = group_weights(catalog, weights);
    let total: u64 = groups.values().sum();
    let may_lead = |node: &NodeId| usable.contains(node) && !pending.draining.contains(node);
    let mut nodes = LeaderLoads::default();
    nodes
        .loads
        .extend(oracle.map(|node| (node, total / ORACLE_PART)));
    for (&group, leader) in leaders {
        let Some(known) = catalog.group(group) else {
            continue;
        };
        let weight = groups.get(&group).copied().unwrap_or(0);
        let voters = known.replicas.iter();
        let voters = voters.filter(|replica| replica.role == ReplicaRole::Voter);
        let others = voters.map(|replica| replica.node).filter(may_lead);
        let moves = others.map(|to| LeaderMove { group, to, weight });
        nodes.add(*leader, weight, moves.filter(|_| !held.contains(&group)));
    }
    let margin = total / (2 * groups.len().max(1) as u64);
    let found = nodes.next(margin).into_iter();
    found.map(|it| (it.group, it.to)).collect()
}

impl LeaderLoads {
    fn add(&mut self, leader: NodeId, weight: u64, moves: impl Iterator<Item = LeaderMove>) {
        *self.loads.entry(leader).or_default() += weight;
        self.moves.entry(leader).or_default().extend(moves);
    }

    /// Returns the next transfer of each node's chain. A chain avoids the nodes that the chains of busier nodes have taken.
    fn next(&self, margin: u64) -> Vec<LeaderMove> {
        let mut busiest = Vec::from_iter(self.moves.keys().copied());
        busiest.sort_by_key(|node| Reverse(self.load(*node)));
        let (mut taken, mut transfers) = (BTreeSet::new(), Vec::new());
        for node in busiest {
            if !taken.contains(&node)
                && let Some((last, chain)) = self.relieve(node, margin, &taken)
            {
                taken.extend(chain);
                transfers.push(last);
            }
        }
        transfers
    }

    fn load(&self, node: NodeId) -> u64 {
        self.loads.get(&node).copied().unwrap_or(0)
    }

    /// Finds the shortest chain of transfers that takes a group from `start` and leaves all other nodes of the chain
    /// more than `margin` below its load. A chain is needed where the idle nodes have no replica of its groups. Returns
    /// the last transfer, which makes room for the one before it, and the nodes of the chain.
    fn relieve(
        &self,
        start: NodeId,
        margin: u64,
        taken: &BTreeSet<NodeId>,
    ) -> Option<(LeaderMove, Vec<NodeId>)> {
        let limit = self.load(start).checked_sub(margin)?;
        // Each node that the search has reached, with its predecessor.
        let mut seen = BTreeMap::from([(start, None)]);
        // Each node with the weight that it would receive.
        let mut queue = VecDeque::from([(start, 0)]);
        while let Some((node, received)) = queue.pop_front() {
            let helps = |step: &&LeaderMove| {
                let remaining = self.load(node) + received - step.weight;
                let is_open = step.to != node && !taken.contains(&step.to);
                step.weight > 0 && is_open && (node == start || remaining < limit)
            };
            let steps = self.moves.get(&node).into_iter().flatten().filter(helps);
            let after = |step: &LeaderMove| self.load(step.to) + step.weight;
            // A transfer to a node of the chain would break the chain, and be reversed by the next one.
            let ends = steps.clone().filter(|step| !seen.contains_key(&step.to));
            let best = ends.min_by_key(|step| after(step));
            if let Some(best) = best.filter(|best| after(best) < limit) {
                let chain = successors(Some(node), |it| seen[it]).chain([best.to]);
                return Some((*best, chain.collect()));
            }
            for step in steps {
                if let Entry::Vacant(entry) = seen.entry(step.to) {
                    entry.insert(Some(node));
                    queue.push_back((step.to, step.weight));
                }
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A chain that ends at one of its own nodes would move the fourth group back and forth.
    #[test]
    fn chains_end_at_new_nodes() {
        let weights = [2, 5, 10, 6, 8, 10, 10, 1].map(|weight| 16 * weight);
        let without = [3, 4, 1, 3, 3, 1, 1, 1];
        let mut leaders = [1, 3, 4, 1, 2, 3, 4, 2].map(NodeId);
        let total: u64 = weights.iter().sum();
        let mut earlier = BTreeSet::new();
        while earlier.insert(leaders) {
            let mut nodes = LeaderLoads::default();
            nodes.loads.insert(NodeId(1), total / ORACLE_PART);
            for (at, (leader, weight)) in leaders.into_iter().zip(weights).enumerate() {
                let group = GroupId(at as u32);
                let voters = (1..=4).filter(|node| *node != without[at]).map(NodeId);
                nodes.add(
                    leader,
                    weight,
                    voters.map(|to| LeaderMove { group, to, weight }),
                );
            }
            let steps = nodes.next(total / 16);
            if steps.is_empty() {
                return;
            }
            for step in steps {
                leaders[step.group.0 as usize] = step.to;
            }
        }
        panic!("the transfers repeat at {leaders:?}");
    }
}
