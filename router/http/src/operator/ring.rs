//! JSON views of ring ownership and moves.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use caucus_api::placement::{Load, OperationResult, PlannedMove, RebalanceProgress, VnodeLoad};
use caucus_ring::{ClusterMap, FormatLevel, GroupId, NodeId, ReplicaId, Vnode, VnodeMove};
use serde_json::{Value, json};

use super::top::rounded;
use super::{KeyNames, splits};

/// Each group's number of vnodes and share of the ring.
pub(super) type Shares = HashMap<GroupId, (u32, f64)>;

pub(super) fn shares(map: &ClusterMap) -> Shares {
    let mut shares = Shares::new();
    for vnode in map.ring().iter() {
        let share = shares.entry(map.owner(vnode)).or_default();
        share.0 += 1;
        share.1 += arc(map, vnode);
    }
    shares
}

/// Returns a vnode's share of the ring.
fn arc(map: &ClusterMap, vnode: Vnode) -> f64 {
    map.ring().arc(vnode).unwrap_or(0) as f64 / 2f64.powi(64)
}

/// Converts a reported number into a vnode of the ring.
fn vnode_of(map: &ClusterMap, number: u32) -> Option<Vnode> {
    let vnode = Vnode(u16::try_from(number).ok()?);
    map.ring().arc(vnode).map(|_| vnode)
}

/// Returns the reported load with its vnode and group. A split vnode has one entry for each group that still owns a part.
pub(super) fn load_by_group<'a>(
    map: &'a ClusterMap,
    load: &'a Load,
) -> impl Iterator<Item = (Vnode, u32, VnodeLoad)> + 'a {
    load.vnodes.iter().filter_map(move |reported| {
        let vnode = vnode_of(map, reported.vnode)?;
        let group = match reported.group {
            0 => map.owner(vnode).0,
            group => *splits::groups_of(map, vnode).get(&group)?,
        };
        Some((vnode, group, *reported))
    })
}

/// Adds the bytes and the request rates of `part` to `sum`.
pub(super) fn add_load(sum: &mut VnodeLoad, part: &VnodeLoad) {
    sum.bytes += part.bytes;
    sum.reads += part.reads;
    sum.writes += part.writes;
}

/// Describes vnodes, with their load in all groups if it is known.
pub(super) fn vnodes(
    map: &ClusterMap,
    load: Option<&Load>,
    vnodes: impl Iterator<Item = Vnode>,
) -> Vec<Value> {
    let sums = load.map(|load| {
        let mut sums = BTreeMap::<Vnode, VnodeLoad>::new();
        for (vnode, _, part) in load_by_group(map, load) {
            add_load(sums.entry(vnode).or_default(), &part);
        }
        sums
    });
    let described = vnodes.map(|vnode| {
        let sum = sums.as_ref().map(|sums| sums.get(&vnode));
        let sum = sum.map(|sum| sum.copied().unwrap_or_default());
        let mut described = vnode_row(map, vnode, map.owner(vnode).0, sum);
        if map.splits().is_split(vnode) {
            described["split_groups"] = json!(splits::groups_of(map, vnode));
        }
        described
    });
    described.collect()
}

/// Describes a vnode, or one group's part of it.
pub(super) fn vnode_row(
    map: &ClusterMap,
    vnode: Vnode,
    group: u32,
    load: Option<VnodeLoad>,
) -> Value {
    json!({
        "vnode": vnode.0,
        "group": group,
        "arc_share": arc(map, vnode),
        "bytes": load.map(|load| load.bytes),
        "reads_per_s": load.map(|load| rounded(load.reads)),
        "writes_per_s": load.map(|load| rounded(load.writes)),
    })
}

/// Adds a list unless it is empty, so that a response has no fields for splits in a cluster without them.
fn with_list(mut described: Value, field: &str, items: Vec<Value>) -> Value {
    if !items.is_empty() {
        described[field] = items.into();
    }
    described
}

/// Describes each group's share of the ring.
fn group_shares(map: &ClusterMap) -> Vec<Value> {
    let shares = shares(map);
    let groups = map.groups().iter().map(|group| {
        let (vnodes, arc) = shares.get(&group.id).copied().unwrap_or((0, 0.0));
        json!({ "group": group.id.0, "vnodes": vnodes, "arc_share": arc })
    });
    groups.collect()
}

