//! Assigns the replicas of groups to nodes.

use caucus_ring::NodeId;

/// A node that can host replicas.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    /// The node id.
    pub node: NodeId,
    /// The node's zone. An empty zone is unknown and counts as a zone of its own.
    pub zone: String,
}

/// Chooses the nodes for `groups` groups of `replicas` members each (fewer if there are fewer nodes), preferred leader
/// first.
///
/// The criteria, in order of priority: a group's nodes are distinct; they spread evenly over the zones; all nodes
/// have equally many replicas; and each node shares groups with many others, which spreads the load after a failure.
/// Leaders are then balanced as far as the chosen members allow.
/// The existing groups `others` count towards the criteria, and do not change.
pub fn assign(
    others: &[Vec<NodeId>],
    candidates: &[Candidate],
    groups: usize,
    replicas: usize,
) -> Vec<Vec<NodeId>> {
    let mut nodes: Vec<&Candidate> = candidates.iter().collect();
    nodes.sort_by_key(|candidate| candidate.node);
    nodes.dedup_by_key(|candidate| candidate.node);
    if nodes.is_empty() {
        return vec![Vec::new(); groups];
    }
    let mut board = ReplicaAssignment::new(nodes);
    others.iter().for_each(|members| board.note(members));
    let mut assigned: Vec<Vec<usize>> = (0..groups).map(|_| board.members(replicas)).collect();
    let leads = |node: &&Candidate| {
        let leaders = others.iter().filter_map(|members| members.first());
        leaders.filter(|leader| **leader == node.node).count()
    };
    lead_evenly(&mut assigned, board.nodes.iter().map(leads).collect());
    let names = |members: Vec<usize>| members.into_iter().map(|at| board.nodes[at].node).collect();
    assigned.into_iter().map(names).collect()
}

/// The replicas assigned so far. Nodes are identified by index.
struct ReplicaAssignment<'c> {
    nodes: Vec<&'c Candidate>,
    /// The number of replicas on each node.
    held: Vec<usize>,
    /// The number of groups that two nodes share.
    shared: Vec<Vec<usize>>,
}

