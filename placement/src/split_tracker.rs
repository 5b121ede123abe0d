//! Collects the keys that group leaders sample, and decides which directories to split or merge. The state lives in the
//! placement leader's memory, so a new leader decides nothing in its first 40 seconds.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use caucus_api::placement::{DirectorySamples, GroupSamples, KeySample};
use caucus_ring::{
    ALL_SPLIT_RANGES_MAX, ClusterMap, GroupId, SPLIT_DIRECTORIES_MAX, SplitDirectory, SplitMode,
    SplitRange, Vnode, VnodeSet, check_split,
};

use crate::catalog::{Catalog, Command, SplitCommand, SplitTarget};
use crate::planner::{
    self, Blocker, CROSSING_MAX, DirectoryLoad, SplitVerdict, WRITE_COST, WeightedKey,
};
use crate::scheduler::{Policy, Proposal, RangeMoveBytes};

/// The number of load reports of each group that one decision uses. A node sends one every ten seconds.
const REPORTS: usize = 4;
/// An older report is discarded, so a group without a leader neither gives nor receives ranges.
const REPORT_AGE_MAX: Duration = Duration::from_secs(60);
/// The interval between decisions.
const DECIDE_EVERY: Duration = Duration::from_secs(5);
/// A directory is hot from this request cost per second, which equals 150 writes or 600 reads.
const HOT_COST: f64 = 600.0;
/// A directory is large from this size of its live keys.
const LARGE_BYTES: f64 = (256 << 20) as f64;
/// The fraction of those thresholds that a range should have at least, and below which a directory is cold.
const SMALL: f64 = 0.25;
/// The time for which a directory must be cold and small before it is merged.
const COLD_FOR: Duration = Duration::from_secs(600);

/// The recent samples, and the decisions that follow from them.
#[derive(Debug, Default)]
pub(crate) struct SplitTracker {
    /// The latest reports of each group, oldest first.
    reports: BTreeMap<GroupId, VecDeque<(Duration, GroupSamples)>>,
    /// The last time at which each group had keys to give or take. Its earlier reports have outdated sizes.
    moved_at: BTreeMap<GroupId, Duration>,
    cold_since: BTreeMap<Vec<u8>, Duration>,
    decided_at: Option<Duration>,
    /// The targets that the catalog does not have yet, each with the word for its directory: hot, large or cold.
    targets: Vec<(&'static str, SplitTarget)>,
    pub(crate) links: Links,
    blockers: Vec<Blocker>,
}

/// The vnodes that transactions connect within one group. Those cause no lock conflicts until the vnodes are separated.
#[derive(Debug, Default)]
pub(crate) struct Links {
    pub(crate) all: VnodeSet,
    /// Those whose transactions are a large part of a directory's load.
    pub(crate) strong: VnodeSet,
}

/// The state of the cluster on which a decision depends.
#[derive(Clone, Copy)]
pub(crate) struct SplitConditions<'a> {
    /// The groups that cannot take keys now.
    pub(crate) unready: &'a BTreeSet<GroupId>,
    /// The vnodes that colocation keeps together.
    pub(crate) colocated: &'a VnodeSet,
}

/// The load of groups and directories in one unit.
#[derive(Default)]
struct Measurement {
    groups: BTreeMap<GroupId, f64>,
    directories: BTreeMap<Vec<u8>, DirectoryLoad>,
}

impl SplitTracker {
    /// Records the samples of the groups that a node leads.
    pub(crate) fn take(&mut self, catalog: &Catalog, samples: &[GroupSamples], now: Duration) {
        for reported in samples {
            if catalog.group(GroupId(reported.group)).is_some() {
                let reports = self.reports.entry(GroupId(reported.group)).or_default();
                reports.push_back((now, reported.clone()));
                reports.drain(..reports.len().saturating_sub(REPORTS));
            }
        }
    }

