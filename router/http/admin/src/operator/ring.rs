//! Describes the ownership of the ring, and its moves and plans.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use caucus_api::placement::{
    CopyProgress, Load, OperationResult, PlannedMove, RebalanceProgress, VnodeLoad,
};
use caucus_http_types::rebalance::{
    self as shown, DrainingNode, Held, NewGroupStep, PlanSummary, PlannedShare, QueuedMove,
    Rebalance, RebalancePlan, ReplicaStep, RunningReplicaMove, Step, VnodeMoveState,
};
use caucus_http_types::ring::{Ring, Share, Vnode as ShownVnode};
use caucus_ring::{ClusterMap, GroupId, NodeId, ReplicaId, Vnode, VnodeMove};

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
pub(super) fn arc(map: &ClusterMap, vnode: Vnode) -> f64 {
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
            group => map.groups_of(vnode).get(&GroupId(group))?.0,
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
) -> Vec<ShownVnode> {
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
        ShownVnode {
            arc_share: arc(map, vnode),
            bytes: sum.map(|load| load.bytes),
            group: map.owner(vnode).0,
            reads_per_s: sum.map(|load| rounded(load.reads)),
            split_groups: match map.splits().is_split(vnode) {
                true => map.groups_of(vnode).iter().map(|it| it.0).collect(),
                false => Vec::new(),
            },
            vnode: vnode.0.into(),
            writes_per_s: sum.map(|load| rounded(load.writes)),
        }
    });
    described.collect()
}

/// Describes each group's share of the ring.
fn group_shares(map: &ClusterMap) -> Vec<Share> {
    let shares = shares(map);
    let groups = map.groups().iter().map(|group| {
        let (vnodes, arc) = shares.get(&group.id).copied().unwrap_or((0, 0.0));
        Share {
            arc_share: arc,
            group: group.id.0,
            vnodes,
        }
    });
    groups.collect()
}

/// Describes each group's share of the ring, and the split directories.
pub(super) fn ring(map: &ClusterMap, names: &KeyNames) -> Ring {
    Ring {
        epoch: map.epoch().0,
        groups: group_shares(map),
        splits: splits::directories(map, names),
        vnodes: map.ring().vnodes(),
    }
}

/// Describes a move in progress. A move of key ranges has 0 vnodes, and names its directory.
fn running_move(
    map: &ClusterMap,
    change: u64,
    known: &VnodeMove,
    copy: Option<&CopyProgress>,
    names: &KeyNames,
) -> shown::VnodeMove {
    let homes = known.vnodes.homes();
    let first = known.vnodes.iter().next().filter(|_| homes.is_empty());
    let directory = first.and_then(|(vnode, start, _)| splits::directory_of(map, vnode, start));
    shown::VnodeMove {
        change,
        copied_bytes: copy.map(|it| it.copied_bytes),
        from: known.from.0,
        prefix: directory
            .map(|it| names.prefix(&it.prefix))
            .unwrap_or_default(),
        remaining_bytes: copy.map(|it| it.remaining_bytes),
        state: match known.is_flipped {
            true => VnodeMoveState::Cleaning,
            false => VnodeMoveState::Copying,
        },
        to: known.to.0,
        vnodes: homes.len(),
    }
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
    !is_idle
}

