//! Tracks the reported load of vnodes and leaders, and how long it has been imbalanced. The state lives in the
//! placement leader's memory, so a new leader starts empty and does no load-based rebalancing in its first minutes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use caucus_api::placement::{HandOver, KeyLoad, Load, VnodeLoad as LoadReport};
use caucus_ring::{GroupId, NodeId, PlannedMove, Vnode};

use crate::catalog::Catalog;
use crate::colocation::{ColocationInputs, ColocationTracker};
use crate::planner::{self, GroupTarget, PlannerLimits, VnodeLoad, Weights};
use crate::split_tracker::SplitTracker;

/// The time constant of the moving average of request rates.
const MEAN_OVER: Duration = Duration::from_secs(600);
/// The time for which groups must be imbalanced before vnodes move because of load.
const UNEVEN_FOR: Duration = Duration::from_secs(600);
/// The cooldown between the last vnode move and a load-based rebalance.
const MOVE_COOLDOWN: Duration = Duration::from_secs(3600);
/// The time for which leaders must be imbalanced before a transfer. Leaders settle by themselves after a restart, and
/// an operator may want a temporary imbalance.
const LEADS_UNEVEN_FOR: Duration = Duration::from_secs(300);
/// The cooldown between leadership transfers for balancing.
const TRANSFER_COOLDOWN: Duration = Duration::from_secs(60);
/// The maximum time for which a routing rule change may freeze vnodes.
const RULES_TIMEOUT: Duration = Duration::from_secs(3);
/// The maximum number of hot keys tracked per node.
const KEYS_MAX: usize = 32;

/// The load statistics and imbalance timers of the placement leader.
#[derive(Debug, Default)]
pub(crate) struct LoadTracker {
    pub(crate) splits: SplitTracker,
    pub(crate) colocation: ColocationTracker,
    /// By vnode and group. The group is 0 unless the vnode is split.
    vnodes: BTreeMap<(Vnode, u32), VnodeLoadRecord>,
    keys: BTreeMap<NodeId, Vec<KeyLoad>>,
    uneven_since: Option<Duration>,
    moved_at: Option<Duration>,
    leads_uneven_since: Option<Duration>,
    /// The number of groups that the cluster should have, and the time since which that has been so.
    target_since: Option<(GroupTarget, Duration)>,
    /// The version of the pending routing rules, and the time at which their timeout started.
    rules_since: Option<(u64, Duration)>,
    /// The number of the reservation to stop a node, and the time at which this leader first saw it.
    stop_since: Option<(u64, Duration)>,
    /// The pending leadership transfer, with the node that is currently the leader.
    pending_transfer: Option<(NodeId, HandOver)>,
    /// The transfers into the preferred zone, by the current leader. They have no delay and no cooldown.
    pub(crate) zone_transfers: BTreeMap<NodeId, HandOver>,
}

/// A vnode's load, as last reported by the leader of its group.
#[derive(Debug)]
struct VnodeLoadRecord {
    node: NodeId,
    last_report: Duration,
    now: VnodeLoad,
    /// The load with request rates replaced by their moving averages.
    mean: VnodeLoad,
}

impl LoadTracker {
    /// Records the load of the vnodes that a node serves. A vnode that the node no longer lists counts as idle.
    pub(crate) fn take(&mut self, node: NodeId, load: &Load, now: Duration) {
        let reported = load.vnodes.iter().filter_map(|reported| {
            let vnode = Vnode(u16::try_from(reported.vnode).ok()?);
            let load = VnodeLoad {
                bytes: reported.bytes,
                reads: reported.reads.into(),
                writes: reported.writes.into(),
            };
            Some(((vnode, reported.group), load))
        });
        let mut reported: BTreeMap<(Vnode, u32), VnodeLoad> = reported.collect();
        // After a split or a merge, the averages of the earlier form would count the load twice.
        let is_split = |((vnode, group), _): (&(Vnode, u32), _)| (*vnode, *group != 0);
        let forms: BTreeMap<Vnode, bool> = reported.iter().map(is_split).collect();
        self.vnodes.retain(|(vnode, group), _| {
            forms
                .get(vnode)
                .is_none_or(|is_split| *is_split == (*group != 0))
        });
        for (vnode, known) in self
            .vnodes
            .iter_mut()
            .filter(|(_, known)| known.node == node)
        {
            known.record_sample(reported.remove(vnode).unwrap_or_default(), now);
        }
        for (vnode, load) in reported {
            let known = self.vnodes.entry(vnode).or_insert(VnodeLoadRecord {
                node,
                last_report: now,
                now: load,
                mean: load,
            });
            known.node = node;
            known.record_sample(load, now);
        }
        self.vnodes.retain(|_, known| !known.is_idle());
        let keys = load.keys.iter().take(KEYS_MAX).cloned();
        self.keys.insert(node, keys.collect());
    }

