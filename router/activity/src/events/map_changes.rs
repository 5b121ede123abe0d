//! Derives events from the difference between two cluster maps.

use std::collections::{BTreeMap, BTreeSet};

use caucus_ring::{ClusterMap, GroupId, Replica, SplitDirectory};

use super::event::group_name;
use super::{ClusterEvent, ClusterEventKind as Kind};

/// Returns the events between two maps, whose epochs need not be consecutive.
pub fn map_changes(old: &ClusterMap, new: &ClusterMap) -> Vec<ClusterEvent> {
    let repeatable = [settings(old, new), vnodes(old, new), splits(old, new)].concat();
    let epochs = old.epoch().0 + 1..=new.epoch().0;
    let mut events = [nodes(old, new), groups(old, new), replicas(old, new)].concat();
    events.extend(
        repeatable
            .into_iter()
            .map(|event| event.span(epochs.clone())),
    );
    events
}

fn nodes(old: &ClusterMap, new: &ClusterMap) -> Vec<ClusterEvent> {
    let joined = new
        .nodes()
        .iter()
        .filter(|node| old.node(node.id).is_none());
    let mut events: Vec<_> = joined
        .map(|node| ClusterEvent::node_joined(node.id))
        .collect();
    for node in old
        .nodes()
        .iter()
        .filter(|node| new.node(node.id).is_none())
    {
        let message = format!("Node {} was removed from the cluster", node.id);
        events.push(
            ClusterEvent::new(Kind::NodeRemoved, message)
                .on_node(node.id)
                .subject(node.id),
        );
    }
    events
}

fn groups(old: &ClusterMap, new: &ClusterMap) -> Vec<ClusterEvent> {
    let mut events = Vec::new();
    for (with, without, kind, verb) in [
        (new, old, Kind::GroupAdded, "added"),
        (old, new, Kind::GroupRemoved, "removed"),
    ] {
        let groups = with.groups().iter().map(|group| group.id);
        for group in groups.filter(|group| without.group(*group).is_none()) {
            let event = ClusterEvent::new(kind, format!("Group {group} was {verb}"));
            events.push(event.in_groups([group]).subject(group));
        }
    }
    events
}

/// A replica counts from its promotion to a voter.
fn replicas(old: &ClusterMap, new: &ClusterMap) -> Vec<ClusterEvent> {
    let votes = |replica: &Replica| replica.role.votes();
    let mut events = Vec::new();
    for (with, without, kind, verb) in [
        (new, old, Kind::ReplicaAdded, "added to"),
        (old, new, Kind::ReplicaRemoved, "removed from"),
    ] {
        for group in with.groups().iter().chain([with.placement()]) {
            let Some(other) = without.group(group.id) else {
                continue;
            };
            let differs = |replica: &&Replica| {
                votes(replica) && !other.replica(replica.id).is_some_and(votes)
            };
            for Replica { id, node, .. } in group.replicas.iter().filter(differs) {
                let message = format!(
                    "A replica of {} was {verb} node {node}",
                    group_name(group.id)
                );
                let event = ClusterEvent::new(kind, message).subject(format!("{}-{id}", group.id));
                events.push(event.on_node(*node).in_groups([group.id]));
            }
        }
    }
    events
}

fn settings(old: &ClusterMap, new: &ClusterMap) -> Vec<ClusterEvent> {
    let (old, new) = (old.pending(), new.pending());
    let mut events = Vec::new();
    for node in new.draining.difference(&old.draining) {
        let event = ClusterEvent::new(Kind::NodeDraining, format!("Node {node} started draining"));
        events.push(event.on_node(*node).subject(node));
    }
    if new.level > old.level {
        let message = format!("The cluster reached format level {}", new.level);
        events.push(ClusterEvent::new(Kind::FormatUpgraded, message).subject(new.level));
    }
    if new.is_paused != old.is_paused {
        let (kind, message) = match new.is_paused {
            true => (Kind::RebalancingPaused, "Automatic rebalancing was paused"),
            false => (
                Kind::RebalancingResumed,
                "Automatic rebalancing was resumed",
            ),
        };
        events.push(ClusterEvent::new(kind, message).subject("cluster"));
    }
    events
}

fn vnodes(old: &ClusterMap, new: &ClusterMap) -> Vec<ClusterEvent> {
    let mut moved = BTreeMap::<(GroupId, GroupId), usize>::new();
    for (&from, &to) in old.owners().iter().zip(new.owners()) {
        if from != to && from != GroupId::PLACEMENT {
            *moved.entry((from, to)).or_default() += 1;
        }
    }
    let events = moved.into_iter().map(|((from, to), count)| {
        let noun = if count == 1 { "vnode" } else { "vnodes" };
        let message = format!("{count} {noun} moved from group {from} to group {to}");
        ClusterEvent::new(Kind::VnodesMoved, message)
            .in_groups([from, to])
            .subject(format!("{from}-{to}"))
    });
    events.collect()
}

fn splits(old: &ClusterMap, new: &ClusterMap) -> Vec<ClusterEvent> {
    let event = |kind, directory: &SplitDirectory, change: String| {
        let message = format!(
            "Directory {:?} was {change}",
            String::from_utf8_lossy(&directory.prefix)
        );
        ClusterEvent::new(kind, message).subject(directory.prefix.escape_ascii())
    };
    let (before, after) = (split_directories(old), split_directories(new));
    let mut events = Vec::new();
    for (prefix, directory) in &after {
        let is_unchanged =
            |old: &&SplitDirectory| old.target.is_none() && old.ranges == directory.ranges;
        if directory.target.is_none() && !before.get(prefix).is_some_and(is_unchanged) {
            let mut groups: BTreeSet<_> =
                directory.ranges.iter().map(|range| range.group).collect();
            groups.insert(new.locate(prefix).1);
            let change = format!("split across {} groups", groups.len());
            events.push(event(Kind::DirectorySplit, directory, change).in_groups(groups));
        }
    }
    for (prefix, directory) in before {
        if !after.contains_key(prefix) {
            let group = new.owner(directory.vnode);
            let change = format!("merged into group {group}");
            events.push(event(Kind::DirectoryMerged, directory, change).in_groups([group]));
        }
    }
    events
}

fn split_directories(map: &ClusterMap) -> BTreeMap<&[u8], &SplitDirectory> {
    let split = map
        .splits()
        .directories
        .iter()
        .filter(|directory| !directory.ranges.is_empty());
    split
        .map(|directory| (&directory.prefix[..], directory))
        .collect()
}
