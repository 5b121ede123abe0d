//! Decides whether a task yields before it closes a batch.
//!
//! A yield lets other runnable tasks add their work to the batch. It also costs a poll of the operating system or the
//! wake-up of another thread, which is wasted on a node that handles one request at a time. A task therefore yields only
//! while its recent batches held several items, and occasionally otherwise, to notice a rising load.

/// The number of yields that each additional item of a batch pays for.
const CREDIT_PER_ITEM: u32 = 3;
/// The number of yields that continue after a busy period.
const CREDIT_MAX: u32 = 32;
/// Without credit, one in this many batches yields.
const PROBE_EVERY: u32 = 16;

/// The recent batch sizes of one queue.
#[derive(Debug, Clone, Copy)]
pub struct Batching {
    credit: u32,
    batches: u32,
}

impl Default for Batching {
    fn default() -> Batching {
        Batching {
            credit: CREDIT_MAX,
            batches: 0,
        }
    }
}

impl Batching {
    /// Whether the next batch should wait for other runnable tasks.
    pub fn should_yield(self) -> bool {
        self.credit > 0 || self.batches.is_multiple_of(PROBE_EVERY)
    }

    /// Yields if [`Batching::should_yield`].
    pub async fn collect(self) {
        if self.should_yield() {
            tokio::task::yield_now().await;
        }
    }

    /// Records a batch of `items`.
    pub fn record(&mut self, items: usize) {
        self.batches = self.batches.wrapping_add(1);
        self.credit = match items.min(CREDIT_MAX as usize) as u32 {
            0 | 1 => self.credit.saturating_sub(1),
            items => CREDIT_MAX.min(self.credit + CREDIT_PER_ITEM * (items - 1)),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the number of yields in `batches` batches, which hold `waiting` items after a yield and one otherwise.
    fn yields(batching: &mut Batching, batches: usize, waiting: usize) -> usize {
        let mut count = 0;
        for _ in 0..batches {
            let has_yielded = batching.should_yield();
            count += usize::from(has_yielded);
            batching.record(if has_yielded { waiting } else { 1 });
        }
        count
    }

    #[test]
    fn yields_follow_the_load() {
        let mut batching = Batching::default();
        assert_eq!(yields(&mut batching, 32, 1), 32);
        assert_eq!(yields(&mut batching, 161, 1), 11);
        // The next probe notices the load.
        assert_eq!(yields(&mut batching, 15, 2), 0);
        assert_eq!(yields(&mut batching, 100, 2), 100);
        assert_eq!(yields(&mut batching, 32, 1), 32);
        assert!(!batching.should_yield());
    }
}
