//! The lock conflicts of the last few seconds, grouped by the vnodes that transactions connect.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use caucus_api::placement::Contention;
use caucus_ring::{Vnode, VnodeSet};

/// The time over which conflicts are averaged.
const WINDOW: Duration = Duration::from_secs(3);
/// The minimum time between the first and the last report of a conflict. A stall, such as an election, ends many waits
/// at once.
const SUSTAINED_FOR: Duration = Duration::from_millis(1500);
/// Below this rate, long waits indicate a fault rather than contention.
const CONFLICTS_PER_S_MIN: f64 = 20.0;
/// The maximum number of entries in the window.
const ENTRIES_MAX: usize = 32_768;

/// The reported conflicts with their arrival times, oldest first.
#[derive(Debug, Default)]
pub(super) struct ConflictWindow(VecDeque<(Duration, Contention)>);

/// Vnodes that conflicting transactions connect, directly or through other vnodes.
pub(super) struct ContendedSet {
    pub(super) vnodes: VnodeSet,
    pub(super) conflicts_per_s: f64,
}

impl ConflictWindow {
    pub(super) fn record(&mut self, reported: &[Contention], now: Duration) {
        while self.0.front().is_some_and(|(at, _)| *at + WINDOW <= now) {
            self.0.pop_front();
        }
        let fitting = reported.iter().take(ENTRIES_MAX - self.0.len());
        self.0.extend(fitting.map(|entry| (now, entry.clone())));
    }

    /// Returns the sets for which at least `waiters_min` transactions have waited on average.
    pub(super) fn contended_sets(&self, ring_size: usize, waiters_min: u32) -> Vec<ContendedSet> {
        let components = self.components(ring_size).into_values();
        let sets = components.filter_map(|entries| {
            let per_s = |of: fn(&Contention) -> u32| {
                let values = entries.iter().map(|(_, entry)| f64::from(of(entry)));
                values.sum::<f64>() / WINDOW.as_secs_f64()
            };
            let conflicts_per_s = per_s(|entry| entry.conflicts);
            let is_contended = entries.first()?.0 + SUSTAINED_FOR <= entries.last()?.0
                && conflicts_per_s >= CONFLICTS_PER_S_MIN
                && per_s(|entry| entry.wait_ms) >= 1000.0 * f64::from(waiters_min);
            let vnodes = entries.iter().flat_map(|(_, entry)| &entry.vnodes);
            is_contended.then(|| ContendedSet {
                vnodes: vnodes.map(|vnode| Vnode(*vnode as u16)).collect(),
                conflicts_per_s,
            })
        });
        sets.collect()
    }

    /// Partitions the valid entries into connected components, with a union-find over the vnodes.
    fn components(&self, ring_size: usize) -> BTreeMap<usize, Vec<&(Duration, Contention)>> {
        let valid = self.0.iter().filter(|(_, entry)| {
            let highest = entry.vnodes.iter().max();
            highest.is_some_and(|vnode| (*vnode as usize) < ring_size)
        });
        let mut parents = Vec::from_iter(0..ring_size);
        for pair in valid.clone().flat_map(|(_, entry)| entry.vnodes.windows(2)) {
            let (one, other) = (root(&mut parents, pair[0]), root(&mut parents, pair[1]));
            parents[other] = one;
        }
        let mut components = BTreeMap::<usize, Vec<_>>::new();
        for entry in valid {
            let root = root(&mut parents, entry.1.vnodes[0]);
            components.entry(root).or_default().push(entry);
        }
        components
    }
}

fn root(parents: &mut [usize], vnode: u32) -> usize {
    let mut at = vnode as usize;
    while parents[at] != at {
        parents[at] = parents[parents[at]];
        at = parents[at];
    }
    at
}
