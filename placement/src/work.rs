//! Tracks the reported load, and the scheduler's timers. The state lives in the placement leader's memory, so a new leader
//! starts empty and does no load-based rebalancing in its first minutes.

use std::cell::LazyCell;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use caucus_api::placement::{HandOver, KeyLoad, Load, VnodeLoad as LoadReport};
use caucus_ring::{ClusterMap, GroupId, NodeId, Vnode};

use crate::catalog::Catalog;
use crate::colocation::{ColocationInputs, ColocationTracker};
use crate::planner::{CopyKind, GROUP_COST_MIN, PlannerLimits, VnodeLoad, Weights};
use crate::progress::{CopyTracker, WorkTracker};
use crate::scheduler::{Action, CopyOverruns, Decision, DiskReserves, Health, Timers};
use crate::split_tracker::{SplitConditions, SplitTracker};

/// The time constant of the moving average of request rates.
const MEAN_OVER: Duration = Duration::from_secs(600);
/// The load is steady while no group's request cost drifts by more than `1 / STEADY_PART` of the mean.
const STEADY_PART: u64 = 10;
/// The maximum number of hot keys tracked per node.
const KEYS_MAX: usize = 32;

/// The load statistics and imbalance timers of the placement leader.
#[derive(Debug, Default)]
pub(crate) struct LoadTracker {
    pub(crate) splits: SplitTracker,
    pub(crate) colocation: ColocationTracker,
    pub(crate) progress: WorkTracker,
    pub(crate) copies: CopyTracker,
    pub(crate) reserves: DiskReserves,
    pub(crate) overruns: CopyOverruns,
    /// The last time at which moves delayed a deposition.
    pub(crate) deposition_at: Option<Duration>,
    /// By vnode and group. The group is 0 unless the vnode is split.
    vnodes: BTreeMap<(Vnode, u32), VnodeLoadRecord>,
    keys: BTreeMap<NodeId, Vec<KeyLoad>>,
    timers: Timers,
    /// The request cost of each group at the start of the current period of steady load.
    steady: (Duration, BTreeMap<GroupId, u64>),
    /// The admitted leadership transfers, by the current leader.
    transfers: BTreeMap<NodeId, HandOver>,
}

/// A vnode's load, as last reported by the leader of its group.
#[derive(Debug)]
struct VnodeLoadRecord {
    node: NodeId,
    last_report: Duration,
    /// Whether the node's last report has omitted the vnode.
    is_omitted: bool,
    now: VnodeLoad,
    /// The load with request rates replaced by their moving averages.
    mean: VnodeLoad,
}

