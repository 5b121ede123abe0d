//! Chooses the moves that colocate contended vnodes, and remembers which vnodes must stay together.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use caucus_api::placement::Contention;
use caucus_ring::{GroupId, PlannedMove, SplitDirectory, Vnode, VnodeSet};

use super::window::{ConflictWindow, ContendedSet};
use crate::catalog::{Catalog, Command, SplitCommand, SplitTarget};
use crate::planner::{Blocker, CROSSING_MAX, VnodeLoad, receiving_groups};
use crate::scheduler::{Policy, Proposal};

/// The maximum size of a colocated set. Contention on more vnodes does not justify the loss of parallelism.
const SET_VNODES_MAX: usize = 64;
/// The maximum number of bytes that are copied for one set.
const MOVED_BYTES_MAX: u64 = 1 << 30;
/// Smaller differences in size, or in request cost, do not affect the choice of the target group.
const SIGNIFICANT_BYTES: u64 = 64 << 20;
const SIGNIFICANT_COST: u64 = 500_000;
/// Vnodes with more writes per conflict mostly serve other requests, which could overload the target group.
const WRITES_PER_CONFLICT_MAX: f64 = 20.0;
/// Moves that could not start are abandoned this long after the contention has ended.
const PENDING_FOR: Duration = Duration::from_secs(60);
/// A set is released after this time below [`ACTIVE_WRITES_PER_S`], or without transactions between its vnodes.
const RELEASE_AFTER: Duration = Duration::from_secs(600);
const ACTIVE_WRITES_PER_S: f64 = 10.0;
/// Below this rate, the samples may miss the transactions of a set.
const SAMPLED_WRITES_PER_S: f64 = 200.0;
const REMEDY: &str =
    "keep the keys of a transaction in one directory; `caucus top --by key` lists the hot keys";
/// The minimum interval between evaluations of the window.
const EVALUATE_EVERY: Duration = Duration::from_millis(500);

/// The colocation state of the placement leader.
#[derive(Debug, Default)]
pub(crate) struct ColocationTracker {
    window: ConflictWindow,
    next_evaluation: Duration,
    /// The sets are disjoint, so the ring bounds their number.
    sets: Vec<ColocatedSet>,
    blockers: Vec<Blocker>,
}

/// Vnodes that belong in one group.
#[derive(Debug)]
struct ColocatedSet {
    vnodes: VnodeSet,
    /// The time of the last contention, while moves remain.
    pending_since: Option<Duration>,
    active_at: Duration,
}

/// The state of the cluster on which a decision depends.
pub(crate) struct ColocationInputs<'a> {
    pub(crate) catalog: &'a Catalog,
    /// The value of `balance.colocate_waiters`.
    pub(crate) waiters_min: u32,
    /// The vnodes that sampled transactions connect within one group.
    pub(crate) linked: &'a VnodeSet,
    /// Returns the last reported request cost of a group.
    pub(crate) cost: &'a dyn Fn(GroupId) -> u64,
    /// Returns the last reported load of a vnode.
    pub(crate) load: &'a dyn Fn(Vnode) -> VnodeLoad,
}

impl ColocationTracker {
    /// Records the conflicts in a node's report.
    pub(crate) fn record(&mut self, reported: &[Contention], now: Duration) {
        self.window.record(reported, now);
    }

    /// Returns the next step of each set that is not in one group yet. Must be called periodically.
    pub(crate) fn propose(
        &mut self,
        inputs: &ColocationInputs<'_>,
        now: Duration,
    ) -> Vec<Proposal> {
        if inputs.waiters_min == 0 {
            return Vec::new();
        }
        if now >= self.next_evaluation {
            self.next_evaluation = now + EVALUATE_EVERY;
            self.evaluate(inputs, now);
        }
        self.sets.retain_mut(|set| set.refresh(inputs, now));
        let pending = self.sets.iter().filter(|set| set.pending_since.is_some());
        let steps =
            pending.filter_map(|set| Some((subject(&set.vnodes), inputs.step(&set.vnodes)?)));
        steps
            .map(|(what, step)| Proposal::new(Policy::Colocation, what, step))
            .collect()
    }

    /// Returns the vnodes that rebalancing must not separate.
    pub(crate) fn colocated(&self) -> VnodeSet {
        self.sets.iter().flat_map(|set| set.vnodes.iter()).collect()
    }

    /// Returns the contended sets that cannot be colocated.
    pub(crate) fn blockers(&self) -> &[Blocker] {
        &self.blockers
    }

    fn evaluate(&mut self, inputs: &ColocationInputs<'_>, now: Duration) {
        self.blockers.clear();
        let ring_size = inputs.catalog.owners().len();
        for mut found in self.window.contended_sets(ring_size, inputs.waiters_min) {
            // Two sets that share a vnode would move it back and forth, so they become one.
            for known in &self.sets {
                if !known.vnodes.intersection(&found.vnodes).is_empty() {
                    found.vnodes.union_with(&known.vnodes);
                }
            }
            if let Some(why) = inputs.obstacle(&found) {
                self.blockers.push(Blocker {
                    what: subject(&found.vnodes),
                    why,
                    remedy: REMEDY.to_owned(),
                });
                continue;
            }
            self.sets
                .retain(|known| !known.vnodes.is_subset(&found.vnodes));
            self.sets.push(ColocatedSet {
                vnodes: found.vnodes,
                pending_since: Some(now),
                active_at: now,
            });
        }
    }
}

