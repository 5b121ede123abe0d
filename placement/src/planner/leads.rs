//! Balances leaders across nodes. After a rolling restart, the last node leads no group and its peers carry its load.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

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

/// Returns a group whose leadership should be transferred and the target node, if the gain is significant. `leaders`
/// maps groups to their leaders' nodes, `usable` holds the live nodes, and `oracle` is the placement leader's node.
///
/// The busiest node that can be relieved goes first. No transfer leaves another node as busy as that one.
pub fn lead(
    catalog: &Catalog,
    leaders: &BTreeMap<GroupId, NodeId>,
    usable: &BTreeSet<NodeId>,
    oracle: Option<NodeId>,
    weights: &Weights,
) -> Option<(GroupId, NodeId)> {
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
        nodes.add(*leader, weight, moves);
    }
    let margin = total / (2 * groups.len().max(1) as u64);
    let found = nodes.next(margin)?;
    Some((found.group, found.to))
}

impl LeaderLoads {
    fn add(&mut self, leader: NodeId, weight: u64, moves: impl Iterator<Item = LeaderMove>) {
        *self.loads.entry(leader).or_default() += weight;
        self.moves.entry(leader).or_default().extend(moves);
    }

    fn next(&self, margin: u64) -> Option<LeaderMove> {
        let mut busiest = Vec::from_iter(self.moves.keys().copied());
        busiest.sort_by_key(|node| Reverse(self.load(*node)));
        busiest
            .into_iter()
            .find_map(|node| self.relieve(node, margin))
    }

    fn load(&self, node: NodeId) -> u64 {
        self.loads.get(&node).copied().unwrap_or(0)
    }

    /// Finds the shortest chain of transfers that takes a group from `start` and leaves all other nodes of the chain
    /// more than `margin` below its load. A chain is needed where the idle nodes have no replica of its groups. Returns
    /// the last transfer, which makes room for the one before it.
    fn relieve(&self, start: NodeId, margin: u64) -> Option<LeaderMove> {
        let limit = self.load(start).checked_sub(margin)?;
        let mut seen = BTreeSet::from([start]);
        // Each node with the weight that it would receive.
        let mut queue = VecDeque::from([(start, 0)]);
        while let Some((node, received)) = queue.pop_front() {
            let helps = |step: &&LeaderMove| {
                let remaining = self.load(node) + received - step.weight;
                step.weight > 0 && step.to != node && (node == start || remaining < limit)
            };
            let steps = self.moves.get(&node).into_iter().flatten().filter(helps);
            let after = |step: &LeaderMove| self.load(step.to) + step.weight;
            // A transfer to a node of the chain would break the chain, and be reversed by the next one.
            let ends = steps.clone().filter(|step| !seen.contains(&step.to));
            let best = ends.min_by_key(|step| after(step));
            if let Some(best) = best.filter(|best| after(best) < limit) {
                return Some(*best);
            }
            let unseen = steps.filter(|step| seen.insert(step.to));
            queue.extend(unseen.map(|step| (step.to, step.weight)));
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
            match nodes.next(total / 16) {
                Some(step) => leaders[step.group.0 as usize] = step.to,
                None => return,
            }
        }
        panic!("the transfers repeat at {leaders:?}");
    }
}