impl LoadTracker {
    /// Records the load of the vnodes that a node serves. A vnode that the node no longer lists counts as idle. A whole
    /// vnode keeps its size for one more report, because its next leader may not have reported it yet.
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
            let listed = reported.remove(vnode);
            let keeps_size = vnode.1 == 0 && !known.is_omitted;
            let idle = VnodeLoad {
                bytes: if keeps_size { known.now.bytes } else { 0 },
                ..VnodeLoad::default()
            };
            known.is_omitted = listed.is_none();
            known.record_sample(listed.unwrap_or(idle), now);
        }
        for (vnode, load) in reported {
            let known = self.vnodes.entry(vnode).or_insert(VnodeLoadRecord {
                node,
                last_report: now,
                is_omitted: false,
                now: load,
                mean: load,
            });
            (known.node, known.is_omitted) = (node, false);
            known.record_sample(load, now);
        }
        self.vnodes.retain(|_, known| !known.is_idle());
        let keys = load.keys.iter().take(KEYS_MAX).cloned();
        self.keys.insert(node, keys.collect());
    }

    /// Counts the vnodes of silent nodes as idle, because the next leader replaces only the records that it lists. A part of
    /// a split vnode keeps its size only while its group `owns` keys of that vnode.
    fn decay_silent(
        &mut self,
        alive: &BTreeSet<NodeId>,
        owns: impl Fn(Vnode, GroupId) -> bool,
        now: Duration,
    ) {
        for ((vnode, group), known) in &mut self.vnodes {
            if !alive.contains(&known.node) {
                let keeps_size = *group == 0 || owns(*vnode, GroupId(*group));
                let idle = VnodeLoad {
                    bytes: if keeps_size { known.now.bytes } else { 0 },
                    ..VnodeLoad::default()
                };
                known.record_sample(idle, now);
            }
        }
        self.keys.retain(|node, _| alive.contains(node));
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
            ..Load::default()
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

    /// Adds the weights, the timers and the trackers' proposals to `health`. Must be called periodically.
    pub(crate) fn add_load(
        &mut self,
        health: &mut Health,
        (catalog, map): (&Catalog, &ClusterMap),
        limits: PlannerLimits,
        now: Duration,
    ) {
        let owns = |vnode, group| map.groups_of(vnode).contains(&group);
        self.decay_silent(&health.usable, owns, now);
        let load = |vnode| {
            let parts = self.vnodes.range((vnode, 0)..=(vnode, u32::MAX));
            parts.map(|(_, known)| known.now).sum()
        };
        // Only contention needs the current costs.
        let current = LazyCell::new(|| costs(&self.vnodes, map, |it| it.now));
        let inputs = ColocationInputs {
            catalog,
            waiters_min: limits.colocate_waiters,
            linked: &self.splits.links.all,
            cost: &|group| current.get(&group).copied().unwrap_or(0),
            load: &load,
        };
        health.from_samples = self.colocation.propose(&inputs, now);
        let mut colocated = self.colocation.colocated();
        let conditions = SplitConditions {
            unready: &health.unready,
            colocated: &colocated,
        };
        let splits = self.splits.propose(catalog, map, conditions, now);
        health.from_samples.extend(splits);
        let stored = |vnode: Vnode, group: GroupId| {
            let part = self.vnodes.get(&(vnode, group.0));
            let known = part.or_else(|| self.vnodes.get(&(vnode, 0)));
            known.map_or(0, |it| it.now.bytes)
        };
        health.move_bytes = self.splits.move_bytes(map, stored);
        // The size samples are uncompressed already, so the ratio applies only to the size on disk.
        health.range_copy_bytes = self.splits.move_bytes(map, |vnode, group| {
            let bytes = stored(vnode, group);
            self.copies.costs.bytes(CopyKind::Move, group, bytes)
        });
        let (mut whole, mut ranges) = (BTreeMap::new(), Vec::new());
        for ((vnode, group), known) in &self.vnodes {
            match group {
                0 => _ = whole.insert(*vnode, known.mean),
                _ => ranges.push((GroupId(*group), known.mean)),
            }
        }
        health.weights = Weights::new(map.ring(), &whole, &ranges, catalog.groups().count());
        colocated.union_with(&self.splits.links.strong);
        health.weights.colocated = colocated;
        health.weights.costs = self.copies.costs.clone();
        health.estimate_factors = self.overruns.factors();
        let averages = costs(&self.vnodes, map, |it| it.mean);
        health.steady_since = self.steady_since(averages, &health.without_quorum, now);
        self.timers.now = now;
        health.timers = self.timers.clone();
    }

    /// Returns the time since which the average request cost of every group has hardly changed. The average lags behind a
    /// shift of the load, so a plan that is made before it has settled would be reversed by the next one. No plan
    /// involves a `lost` group, whose average decays.
    fn steady_since(
        &mut self,
        mut costs: BTreeMap<GroupId, u64>,
        lost: &BTreeSet<GroupId>,
        now: Duration,
    ) -> Duration {
        costs.retain(|group, _| !lost.contains(group));
        let mean = costs.values().sum::<u64>() / costs.len().max(1) as u64;
        let drift_max = mean.max(GROUP_COST_MIN as u64) / STEADY_PART;
        let is_near = |(id, cost): (_, &u64)| {
            self.steady
                .1
                .get(id)
                .is_some_and(|it| it.abs_diff(*cost) <= drift_max)
        };
        if !costs.iter().all(is_near) {
            self.steady = (now, costs);
        }
        self.steady.0
    }

    /// Records a round of the scheduler, and replaces the transfers that wait for the nodes' next reports.
    pub(crate) fn record(&mut self, catalog: &Catalog, health: &Health, decisions: &[Decision]) {
        self.timers.record(catalog, health, decisions);
        self.transfers.clear();
        for Decision {
            proposal,
            wait_reason,
            ..
        } in decisions
        {
            if let (&Action::Transfer { group, from, to }, None) = (&proposal.action, wait_reason)
                && group != GroupId::PLACEMENT
            {
                let (group, to) = (group.0, to.0);
                self.transfers.insert(from, HandOver { group, to });
            }
        }
    }

    /// Returns the leadership transfer that a node should perform. Each transfer is returned once.
    pub(crate) fn advice(&mut self, node: NodeId) -> Option<HandOver> {
        let transfer = self.transfers.remove(&node)?;
        let (group, to) = (GroupId(transfer.group), NodeId(transfer.to));
        self.timers.record_transfer(group, node, to);
        Some(transfer)
    }
}

