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
    /// The part of `sum` that cannot move.
    fixed: u64,
    /// The movable vnodes, heaviest first.
    vnodes: Vec<(u64, Vnode)>,
}

impl GroupShare {
    /// Returns the load that balancing should leave in the group: the mean, unless the group has a larger *hot spot*. A hot
    /// spot is the load that cannot move, plus one vnode that would overload any other group too. If both exceed the mean,
    /// they are two hot spots, and the vnode belongs in another group.
    fn target(&self, mean: u64) -> u64 {
        if self.fixed > mean {
            return self.fixed;
        }
        let heaviest = self.vnodes.first().map_or(0, |(weight, _)| *weight);
        let oversized = if heaviest > mean { heaviest } else { 0 };
        mean.max(self.fixed + oversized)
    }
}

/// The load distribution over groups.
struct GroupShares {
    /// The groups that keep vnodes.
    stay: BTreeMap<GroupId, GroupShare>,
    /// The groups that are being emptied.
    leave: BTreeMap<GroupId, GroupShare>,
    /// The loads of the groups in `stay`, in ascending order.
    by_load: BTreeSet<(u64, GroupId)>,
    /// The load to distribute among the groups in `stay`.
    total: u64,
    /// The target load of each group in `stay` that has no hot spot.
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
            share.fixed = share.sum;
            total += share.sum;
        }
        let mut destinations = BTreeMap::new();
        for known in pending.moves.values() {
            let homes = known.vnodes.homes();
            destinations.extend(homes.iter().map(|vnode| (vnode, known.to)));
        }
        for (vnode, owner) in (0..).map(Vnode).zip(catalog.owners()) {
            let moved = destinations.get(&vnode).copied();
            let place = moved.unwrap_or(*owner);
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
            } else {
                share.fixed += weight;
            }
        }
        for share in stay.values_mut().chain(leave.values_mut()) {
            share.vnodes.sort_unstable_by(|one, other| other.cmp(one));
        }
        GroupShares::new(stay, leave, total)
    }

    fn new(
        stay: BTreeMap<GroupId, GroupShare>,
        leave: BTreeMap<GroupId, GroupShare>,
        total: u64,
    ) -> Option<GroupShares> {
        let mut shares = GroupShares {
            mean: total.checked_div(stay.len() as u64)?,
            by_load: stay.iter().map(|(id, share)| (share.sum, *id)).collect(),
            stay,
            leave,
            total,
        };
        shares.exclude_hot_spots();
        Some(shares)
    }

    /// Lowers the mean to that of the groups without a hot spot. A lower mean can reveal further hot spots.
    fn exclude_hot_spots(&mut self) {
        loop {
            let targets = self.stay.values().map(|share| share.target(self.mean));
            let hot = Vec::from_iter(targets.filter(|target| *target > self.mean));
            let rest = self.total - hot.iter().sum::<u64>();
            match rest.checked_div((self.stay.len() - hot.len()) as u64) {
                Some(mean) if mean < self.mean => self.mean = mean,
                Some(_) | None => return,
            }
        }
    }

    /// Returns the groups above the mean, the most loaded first.
    fn overloaded(&self) -> impl Iterator<Item = &(u64, GroupId)> {
        let descending = self.by_load.iter().rev();
        descending.take_while(|(sum, _)| *sum > self.mean)
    }

    /// Whether a remaining group deviates from its target by more than `1 / part` of the mean.
    fn is_off(&self, part: u64) -> bool {
        let mut loads = self.by_load.first().into_iter().chain(self.overloaded());
        loads.any(|(sum, id)| sum.abs_diff(self.stay[id].target(self.mean)) * part > self.mean)
    }

    /// Moves one vnode from an overloaded group to the least loaded one, if needed. Picks the heaviest vnode that fits
    /// both the surplus and the deficit, or else the lightest one if that narrows the gap.
    fn even_out(&mut self) -> Option<(GroupId, GroupId, Vnode)> {
        if !self.is_off(EVEN) {
            return None;
        }
        let (least, to) = *self.by_load.first()?;
        let (sum, from, place) = self.overloaded().find_map(|&(sum, from)| {
            let vnodes = &self.stay[&from].vnodes;
            let room = (sum - self.mean).min(self.mean.saturating_sub(least));
            let fits = vnodes.partition_point(|(weight, _)| *weight > room);
            let place = fits.min(vnodes.len().checked_sub(1)?);
            let narrows_gap = (1..sum - least).contains(&vnodes[place].0);
            narrows_gap.then_some((sum, from, place))
        })?;
        let (weight, vnode) = self.stay.get_mut(&from)?.vnodes.remove(place);
        for (group, before, after) in [(from, sum, sum - weight), (to, least, least + weight)] {
            self.stay.get_mut(&group)?.sum = after;
            self.by_load.remove(&(before, group));
            self.by_load.insert((after, group));
        }
        // Two hot spots have shared a group, and only one of them was excluded.
        if weight > self.mean {
            self.stay.get_mut(&to)?.fixed += weight;
            self.exclude_hot_spots();
        }
        Some((from, to, vnode))
    }
}

/// Returns the moves that bring each group within 5% of the mean, which excludes hot spots and their groups. The moves are
/// as few as needed, and no vnode moves twice. The result is empty if the groups are balanced.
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
        GroupShares::new(shares.stay, shares.leave, total)
    });
    moves_of(shares.filter(|it| it.is_off(UNEVEN)))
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

/// Returns the next move out of each group that is being emptied. It goes to the least loaded group that is not `unready`, or
/// to another one below the mean if only that move `can_start`.
pub fn empty_groups(
    catalog: &Catalog,
    weights: &Weights,
    unready: &BTreeSet<GroupId>,
    can_start: &dyn Fn(GroupId, GroupId) -> bool,
) -> Vec<PlannedMove> {
    let pending = catalog.pending();
    let shares = (!pending.emptying.is_empty()).then(|| GroupShares::of(catalog, weights));
    let Some(GroupShares {
        stay, leave, mean, ..
    }) = shares.flatten()
    else {
        return Vec::new();
    };
    let mut targets = Vec::from_iter(
        stay.iter()
            .map(|(id, it)| (unready.contains(id), it.sum, *id)),
    );
    targets.sort_unstable();
    let emptied = leave.iter().filter(|(_, share)| !share.vnodes.is_empty());
    let moves = emptied.filter_map(|(from, share)| {
        let mut with_room = targets
            .iter()
            .take_while(|(is_unready, sum, _)| !is_unready && *sum < mean);
        let free = with_room.find(|(.., to)| can_start(*from, *to));
        let &(_, sum, to) = free.or(targets.first())?;
        Some(PlannedMove {
            from: *from,
            to,
            vnodes: some(&share.vnodes, mean.saturating_sub(sum), weights),
        })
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
