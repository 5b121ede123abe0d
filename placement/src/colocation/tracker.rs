//! Chooses the moves that colocate contended vnodes, and remembers which vnodes must stay together.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use caucus_api::placement::Contention;
use caucus_ring::{FormatLevel, GroupId, PlannedMove, Vnode, VnodeSet};

use super::window::{ConflictWindow, ContendedSet};
use crate::catalog::Catalog;
use crate::planner::{Blocker, PlannerLimits, VnodeLoad, receiving_groups};

/// The maximum size of a colocated set. Contention on more vnodes does not justify the loss of parallelism.
const SET_VNODES_MAX: usize = 64;
/// The maximum number of bytes that are copied for one set.
const MOVED_BYTES_MAX: u64 = 1 << 30;
/// Smaller differences in size do not affect the choice of the target group.
const SIGNIFICANT_BYTES: u64 = 64 << 20;
/// Vnodes with more writes per conflict mostly serve other requests, which could overload the target group.
const WRITES_PER_CONFLICT_MAX: f64 = 20.0;
/// Moves that could not start are abandoned this long after the contention has ended.
const PENDING_FOR: Duration = Duration::from_secs(60);
/// A set is released to the rebalancer after this time below [`ACTIVE_WRITES_PER_S`].
const RELEASE_AFTER: Duration = Duration::from_secs(600);
const ACTIVE_WRITES_PER_S: f64 = 10.0;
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
    pub(crate) limits: PlannerLimits,
    /// The groups that lack a quorum or disk space.
    pub(crate) unready: &'a BTreeSet<GroupId>,
    /// Returns the last reported load of a vnode.
    pub(crate) load: &'a dyn Fn(Vnode) -> VnodeLoad,
}

impl ColocationTracker {
    /// Records the conflicts in a node's report.
    pub(crate) fn record(&mut self, reported: &[Contention], now: Duration) {
        self.window.record(reported, now);
    }

    /// Returns the next move that can start. Must be called periodically.
    pub(crate) fn next(
        &mut self,
        inputs: &ColocationInputs<'_>,
        now: Duration,
    ) -> Option<PlannedMove> {
        if inputs.limits.colocate_waiters == 0 {
            return None;
        }
        if now >= self.next_evaluation {
            self.next_evaluation = now + EVALUATE_EVERY;
            self.evaluate(inputs, now);
        }
        self.sets.retain_mut(|set| set.refresh(inputs, now));
        let mut pending = self.sets.iter().filter(|set| set.pending_since.is_some());
        pending.find_map(|set| inputs.startable_move(&set.vnodes))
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
        for mut found in self
            .window
            .contended_sets(ring_size, inputs.limits.colocate_waiters)
        {
            // Two sets that share a vnode would move it back and forth, so they become one.
            for known in &self.sets {
                if !known.vnodes.intersection(&found.vnodes).is_empty() {
                    found.vnodes.union_with(&known.vnodes);
                }
            }
            if let Some(why) = inputs.obstacle(&found) {
                self.blockers.push(blocker(&found.vnodes, why));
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
        if inputs.total_load(self.vnodes.iter()).writes >= ACTIVE_WRITES_PER_S {
            self.active_at = now;
        }
        if inputs.by_owner(&self.vnodes).len() > 1 {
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
        let moved = self.total_load(moves.iter().flat_map(|it| it.vnodes.iter()));
        let is_split = |vnode| self.catalog.splits().is_split(vnode);
        if !self.limits.is_auto || self.catalog.pending().is_paused {
            Some("automatic rebalancing is disabled or paused".to_owned())
        } else if found.vnodes.len() > SET_VNODES_MAX {
            Some(format!("at most {SET_VNODES_MAX} vnodes are colocated"))
        } else if found.vnodes.iter().any(is_split) {
            Some("a split directory is not colocated".to_owned())
        } else if moved.bytes > MOVED_BYTES_MAX {
            Some(format!("colocation would copy {} MiB", moved.bytes >> 20))
        } else if moved.writes > WRITES_PER_CONFLICT_MAX * found.conflicts_per_s {
            Some("their other writes could overload a single group".to_owned())
        } else {
            None
        }
    }

    /// Returns a move of the set, unless other changes of the cluster must finish first.
    fn startable_move(&self, vnodes: &VnodeSet) -> Option<PlannedMove> {
        let pending = self.catalog.pending();
        let is_available =
            |group: &GroupId| pending.move_of(*group).is_none() && !self.unready.contains(group);
        let can_start = pending.supports(FormatLevel::Moves)
            && !pending.is_paused
            && pending.planned.is_empty()
            && pending.replicas.is_empty()
            && pending.rules.change.is_none()
            && pending.moves.len() < self.limits.moves
            && self.by_owner(vnodes).keys().all(is_available);
        self.moves(vnodes).pop().filter(|_| can_start)
    }

    /// Returns the moves to the group that has most of the set. Each move makes that group a better target, so no vnode
    /// moves twice.
    fn moves(&self, vnodes: &VnodeSet) -> Vec<PlannedMove> {
        let mut parts = self.by_owner(vnodes);
        let candidates = receiving_groups(self.catalog).filter_map(|group| {
            let part = parts.get(&group)?;
            let size = self.total_load(part.iter()).bytes / SIGNIFICANT_BYTES;
            // A tie is broken by the vnode, because the group ID would attract all sets to one group.
            Some((size, part.len(), Reverse(part.iter().next()), group))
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
        vnodes
            .map(self.load)
            .fold(VnodeLoad::default(), |sum, load| VnodeLoad {
                bytes: sum.bytes.saturating_add(load.bytes),
                reads: sum.reads + load.reads,
                writes: sum.writes + load.writes,
            })
    }
}

fn blocker(vnodes: &VnodeSet, why: String) -> Blocker {
    const NAMED_MAX: usize = 8;
    let named = Vec::from_iter(vnodes.iter().take(NAMED_MAX).map(|it| it.0.to_string()));
    let others = match vnodes.len() - named.len() {
        0 => String::new(),
        count => format!(" and {count} others"),
    };
    Blocker {
        what: format!("lock contention on vnodes {}{others}", named.join(", ")),
        why,
        remedy: "keep the keys of a transaction in one directory; `caucus top --by key` lists the hot keys".to_owned(),
    }
}
