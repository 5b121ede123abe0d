//! The ring: V points on the circle of 2^64 positions, fixed for the life of a
//! cluster.

use std::fmt;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use hashring::HashRing;

use crate::hash::{FrozenHash, Point, point, position};
use crate::{RoutingKey, Vnode};

/// Vnodes of a cluster unless its creator says otherwise.
pub const VNODES_DEFAULT: u32 = 4096;
/// The fewest vnodes: with one, its arc of 2^64 wouldn't fit its own length.
pub const VNODES_MIN: u32 = 2;
/// The most vnodes: what a [`Vnode`] can number.
pub const VNODES_MAX: u32 = 65536;

/// The circle is cut into so many sectors for each vnode, at least: seven of eight have no point in them.
const SECTORS_A_VNODE: u32 = 8;

/// A number of vnodes that a ring can't have.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("a ring has {VNODES_MIN} to {VNODES_MAX} vnodes, not {vnodes}")]
pub struct RingError {
    /// The number that was asked for.
    pub vnodes: u32,
}

/// The rings that somebody in this process shares.
static SHARED: Mutex<Vec<Weak<Ring>>> = Mutex::new(Vec::new());

/// The circle of vnodes. A routing key falls on the first point at or after its hash, clockwise. A
/// vnode's arc ends at its point, that included.
#[derive(Clone)]
pub struct Ring {
    ring: HashRing<Point, FrozenHash>,
    vnodes: u32,
    /// By vnode; they add up to 2^64.
    arcs: Vec<u64>,
    /// By sector: the vnode that its first position falls on. Their number is a power of two.
    sectors: Vec<Vnode>,
}

impl Ring {
    /// The ring of `vnodes` points. The same number always gives the same ring,
    /// and the points of a smaller ring are among those of a larger one.
    pub fn new(vnodes: u32) -> Result<Ring, RingError> {
        if !(VNODES_MIN..=VNODES_MAX).contains(&vnodes) {
            return Err(RingError { vnodes });
        }
        let mut ring = HashRing::with_hasher(FrozenHash);
        ring.batch_add(numbers(vnodes).map(Point).collect());
        let mut points: Vec<(u64, Vnode)> = numbers(vnodes).map(|v| (point(v), v)).collect();
        points.sort_unstable();
        Ok(Ring {
            ring,
            vnodes,
            arcs: arcs(&points),
            sectors: sectors(&points),
        })
    }

    /// The same for whoever needs none of its own. Each group of a node has one, and the cluster map: at 40 bytes a
    /// vnode they would fill the processor's caches.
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

    /// The number of vnodes.
    pub fn vnodes(&self) -> u32 {
        self.vnodes
    }

    /// All vnodes, in the order of their numbers.
    pub fn iter(&self) -> impl Iterator<Item = Vnode> + use<> {
        numbers(self.vnodes)
    }

    /// The vnode that a routing key falls on.
    pub fn vnode(&self, routing_key: RoutingKey<'_>) -> Vnode {
        // Each replica asks several times for each write, and a search misses the processor's caches a dozen times.
        // A sector without a point lies within one arc.
        let count = self.sectors.len();
        let sector = (position(routing_key.0) >> (u64::BITS - count.ilog2())) as usize;
        let first = self.sectors[sector];
        match first == self.sectors[(sector + 1) & (count - 1)] {
            true => first,
            false => self.search(routing_key),
        }
    }

    fn search(&self, routing_key: RoutingKey<'_>) -> Vnode {
        // Never empty: `new` sees to that.
        self.ring
            .get(&routing_key)
            .map_or(Vnode(0), |point| point.0)
    }

    /// The length of a vnode's arc, of the 2^64 positions of the circle. `None`
    /// if there is no such vnode.
    pub fn arc(&self, vnode: Vnode) -> Option<u64> {
        self.arcs.get(usize::from(vnode.0)).copied()
    }

    /// The lengths of all arcs, by vnode. They add up to exactly 2^64.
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

/// Of points in their order.
fn sectors(points: &[(u64, Vnode)]) -> Vec<Vnode> {
    let count = (points.len() as u32 * SECTORS_A_VNODE).next_power_of_two();
    let begins = (0..u64::from(count)).map(|sector| sector << (u64::BITS - count.ilog2()));
    let mut ahead = points.iter().peekable();
    let firsts = begins.map(|begin| {
        while ahead.next_if(|point| point.0 < begin).is_some() {}
        ahead.peek().map_or(points[0].1, |point| point.1)
    });
    firsts.collect()
}

/// Of points in their order.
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
    fn rings_are_shared_as_long_as_somebody_has_them() {
        let first = Ring::shared(97).expect("a ring");
        let again = Ring::shared(97).expect("a ring");
        assert!(Arc::ptr_eq(&first, &again));
        assert_eq!(Ring::shared(98).expect("a ring").vnodes(), 98);
        assert!(Ring::shared(1).is_err());
    }

    /// The smallest ring shows too that no sector has all points: it would look like one that has none.
    #[test]
    fn sectors_say_what_a_search_finds() {
        for vnodes in [VNODES_MIN, 3, 5, 64, 1000, VNODES_DEFAULT, VNODES_MAX] {
            let ring = Ring::new(vnodes).expect("a ring");
            assert!(ring.sectors.iter().any(|vnode| *vnode != ring.sectors[0]));
            for number in 0..100_000_u32 {
                let key = RoutingKey(&number.to_le_bytes());
                assert_eq!(ring.vnode(key), ring.search(key), "{vnodes} {key}");
            }
        }
    }
}
