//! JSON views of ring ownership and vnode moves.

use std::collections::{BTreeMap, HashMap};

use caucus_api::placement::{Load, OperationResult, PlannedMove, VnodeLoad};
use caucus_ring::{ClusterMap, GroupId, Vnode};
use serde_json::{Value, json};

use super::top::rounded;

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

/// Describes vnodes, with their load if it is known.
pub(super) fn vnodes(
    map: &ClusterMap,
    load: Option<&Load>,
    vnodes: impl Iterator<Item = Vnode>,
) -> Vec<Value> {
    let reported = load.map(|load| {
        let reported = load
            .vnodes
            .iter()
            .map(|reported| (reported.vnode, *reported));
        reported.collect::<HashMap<u32, VnodeLoad>>()
    });
    let described = vnodes.map(|vnode| {
        let own = |reported: &HashMap<u32, VnodeLoad>| reported.get(&vnode.0.into()).copied();
        let own = reported
            .as_ref()
            .map(|reported| own(reported).unwrap_or_default());
        json!({
            "vnode": vnode.0,
            "group": map.owner(vnode).0,
            "arc_share": arc(map, vnode),
            "bytes": own.map(|own| own.bytes),
            "reads_per_s": own.map(|own| rounded(own.reads)),
            "writes_per_s": own.map(|own| rounded(own.writes)),
        })
    });
    described.collect()
}

/// Describes each group's share of the ring.
pub(super) fn ring(map: &ClusterMap) -> Value {
    let shares = shares(map);
    let groups = map.groups().iter().map(|group| {
        let (vnodes, arc) = shares.get(&group.id).copied().unwrap_or((0, 0.0));
        json!({ "group": group.id.0, "vnodes": vnodes, "arc_share": arc })
    });
    json!({
        "epoch": map.epoch().0,
        "vnodes": map.ring().vnodes(),
        "groups": groups.collect::<Vec<_>>(),
    })
}

/// Describes current and planned vnode moves, and each group's share.
pub(super) fn rebalance(map: &ClusterMap) -> Value {
    let pending = map.pending();
    let moves = pending.moves.iter().map(|(number, known)| {
        json!({
            "change": number,
            "from": known.from.0,
            "to": known.to.0,
            "vnodes": known.vnodes.len(),
            "state": if known.is_flipped { "cleaning" } else { "copying" },
        })
    });
    let planned = pending.planned.iter().map(|planned| {
        json!({
            "from": planned.from.0,
            "to": planned.to.0,
            "vnodes": planned.vnodes.len(),
        })
    });
    json!({
        "epoch": map.epoch().0,
        "paused": pending.is_paused,
        "moves": moves.collect::<Vec<_>>(),
        "planned": planned.collect::<Vec<_>>(),
        "emptying": pending.emptying,
        "groups": ring(map)["groups"],
    })
}

/// Describes the steps of a plan, in the format that `POST /v1/rebalance/apply` accepts.
pub(super) fn steps(map: &ClusterMap, planned: &[PlannedMove]) -> Value {
    let steps = planned.iter().map(|planned| {
        let arcs = known(map, planned).map(|vnode| arc(map, vnode));
        json!({
            "from": planned.from,
            "to": planned.to,
            "arc_share": arcs.sum::<f64>(),
            "vnodes": planned.vnodes,
        })
    });
    steps.collect()
}

fn known(map: &ClusterMap, planned: &PlannedMove) -> impl Iterator<Item = Vnode> {
    let vnodes = planned.vnodes.iter();
    let vnodes = vnodes.filter_map(|vnode| Some(Vnode(u16::try_from(*vnode).ok()?)));
    vnodes.filter(|vnode| map.ring().arc(*vnode).is_some())
}

/// Describes the planned moves, and each group's share after they complete.
pub(super) fn plan(map: &ClusterMap, forecast: &OperationResult) -> Value {
    let now = shares(map);
    let mut planned: BTreeMap<GroupId, f64> = BTreeMap::new();
    let mut carry = |vnode: Vnode, to: GroupId| {
        *planned.entry(map.owner(vnode)).or_default() -= arc(map, vnode);
        *planned.entry(to).or_default() += arc(map, vnode);
    };
    let begun = map.pending().moves.values();
    for begun in begun.filter(|begun| !begun.is_flipped) {
        begun.vnodes.iter().for_each(|vnode| carry(vnode, begun.to));
    }
    for step in &forecast.planned {
        known(map, step).for_each(|vnode| carry(vnode, GroupId(step.to)));
    }
    let groups = map.groups().iter().map(|group| {
        let share = now.get(&group.id).map_or(0.0, |share| share.1);
        let change = planned.get(&group.id).copied().unwrap_or(0.0);
        json!({
            "group": group.id.0,
            "arc_share": share,
            "planned_share": (share + change).max(0.0),
        })
    });
    let waits_for = Some(&forecast.detail).filter(|reason| !reason.is_empty());
    let replicas = forecast.planned_replicas.iter();
    let replicas =
        replicas.map(|moved| json!({ "group": moved.group, "from": moved.from, "to": moved.to }));
    json!({
        "epoch": forecast.epoch,
        "waits_for": waits_for,
        "replicas": replicas.collect::<Vec<_>>(),
        "steps": steps(map, &forecast.planned),
        "groups": groups.collect::<Vec<_>>(),
    })
}

/// Describes deviations from the desired placement, with their causes and remedies.
pub(super) fn explain(reported: &OperationResult) -> Value {
    let held = reported.held.iter().map(|held| {
        let remedy = Some(&held.remedy).filter(|remedy| !remedy.is_empty());
        json!({ "what": held.what, "why": held.why, "remedy": remedy })
    });
    held.collect()
}
