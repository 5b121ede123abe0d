//! A number that announces other changes without a lock.

use crate::atomic::{AtomicU64, Ordering};

/// A number, such as an applied index, that a writer publishes after the changes for which it stands. A thread that reads
/// the number also sees those changes. Two such numbers are never read consistently; they need a lock.
#[derive(Debug, Default)]
pub struct PublishedU64(AtomicU64);

impl PublishedU64 {
    /// Returns the number.
    #[inline]
    #[track_caller]
    pub fn get(&self) -> u64 {
        self.0.load(Ordering::Acquire)
    }

    /// Publishes the number of the only writer.
    #[inline]
    #[track_caller]
    pub fn set(&self, number: u64) {
        self.0.store(number, Ordering::Release);
    }

    /// Publishes the number if it is higher. The first load keeps the cache line shared while the number is unchanged.
    #[inline]
    #[track_caller]
    pub fn raise(&self, number: u64) {
        if self.get() < number {
            self.0.fetch_max(number, Ordering::AcqRel);
        }
    }
}
