//! Plans vnode moves that balance load across groups and empty the groups that are being removed.

use std::collections::{BTreeMap, BTreeSet};

use caucus_ring::{GroupId, GroupState, PlannedMove, Vnode, VnodeSet};

use super::Weights;
use crate::catalog::Catalog;

/// Groups are balanced when each is within `1 / EVEN` of the mean.
const EVEN: u64 = 20;
/// Automatic rebalancing starts when a group deviates from the mean by more than `1 / UNEVEN`.
const UNEVEN: u64 = 10;

/// The load of one group once the moves in progress have completed.
#[derive(Default)]
struct GroupShare {
    sum: u64,
    /// The movable vnodes, heaviest first.
    vnodes: Vec<(u64, Vnode)>,
}

/// The load distribution over groups.
struct GroupShares {
    /// The groups that keep vnodes.
    stay: BTreeMap<GroupId, GroupShare>,
    /// The groups that are being emptied.
    leave: BTreeMap<GroupId, GroupShare>,
    /// The target load of each group in `stay`.
    mean: u64,
}

impl GroupShares {
    /// Computes the distribution, or returns `None` if no group can take vnodes.
    fn of(catalog: &Catalog, weights: &Weights) -> Option<GroupShares> {
        let pending = catalog.pending();
        let active = catalog.groups();
        let active = active.filter(|group| group.state == GroupState::Active);
        let (mut leave, mut stay): (BTreeMap<_, _>, BTreeMap<_, _>) = active
            .map(|group| (group.id, GroupShare::default()))
            .partition(|(group, _)| pending.emptying.contains(group));
        let mut total = 0;
        for (group, share) in &mut stay {
            share.sum = weights.of_ranges(*group);
            total += share.sum;
        }
        for (vnode, owner) in (0..).map(Vnode).zip(catalog.owners()) {
            let mut moves = pending.moves.values();
            let moved = moves.find(|known| known.vnodes.has_leases(vnode));
            let place = moved.map_or(*owner, |known| known.to);
            let weight = weights.of(vnode);
            total += weight;
            let share = stay.get_mut(&place).or_else(|| leave.get_mut(&place));
            let Some(share) = share else { continue };
            share.sum += weight;
            // A split vnode has only the weight of its arc here, so a move would shift load unaccounted.
            let is_fixed = catalog.splits().is_split(vnode) || weights.colocated.contains(vnode);
            let is_movable = !is_fixed || pending.emptying.contains(&place);
            if moved.is_none() && is_movable {
                share.vnodes.push((weight, vnode));
            }
        }
        for share in stay.values_mut().chain(leave.values_mut()) {
            share.vnodes.sort_unstable_by(|one, other| other.cmp(one));
        }
        let mean = total.checked_div(stay.len() as u64)?;
        Some(GroupShares { stay, leave, mean })
    }

    /// Whether a remaining group deviates from the mean by more than `1 / part`.
    fn is_off(&self, part: u64) -> bool {
        let mut shares = self.stay.values();
        shares.any(|share| share.sum.abs_diff(self.mean) * part > self.mean)
    }

    /// Moves one vnode from an overloaded group to the least loaded one, if needed. Picks the heaviest vnode that fits
    /// both the surplus and the deficit, or else the lightest one if that narrows the gap.
    fn even_out(&mut self) -> Option<(GroupId, GroupId, Vnode)> {
        if !self.is_off(EVEN) {
            return None;
        }
        let (to, least) = self
            .stay
            .iter()
            .map(|(id, share)| (*id, share.sum))
            .min_by_key(|(id, sum)| (*sum, *id))?;
        let mut full: Vec<(u64, GroupId)> = self
            .stay
            .iter()
            .map(|(id, share)| (share.sum, *id))
            .collect();
        full.sort_unstable_by(|one, other| other.cmp(one));
        let full = full.into_iter().filter(|(sum, _)| *sum > self.mean);
        let (from, place) = full
            .filter_map(|(sum, from)| {
                let vnodes = &self.stay[&from].vnodes;
                let room = (sum - self.mean).min(self.mean.saturating_sub(least));
                let fits = vnodes.partition_point(|(weight, _)| *weight > room);
                let nearer = |(weight, _): &(u64, Vnode)| *weight > 0 && *weight < sum - least;
                let place = if fits < vnodes.len() {
                    fits
                } else {
                    vnodes.len().checked_sub(1)?
                };
                nearer(&vnodes[place]).then_some((from, place))
            })
            .next()?;
        let share = self.stay.get_mut(&from)?;
        let (weight, vnode) = share.vnodes.remove(place);
        share.sum -= weight;
        self.stay.get_mut(&to)?.sum += weight;
        Some((from, to, vnode))
    }
}