    /// Returns the splits and merges that are wanted. Must be called periodically.
    pub(crate) fn propose(
        &mut self,
        catalog: &Catalog,
        map: &ClusterMap,
        conditions: SplitConditions<'_>,
        now: Duration,
    ) -> Vec<Proposal> {
        for group in self.changing_groups(map, conditions.unready) {
            self.moved_at.insert(group, now);
        }
        if self.decided_at.is_none_or(|at| now >= at + DECIDE_EVERY) {
            self.decided_at = Some(now);
            self.decide(catalog, map, conditions, now);
        }
        self.targets.retain(|(_, target)| {
            let known = catalog.splits().directory(&target.prefix);
            let is_set = planned_layout(map, &target.prefix) == target.ranges
                || known.is_some_and(|it| it.target.as_ref() == Some(&target.ranges));
            let is_needed = known.is_some() || !target.ranges.is_empty();
            let receives = |id| planner::receiving_groups(catalog).any(|group| group == id);
            let is_possible = target.ranges.iter().all(|range| receives(range.group));
            is_possible && !is_set && is_needed
        });
        let proposals = self.targets.iter().map(|(word, target)| {
            let command = Command::Split(SplitCommand::SetTarget(target.clone()));
            Proposal::new(Policy::Splits, subject(word, &target.prefix), command)
        });
        proposals.collect()
    }

    /// Returns the hot or large directories that stay as they are, with the reasons.
    pub(crate) fn blockers(&self) -> &[Blocker] {
        &self.blockers
    }

    /// Estimates the bytes of each remaining move of a split or merge. Directories without size samples are small.
    ///
    /// The samples cover only live keys, but a move also copies their history. `stored_bytes` returns the size of a group's
    /// part of a vnode with its history, which is assumed to be spread like the live keys.
    pub(crate) fn move_bytes(
        &self,
        map: &ClusterMap,
        stored_bytes: impl Fn(Vnode, GroupId) -> u64,
    ) -> RangeMoveBytes {
        let mut estimates = RangeMoveBytes::new();
        for directory in map
            .splits()
            .directories
            .iter()
            .filter(|it| it.target.is_some())
        {
            let (prefix, vnode) = (&directory.prefix, directory.vnode);
            let sizes = self.last_sizes(map, prefix);
            for (groups, keys) in directory.remaining_moves(map.owner(vnode)) {
                let moving = sizes.iter().filter(|it| keys.contains(vnode, &it.key));
                let bytes: f64 = moving.map(|sample| sample.weight).sum();
                let source = sizes.iter().filter(|it| map.locate(&it.key).1 == groups.0);
                let source_bytes: f64 = source.map(|sample| sample.weight).sum();
                let factor = stored_bytes(vnode, groups.0) as f64 / source_bytes.max(1.0);
                estimates.insert((prefix.clone(), groups), (bytes * factor.max(1.0)) as u64);
            }
        }
        estimates
    }

    /// Returns each group's latest size samples of a directory, without the keys that have since left the group.
    fn last_sizes(&self, map: &ClusterMap, prefix: &[u8]) -> Vec<WeightedKey> {
        let latest = self.reports.iter().filter_map(|(group, reports)| {
            let mut sampled = reports.iter().rev().flat_map(|(_, it)| &it.directories);
            let samples = sampled.find(|it| it.prefix == prefix && !it.sizes.is_empty())?;
            Some(weighted(&samples.sizes, 1.0).filter(|it| map.locate(&it.key).1 == *group))
        });
        latest.flatten().collect()
    }

    /// Returns the groups whose sizes are about to change, because they exchange ranges or a vnode with a sampled
    /// directory. Other vnode moves change a group's size only gradually, and must not hold back splits.
    fn changing_groups(&self, map: &ClusterMap, unready: &BTreeSet<GroupId>) -> BTreeSet<GroupId> {
        let directories = map.splits().directories.iter();
        let ranges = directories.flat_map(|it| it.remaining_moves(map.owner(it.vnode)).into_keys());
        let ranges = ranges.filter(|(_, to)| !unready.contains(to));
        let running = map.pending().moves.values().filter(|running| {
            let reports = self.reports.get(&running.from).into_iter().flatten();
            let mut sampled = reports.flat_map(|(_, report)| &report.directories);
            running.vnodes.homes().is_empty()
                || sampled.any(|it| running.vnodes.vnodes().contains(map.vnode(&it.prefix)))
        });
        let pairs = ranges.chain(running.map(|it| (it.from, it.to)));
        pairs.flat_map(|(from, to)| [from, to]).collect()
    }

