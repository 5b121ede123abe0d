//! Moves of vnodes between groups.
//!
//! ```text
//!   begin ──▶ the groups copy ──▶ flip: the commit point ──▶ the source deletes its copy ──▶ end
//!     └──▶ abort
//! ```
//!
//! The catalog decides the outcome. Before the flip, the source can always resume as if the move had never started;
//! after the flip, only the destination can serve the vnodes. A duplicate or late step returns the move's current
//! state. A restarted move gets a new number, so that a delayed flip cannot take effect.

use caucus_ring::{Epoch, GroupId, PlannedMove, VnodeMove, VnodeRanges};

use super::change::{Change, HandlerResult, bounds};
use super::command::{MoveStep, RetireGroup};
use super::state::CatalogCluster;
use super::{CommandOutput, MoveState, Refusal};

/// The maximum number of vnodes per move. All of them are frozen at the same time.
pub const MOVED_VNODES_MAX: usize = 256;

pub(super) fn begin(
    cluster: &mut CatalogCluster,
    PlannedMove { from, to, vnodes }: PlannedMove,
) -> HandlerResult {
    cluster.check_active(from)?;
    cluster.check_active(to)?;
    bounds(
        "the number of vnodes",
        vnodes.len() as u64,
        1,
        MOVED_VNODES_MAX as u64,
    )?;
    let same =
        |known: &VnodeMove| (known.from, known.to) == (from, to) && known.vnodes.homes() == vnodes;
    let moves = &cluster.pending.moves;
    if let Some((number, _)) = moves.iter().find(|(_, known)| same(known)) {
        return Ok((CommandOutput::Moving(*number), Change::Nothing));
    }
    let owner = |vnode: caucus_ring::Vnode| cluster.owners.get(usize::from(vnode.0)).copied();
    if vnodes.iter().all(|vnode| owner(vnode) == Some(to)) {
        return Ok((CommandOutput::Done, Change::Nothing));
    }
    if let Some(vnode) = vnodes.iter().find(|vnode| owner(*vnode) != Some(from)) {
        return Err(Refusal::NotOwner { vnode, group: from });
    }
    // The ranges that other groups own stay with them.
    let keys = cluster.partition(&vnodes.into()).remove(&from);
    start(cluster, (from, to), keys.unwrap_or_default())
}

/// Starts a move of keys that `from` owns. Both groups must be active.
pub(super) fn start(
    cluster: &mut CatalogCluster,
    (from, to): (GroupId, GroupId),
    vnodes: VnodeRanges,
) -> HandlerResult {
    // Each group has one move at a time, so a request for a frozen vnode waits for at most one move.
    let busy = [from, to]
        .iter()
        .find_map(|group| cluster.pending.move_of(*group));
    if let Some(number) = busy {
        return Err(Refusal::Moving(number));
    }
    if cluster.pending.rules.change.is_some() {
        return Err(Refusal::OtherRules);
    }
    let number = cluster.take_change_number();
    let begun = VnodeMove {
        from,
        to,
        vnodes,
        is_flipped: false,
    };
    cluster.pending.moves.insert(number, begun);
    Ok((CommandOutput::Moving(number), Change::Map))
}

pub(super) fn step(cluster: &mut CatalogCluster, number: u64, step: MoveStep) -> HandlerResult {
    let Some(known) = cluster.pending.moves.get_mut(&number) else {
        return Ok((CommandOutput::MoveStatus(MoveState::Over), Change::Nothing));
    };
    let (state, change) = match (step, known.is_flipped) {
        (MoveStep::Flip, false) => {
            known.is_flipped = true;
            let (to, vnodes) = (known.to, known.vnodes.clone());
            own(cluster, to, &vnodes);
            (MoveState::Flipped, Change::Map)
        }
        (MoveStep::Abort, false) | (MoveStep::End, true) => {
            cluster.pending.moves.remove(&number);
            (MoveState::Over, Change::Map)
        }
        (MoveStep::Again, false) => {
            let (known, next) = (known.clone(), cluster.take_change_number());
            cluster.pending.moves.remove(&number);
            cluster.pending.moves.insert(next, known);
            (MoveState::Over, Change::Map)
        }
        (MoveStep::Flip | MoveStep::Abort | MoveStep::Again, true) => {
            (MoveState::Flipped, Change::Nothing)
        }
        (MoveStep::End, false) => (MoveState::Begun, Change::Nothing),
    };
    Ok((CommandOutput::MoveStatus(state), change))
}

