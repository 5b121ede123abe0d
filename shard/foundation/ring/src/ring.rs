//! The consistent hash ring: V points on a circle of 2^64 positions, fixed for the life of a cluster.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use hashring::HashRing;

use crate::hash::{FrozenHash, Point, point, position};
use crate::{RoutingKey, Vnode};

/// The default number of vnodes in a cluster.
pub const VNODES_DEFAULT: u32 = 4096;
/// The minimum number of vnodes. A single vnode's arc length, 2^64, would overflow a `u64`.
pub const VNODES_MIN: u32 = 2;
/// The maximum number of vnodes, limited by the range of [`Vnode`].
pub const VNODES_MAX: u32 = 65536;

/// The minimum number of lookup sectors. The points of vnodes 0 and 1 then lie in different sectors.
const SECTORS_MIN: u32 = 16;

/// An invalid number of vnodes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a ring must have {VNODES_MIN} to {VNODES_MAX} vnodes, not {vnodes}")]
pub struct RingError {
    /// The requested number.
    pub vnodes: u32,
}

/// The shared rings in use in this process.
static SHARED: Mutex<Vec<Weak<Ring>>> = Mutex::new(Vec::new());

/// The ring of vnodes. A routing key maps to the first point at or after its hash, clockwise. A vnode's arc ends at its
/// point, inclusive.
#[derive(Clone)]
pub struct Ring {
    vnodes: u32,
    /// The arc lengths, indexed by vnode. They sum to 2^64.
    arcs: Vec<u64>,
    /// For each sector, the vnode that its first position maps to. The length is a power of two.
    sectors: Vec<Vnode>,
    /// The vnode of the next point clockwise, indexed by vnode.
    successors: Vec<Vnode>,
}

impl Ring {
    /// Builds the ring with `vnodes` points. The same number always yields the same ring, and a smaller ring's points
    /// are a subset of a larger ring's.
    pub fn new(vnodes: u32) -> Result<Ring, RingError> {
        if !(VNODES_MIN..=VNODES_MAX).contains(&vnodes) {
            return Err(RingError { vnodes });
        }
        let clockwise = (numbers(vnodes).min_by_key(|&vnode| point(vnode)))
            .and_then(|first| {
                hash_ring(vnodes).get_with_replicas(&Point(first), vnodes as usize - 1)
            })
            .ok_or(RingError { vnodes })?
            .into_iter();
        let points: Vec<(u64, Vnode)> = clockwise.map(|Point(v)| (point(v), v)).collect();
        Ok(Ring {
            vnodes,
            arcs: arcs(&points),
            sectors: sectors(&points),
            successors: successors(&points),
        })
    }

    /// Returns a ring that is shared within the process. Each group and the cluster map need one, and at 12 bytes per
    /// vnode separate copies would fill the CPU caches.
    pub fn shared(vnodes: u32) -> Result<Arc<Ring>, RingError> {
        let mut shared = SHARED.lock().unwrap_or_else(PoisonError::into_inner);
        shared.retain(|ring| ring.strong_count() > 0);
        let mut known = shared.iter().filter_map(Weak::upgrade);
        if let Some(ring) = known.find(|ring| ring.vnodes == vnodes) {
            return Ok(ring);
        }
        let ring = Arc::new(Ring::new(vnodes)?);
        shared.push(Arc::downgrade(&ring));
        Ok(ring)
    }

    /// Returns the number of vnodes.
    pub fn vnodes(&self) -> u32 {
        self.vnodes
    }

    /// Iterates over all vnodes in ascending order.
    pub fn iter(&self) -> impl Iterator<Item = Vnode> + use<> {
        numbers(self.vnodes)
    }

    /// Returns the vnode that a routing key maps to.
    pub fn vnode(&self, routing_key: RoutingKey<'_>) -> Vnode {
        // Each replica does several lookups per write, so the tables must stay in the CPU cache. A sector has about one
        // point, whose hash costs less than a cache miss. The walk ends because no sector contains all points.
        let (position, shift) = (
            position(routing_key.0),
            u64::BITS - self.sectors.len().ilog2(),
        );
        let sector = position >> shift;
        let passed = (sector << shift)..position;
        let mut vnode = self.sectors[sector as usize];
        while passed.contains(&point(vnode)) {
            vnode = self.successors[usize::from(vnode.0)];
        }
        vnode
    }

    /// Returns the length of a vnode's arc, out of 2^64 positions, or `None` if the vnode does not exist.
    pub fn arc(&self, vnode: Vnode) -> Option<u64> {
        self.arcs.get(usize::from(vnode.0)).copied()
    }

    /// Returns the arc lengths, indexed by vnode. They sum to exactly 2^64.
    pub fn arcs(&self) -> &[u64] {
        &self.arcs
    }
}

impl fmt::Debug for Ring {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Ring({} vnodes)", self.vnodes)
    }
}

fn numbers(vnodes: u32) -> impl Iterator<Item = Vnode> + use<> {
    // At most VNODES_MAX, so the last number is at most u16::MAX.
    (0..=u16::MAX).take(vnodes as usize).map(Vnode)
}

fn hash_ring(vnodes: u32) -> HashRing<Point, FrozenHash> {
    let mut ring = HashRing::with_hasher(FrozenHash);
    ring.batch_add(numbers(vnodes).map(Point).collect());
    ring
}

/// Builds the successor table from sorted points.
fn successors(points: &[(u64, Vnode)]) -> Vec<Vnode> {
    let mut successors = vec![points[0].1; points.len()];
    for pair in points.windows(2) {
        successors[usize::from(pair[0].1.0)] = pair[1].1;
    }
    successors
}

/// Builds the sector table from sorted points.
fn sectors(points: &[(u64, Vnode)]) -> Vec<Vnode> {
    let count = (points.len() as u32).max(SECTORS_MIN).next_power_of_two();
    let begins = (0..u64::from(count)).map(|sector| sector << (u64::BITS - count.ilog2()));
    let mut ahead = points.iter().peekable();
    let firsts = begins.map(|begin| {
        while ahead.next_if(|point| point.0 < begin).is_some() {}
        ahead.peek().map_or(points[0].1, |point| point.1)
    });
    firsts.collect()
}

/// Computes the arc lengths from sorted points.
fn arcs(points: &[(u64, Vnode)]) -> Vec<u64> {
    let mut arcs = vec![0; points.len()];
    let mut previous = points.last().map_or(0, |last| last.0);
    for &(position, vnode) in points {
        arcs[usize::from(vnode.0)] = position.wrapping_sub(previous);
        previous = position;
    }
    arcs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rings_are_shared_while_referenced() {
        let first = Ring::shared(97).expect("a ring");
        let again = Ring::shared(97).expect("a ring");
        assert!(Arc::ptr_eq(&first, &again));
        assert_eq!(Ring::shared(98).expect("a ring").vnodes(), 98);
        assert!(Ring::shared(1).is_err());
    }

    /// The smallest ring also shows that no sector contains all points.
    #[test]
    fn sector_lookup_matches_binary_search() {
        for vnodes in [VNODES_MIN, 3, 5, 64, 1000, VNODES_DEFAULT, VNODES_MAX] {
            let ring = Ring::new(vnodes).expect("a ring");
            assert!(ring.sectors.iter().any(|vnode| *vnode != ring.sectors[0]));
            let reference = hash_ring(vnodes);
            for number in 0..100_000_u32 {
                let key = RoutingKey(&number.to_le_bytes());
                let expected = reference.get(&key).map(|point| point.0);
                assert_eq!(Some(ring.vnode(key)), expected, "{vnodes} {key}");
            }
        }
    }
}
