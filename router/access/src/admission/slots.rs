//! Counts the requests in flight. A request stops counting after a second, because it is then probably blocked.

use caucus_sync::atomic::Ordering::Relaxed;
use caucus_sync::atomic::{AtomicU32, AtomicU64};

/// The number of the controller's intervals for which a request counts.
pub(super) const GENERATIONS: usize = 10;

/// The generation in which a request started.
#[derive(Debug, Clone, Copy)]
pub(super) struct SlotGeneration(u32);

#[derive(Default)]
pub(super) struct InFlightSlots {
    /// A hint: a stale value only selects an older counter.
    current: AtomicU32,
    /// Independent counters, each with its generation in the upper half.
    counters: [AtomicU64; GENERATIONS],
}

impl InFlightSlots {
    fn counter(&self, generation: u32) -> &AtomicU64 {
        &self.counters[generation as usize % GENERATIONS]
    }

    /// Takes a slot. Also returns the number of other requests in its generation.
    pub(super) fn acquire(&self) -> (SlotGeneration, usize) {
        let before = self
            .counter(self.current.load(Relaxed))
            .fetch_add(1, Relaxed);
        (
            SlotGeneration((before >> 32) as u32),
            before as u32 as usize,
        )
    }

    /// Frees a slot, unless its generation has expired.
    pub(super) fn release(&self, SlotGeneration(generation): SlotGeneration) {
        let decrement = |value: u64| ((value >> 32) as u32 == generation).then(|| value - 1);
        _ = self
            .counter(generation)
            .try_update(Relaxed, Relaxed, decrement);
    }

    /// Replaces the oldest generation. Only the granter calls this.
    pub(super) fn advance(&self) {
        let next = self.current.load(Relaxed).wrapping_add(1);
        self.counter(next).store(u64::from(next) << 32, Relaxed);
        self.current.store(next, Relaxed);
    }

    pub(super) fn count(&self) -> usize {
        self.counters
            .iter()
            .map(|it| it.load(Relaxed) as u32 as usize)
            .sum()
    }
}