    fn decide(
        &mut self,
        catalog: &Catalog,
        map: &ClusterMap,
        conditions: SplitConditions<'_>,
        now: Duration,
    ) {
        self.reports.retain(|_, reports| {
            reports.retain(|(at, _)| now.saturating_sub(*at) <= REPORT_AGE_MAX);
            !reports.is_empty()
        });
        self.moved_at
            .retain(|group, _| catalog.group(*group).is_some());
        let (mut requests, mut sizes) = (Measurement::default(), Measurement::default());
        for group in planner::receiving_groups(catalog) {
            if let Some(reports) = self.reports.get(&group).filter(|it| it.len() == REPORTS) {
                requests.add_requests(group, reports);
                let (at, latest) = &reports[REPORTS - 1];
                if self.moved_at.get(&group).is_none_or(|moved| at > moved) {
                    sizes.add_sizes(group, latest);
                }
            }
        }
        requests.assign_to_groups(map);
        self.links = requests.take_links(map);
        let hot = requests.directories.iter_mut();
        for (prefix, load) in hot.filter(|(_, load)| load.total() >= HOT_COST) {
            load.stored = self.last_sizes(map, prefix);
        }
        self.targets.clear();
        self.blockers.clear();
        self.merge_cold(map, (&requests, &sizes), now);
        sizes.directories.retain(|prefix, size| {
            let busy = requests.directories.get(prefix);
            let Some(busy) = busy.filter(|load| load.total() >= SMALL * HOT_COST) else {
                return true;
            };
            let factor = size.total() / busy.total();
            size.transactions.clone_from(&busy.transactions);
            size.transactions
                .iter_mut()
                .for_each(|txn| txn.weight *= factor);
            // Once a busy directory is split, its ranges follow only its requests, unless those cannot be spread. The last
            // range of a directory that is written at its end would otherwise grow forever.
            let (layout, mut groups) = (planned_layout(map, prefix), requests.groups.clone());
            let verdict = planner::choose_split(&layout, busy, &mut groups, SMALL * busy.total());
            layout.len() == 1 || verdict == SplitVerdict::Concentrated
        });
        self.split_heavy(map, requests, (HOT_COST, "hot"), conditions);
        for (_, planned) in &self.targets {
            sizes.directories.remove(&planned.prefix);
        }
        self.split_heavy(map, sizes, (LARGE_BYTES, "large"), conditions);
    }

    fn merge_cold(
        &mut self,
        map: &ClusterMap,
        (requests, sizes): (&Measurement, &Measurement),
        now: Duration,
    ) {
        let cold = map.splits().directories.iter().filter(|directory| {
            let prefix = &directory.prefix;
            directory.mode == SplitMode::Auto
                && directory.target.is_none()
                && sizes.covers(&layout(map, prefix))
                && requests.of(prefix) < SMALL * HOT_COST
                && sizes.of(prefix) < SMALL * LARGE_BYTES
        });
        let since = |prefix: &Vec<u8>| self.cold_since.get(prefix).copied().unwrap_or(now);
        self.cold_since = cold
            .map(|it| (it.prefix.clone(), since(&it.prefix)))
            .collect();
        let due = self
            .cold_since
            .iter()
            .filter(|(_, since)| now >= **since + COLD_FOR);
        self.targets
            .extend(due.map(|(prefix, _)| ("cold", SplitTarget::automatic(prefix, Vec::new()))));
    }

