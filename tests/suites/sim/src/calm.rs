//! Checks that an open, current watch never ends as compacted unless its history pin can have been broken or lost.
//!
//! A fault can lose a pin or fill a disk. A move or a change of the routing rules leaves compacted history behind.
//! A *calm period* has none of these, so only a physical compaction can break a pin in it.

use std::sync::atomic::Ordering::Relaxed;

use caucus_ring::{Epoch, Revision};
use caucus_router::watch::{End, WatchUpdate};

use crate::scene::Scene;
use crate::world::SimWorld;

/// The time within which all routers learn of a new map and reconnect after a fault, in ms.
const SETTLING_TIME: u64 = 5000;

/// Maintains [`Scene::calm_since`].
#[derive(Default)]
pub(crate) struct CalmPeriods {
    epoch: Option<Epoch>,
    disturbed_at: u64,
}

impl CalmPeriods {
    /// Runs before each step.
    pub(crate) fn observe(&mut self, world: &SimWorld, has_fault: bool) {
        let maps = world.hosts.iter().filter_map(|it| it.alive()?.router.map());
        let map = maps.max_by_key(|it| it.epoch());
        let epoch = map.as_ref().map(|it| it.epoch());
        let is_stable = map.is_some_and(|map| map.pending().moves.is_empty());
        // A group recovery can lose the revisions that a watch has received.
        if has_fault || !is_stable || epoch != self.epoch || world.plan.recovers_groups() {
            (self.epoch, self.disturbed_at) = (epoch, world.now);
        }
        let start = self.disturbed_at + SETTLING_TIME;
        let since = if start <= world.now { start } else { 0 };
        world.scene.calm_since.store(since, Relaxed);
    }
}

/// The checker of one open watch, whose consumer never pauses.
#[derive(Default)]
pub(crate) struct CurrentWatch {
    /// The start of the last calm period in which the watch had caught up, or 0.
    calm_since: u64,
    through: u64,
}

impl CurrentWatch {
    /// Judges an update. `highest` is the highest revision that the watch's router has seen.
    pub(crate) fn check(&mut self, scene: &Scene, highest: Revision, update: &WatchUpdate) {
        let calm_since = scene.calm_since.load(Relaxed);
        if let WatchUpdate::Events { events, through } = update {
            self.through = *through;
            // A message without events may precede the check of the start revision.
            if !events.is_empty() && *through >= highest.0.max(scene.highest_compaction()) {
                self.calm_since = calm_since;
            }
        } else if let WatchUpdate::Ended(End::Compacted { revision }) = update {
            let (through, is_pinned) = (
                self.through,
                calm_since > 0 && calm_since == self.calm_since,
            );
            assert!(
                !is_pinned || scene.discarded.load(Relaxed) > through,
                "a current watch at revision {through} ended as compacted below {revision}, although nothing broke its pin"
            );
        }
    }
}
