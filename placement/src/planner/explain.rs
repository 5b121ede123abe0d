//! Whatever isn't as it is meant to be, and what holds it up: for an operator who asks why nothing moves.

use std::collections::BTreeSet;

use caucus_ring::{FormatLevel, Group, GroupId, NodeId, Vnode};

use super::{Weights, balance};
use crate::catalog::Catalog;

/// Something that isn't done, or not yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Held {
    /// What it is about.
    pub what: String,
    /// The reason that it stands still, or what it is waiting for.
    pub why: String,
    /// Something to do about it; empty: it goes on by itself.
    pub remedy: String,
}

/// All that an operator may wait for, with its reason. `usable`: nodes that are up.
pub fn explain(catalog: &Catalog, usable: &BTreeSet<NodeId>, weights: &Weights) -> Vec<Held> {
    let under_way = catalog.under_way();
    let mut found = Vec::new();
    let mut say = |what: String, why: String, remedy: &str| {
        found.push(Held {
            what,
            why,
            remedy: remedy.to_owned(),
        });
    };
    if !under_way.supports(FormatLevel::Moves) {
        say(
            "replicas and vnodes".to_owned(),
            "nodes may still go back to the release before, which doesn't move them".to_owned(),
            "caucus cluster upgrade",
        );
    }
    if under_way.is_paused {
        say(
            "whatever moves by itself".to_owned(),
            "an operator has paused it".to_owned(),
            "caucus rebalance resume",
        );
    }
    for record in catalog.nodes().filter(|r| !usable.contains(&r.node.id)) {
        let id = record.node.id;
        say(
            format!("node {id}"),
            "it is silent, and gets nothing new".to_owned(),
            &format!("start it, or `caucus node remove {id} --dead`"),
        );
    }
    for (id, change) in &under_way.replicas {
        let group = catalog.group(*id).cloned().or_else(|| catalog.placement());
        let node = |replica| Some(group.as_ref()?.replica(replica?)?.node);
        let why = match node(change.joins) {
            Some(node) => {
                format!("node {node} is getting its data and has to keep up before it votes")
            }
            None => "a replica is leaving".to_owned(),
        };
        say(format!("the replicas of {}", name(*id)), why, "");
    }
    let placement = catalog.placement();
    for group in placement.iter().chain(catalog.groups()) {
        if !under_way.replicas.contains_key(&group.id)
            && let Some((why, remedy)) = stuck(catalog, group, usable)
        {
            let what = format!("the replicas of {}", name(group.id));
            say(what, why.to_owned(), remedy);
        }
    }
    found.extend(of_vnodes(catalog));
    let is_resting = under_way.moves.is_empty() && under_way.planned.is_empty();
    if is_resting && !balance(catalog, weights).is_empty() {
        found.push(Held {
            what: "vnodes of groups that have more than their share".to_owned(),
            why: "they go when a group has been a tenth off for ten minutes, an hour after the last ones".to_owned(),
            remedy: "caucus rebalance apply".to_owned(),
        });
    }
    found
}

/// The vnode that alone is more than the share of a group, if there is one: it can go to another group, and not be divided.
pub fn heaviest(catalog: &Catalog, weights: &Weights) -> Option<Vnode> {
    let vnodes = (0..).map(Vnode).take(catalog.owners().len());
    let vnodes: Vec<(u64, Vnode)> = vnodes.map(|vnode| (weights.of(vnode), vnode)).collect();
    let total: u64 = vnodes.iter().map(|(weight, _)| weight).sum();
    let groups = catalog.groups().count() as u64;
    let (weight, vnode) = vnodes.into_iter().max()?;
    (groups > 1 && weight > total / groups).then_some(vnode)
}

/// Vnodes on their way to other groups.
fn of_vnodes(catalog: &Catalog) -> Vec<Held> {
    let under_way = catalog.under_way();
    let moves = under_way.moves.values().map(|known| {
        let why = match known.is_flipped {
            false => format!("they are being copied to group {}", known.to),
            true => format!("group {} has them, the old one is cleaning up", known.to),
        };
        let what = format!("{} vnodes of group {}", known.vnodes.len(), known.from);
        (what, why)
    });
    let planned = under_way.planned.iter().map(|planned| {
        let why = match under_way.is_paused {
            true => format!("they go to group {} when the pause is over", planned.to),
            false => format!(
                "they go to group {} when both groups have no other move",
                planned.to
            ),
        };
        let what = format!(
            "{} more vnodes of group {}",
            planned.vnodes.len(),
            planned.from
        );
        (what, why)
    });
    let emptying = under_way.emptying.iter().map(|group| {
        let vnodes = catalog.owners().iter().filter(|owner| *owner == group);
        let why = match vnodes.count() {
            0 => "it has no vnodes, and goes when its last transactions have ended".to_owned(),
            vnodes => format!("{vnodes} vnodes have yet to leave it"),
        };
        (format!("group {group}, which was removed"), why)
    });
    let held = moves
        .chain(planned)
        .chain(emptying)
        .map(|(what, why)| Held {
            what,
            why,
            remedy: String::new(),
        });
    held.collect()
}

fn name(group: GroupId) -> String {
    match group {
        GroupId::PLACEMENT => "the placement group".to_owned(),
        group => format!("group {group}"),
    }
}

/// The reason that a group's replicas don't get where they should, and the remedy.
fn stuck(
    catalog: &Catalog,
    group: &Group,
    usable: &BTreeSet<NodeId>,
) -> Option<(&'static str, &'static str)> {
    let draining = catalog.under_way().draining;
    let leaves = group.replicas.iter().map(|replica| replica.node);
    let leaves = leaves.filter(|node| draining.contains(node)).max();
    let live = group.replicas.iter();
    let live = live
        .filter(|replica| usable.contains(&replica.node))
        .count();
    let has_few = group.replicas.len() < catalog.replicas_wanted(group.id);
    if leaves.is_none() && !has_few {
        return None;
    }
    if 2 * live <= group.replicas.len() {
        return Some((
            "most of them are silent: without them it can change nothing",
            "start their nodes",
        ));
    }
    let is_free = |node: &NodeId| {
        let is_there = group.replica_on(*node).is_some();
        !is_there && !draining.contains(node) && catalog.can_hold(group.id, *node)
    };
    match usable.iter().any(is_free) {
        true => Some((
            "others come first: few groups at a time get other replicas",
            "",
        )),
        false => Some(("no node that is up could take another one", "add a node")),
    }
}