    /// Plans the directories whose load reaches `threshold`, heaviest first.
    fn split_heavy(
        &mut self,
        map: &ClusterMap,
        mut measured: Measurement,
        (threshold, word): (f64, &'static str),
        conditions: SplitConditions<'_>,
    ) {
        let mut heavy = Vec::from_iter(std::mem::take(&mut measured.directories));
        // A burst that has just begun or ended is no reason to split.
        heavy.retain(|(_, load)| load.total() >= threshold && load.lasting() >= threshold / 2.0);
        heavy.sort_by(|one, other| other.1.total().total_cmp(&one.1.total()));
        for (prefix, load) in heavy {
            // A target that is still being reached is replaced if the load has changed since.
            let current = layout(map, &prefix);
            let layout = planned_layout(map, &prefix);
            if !measured.covers(&current) || !measured.covers(&layout) {
                continue;
            }
            let mut groups = measured.groups.clone();
            let has_range = |id: &GroupId| layout.iter().any(|range| range.group == *id);
            groups.retain(|id, _| has_range(id) || !conditions.unready.contains(id));
            let verdict = planner::choose_split(&layout, &load, &mut groups, SMALL * threshold);
            let obstacle = obstacle(map, &prefix, &verdict, &self.targets);
            match (obstacle, verdict) {
                (_, SplitVerdict::Balanced) => {}
                (None, SplitVerdict::Split(ranges)) => {
                    // The other directories must not count on a split that a pin holds back.
                    let (known, vnode) = (map.splits().directory(&prefix), map.vnode(&prefix));
                    let is_colocated =
                        conditions.colocated.contains(vnode) || self.links.strong.contains(vnode);
                    if known.is_none_or(|it| it.mode == SplitMode::Auto) && !is_colocated {
                        measured.groups.extend(groups);
                    }
                    self.targets
                        .push((word, SplitTarget::automatic(&prefix, ranges)));
                }
                (obstacle, _) => self.blockers.extend(obstacle.map(|(why, remedy)| Blocker {
                    what: subject(word, &prefix),
                    why: why.to_owned(),
                    remedy: remedy.to_owned(),
                })),
            }
        }
    }
}

fn subject(word: &str, prefix: &[u8]) -> String {
    format!("the {word} directory `{}`", prefix.escape_ascii())
}

/// Returns the reason why a directory that overloads its groups is not split, and the remedy.
fn obstacle(
    map: &ClusterMap,
    prefix: &[u8],
    verdict: &SplitVerdict,
    planned: &[(&str, SplitTarget)],
) -> Option<(&'static str, &'static str)> {
    let splits = map.splits();
    let mut others = splits
        .in_vnode(map.vnode(prefix))
        .iter()
        .map(|it| &it.prefix);
    let overlaps =
        others.any(|it| it != prefix && (it.starts_with(prefix) || prefix.starts_with(it)));
    let ranges = match verdict {
        SplitVerdict::Split(ranges) => &ranges[..],
        SplitVerdict::Balanced | SplitVerdict::Concentrated | SplitVerdict::Transactional => &[],
    };
    let added: usize = planned.iter().map(|(_, it)| it.ranges.len()).sum();
    let is_full = splits.range_count() + added + ranges.len() > ALL_SPLIT_RANGES_MAX
        || splits.directory(prefix).is_none()
            && splits.directories.len() + planned.len() >= SPLIT_DIRECTORIES_MAX;
    Some(match verdict {
        _ if check_split(map.rules(), prefix, ranges).is_err() => (
            "recipes, ZooKeeper trees, top-level keys and keys with one tag always stay in one group",
            "spread the load over several names",
        ),
        SplitVerdict::Concentrated => (
            "its load is on a few keys, or on the newest keys only, so a split would gain nothing",
            "spread the load over more keys, and do not begin key names with a time or a counter",
        ),
        SplitVerdict::Transactional => (
            "after a split, many of its transactions would span groups",
            "give the keys of one transaction a common prefix",
        ),
        _ if overlaps || is_full => (
            "it overlaps another split directory, or the split directories or their ranges are at their limit",
            "merge or unpin another directory",
        ),
        SplitVerdict::Balanced | SplitVerdict::Split(_) => return None,
    })
}

/// Returns the current ranges of a directory, beginning at its prefix.
fn layout(map: &ClusterMap, prefix: &[u8]) -> Vec<SplitRange> {
    match map.splits().directory(prefix) {
        Some(known) => known.layout(map.owner(known.vnode)),
        None => vec![SplitRange {
            start: prefix.to_vec(),
            group: map.locate(prefix).1,
        }],
    }
}

/// Like [`layout`], but once the directory has reached its target.
fn planned_layout(map: &ClusterMap, prefix: &[u8]) -> Vec<SplitRange> {
    let known = map.splits().directory(prefix);
    let planned = known.and_then(|known| {
        let ranges = known.target.clone()?;
        let reached = SplitDirectory {
            ranges,
            ..known.clone()
        };
        Some(reached.layout(map.owner(known.vnode)))
    });
    planned.unwrap_or_else(|| layout(map, prefix))
}

fn weighted(samples: &[KeySample], factor: f64) -> impl Iterator<Item = WeightedKey> + '_ {
    samples.iter().map(move |sample| WeightedKey {
        key: sample.key.to_vec(),
        last: sample.last.to_vec(),
        weight: f64::from(sample.weight) * factor,
    })
}

