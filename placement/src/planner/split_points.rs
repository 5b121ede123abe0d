//! Decides from sampled keys whether a directory should be split, and where.
//!
//! The ranges are sized so that the groups end up equally loaded, counting the other load that they already have. Ranges
//! that are chosen from older samples must also spread the newer ones. That test rejects a single hot key as well as a
//! directory that is written only at its end.

use std::collections::BTreeMap;

use caucus_ring::{GroupId, SPLIT_RANGES_MAX, SplitRange};

/// A split must reduce the load of the directory's busiest group to this fraction.
const GAIN: f64 = 0.75;
/// The largest fraction of a directory's load that may become cross-group transactions, which cost about three times as
/// much as other writes.
pub const CROSSING_MAX: f64 = 0.25;

/// A key that stands for a part of a directory's load.
#[derive(Clone, Debug, PartialEq)]
pub struct WeightedKey {
    /// The key, or the first key of a transaction.
    pub key: Vec<u8>,
    /// The last key of a transaction; otherwise empty.
    pub last: Vec<u8>,
    /// The load, as request cost per second or as bytes.
    pub weight: f64,
}

/// The samples of one directory.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct DirectoryLoad {
    /// The older and the newer half of the measurement. The weights of each half add up to the directory's load.
    pub halves: [Vec<WeightedKey>; 2],
    /// The transactions that access several keys.
    pub transactions: Vec<WeightedKey>,
    /// The stored bytes, which a split should move as little as possible. Empty for a small directory.
    pub stored: Vec<WeightedKey>,
}

/// The decision for one directory.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SplitVerdict {
    /// The directory's groups are not much busier than the others.
    Balanced,
    /// The directory should get these ranges.
    Split(Vec<SplitRange>),
    /// The load is on too few keys, or moves through the directory.
    Concentrated,
    /// Too many transactions would span groups.
    Transactional,
}

impl DirectoryLoad {
    /// Returns the load of the directory.
    pub fn total(&self) -> f64 {
        self.samples().map(|(_, weight)| weight).sum()
    }

    /// Returns the load that each group gets under a layout that begins at the directory's prefix.
    pub fn by_group(&self, layout: &[SplitRange]) -> BTreeMap<GroupId, f64> {
        parts(layout, self.samples())
    }

    /// Returns the load in the quieter half of the measurement.
    pub fn lasting(&self) -> f64 {
        let [older, newer] = [0, 1].map(|half| self.half(half).map(|(_, weight)| weight).sum());
        f64::min(older, newer)
    }

    /// Returns the samples of both halves, with weights that add up to the load.
    fn samples(&self) -> impl Iterator<Item = (&[u8], f64)> {
        let both = self.halves.iter().flatten();
        both.map(|sample| (&sample.key[..], sample.weight / 2.0))
    }

    fn half(&self, half: usize) -> impl Iterator<Item = (&[u8], f64)> {
        let samples = self.halves[half].iter();
        samples.map(|sample| (&sample.key[..], sample.weight))
    }
}

/// Decides on a directory with the current ranges `layout`, which begin at its prefix. `groups` holds the whole load of
/// the groups that may receive ranges, and is updated if the verdict is a split. No range gets much less than `range_min`.
pub fn choose_split(
    layout: &[SplitRange],
    load: &DirectoryLoad,
    groups: &mut BTreeMap<GroupId, f64>,
    range_min: f64,
) -> SplitVerdict {
    let mut others = groups.clone();
    for (group, part) in parts(layout, load.samples()) {
        others
            .entry(group)
            .and_modify(|all| *all = (*all - part).max(0.0));
    }
    let busiest = |parts: BTreeMap<GroupId, f64>| {
        let loads = parts
            .iter()
            .map(|(id, part)| others.get(id).unwrap_or(&0.0) + part);
        loads.fold(0.0, f64::max)
    };
    let shares = shares(layout, &others, load.total(), range_min);
    let current = busiest(parts(layout, load.samples()));
    if shares.is_empty() || busiest(shares.iter().copied().collect()) > GAIN * current {
        return SplitVerdict::Balanced;
    }
    let (prefix, shares) = (&layout[0].start, cheapest_order(layout, load, shares));
    let trial = cut(prefix, &shares, load.half(0).collect());
    let is_spread =
        busiest(parts(&trial, load.half(1))) <= GAIN * busiest(parts(layout, load.half(1)));
    let ranges = cut(prefix, &shares, load.samples().collect());
    if !is_spread || ranges.len() < 2 {
        return SplitVerdict::Concentrated;
    }
    let crosses = |txn: &&WeightedKey| range_of(&ranges, &txn.key) != range_of(&ranges, &txn.last);
    let crossing = load.transactions.iter().filter(crosses);
    if crossing.map(|txn| txn.weight).sum::<f64>() > CROSSING_MAX * load.total() {
        return SplitVerdict::Transactional;
    }
    for (group, part) in parts(&ranges, load.samples()) {
        others.entry(group).and_modify(|all| *all += part);
    }
    *groups = others;
    SplitVerdict::Split(ranges)
}