/// Describes each group's share of the ring, and the split directories.
pub(super) fn ring(map: &ClusterMap, names: &KeyNames) -> Value {
    let described = json!({
        "epoch": map.epoch().0,
        "vnodes": map.ring().vnodes(),
        "groups": group_shares(map),
    });
    with_list(described, "splits", splits::directories(map, names))
}

/// Describes a move in progress. A move of key ranges has 0 vnodes, and names its directory.
fn running_move(map: &ClusterMap, number: u64, known: &VnodeMove, names: &KeyNames) -> Value {
    let homes = known.vnodes.homes();
    let mut described = json!({
        "change": number,
        "from": known.from.0,
        "to": known.to.0,
        "vnodes": homes.len(),
        "state": if known.is_flipped { "cleaning" } else { "copying" },
    });
    let first = known.vnodes.iter().next().filter(|_| homes.is_empty());
    let directory = first.and_then(|(vnode, start, _)| splits::directory_of(map, vnode, start));
    if let Some(directory) = directory {
        names.write(&mut described, "prefix", &directory.prefix);
    }
    described
}

/// Whether the placement leader may have progress to report.
pub(super) fn may_have_progress(map: &ClusterMap) -> bool {
    let (pending, directories) = (map.pending(), &map.splits().directories);
    let is_idle = pending.moves.is_empty()
        && pending.planned.is_empty()
        && pending.replicas.is_empty()
        && pending.emptying.is_empty()
        && pending.draining.is_empty()
        && pending.resizing.is_empty()
        && directories.iter().all(|it| it.target.is_none());
    !is_idle && pending.supports(FormatLevel::Release0_6)
}

/// Adds the progress of a running move or membership change, if it is known.
fn with_copy(mut described: Value, change: u64, progress: Option<&RebalanceProgress>) -> Value {
    let mut copies = progress.into_iter().flat_map(|it| &it.copies);
    if let Some(copy) = copies.find(|it| it.change == change) {
        described["copied_bytes"] = json!(copy.copied_bytes);
        described["remaining_bytes"] = json!(copy.remaining_bytes);
    }
    described
}

/// Describes current and planned moves, their progress, and each group's share.
pub(super) fn rebalance(
    map: &ClusterMap,
    names: &KeyNames,
    progress: Option<&RebalanceProgress>,
) -> Value {
    let pending = map.pending();
    let moves = pending.moves.iter();
    let moves = moves.map(|(number, known)| {
        with_copy(running_move(map, *number, known, names), *number, progress)
    });
    let planned = pending.planned.iter().map(|planned| {
        json!({
            "from": planned.from.0,
            "to": planned.to.0,
            "vnodes": planned.vnodes.len(),
        })
    });
    let mut described = json!({
        "epoch": map.epoch().0,
        "paused": pending.is_paused,
        "moves": moves.collect::<Vec<_>>(),
        "planned": planned.collect::<Vec<_>>(),
        "emptying": pending.emptying,
        "groups": group_shares(map),
    });
    if let Some(progress) = progress {
        described["progress"] = json!({
            "copied_bytes": progress.copied_bytes,
            "remaining_bytes": progress.remaining_bytes,
            "bytes_per_s": progress.bytes_per_second,
            "remaining_seconds": progress.remaining_seconds,
        });
    }
    let groups = || map.groups().iter().chain([map.placement()]);
    let replicas = groups().filter_map(|group| {
        let change = pending.replicas.get(&group.id)?;
        let node = |id: Option<ReplicaId>| Some(group.replica(id?)?.node.0);
        let [from, to] = [change.leaves, change.joins].map(|id| node(id).unwrap_or(0));
        let row = json!({ "group": group.id.0, "from": from, "to": to });
        Some(with_copy(row, change.number, progress))
    });
    let draining = pending.draining.iter().filter_map(|node| {
        let left = groups().filter(|it| it.replica_on(*node).is_some()).count();
        (left > 0).then(|| json!({ "node": node.0, "replicas": left }))
    });
    let described = with_list(described, "range_moves", splits::range_moves(map, names));
    let described = with_list(described, "replica_moves", replicas.collect());
    with_list(described, "draining", draining.collect())
}

