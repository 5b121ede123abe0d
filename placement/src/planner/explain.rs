//! Explains to an operator which changes are in progress. `progress` and the scheduler explain those that wait.

use std::collections::BTreeSet;

use caucus_ring::{GroupId, NodeId, Vnode};

use super::Weights;
use crate::catalog::Catalog;

/// A pending or blocked change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Blocker {
    /// The subject of the change.
    pub what: String,
    /// The reason why the change is blocked or waiting.
    pub why: String,
    /// The action that the operator can take. Empty if the change proceeds automatically.
    pub remedy: String,
}

/// Returns the changes in progress. `usable` holds the live nodes.
pub fn explain(catalog: &Catalog, usable: &BTreeSet<NodeId>) -> Vec<Blocker> {
    let pending = catalog.pending();
    let mut found = Vec::new();
    let mut add_finding = |what: String, why: String, remedy: &str| {
        found.push(Blocker {
            what,
            why,
            remedy: remedy.to_owned(),
        });
    };
    if pending.is_paused {
        add_finding(
            "automatic rebalancing".to_owned(),
            "paused by an operator".to_owned(),
            "caucus rebalance resume",
        );
    }
    for record in catalog.nodes().filter(|r| !usable.contains(&r.node.id)) {
        let id = record.node.id;
        add_finding(
            format!("node {id}"),
            "the node is silent and receives no new replicas".to_owned(),
            &format!("start the node, or run `caucus node remove {id} --dead`"),
        );
    }
    for (id, change) in &pending.replicas {
        let group = catalog.group(*id).cloned().or_else(|| catalog.placement());
        let node = |replica| Some(group.as_ref()?.replica(replica?)?.node);
        let why = match node(change.joins) {
            Some(node) => {
                format!("node {node} is catching up as a learner before it becomes a voter")
            }
            None if change.leaves.is_none() => "a removal is being rolled back".to_owned(),
            None => "a replica is being removed".to_owned(),
        };
        add_finding(format!("the replicas of {}", group_name(*id)), why, "");
    }
    found.extend(of_vnodes(catalog));
    found
}

/// Returns the vnode whose weight alone exceeds a group's share, if any.
pub fn heaviest(catalog: &Catalog, weights: &Weights) -> Option<Vnode> {
    let vnodes = (0..).map(Vnode).take(catalog.owners().len());
    let vnodes: Vec<(u64, Vnode)> = vnodes.map(|vnode| (weights.of(vnode), vnode)).collect();
    let total: u64 = vnodes.iter().map(|(weight, _)| weight).sum();
    let groups = catalog.groups().count() as u64;
    let (weight, vnode) = vnodes.into_iter().max()?;
    (groups > 1 && weight > total / groups).then_some(vnode)
}

/// Explains the running moves, and the groups being emptied.
fn of_vnodes(catalog: &Catalog) -> Vec<Blocker> {
    let pending = catalog.pending();
    let moves = pending.moves.values().map(|known| {
        let why = match known.is_flipped {
            false => format!("being copied to group {}", known.to),
            true => format!(
                "moved to group {}; the source group is cleaning up",
                known.to
            ),
        };
        let what = match known.vnodes.homes().len() {
            0 => format!("a key range of group {}", known.from),
            vnodes => format!("{vnodes} vnodes of group {}", known.from),
        };
        (what, why)
    });
    let emptying = pending.emptying.iter().map(|group| {
        let vnodes = catalog.owners().iter().filter(|owner| *owner == group);
        let why = match vnodes.count() {
            0 if catalog.splits().has_ranges_in(*group) => {
                "ranges of split directories remain to be moved".to_owned()
            }
            0 => "the group has no vnodes and is deleted when its last transactions finish"
                .to_owned(),
            vnodes => format!("{vnodes} vnodes remain to be moved"),
        };
        (format!("group {group}, which is being removed"), why)
    });
    let held = moves.chain(emptying).map(|(what, why)| Blocker {
        what,
        why,
        remedy: String::new(),
    });
    held.collect()
}

/// Returns the name of a group in messages.
pub fn group_name(group: GroupId) -> String {
    match group {
        GroupId::PLACEMENT => "the placement group".to_owned(),
        group => format!("group {group}"),
    }
}