impl Measurement {
    /// Adds the requests of a group. Those of its sampled directories count only after [`Self::assign_to_groups`].
    fn add_requests(&mut self, group: GroupId, reports: &VecDeque<(Duration, GroupSamples)>) {
        let (of_all, of_half) = (1.0 / REPORTS as f64, 2.0 / REPORTS as f64);
        for (number, (_, report)) in reports.iter().enumerate() {
            let cost = f64::from(report.reads) + WRITE_COST * f64::from(report.writes);
            let sum =
                |samples: &[KeySample]| samples.iter().map(|it| f64::from(it.weight)).sum::<f64>();
            let sampled = report.directories.iter();
            let sampled: f64 = sampled
                .map(|it| sum(&it.reads) + WRITE_COST * sum(&it.writes))
                .sum();
            *self.groups.entry(group).or_default() += (cost - sampled).max(0.0) * of_all;
            for samples in &report.directories {
                let load = self.directory(samples);
                let half = &mut load.halves[2 * number / REPORTS];
                half.extend(weighted(&samples.reads, of_half));
                half.extend(weighted(&samples.writes, WRITE_COST * of_half));
                let transactions = weighted(&samples.transactions, WRITE_COST * of_all);
                load.transactions.extend(transactions);
            }
        }
    }

    /// Counts each sampled request for the group that will own its key, so that moves do not invalidate the reports.
    fn assign_to_groups(&mut self, map: &ClusterMap) {
        for (prefix, load) in &self.directories {
            for (group, part) in load.by_group(&planned_layout(map, prefix)) {
                self.groups.entry(group).and_modify(|all| *all += part);
            }
        }
    }

    /// Removes the transactions that reach into other vnodes, and returns the links among them.
    fn take_links(&mut self, map: &ClusterMap) -> Links {
        let mut links = Links::default();
        for (prefix, load) in &mut self.directories {
            let (vnode, total) = (map.vnode(prefix), load.total());
            let (mut linked, mut weight) = (VnodeSet::new(), 0.0);
            for txn in load
                .transactions
                .extract_if(.., |it| map.vnode(&it.last) != vnode)
            {
                let (other, group) = map.locate(&txn.last);
                if group == map.locate(&txn.key).1 {
                    linked.union_with(&[vnode, other].into_iter().collect());
                    weight += txn.weight;
                }
            }
            links.all.union_with(&linked);
            if total >= SMALL * HOT_COST && weight > CROSSING_MAX * total {
                links.strong.union_with(&linked);
            }
        }
        links
    }

    fn add_sizes(&mut self, group: GroupId, report: &GroupSamples) {
        self.groups
            .extend(report.bytes.map(|bytes| (group, bytes as f64)));
        for samples in &report.directories {
            for half in &mut self.directory(samples).halves {
                half.extend(weighted(&samples.sizes, 1.0));
            }
        }
    }

    fn directory(&mut self, samples: &DirectorySamples) -> &mut DirectoryLoad {
        self.directories.entry(samples.prefix.to_vec()).or_default()
    }

    fn of(&self, prefix: &[u8]) -> f64 {
        self.directories
            .get(prefix)
            .map_or(0.0, DirectoryLoad::total)
    }

    /// Whether all groups of a directory have reported.
    fn covers(&self, layout: &[SplitRange]) -> bool {
        layout
            .iter()
            .all(|range| self.groups.contains_key(&range.group))
    }
}