/// Describes current and planned moves, their progress, and each group's share.
pub(super) fn rebalance(
    map: &ClusterMap,
    names: &KeyNames,
    progress: Option<&RebalanceProgress>,
) -> Rebalance {
    let pending = map.pending();
    let copy_of = |change: u64| progress?.copies.iter().find(|it| it.change == change);
    let moves = pending.moves.iter();
    let moves =
        moves.map(|(change, known)| running_move(map, *change, known, copy_of(*change), names));
    let planned = pending.planned.iter().map(|planned| QueuedMove {
        from: planned.from.0,
        to: planned.to.0,
        vnodes: planned.vnodes.len(),
    });
    let groups = || map.groups().iter().chain([map.placement()]);
    let replica_moves = groups().filter_map(|group| {
        let change = pending.replicas.get(&group.id)?;
        let node = |id: Option<ReplicaId>| Some(group.replica(id?)?.node.0);
        let copy = copy_of(change.number);
        Some(RunningReplicaMove {
            copied_bytes: copy.map(|it| it.copied_bytes),
            from: node(change.leaves).unwrap_or(0),
            group: group.id.0,
            remaining_bytes: copy.map(|it| it.remaining_bytes),
            to: node(change.joins).unwrap_or(0),
        })
    });
    let draining = pending.draining.iter().map(|node| DrainingNode {
        node: node.0,
        replicas: groups().filter(|it| it.replica_on(*node).is_some()).count(),
    });
    Rebalance {
        draining: draining.filter(|it| it.replicas > 0).collect(),
        emptying: pending.emptying.iter().map(|group| group.0).collect(),
        epoch: map.epoch().0,
        groups: group_shares(map),
        moves: moves.collect(),
        paused: pending.is_paused,
        planned: planned.collect(),
        progress: progress.map(|it| shown::RebalanceProgress {
            bytes_per_s: it.bytes_per_second,
            copied_bytes: it.copied_bytes,
            remaining_bytes: it.remaining_bytes,
            remaining_seconds: it.remaining_seconds,
        }),
        range_moves: splits::range_moves(map, names),
        replica_moves: replica_moves.collect(),
    }
}

/// Describes only the changes of a plan and their cost, in the format that `POST /v1/rebalance/apply` accepts.
pub(super) fn changes(map: &ClusterMap, plan: &OperationResult) -> RebalancePlan {
    let estimate = plan.estimate.as_ref();
    let steps = plan
        .planned
        .iter()
        .enumerate()
        .map(|(index, planned)| Step {
            arc_share: known(map, planned).map(|vnode| arc(map, vnode)).sum(),
            bytes: estimate.and_then(|it| it.move_bytes.get(index).copied()),
            from: planned.from,
            to: planned.to,
            vnodes: planned.vnodes.clone(),
        });
    let replicas = plan.planned_replicas.iter().enumerate();
    let replicas = replicas.map(|(index, moved)| ReplicaStep {
        bytes: estimate.and_then(|it| it.replica_bytes.get(index).copied()),
        drain: Some(map.pending().draining.contains(&NodeId(moved.from))),
        from: moved.from,
        group: moved.group,
        to: moved.to,
    });
    let new_groups = plan.new_groups.iter().map(|it| NewGroupStep {
        group: it.group,
        nodes: it.nodes.clone(),
    });
    RebalancePlan {
        bytes: estimate.map(|it| it.bytes),
        epoch: plan.epoch,
        estimated_seconds: estimate.map(|it| it.seconds),
        new_groups: new_groups.collect(),
        original: Some(PlanSummary {
            epoch: plan.epoch,
            steps: plan.planned.len() as u64,
        }),
        removed_groups: plan.removed_groups.clone(),
        replicas: replicas.collect(),
        steps: steps.collect(),
        ..RebalancePlan::default()
    }
}

fn known(map: &ClusterMap, planned: &PlannedMove) -> impl Iterator<Item = Vnode> {
    let numbers = planned.vnodes.iter();
    numbers.filter_map(|number| vnode_of(map, *number))
}

/// Describes the planned moves, and each group's share after they complete.
pub(super) fn plan(
    map: &ClusterMap,
    forecast: &OperationResult,
    names: &KeyNames,
) -> RebalancePlan {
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
        PlannedShare {
            arc_share: share,
            group: id.0,
            planned_share: (share + change).max(0.0),
        }
    });
    RebalancePlan {
        groups: groups.collect(),
        range_moves: splits::range_moves(map, names),
        waits_for: Some(forecast.detail.clone()).filter(|reason| !reason.is_empty()),
        ..changes(map, forecast)
    }
}

/// Describes deviations from the desired placement, with their causes and remedies.
pub(super) fn explain(reported: &OperationResult, names: &KeyNames) -> Vec<Held> {
    let held = reported.held.iter().map(|held| Held {
        remedy: Some(held.remedy.clone()).filter(|remedy| !remedy.is_empty()),
        skew: held.is_skew,
        what: names.filter_phrase(&held.what),
        why: names.filter_phrase(&held.why),
    });
    held.collect()
}