/// Returns the index of the range that contains a key.
fn range_of(layout: &[SplitRange], key: &[u8]) -> usize {
    let passed = layout.partition_point(|range| &range.start[..] <= key);
    passed.saturating_sub(1)
}

/// Returns the load that each group gets under a layout.
fn parts<'a>(
    layout: &[SplitRange],
    samples: impl Iterator<Item = (&'a [u8], f64)>,
) -> BTreeMap<GroupId, f64> {
    let mut parts = BTreeMap::new();
    for (key, weight) in samples {
        *parts
            .entry(layout[range_of(layout, key)].group)
            .or_default() += weight;
    }
    parts
}

/// Distributes `total` so that the least loaded groups reach one level. The groups of `layout` come first and keep their
/// order, so that few keys move.
fn shares(
    layout: &[SplitRange],
    others: &BTreeMap<GroupId, f64>,
    total: f64,
    range_min: f64,
) -> Vec<(GroupId, f64)> {
    let place = |id: GroupId| layout.iter().take_while(|range| range.group != id).count();
    // A small advantage keeps the current groups ahead of equally loaded ones.
    let rank = |(id, load): &(GroupId, f64)| match place(*id) < layout.len() {
        true => load - range_min / 2.0,
        false => *load,
    };
    let mut groups: Vec<(GroupId, f64)> = others.iter().map(|(id, load)| (*id, *load)).collect();
    groups.sort_by(|one, other| rank(one).total_cmp(&rank(other)));
    groups.truncate(((total / range_min) as usize).clamp(1, SPLIT_RANGES_MAX));
    groups.sort_by(|one, other| one.1.total_cmp(&other.1));
    while let Some((_, most)) = groups.last() {
        let level =
            (total + groups.iter().map(|(_, load)| load).sum::<f64>()) / groups.len() as f64;
        if level - most >= range_min / 2.0 {
            groups.sort_by_key(|(id, _)| (place(*id), *id));
            return groups
                .iter()
                .map(|(id, load)| (*id, level - load))
                .collect();
        }
        groups.pop();
    }
    Vec::new()
}

/// Gives the group with the most stored bytes the place among the shares at which the fewest bytes move. The requests and
/// the bytes of a directory are often in different places, as with the leases and the pods of a Kubernetes cluster.
fn cheapest_order(
    layout: &[SplitRange],
    load: &DirectoryLoad,
    shares: Vec<(GroupId, f64)>,
) -> Vec<(GroupId, f64)> {
    let stored = || load.stored.iter().map(|it| (&it.key[..], it.weight));
    let fullest = parts(layout, stored())
        .into_iter()
        .max_by(|one, other| one.1.total_cmp(&other.1));
    let place = fullest.and_then(|(group, _)| shares.iter().position(|(id, _)| *id == group));
    let Some(place) = place else { return shares };
    let mut samples = Vec::from_iter(load.samples());
    samples.sort_by_key(|(key, _)| *key);
    let orders = std::iter::once(place).chain(0..shares.len()).map(|to| {
        let mut order = shares.clone();
        let share = order.remove(place);
        order.insert(to, share);
        order
    });
    let cheapest = orders.min_by_key(|order| {
        let ranges = cut(&layout[0].start, order, samples.clone());
        let group = |of: &[SplitRange], key| of[range_of(of, key)].group;
        let moving = stored().filter(|(key, _)| group(layout, key) != group(&ranges, key));
        moving.map(|(_, bytes)| bytes as u64).sum::<u64>()
    });
    cheapest.unwrap_or(shares)
}

/// Cuts a directory into one range per share. A group gets no range if a single key covers its whole share.
fn cut(
    prefix: &[u8],
    shares: &[(GroupId, f64)],
    mut samples: Vec<(&[u8], f64)>,
) -> Vec<SplitRange> {
    samples.sort_by_key(|(key, _)| *key);
    let total = |sum, (_, weight): &(&[u8], f64)| sum + weight;
    let scale =
        samples.iter().fold(0.0, total) / shares.iter().map(|(_, share)| share).sum::<f64>();
    let mut ranges = vec![SplitRange {
        start: prefix.to_vec(),
        group: shares[0].0,
    }];
    let (mut share, mut limit) = (0, shares[0].1 * scale);
    let (mut passed, mut previous) = (0.0, None::<&[u8]>);
    for same in samples.chunk_by(|one, other| one.0 == other.0) {
        let (key, weight) = (same[0].0, same.iter().fold(0.0, total));
        if let Some(previous) = previous {
            // A key belongs to the share that contains the middle of its weight.
            while passed + weight / 2.0 > limit && share + 1 < shares.len() {
                share += 1;
                limit += shares[share].1 * scale;
            }
            let group = shares[share].0;
            if ranges.last().is_some_and(|last| last.group != group) {
                // The shortest key that separates the two samples.
                let common = previous.iter().zip(key).take_while(|(a, b)| a == b).count();
                let start = key[..=common].to_vec();
                ranges.push(SplitRange { start, group });
            }
        }
        (passed, previous) = (passed + weight, Some(key));
    }
    ranges
}

#[cfg(test)]
#[path = "split_points_tests.rs"]
mod tests;
