//! Chooses the split points that spread a directory evenly over all groups, by key count.

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::limits::PAGE_KEYS_MAX;
use caucus_api::range::prefix_end;
use caucus_ring::{
    ClusterMap, Revision, Rules, SPLIT_KEY_BYTES_MAX, SPLIT_RANGES_MAX, check_split,
};
use caucus_router::{Error, Listing, ReadAhead, Reason};
use tokio::time::Instant;

use crate::Accessor;

/// The reason that a directory has no split points.
#[derive(Debug, thiserror::Error)]
pub enum SplitPointsError {
    /// The prefix is not a directory that can be split.
    #[error("{0}")]
    InvalidDirectory(String),
    /// Fewer than two groups can take a range.
    #[error("a split needs a second group: run `caucus group add`")]
    TooFewGroups,
    /// The directory with this prefix has no usable point.
    #[error(
        "the directory `{}` has too few keys that differ in their first {SPLIT_KEY_BYTES_MAX} bytes; name the \
         split points with `--at`",
        .0.escape_ascii()
    )]
    TooFewKeys(Bytes),
    /// The deadline passed during the scan.
    #[error(
        "the scan of the directory did not finish ({0}); raise the timeout, or name the split points with `--at`"
    )]
    Deadline(Error),
    /// The scan's pin is broken. A retry reads at a newer revision.
    #[error("the revision was compacted during the scan of the directory")]
    Compacted,
    /// The scan failed for another reason.
    #[error(transparent)]
    Failed(Error),
}

impl Accessor {
    /// Scans a directory, and returns up to one split point for each group after the first. `map` is the current map.
    ///
    /// # Errors
    ///
    /// The directory cannot be split, or the scan fails.
    pub async fn choose_split_points(
        &self,
        mut map: Arc<ClusterMap>,
        prefix: &Bytes,
        deadline: Instant,
    ) -> Result<Vec<Bytes>, SplitPointsError> {
        // A new cluster is ready before all of its groups have started. The scan keeps half of the time.
        let wait_end = deadline - deadline.saturating_duration_since(Instant::now()) / 2;
        while has_starting_owner(&map)
            && let Some(newer) = self.map_after(map.epoch(), wait_end).await
        {
            map = newer;
        }
        let ranges = range_count(&map, prefix)?;
        match scan(self, map.rules(), prefix, ranges, deadline).await {
            Ok(points) if points.is_empty() => Err(SplitPointsError::TooFewKeys(prefix.clone())),
            Ok(points) => Ok(points),
            Err(error) if Instant::now() >= deadline => Err(SplitPointsError::Deadline(error)),
            Err(error) if matches!(error.reason, Reason::Compacted { .. }) => {
                Err(SplitPointsError::Compacted)
            }
            Err(error) => Err(SplitPointsError::Failed(error)),
        }
    }
}

/// Whether a group owns keys but does not serve them yet.
fn has_starting_owner(map: &ClusterMap) -> bool {
    let mut groups = map.groups().iter();
    groups.any(|group| !group.state.can_serve() && map.is_in_use(group.id))
}

/// Checks that the directory can be split, and returns the number of ranges that it should get.
fn range_count(map: &ClusterMap, prefix: &[u8]) -> Result<u64, SplitPointsError> {
    check_split(map.rules(), prefix, &[])
        .map_err(|error| SplitPointsError::InvalidDirectory(error.to_string()))?;
    let emptying = &map.pending().emptying;
    let groups = map.groups().iter();
    let groups = groups.filter(|group| group.state.can_serve() && !emptying.contains(&group.id));
    match groups.count() {
        0 | 1 => Err(SplitPointsError::TooFewGroups),
        groups => Ok(groups.min(SPLIT_RANGES_MAX) as u64),
    }
}