/// Returns the moves that bring each group within 5% of the mean. The moves are as few as needed, and no vnode moves
/// twice. The result is empty if the groups are balanced.
pub fn balance(catalog: &Catalog, weights: &Weights) -> Vec<PlannedMove> {
    moves_of(GroupShares::of(catalog, weights))
}

/// Like [`balance`], among the groups that are not `blocked`. The queued vnodes stay. The result is empty unless those groups
/// are [uneven](is_uneven).
pub fn balance_without(
    catalog: &Catalog,
    weights: &Weights,
    blocked: &BTreeSet<GroupId>,
) -> Vec<PlannedMove> {
    let mut weights = weights.clone();
    for planned in catalog.pending().planned {
        weights.colocated.union_with(&planned.vnodes);
    }
    let shares = GroupShares::of(catalog, &weights).and_then(|mut shares| {
        shares.stay.retain(|group, _| !blocked.contains(group));
        let total: u64 = shares.stay.values().map(|share| share.sum).sum();
        shares.mean = total.checked_div(shares.stay.len() as u64)?;
        shares.is_off(UNEVEN).then_some(shares)
    });
    moves_of(shares)
}

fn moves_of(mut shares: Option<GroupShares>) -> Vec<PlannedMove> {
    let mut moves = BTreeMap::<(GroupId, GroupId), VnodeSet>::new();
    while let Some((from, to, vnode)) = shares.as_mut().and_then(GroupShares::even_out) {
        moves.entry((from, to)).or_default().insert(vnode);
    }
    let moves = moves.into_iter();
    moves
        .map(|((from, to), vnodes)| PlannedMove { from, to, vnodes })
        .collect()
}

/// Like [`balance`], but respects an operator's recent moves: their vnodes stay, and only groups that `need_share` get others.
pub fn balance_automatically(
    catalog: &Catalog,
    weights: &Weights,
    need_share: impl Fn(GroupId) -> bool,
) -> Vec<PlannedMove> {
    let Some(manual) = catalog.manual_vnodes() else {
        return balance(catalog, weights);
    };
    let mut weights = weights.clone();
    weights.colocated.union_with(&manual.vnodes);
    let mut moves = balance(catalog, &weights);
    moves.retain(|planned| need_share(planned.to));
    moves
}

/// Whether a group deviates enough from its share to need rebalancing if that persists.
pub fn is_uneven(catalog: &Catalog, weights: &Weights) -> bool {
    GroupShares::of(catalog, weights).is_some_and(|shares| shares.is_off(UNEVEN))
}

/// Returns the next move out of each group that is being emptied. It goes to the least loaded group, preferably one that has
/// no other move and is not `unready`.
pub fn empty_groups(
    catalog: &Catalog,
    weights: &Weights,
    unready: &BTreeSet<GroupId>,
) -> Vec<PlannedMove> {
    let pending = catalog.pending();
    let shares = (!pending.emptying.is_empty()).then(|| GroupShares::of(catalog, weights));
    let Some(GroupShares { stay, leave, mean }) = shares.flatten() else {
        return Vec::new();
    };
    let is_busy = |group: &GroupId| pending.move_of(*group).is_some();
    let least = stay
        .iter()
        .min_by_key(|(id, it)| (unready.contains(id), is_busy(id), it.sum));
    let emptied = leave.iter().filter(|(_, share)| !share.vnodes.is_empty());
    let moves = emptied.zip(least.into_iter().cycle());
    let moves = moves.map(|((from, share), (to, least))| PlannedMove {
        from: *from,
        to: *to,
        vnodes: some(&share.vnodes, mean.saturating_sub(least.sum), weights),
    });
    moves.collect()
}

/// Returns the heaviest vnodes that fit into `room`, or the lightest vnode if none fits.
fn some(vnodes: &[(u64, Vnode)], mut room: u64, weights: &Weights) -> VnodeSet {
    let fit = vnodes.iter().filter(|(weight, _)| {
        let fits = *weight <= room;
        room -= if fits { *weight } else { 0 };
        fits
    });
    let chosen = weights.first(fit.map(|(_, vnode)| *vnode));
    match vnodes.last() {
        Some((_, lightest)) if chosen.is_empty() => VnodeSet::single(*lightest),
        _ => chosen,
    }
}