impl ColocatedSet {
    /// Updates the timers, and returns whether the set is still needed.
    fn refresh(&mut self, inputs: &ColocationInputs<'_>, now: Duration) -> bool {
        let writes = inputs.total_load(self.vnodes.iter()).writes;
        let is_linked = !self.vnodes.intersection(inputs.linked).is_empty();
        if writes >= ACTIVE_WRITES_PER_S && (is_linked || writes < SAMPLED_WRITES_PER_S) {
            self.active_at = now;
        }
        if inputs.by_owner(&self.vnodes).len() > 1 || inputs.split(&self.vnodes).next().is_some() {
            return self.pending_since.is_some_and(|at| now < at + PENDING_FOR);
        }
        self.pending_since = None;
        now < self.active_at + RELEASE_AFTER
    }
}

impl ColocationInputs<'_> {
    /// Returns the reason why a contended set must stay where it is, if any.
    fn obstacle(&self, found: &ContendedSet) -> Option<String> {
        let moves = self.moves(&found.vnodes);
        let split = VnodeSet::from_iter(self.split(&found.vnodes).map(|it| it.vnode));
        let mut moved = split.clone();
        moves.iter().for_each(|it| moved.union_with(&it.vnodes));
        let moved = self.total_load(moved.iter());
        if found.vnodes.len() > SET_VNODES_MAX {
            Some(format!("at most {SET_VNODES_MAX} vnodes are colocated"))
        } else if CROSSING_MAX * self.total_load(split.iter()).writes > found.conflicts_per_s {
            // Such a directory would be split again as soon as it is released.
            Some("a split directory mostly serves other writes".to_owned())
        } else if moved.bytes > MOVED_BYTES_MAX {
            Some(format!("colocation would copy {} MiB", moved.bytes >> 20))
        } else if moved.writes > WRITES_PER_CONFLICT_MAX * found.conflicts_per_s {
            Some("their other writes could overload a single group".to_owned())
        } else {
            None
        }
    }

    /// Returns the directories of the vnodes that are split, or about to be.
    fn split(&self, vnodes: &VnodeSet) -> impl Iterator<Item = &SplitDirectory> {
        let directories = vnodes
            .iter()
            .flat_map(|it| self.catalog.splits().in_vnode(it));
        directories.filter(|it| !it.ranges.is_empty() || it.target.is_some())
    }

    /// Returns the next command for a set: the merges of its directories come before the moves of its vnodes.
    fn step(&self, vnodes: &VnodeSet) -> Option<Command> {
        if self.split(vnodes).next().is_none() {
            return self.moves(vnodes).pop().map(Command::BeginMove);
        }
        let directory = self
            .split(vnodes)
            .find(|it| it.target != Some(Vec::new()))?;
        let merge = SplitTarget::automatic(&directory.prefix, Vec::new());
        Some(Command::Split(SplitCommand::SetTarget(merge)))
    }

    /// Returns the moves to the group that has most of the set, or else the least other load. Each move makes that group a better target, so no vnode
    /// moves twice.
    fn moves(&self, vnodes: &VnodeSet) -> Vec<PlannedMove> {
        let mut parts = self.by_owner(vnodes);
        let candidates = receiving_groups(self.catalog).filter_map(|group| {
            let part = parts.get(&group)?;
            let load = self.total_load(part.iter());
            let others = (self.cost)(group).saturating_sub(load.cost());
            let (size, others) = (load.bytes / SIGNIFICANT_BYTES, others / SIGNIFICANT_COST);
            // A tie is broken by the vnode, because the group ID would attract all sets to one group.
            Some((
                size,
                part.len(),
                Reverse((others, part.iter().next())),
                group,
            ))
        });
        let Some((.., to)) = candidates.max() else {
            return Vec::new();
        };
        parts.remove(&to);
        let moves = parts
            .into_iter()
            .map(|(from, vnodes)| PlannedMove { from, to, vnodes });
        moves.collect()
    }

    fn by_owner(&self, vnodes: &VnodeSet) -> BTreeMap<GroupId, VnodeSet> {
        let mut parts = BTreeMap::<GroupId, VnodeSet>::new();
        for vnode in vnodes.iter() {
            let owner = self.catalog.owners()[usize::from(vnode.0)];
            parts.entry(owner).or_default().insert(vnode);
        }
        parts
    }

    fn total_load(&self, vnodes: impl Iterator<Item = Vnode>) -> VnodeLoad {
        vnodes.map(self.load).sum()
    }
}

fn subject(vnodes: &VnodeSet) -> String {
    const NAMED_MAX: usize = 8;
    let named = Vec::from_iter(vnodes.iter().take(NAMED_MAX).map(|it| it.0.to_string()));
    let others = match vnodes.len() - named.len() {
        0 => String::new(),
        count => format!(" and {count} others"),
    };
    format!("lock contention on vnodes {}{others}", named.join(", "))
}