/// Assigns the keys of planned moves to their destinations, as if each move had started, flipped and ended.
pub(super) fn complete(cluster: &mut CatalogCluster, planned: &[PlannedMove]) -> HandlerResult {
    for step in planned {
        let mut parts = cluster.partition(&step.vnodes.clone().into());
        if let Some(keys) = parts.remove(&step.from) {
            own(cluster, step.to, &keys);
        }
    }
    Ok((CommandOutput::Done, Change::Map))
}

fn own(cluster: &mut CatalogCluster, group: GroupId, keys: &VnodeRanges) {
    let homes = keys.homes();
    for directory in &mut cluster.splits.directories {
        let before = cluster.owners[usize::from(directory.vnode.0)];
        let is_moved = homes.contains(directory.vnode);
        directory.assign(keys, group, (before, if is_moved { group } else { before }));
    }
    for vnode in homes.iter() {
        cluster.owners[usize::from(vnode.0)] = group;
    }
}

/// Marks a group to be emptied of its vnodes, or cancels that.
pub(super) fn empty(
    cluster: &mut CatalogCluster,
    group: GroupId,
    is_emptied: bool,
) -> HandlerResult {
    if is_emptied && is_retired(cluster, group) {
        return Ok((CommandOutput::Done, Change::Nothing));
    }
    if !cluster.groups.contains_key(&group) {
        return Err(Refusal::UnknownGroup(group));
    }
    let stays = |id: &&GroupId| **id != group && !cluster.pending.emptying.contains(id);
    if is_emptied && cluster.groups.keys().filter(stays).count() == 0 {
        return Err(Refusal::LastGroup(group));
    }
    let emptying = &mut cluster.pending.emptying;
    let has_changed = match is_emptied {
        true => emptying.insert(group),
        false => emptying.remove(&group),
    };
    Ok((CommandOutput::Done, Change::of_map(has_changed)))
}

/// Removes an emptied group. The proposer found the group empty at the given epoch, so an unchanged epoch proves that
/// no vnode has returned since.
pub(super) fn retire(
    cluster: &mut CatalogCluster,
    retire: RetireGroup,
    now: Epoch,
) -> HandlerResult {
    let RetireGroup { group, epoch } = retire;
    if is_retired(cluster, group) {
        return Ok((CommandOutput::Done, Change::Nothing));
    }
    // A group that has never started has never had keys or transactions.
    let may_be_starting = cluster.replay_rules().retires_unstarted_groups();
    let is_free = (may_be_starting || cluster.check_active(group).is_ok())
        && cluster
            .pending
            .is_emptied(group, &cluster.owners, &cluster.splits);
    if epoch != now || !is_free {
        return Err(Refusal::Changing(group));
    }
    cluster.pending.emptying.remove(&group);
    cluster.groups.remove(&group);
    Ok((CommandOutput::Done, Change::Map))
}

/// Whether a group has been removed. Group ids are never reused.
fn is_retired(cluster: &CatalogCluster, group: GroupId) -> bool {
    (GroupId(1)..cluster.next_group).contains(&group) && !cluster.groups.contains_key(&group)
}

pub(super) fn pause(cluster: &mut CatalogCluster, is_paused: bool) -> HandlerResult {
    let before = std::mem::replace(&mut cluster.pending.is_paused, is_paused);
    let mut change = Change::of_map(before != is_paused);
    // Another pause also suspends a plan that was applied during the first one.
    for plan in &mut cluster.plans.records {
        if std::mem::take(&mut plan.ignores_pause) && change == Change::Nothing {
            change = Change::Hidden;
        }
    }
    Ok((CommandOutput::Done, change))
}