/// Counts the keys, and then reads them page by page at the same revision.
async fn scan(
    accessor: &Accessor,
    rules: &Rules,
    prefix: &Bytes,
    ranges: u64,
    deadline: Instant,
) -> Result<Vec<Bytes>, Error> {
    let pin = accessor.pin_latest(deadline).await?;
    let all = Listing {
        start: prefix.clone(),
        end: prefix_end(prefix).unwrap_or_default(),
        limit: PAGE_KEYS_MAX,
        keys_only: true,
        revision: Some(pin.revision()),
        pin: Some(pin),
        ..Listing::default()
    };
    let counting = Listing {
        count: true,
        count_only: true,
        ..all.clone()
    };
    let mut keys = accessor.list(&counting, Revision(0), deadline).await?.count;
    let mut points = Vec::new();
    // The count includes subdirectories with routing keys of their own. The first pass then corrects it.
    for _ in 0..2 {
        let mut chooser = PointChooser::new(rules, prefix, keys, ranges);
        let mut listing = Listing {
            read_ahead: Some(ReadAhead::default()),
            ..all.clone()
        };
        loop {
            let page = accessor.list(&listing, Revision(0), deadline).await?;
            page.items.iter().for_each(|item| chooser.push(&item.key));
            let Some(next) = page.next else { break };
            listing.start = next;
        }
        points = chooser.points;
        if chooser.passed == keys || chooser.passed < 2 {
            break;
        }
        keys = chooser.passed;
    }
    Ok(points)
}

/// Cuts a stream of ascending keys into ranges of equal key count. It stores only the points and the last key.
struct PointChooser<'a> {
    rules: &'a Rules,
    prefix: &'a [u8],
    /// The expected number of keys.
    keys: u64,
    ranges: u64,
    /// The number of the directory's keys so far.
    passed: u64,
    previous: Vec<u8>,
    /// The index of the range that the last point started.
    range: u64,
    points: Vec<Bytes>,
}

impl<'a> PointChooser<'a> {
    fn new(rules: &'a Rules, prefix: &'a [u8], keys: u64, ranges: u64) -> PointChooser<'a> {
        PointChooser {
            rules,
            prefix,
            keys,
            ranges,
            passed: 0,
            previous: Vec::new(),
            range: 0,
            points: Vec::new(),
        }
    }

    fn push(&mut self, key: &[u8]) {
        if !self.is_inside(key) {
            return;
        }
        let range = (self.passed * self.ranges / self.keys.max(1)).min(self.ranges - 1);
        if range > self.range {
            // An unusable point is skipped, so the range starts at a later key.
            let point = separator(&self.previous, key);
            if point.len() <= SPLIT_KEY_BYTES_MAX && self.is_inside(point) {
                self.points.push(Bytes::copy_from_slice(point));
                self.range = range;
            }
        }
        self.passed += 1;
        key.clone_into(&mut self.previous);
    }

    fn is_inside(&self, key: &[u8]) -> bool {
        self.rules.routing_key(key).as_bytes() == self.prefix
    }
}

/// Returns the shortest prefix of `key` that is greater than `previous`, completed to a whole UTF-8 character.
fn separator<'k>(previous: &[u8], key: &'k [u8]) -> &'k [u8] {
    let common = previous.iter().zip(key).take_while(|(a, b)| a == b).count();
    let end = (common + 1).min(key.len());
    let is_continuation = |byte: &&u8| (0x80..0xc0).contains(*byte);
    let rest = key[end..].iter().take(3).take_while(is_continuation);
    &key[..end + rest.count()]
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the points in `/a/` for space-separated key names, of which `keys` belong to the directory.
    fn points(names: &str, keys: u64, ranges: u64) -> String {
        let rules = Rules::default();
        let mut chooser = PointChooser::new(&rules, b"/a/", keys, ranges);
        for name in names.split(' ') {
            chooser.push(format!("/a/{name}").as_bytes());
        }
        assert_eq!(chooser.passed, keys);
        let points = chooser.points.iter();
        let points = points.map(|point| std::str::from_utf8(point).expect("UTF-8"));
        points.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn ranges_get_equal_key_counts_and_short_points() {
        assert_eq!(points("ant bee cat cow dog dot", 6, 3), "/a/c /a/d");
        assert_eq!(points("ant bee cat cow dog dot", 6, 2), "/a/co");
        assert_eq!(points("k k1", 2, 2), "/a/k1");
        assert_eq!(points("z éa", 2, 2), "/a/é");
    }

    #[test]
    fn no_range_is_empty() {
        assert_eq!(points("ant bee", 2, 6), "/a/b");
        assert_eq!(points("ant", 1, 6), "");
    }

    #[test]
    fn keys_with_other_routing_keys_are_ignored() {
        assert_eq!(points("ant b/1 b/2 b/3 cat", 2, 2), "/a/c");
    }

    #[test]
    fn an_overlong_point_moves_to_a_later_key() {
        let long = "k".repeat(SPLIT_KEY_BYTES_MAX);
        assert_eq!(points(&format!("a {long}1 {long}2 z"), 4, 2), "/a/z");
    }
}