impl<'c> ReplicaAssignment<'c> {
    fn new(nodes: Vec<&'c Candidate>) -> ReplicaAssignment<'c> {
        let count = nodes.len();
        ReplicaAssignment {
            nodes,
            held: vec![0; count],
            shared: vec![vec![0; count]; count],
        }
    }

    fn members(&mut self, replicas: usize) -> Vec<usize> {
        let mut chosen: Vec<usize> = Vec::new();
        while chosen.len() < replicas.min(self.nodes.len()) {
            let free = (0..self.nodes.len()).filter(|at| !chosen.contains(at));
            let best = free.min_by_key(|&at| {
                let zone = self.nodes[at].zone.as_str();
                let is_in_zone =
                    |other: &&usize| !zone.is_empty() && self.nodes[**other].zone == zone;
                let in_zone = chosen.iter().filter(is_in_zone).count();
                let company: usize = chosen.iter().map(|&other| self.shared[at][other]).sum();
                (in_zone, self.held[at], company, at)
            });
            chosen.extend(best);
        }
        self.give(&chosen);
        chosen
    }

    fn give(&mut self, members: &[usize]) {
        for &at in members {
            self.held[at] += 1;
            members
                .iter()
                .for_each(|&other| self.shared[at][other] += 1);
        }
    }

    /// Records an existing group.
    fn note(&mut self, members: &[NodeId]) {
        let place = |node: &NodeId| self.nodes.iter().position(|known| known.node == *node);
        let members: Vec<usize> = members.iter().filter_map(place).collect();
        self.give(&members);
    }
}

/// Moves a leader to the front of each group. The initial choice is the member that leads the fewest groups. Then,
/// while one node leads at least two groups more than another, leadership is shifted along a chain of shared groups
/// from the first node to the second. `leads` counts the other groups that each node leads.
fn lead_evenly(assigned: &mut [Vec<usize>], mut leads: Vec<usize>) {
    for members in assigned.iter_mut() {
        let least = (0..members.len()).min_by_key(|&at| leads[members[at]]);
        if let Some(at) = least {
            members.swap(0, at);
            leads[members[0]] += 1;
        }
    }
    // Each round shifts one leadership to a node that has at least two fewer, so the sum of squares decreases and the
    // loop terminates.
    while let Some(chain) = overload(assigned, &leads) {
        for (group, to) in chain {
            let members = &mut assigned[group];
            leads[members[0]] -= 1;
            leads[to] += 1;
            if let Some(at) = members.iter().position(|&member| member == to) {
                members.swap(0, at);
            }
        }
    }
}

/// Finds a chain of (group, new leader) pairs from an overloaded node to one that leads at least two groups fewer. The
/// search is breadth-first, so no group appears twice.
fn overload(assigned: &[Vec<usize>], leads: &[usize]) -> Option<Vec<(usize, usize)>> {
    let mut busiest: Vec<usize> = (0..leads.len()).collect();
    busiest.sort_by_key(|&node| std::cmp::Reverse(leads[node]));
    busiest
        .into_iter()
        .find_map(|from| chain_from(from, assigned, leads))
}

fn chain_from(
    from: usize,
    assigned: &[Vec<usize>],
    leads: &[usize],
) -> Option<Vec<(usize, usize)>> {
    // For each node, the group and the leader through which the search reached it.
    let mut reached: Vec<Option<(usize, usize)>> = vec![None; leads.len()];
    let mut queue = std::collections::VecDeque::from([from]);
    while let Some(leader) = queue.pop_front() {
        if leads[leader] + 2 <= leads[from] {
            let mut chain = Vec::new();
            let mut node = leader;
            while let Some((group, before)) = reached[node].filter(|_| node != from) {
                chain.push((group, node));
                node = before;
            }
            return Some(chain);
        }
        for (group, members) in assigned.iter().enumerate() {
            if members.first() != Some(&leader) {
                continue;
            }
            for &member in &members[1..] {
                if member != from && reached[member].is_none() {
                    reached[member] = Some((group, leader));
                    queue.push_back(member);
                }
            }
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;

    fn nodes(zones: &[&str]) -> Vec<Candidate> {
        let node = |(at, zone): (usize, &&str)| Candidate {
            node: NodeId(at as u32 + 1),
            zone: (*zone).to_owned(),
        };
        zones.iter().enumerate().map(node).collect()
    }

    /// Returns the largest difference between the counts of two nodes.
    fn uneven(candidates: &[Candidate], held: impl Iterator<Item = NodeId>) -> usize {
        let mut counts: BTreeMap<NodeId, usize> = candidates.iter().map(|c| (c.node, 0)).collect();
        for node in held {
            *counts.entry(node).or_default() += 1;
        }
        let most = counts.values().max().copied().unwrap_or(0);
        most - counts.values().min().copied().unwrap_or(0)
    }

    fn check(candidates: &[Candidate], groups: usize, replicas: usize, uneven_max: usize) {
        let assigned = assign(&[], candidates, groups, replicas);
        let case = format!("{candidates:?} {groups} {replicas}: {assigned:?}");
        let zone = |node: &NodeId| {
            candidates
                .iter()
                .find(|c| c.node == *node)
                .unwrap()
                .zone
                .clone()
        };
        let zones: BTreeSet<String> = candidates.iter().map(|c| c.zone.clone()).collect();
        for members in &assigned {
            let distinct: BTreeSet<&NodeId> = members.iter().collect();
            assert_eq!(distinct.len(), replicas.min(candidates.len()), "{case}");
            let spanned: BTreeSet<String> = members.iter().map(zone).collect();
            assert!(
                zones.contains("") || spanned.len() == members.len().min(zones.len()),
                "{case}"
            );
        }
        assert!(
            uneven(candidates, assigned.iter().flatten().copied()) <= uneven_max,
            "{case}"
        );
        assert!(
            uneven(candidates, assigned.iter().map(|members| members[0])) <= uneven_max,
            "{case}"
        );
    }

    #[test]
    fn without_zones_nodes_differ_by_one_at_most() {
        for count in 1..=12 {
            for groups in 1..=30 {
                for replicas in [1, 2, 3, 5] {
                    check(&nodes(&vec![""; count]), groups, replicas, 1);
                }
            }
        }
    }

    #[test]
    fn replicas_span_zones_and_nodes_stay_balanced() {
        for groups in 1..=30 {
            check(&nodes(&["a", "b", "c"]), groups, 3, 1);
            check(&nodes(&["a", "b", "c", "a", "b", "c"]), groups, 3, 1);
            check(&nodes(&["a", "b", "c", "d"]), groups, 3, 1);
            check(&nodes(&["a", "a", "b", "b"]), groups, 3, 1);
            // Zone diversity takes priority: the only node of a zone is in every group.
            check(&nodes(&["a", "b", "c", "c", "c"]), groups, 3, groups);
        }
    }

    #[test]
    fn no_zone_has_a_majority_of_five_or_seven_replicas() {
        for per_zone in 3..=5 {
            let candidates = nodes(&["a", "b", "c"].repeat(per_zone));
            for replicas in [5, 7] {
                for members in assign(&[], &candidates, 30, replicas) {
                    let in_zone = |zone: u32| members.iter().filter(|it| it.0 % 3 == zone).count();
                    let most = (0..3).map(in_zone).max();
                    assert_eq!(most, Some(replicas.div_ceil(3)), "{members:?}");
                }
            }
        }
    }

    #[test]
    fn each_node_shares_groups_with_all_others() {
        let candidates = nodes(&[""; 6]);
        let assigned = assign(&[], &candidates, 12, 3);
        for candidate in &candidates {
            let mine = assigned
                .iter()
                .filter(|members| members.contains(&candidate.node));
            let others: BTreeSet<&NodeId> = mine.flatten().collect();
            assert_eq!(others.len(), 6, "{assigned:?}");
        }
    }

    #[test]
    fn leadership_shifts_along_chains() {
        // Node 0 leads three groups. Only node 1 can take over from node 0, and only node 2 from node 1.
        let mut assigned = vec![vec![0, 1], vec![0, 1], vec![0, 1], vec![1, 2]];
        lead_evenly(&mut assigned, vec![0; 3]);
        let mut leads = [0; 3];
        assigned.iter().for_each(|members| leads[members[0]] += 1);
        assert!(leads.iter().all(|count| *count >= 1), "{assigned:?}");
    }

    #[test]
    fn no_nodes_or_no_groups_assign_nothing() {
        assert_eq!(assign(&[], &[], 2, 3), [vec![], vec![]]);
        assert_eq!(assign(&[], &nodes(&["a"]), 0, 3), Vec::<Vec<NodeId>>::new());
    }
}
