//! The plan of pending vnode moves.
//!
//! A plan is committed once and survives leader changes. Each move starts when both of its groups are free. Moves that
//! have become impossible are pruned automatically.

use caucus_api::placement::plan_status::PlanState;
use caucus_ring::{Epoch, GroupId, PlannedMove, VnodeSet};

use super::change::{Change, HandlerResult};
use super::command::Plan;
use super::state::CatalogCluster;
use super::{CommandOutput, Refusal};

/// Replaces the current plan. The new plan must be valid for the current catalog.
pub(super) fn replace(cluster: &mut CatalogCluster, plan: Plan, now: Epoch) -> HandlerResult {
    let Plan { epoch, mut moves } = plan;
    moves.retain(|planned| !planned.vnodes.is_empty());
    if moves == cluster.pending.planned {
        return Ok((CommandOutput::Done, Change::Nothing));
    }
    if !moves.is_empty() {
        // An operator's plan can start without a new epoch.
        if epoch != now || cluster.plans.applied().is_some() {
            return Err(Refusal::StalePlan { made: epoch, now });
        }
        if cluster.pending.is_paused {
            return Err(Refusal::Paused);
        }
        check(cluster, &moves)?;
        cluster.plans.end_current(PlanState::Superseded);
    }
    cluster.pending.planned = moves;
    Ok((CommandOutput::Done, Change::Map))
}

pub(super) fn check(cluster: &CatalogCluster, moves: &[PlannedMove]) -> Result<(), Refusal> {
    let mut seen = VnodeSet::new();
    for planned in moves {
        cluster.check_active(planned.from)?;
        cluster.check_active(planned.to)?;
        if planned.from == planned.to || cluster.pending.emptying.contains(&planned.to) {
            return Err(Refusal::NoTarget(planned.to));
        }
        let mut moves = cluster.pending.moves.iter();
        let moved = |known: &caucus_ring::VnodeMove| {
            !known
                .vnodes
                .homes()
                .intersection(&planned.vnodes)
                .is_empty()
        };
        if let Some((number, _)) = moves.find(|(_, known)| moved(known)) {
            return Err(Refusal::Moving(*number));
        }
        for vnode in planned.vnodes.iter() {
            let is_there = cluster.owners.get(usize::from(vnode.0)) == Some(&planned.from);
            if !is_there || !seen.insert(vnode) {
                let group = planned.from;
                return Err(Refusal::NotOwner { vnode, group });
            }
        }
    }
    Ok(())
}

/// Removes from the plan the moves that have started, and those that other commands have made impossible.
pub(super) fn prune(cluster: &mut CatalogCluster) {
    let (pending, owners) = (&mut cluster.pending, &cluster.owners);
    if pending.planned.is_empty() {
        return;
    }
    let mut moving = VnodeSet::new();
    for known in pending.moves.values() {
        moving.union_with(&known.vnodes.homes());
    }
    let emptying = &pending.emptying;
    let has_place =
        |group: GroupId| cluster.groups.contains_key(&group) && !emptying.contains(&group);
    for planned in &mut pending.planned {
        let stays = |vnode: &caucus_ring::Vnode| {
            owners[usize::from(vnode.0)] == planned.from && !moving.contains(*vnode)
        };
        planned.vnodes = match has_place(planned.to) {
            true => planned.vnodes.iter().filter(stays).collect(),
            false => VnodeSet::new(),
        };
    }
    pending.planned.retain(|planned| !planned.vnodes.is_empty());
}