    /// Returns all recorded load, for hot spot analysis.
    pub(crate) fn recorded_load(&self) -> Load {
        let vnodes = self
            .vnodes
            .iter()
            .map(|((vnode, group), known)| LoadReport {
                vnode: vnode.0.into(),
                group: *group,
                bytes: known.now.bytes,
                reads: known.now.reads as f32,
                writes: known.now.writes as f32,
            });
        Load {
            vnodes: vnodes.collect(),
            keys: self.keys.values().flatten().cloned().collect(),
            samples: Vec::new(),
        }
    }

    /// Returns a vnode's most requested directory, if known.
    pub(crate) fn busiest(&self, vnode: Vnode) -> Option<&[u8]> {
        let keys = self.keys.values().flatten();
        let keys = keys.filter(|known| known.vnode == u32::from(vnode.0));
        let most = keys.max_by(|one, other| one.requests.total_cmp(&other.requests))?;
        let end = most.key.iter().rposition(|byte| *byte == b'/')?;
        Some(&most.key[..=end])
    }

    /// Returns the weights of all vnodes in the catalog.
    pub(crate) fn weights(&self, catalog: &Catalog, ring: &caucus_ring::Ring) -> Weights {
        let (mut whole, mut ranges) = (BTreeMap::new(), Vec::new());
        for ((vnode, group), known) in &self.vnodes {
            match group {
                0 => _ = whole.insert(*vnode, known.mean),
                _ => ranges.push((GroupId(*group), known.mean)),
            }
        }
        Weights::with_ranges(ring, &whole, &ranges, catalog.groups().count())
            .with_colocated(self.colocation.colocated())
    }

    /// Returns the next move that colocates contended vnodes. Must be called periodically.
    pub(crate) fn next_colocation(
        &mut self,
        catalog: &Catalog,
        limits: PlannerLimits,
        unready: &BTreeSet<GroupId>,
        now: Duration,
    ) -> Option<PlannedMove> {
        let load = |vnode| {
            self.vnodes
                .get(&(vnode, 0))
                .map(|known| known.now)
                .unwrap_or_default()
        };
        let inputs = ColocationInputs {
            catalog,
            limits,
            unready,
            load: &load,
        };
        self.colocation.next(&inputs, now)
    }

    /// Whether vnodes should move because groups are imbalanced. Must be called periodically.
    pub(crate) fn is_due(&mut self, catalog: &Catalog, weights: &Weights, now: Duration) -> bool {
        let pending = catalog.pending();
        if !pending.moves.is_empty() || !pending.planned.is_empty() {
            self.moved_at = Some(now);
        }
        let is_uneven = planner::is_uneven(catalog, weights);
        let since = lasts(&mut self.uneven_since, is_uneven, now);
        let rests = |moved: Duration| now.saturating_sub(moved) < MOVE_COOLDOWN;
        since >= UNEVEN_FOR && !self.moved_at.is_some_and(rests)
    }

    /// Returns the target once it has been stable for its delay. Must be called periodically.
    pub(crate) fn due_target(
        &mut self,
        target: Option<GroupTarget>,
        now: Duration,
    ) -> Option<GroupTarget> {
        let known = self.target_since.filter(|(it, _)| Some(*it) == target);
        self.target_since = known.or_else(|| Some((target?, now)));
        let (target, since) = self.target_since?;
        (now.saturating_sub(since) >= target.delay).then_some(target)
    }

    /// Whether a routing rule change has timed out. Must be called periodically.
    pub(crate) fn are_rules_late(&mut self, catalog: &Catalog, now: Duration) -> bool {
        let pending = catalog.pending();
        // The rule change makes no progress until vnode moves have finished, so that time does not count.
        let change = pending.rules.change.filter(|_| pending.moves.is_empty());
        let version = change.map(|change| change.rules.version());
        let known = self
            .rules_since
            .filter(|(known, _)| Some(*known) == version);
        self.rules_since = known.or_else(|| Some((version?, now)));
        let waits = |(_, since): (u64, Duration)| now.saturating_sub(since) >= RULES_TIMEOUT;
        self.rules_since.is_some_and(waits)
    }

    /// Returns the number of the reservation to stop a node, if its time is up. Must be called periodically.
    pub(crate) fn expired_stop(&mut self, catalog: &Catalog, now: Duration) -> Option<u64> {
        let stop = catalog.pending().stop?;
        self.stop_since
            .take_if(|(number, _)| *number != stop.number);
        let (number, since) = *self.stop_since.get_or_insert((stop.number, now));
        (now.saturating_sub(since).as_secs() >= stop.seconds.into()).then_some(number)
    }