/// Adds the changes of a plan and their cost, in the format that `POST /v1/rebalance/apply` accepts.
pub(super) fn with_changes(
    mut described: Value,
    map: &ClusterMap,
    plan: &OperationResult,
) -> Value {
    let mut steps = Vec::from_iter(plan.planned.iter().map(|planned| {
        let arcs = known(map, planned).map(|vnode| arc(map, vnode));
        json!({
            "from": planned.from,
            "to": planned.to,
            "arc_share": arcs.sum::<f64>(),
            "vnodes": planned.vnodes,
        })
    }));
    let mut replicas = Vec::from_iter(plan.planned_replicas.iter().map(|moved| {
        let is_drain = map.pending().draining.contains(&NodeId(moved.from));
        json!({ "group": moved.group, "from": moved.from, "to": moved.to, "drain": is_drain })
    }));
    if let Some(estimate) = &plan.estimate {
        let rows = steps.iter_mut().zip(&estimate.move_bytes);
        for (row, bytes) in rows.chain(replicas.iter_mut().zip(&estimate.replica_bytes)) {
            row["bytes"] = json!(bytes);
        }
        described["bytes"] = estimate.bytes.into();
        described["estimated_seconds"] = estimate.seconds.into();
    }
    described["original"] = json!({ "epoch": plan.epoch, "steps": steps.len() });
    described["replicas"] = replicas.into();
    described["steps"] = steps.into();
    let new = plan.new_groups.iter();
    let new = new.map(|it| json!({ "group": it.group, "nodes": it.nodes }));
    let described = with_list(described, "new_groups", new.collect());
    let removed = plan.removed_groups.iter().map(|group| json!(group));
    with_list(described, "removed_groups", removed.collect())
}

fn known(map: &ClusterMap, planned: &PlannedMove) -> impl Iterator<Item = Vnode> {
    let numbers = planned.vnodes.iter();
    numbers.filter_map(|number| vnode_of(map, *number))
}

/// Describes the planned moves, and each group's share after they complete.
pub(super) fn plan(map: &ClusterMap, forecast: &OperationResult, names: &KeyNames) -> Value {
    let now = shares(map);
    let mut planned: BTreeMap<GroupId, f64> = BTreeMap::new();
    let mut carry = |vnode: Vnode, to: GroupId| {
        *planned.entry(map.owner(vnode)).or_default() -= arc(map, vnode);
        *planned.entry(to).or_default() += arc(map, vnode);
    };
    let begun = map.pending().moves.values();
    for begun in begun.filter(|begun| !begun.is_flipped) {
        let homes = begun.vnodes.homes();
        homes.iter().for_each(|vnode| carry(vnode, begun.to));
    }
    for step in &forecast.planned {
        known(map, step).for_each(|vnode| carry(vnode, GroupId(step.to)));
    }
    let mut ids = BTreeSet::from_iter(map.groups().iter().map(|group| group.id));
    ids.extend(forecast.new_groups.iter().map(|it| GroupId(it.group)));
    let groups = ids.iter().map(|id| {
        let share = now.get(id).map_or(0.0, |share| share.1);
        let change = planned.get(id).copied().unwrap_or(0.0);
        json!({
            "group": id.0,
            "arc_share": share,
            "planned_share": (share + change).max(0.0),
        })
    });
    let waits_for = Some(&forecast.detail).filter(|reason| !reason.is_empty());
    let described = json!({ "epoch": forecast.epoch, "waits_for": waits_for });
    let mut described = with_changes(described, map, forecast);
    described["groups"] = Value::from_iter(groups);
    with_list(described, "range_moves", splits::range_moves(map, names))
}

/// Describes deviations from the desired placement, with their causes and remedies.
pub(super) fn explain(reported: &OperationResult, names: &KeyNames) -> Value {
    let held = reported.held.iter().map(|held| {
        let remedy = Some(&held.remedy).filter(|remedy| !remedy.is_empty());
        let [what, why] = [&held.what, &held.why].map(|phrase| names.filter_phrase(phrase));
        let mut described = json!({ "what": what, "why": why, "remedy": remedy });
        if held.is_skew {
            described["skew"] = true.into();
        }
        described
    });
    held.collect()
}