/// Returns the request cost of each group.
fn costs(
    vnodes: &BTreeMap<(Vnode, u32), VnodeLoadRecord>,
    map: &ClusterMap,
    load: fn(&VnodeLoadRecord) -> VnodeLoad,
) -> BTreeMap<GroupId, u64> {
    let mut costs = BTreeMap::from_iter(map.groups().iter().map(|group| (group.id, 0)));
    for ((vnode, group), known) in vnodes {
        let owner = match group {
            0 => map.owner(*vnode),
            _ => GroupId(*group),
        };
        costs
            .entry(owner)
            .and_modify(|cost| *cost += load(known).cost());
    }
    costs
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
    fn a_vnode_keeps_its_size_until_its_next_leader_can_report_it() {
        let (mut work, mut listed, omitted) = (LoadTracker::default(), load(0.0), Load::default());
        listed.vnodes[0].bytes = 500;
        for (node, report, bytes) in [
            (1, &listed, Some(500)),
            (1, &omitted, Some(500)),
            (2, &listed, Some(500)),
            (2, &omitted, Some(500)),
            (2, &omitted, None),
        ] {
            work.take(NodeId(node), report, Duration::ZERO);
            let known = work.vnodes.get(&(Vnode(7), 0));
            assert_eq!(known.map(|it| it.now.bytes), bytes);
        }
    }

    #[test]
    fn a_silent_node_keeps_only_the_sizes_that_its_groups_still_own() {
        for (group, owns, bytes) in [(0, false, 500), (3, true, 500), (3, false, 0)] {
            let report = |reads, bytes| {
                let mut report = load(reads);
                (report.vnodes[0].group, report.vnodes[0].bytes) = (group, bytes);
                report
            };
            let (mut work, mut busy) = (LoadTracker::default(), report(100.0, 500));
            busy.keys.push(KeyLoad::default());
            work.take(NodeId(1), &busy, Duration::ZERO);
            work.decay_silent(&[NodeId(1)].into(), |_, _| owns, MEAN_OVER);
            assert_eq!(work.recorded_load(), busy);
            work.decay_silent(&[NodeId(2)].into(), |_, _| owns, 6 * MEAN_OVER);
            assert_eq!(work.recorded_load(), report(0.0, bytes));
            assert!(work.vnodes[&(Vnode(7), group)].mean.reads < 1.0);
        }
    }

    #[test]
    fn the_decay_of_a_lost_group_does_not_end_a_steady_load() {
        let mut work = LoadTracker::default();
        let mut since = |second_cost, lost: &[GroupId], seconds| {
            let costs = [(GroupId(1), 1 << 20), (GroupId(2), second_cost)];
            let (lost, now) = (lost.iter().copied().collect(), Duration::from_secs(seconds));
            work.steady_since(costs.into(), &lost, now).as_secs()
        };
        assert_eq!(since(1 << 20, &[], 1), 1);
        assert_eq!(since(0, &[GroupId(2)], 2), 1);
        assert_eq!(since(0, &[], 3), 3);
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