    /// Checks whether a leadership transfer would improve the balance. Must be called periodically.
    pub(crate) fn check_leader_balance(
        &mut self,
        catalog: &Catalog,
        leaders: &BTreeMap<GroupId, NodeId>,
        usable: &BTreeSet<NodeId>,
        (oracle, weights): (Option<NodeId>, &Weights),
        now: Duration,
    ) {
        let wanted = planner::lead(catalog, leaders, usable, oracle, weights);
        let since = lasts(&mut self.leads_uneven_since, wanted.is_some(), now);
        let wanted = wanted.filter(|_| since >= LEADS_UNEVEN_FOR);
        self.pending_transfer = wanted.and_then(|(group, to)| {
            let pending_transfer = HandOver {
                group: group.0,
                to: to.0,
            };
            Some((*leaders.get(&group)?, pending_transfer))
        });
    }

    /// Returns the leadership transfer that a node should perform. Each transfer is returned once.
    pub(crate) fn advice(&mut self, node: NodeId, now: Duration) -> Option<HandOver> {
        if let Some(transfer) = self.zone_transfers.remove(&node) {
            return Some(transfer);
        }
        let (_, pending_transfer) = self
            .pending_transfer
            .take_if(|(leader, _)| *leader == node)?;
        self.leads_uneven_since = Some((now + TRANSFER_COOLDOWN).saturating_sub(LEADS_UNEVEN_FOR));
        Some(pending_transfer)
    }
}

/// Tracks when a condition became true, and returns how long it has held.
fn lasts(since: &mut Option<Duration>, is_so: bool, now: Duration) -> Duration {
    match is_so {
        true => now.saturating_sub(*since.get_or_insert(now)),
        false => {
            *since = None;
            Duration::ZERO
        }
    }
}

impl VnodeLoadRecord {
    fn record_sample(&mut self, load: VnodeLoad, now: Duration) {
        let passed = now.saturating_sub(self.last_report).as_secs_f64();
        let new = 1.0 - (-passed / MEAN_OVER.as_secs_f64()).exp();
        let mean = |old: f64, now: f64| old + (now - old) * new;
        self.mean = VnodeLoad {
            bytes: load.bytes,
            reads: mean(self.mean.reads, load.reads),
            writes: mean(self.mean.writes, load.writes),
        };
        (self.now, self.last_report) = (load, now);
    }

    fn is_idle(&self) -> bool {
        let VnodeLoad {
            bytes,
            reads,
            writes,
        } = self.mean;
        bytes == 0 && reads + writes < 0.01
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn load(reads: f32) -> Load {
        let reported = LoadReport {
            vnode: 7,
            reads,
            ..LoadReport::default()
        };
        Load {
            vnodes: vec![reported],
            ..Load::default()
        }
    }

    fn mean(work: &LoadTracker) -> Option<f64> {
        work.vnodes
            .get(&(Vnode(7), 0))
            .map(|known| known.mean.reads)
    }

    #[test]
    fn group_target_takes_effect_once_it_is_stable() {
        let (mut work, second) = (LoadTracker::default(), Duration::from_secs(1));
        let mut due = |nodes: usize, at: u32| {
            let target = GroupTarget {
                nodes,
                groups: nodes,
                delay: 60 * second,
            };
            work.due_target(Some(target), at * second).is_some()
        };
        let samples = [(4, 0), (4, 59), (5, 60), (5, 119), (5, 120)];
        let results = samples.map(|(nodes, at)| due(nodes, at));
        assert_eq!(results, [false, false, false, false, true]);
    }

    #[test]
    fn request_rate_is_averaged_across_leaders() {
        let (mut work, minute) = (LoadTracker::default(), Duration::from_secs(60));
        work.take(NodeId(1), &load(100.0), minute);
        assert_eq!(mean(&work), Some(100.0), "the first sample is the average");
        // Another node is the leader, and one busy minute barely moves the average.
        work.take(NodeId(2), &load(1000.0), 2 * minute);
        let busy = mean(&work).unwrap();
        assert!((150.0..200.0).contains(&busy), "{busy}");
        // The old leader no longer reports the vnode.
        work.take(NodeId(1), &Load::default(), 2 * minute);
        assert_eq!(mean(&work), Some(busy));
        work.take(NodeId(2), &Load::default(), 400 * minute);
        assert_eq!(mean(&work), None, "an idle vnode is dropped");
    }
}
