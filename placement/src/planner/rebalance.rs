//! Vnodes that have to go to another group, so that each group has its share of the work; and those of a group that is to have
//! none.

use std::collections::BTreeMap;

use caucus_ring::{FormatLevel, GroupId, GroupState, PlannedMove, Vnode, VnodeSet};

use super::{Limits, Weights};
use crate::catalog::{Catalog, Command, Plan};

/// Groups whose shares differ from the mean by no more than this part of it are even.
const EVEN: u64 = 20;
/// It takes so much to begin by itself.
const UNEVEN: u64 = 10;

/// The work of one group when all is there that is on its way.
#[derive(Default)]
struct Share {
    sum: u64,
    /// The vnodes that can move, the heaviest first.
    vnodes: Vec<(u64, Vnode)>,
}

/// The work as groups have it.
struct Shares {
    /// Groups that are to have some.
    stay: BTreeMap<GroupId, Share>,
    /// Groups that are to have none.
    leave: BTreeMap<GroupId, Share>,
    /// The work that each of the first should have.
    mean: u64,
}

impl Shares {
    /// `None`: there is nothing to share.
    fn of(catalog: &Catalog, weights: &Weights) -> Option<Shares> {
        let under_way = catalog.under_way();
        let active = catalog.groups();
        let active = active.filter(|group| group.state == GroupState::Active);
        let (mut leave, mut stay): (BTreeMap<_, _>, BTreeMap<_, _>) = active
            .map(|group| (group.id, Share::default()))
            .partition(|(group, _)| under_way.emptying.contains(group));
        let mut total = 0;
        for (vnode, owner) in (0..).map(Vnode).zip(catalog.owners()) {
            let mut moves = under_way.moves.values();
            let moved = moves.find(|known| known.vnodes.contains(vnode));
            let place = moved.map_or(*owner, |known| known.to);
            let weight = weights.of(vnode);
            total += weight;
            let share = stay.get_mut(&place).or_else(|| leave.get_mut(&place));
            let Some(share) = share else { continue };
            share.sum += weight;
            if moved.is_none() {
                share.vnodes.push((weight, vnode));
            }
        }
        for share in stay.values_mut().chain(leave.values_mut()) {
            share.vnodes.sort_unstable_by(|one, other| other.cmp(one));
        }
        let mean = total.checked_div(stay.len() as u64)?;
        Some(Shares { stay, leave, mean })
    }

    /// Whether a group that stays is off the mean by more than such a part of it.
    fn is_off(&self, part: u64) -> bool {
        let mut shares = self.stay.values();
        shares.any(|share| share.sum.abs_diff(self.mean) * part > self.mean)
    }

    /// Takes the next vnode from a group that has too much to the one that has the least, if any has to go: the heaviest that the
    /// one has too many and the other too few, or else the lightest, if it brings them nearer to each other.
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

/// Moves after which each group has its share, within a twentieth; as few as that takes, and no vnode twice. None: they have.
pub fn balance(catalog: &Catalog, weights: &Weights) -> Vec<PlannedMove> {
    let mut moves = BTreeMap::<(GroupId, GroupId), VnodeSet>::new();
    let mut shares = Shares::of(catalog, weights);
    while let Some((from, to, vnode)) = shares.as_mut().and_then(Shares::even_out) {
        moves.entry((from, to)).or_default().insert(vnode);
    }
    let moves = moves.into_iter();
    moves
        .map(|((from, to), vnodes)| PlannedMove { from, to, vnodes })
        .collect()
}

/// Whether a group has so much more or less than its share that this should change if it lasts.
pub fn is_uneven(catalog: &Catalog, weights: &Weights) -> bool {
    Shares::of(catalog, weights).is_some_and(|shares| shares.is_off(UNEVEN))
}

/// The next step of vnodes, if there is one: a move of what is planned or of a group that is to have none; or a plan, if one is
/// due, or a group has nothing yet.
pub fn rebalance(
    catalog: &Catalog,
    limits: Limits,
    weights: &Weights,
    is_due: bool,
) -> Option<Command> {
    let under_way = catalog.under_way();
    // While routing rules change, no vnode begins to move.
    if !under_way.supports(FormatLevel::Moves)
        || !under_way.replicas.is_empty()
        || under_way.rules.change.is_some()
    {
        return None;
    }
    // What an operator has asked for goes on.
    let is_auto = limits.is_auto && !under_way.is_paused;
    let comes = |group: GroupId| {
        let mut moves = under_way.moves.values();
        let mut planned = under_way.planned.iter();
        moves.any(|known| known.to == group) || planned.any(|planned| planned.to == group)
    };
    let is_new = |group: &GroupId| !catalog.owners().contains(group) && !comes(*group);
    let mut groups = catalog.groups().map(|group| group.id);
    if is_auto && groups.any(|group| is_new(&group)) {
        // In the place of a plan that didn't know them: no vnode goes to a group that it leaves again.
        let moves = balance(catalog, weights);
        if moves.iter().any(|planned| is_new(&planned.to)) {
            let epoch = catalog.epoch();
            return Some(Command::Plan(Plan { epoch, moves }));
        }
    }
    if under_way.moves.len() < limits.moves
        && let Some(begin) = next(catalog, weights)
    {
        return Some(Command::BeginMove(begin));
    }
    let is_idle = under_way.planned.is_empty() && under_way.moves.is_empty();
    let moves = match is_auto && is_due && is_idle {
        true => balance(catalog, weights),
        false => Vec::new(),
    };
    let epoch = catalog.epoch();
    (!moves.is_empty()).then_some(Command::Plan(Plan { epoch, moves }))
}

/// The next move that can begin.
fn next(catalog: &Catalog, weights: &Weights) -> Option<PlannedMove> {
    let under_way = catalog.under_way();
    let is_idle = |group: &GroupId| under_way.move_of(*group).is_none();
    if !under_way.emptying.is_empty() {
        let shares = Shares::of(catalog, weights)?;
        let mut emptied = shares.leave.iter();
        let emptied = emptied.find(|(group, share)| is_idle(group) && !share.vnodes.is_empty());
        let to = shares.stay.iter().filter(|(group, _)| is_idle(group));
        let to = to.min_by_key(|(group, share)| (share.sum, **group));
        if let (Some((from, share)), Some((to, least))) = (emptied, to) {
            return Some(PlannedMove {
                from: *from,
                to: *to,
                vnodes: some(
                    &share.vnodes,
                    shares.mean.saturating_sub(least.sum),
                    weights,
                ),
            });
        }
    }
    let mut planned = under_way.planned.iter().filter(|_| !under_way.is_paused);
    let planned = planned.find(|planned| is_idle(&planned.from) && is_idle(&planned.to))?;
    Some(PlannedMove {
        vnodes: weights.first(planned.vnodes.iter()),
        ..planned.clone()
    })
}

/// The heaviest vnodes that fit into `room`; the lightest one, if none does.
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
