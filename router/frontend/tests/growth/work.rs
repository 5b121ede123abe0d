//! The counters of work. A process runs one cluster, so they are global.

use std::ops::Index;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

/// A kind of work, summed over all nodes. `README.md` defines each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum WorkCounter {
    Engine,
    State,
    Log,
    Peer,
    Client,
    Tombstones,
    Allocated,
}

const COUNTERS: usize = 7;
static TOTALS: [AtomicU64; COUNTERS] = [const { AtomicU64::new(0) }; COUNTERS];

impl WorkCounter {
    pub(crate) const ALL: [Self; COUNTERS] = [
        Self::Engine,
        Self::State,
        Self::Log,
        Self::Peer,
        Self::Client,
        Self::Tombstones,
        Self::Allocated,
    ];

    pub(crate) fn name(self) -> String {
        format!("{self:?}").to_lowercase()
    }

    pub(crate) fn parse_list(names: &str) -> Vec<Self> {
        let parse = |name| Self::ALL.into_iter().find(|it| it.name() == name);
        Vec::from_iter(names.split(' ').map(|name| parse(name).expect(name)))
    }

    /// A smaller count is rounded up to this one, because a single background task can cause it.
    pub(crate) fn floor(self) -> u64 {
        match self {
            Self::Engine | Self::Tombstones => 30,
            Self::Log => 6,
            Self::State | Self::Peer | Self::Client => 2 << 10,
            Self::Allocated => 64 << 10,
        }
    }

    pub(crate) fn add(self, count: usize) {
        TOTALS[self as usize].fetch_add(count as u64, Relaxed);
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) struct WorkCounts(pub(crate) [u64; COUNTERS]);

impl WorkCounts {
    pub(crate) fn now() -> Self {
        Self(TOTALS.each_ref().map(|it| it.load(Relaxed)))
    }

    pub(crate) fn since(self, earlier: Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at] - earlier.0[at]))
    }

    pub(crate) fn min(self, other: Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at].min(other.0[at])))
    }

    pub(crate) fn max(self, other: Self) -> Self {
        Self(std::array::from_fn(|at| self.0[at].max(other.0[at])))
    }

    /// Returns the counts that every write raises, and that do not depend on memory addresses.
    pub(crate) fn exact(&self) -> &[u64] {
        &self.0[..=WorkCounter::Client as usize]
    }
}

impl Index<WorkCounter> for WorkCounts {
    type Output = u64;

    fn index(&self, counter: WorkCounter) -> &u64 {
        &self.0[counter as usize]
    }
}
