//! The fingerprints of the visited states: a concurrent hash set with linear probing.
//!
//! Cache misses dominate the cost of a large set. This set inserts in batches, so that the misses of a batch overlap.

use std::hint::black_box;
use std::sync::RwLock;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};

const EMPTY: u64 = 0;
const SLOTS_MIN: usize = 1 << 12;

pub(crate) struct VisitedStates {
    /// The number of slots is a power of two. Only growth takes the write lock.
    slots: RwLock<Vec<AtomicU64>>,
    /// The number of occupied slots, plus the sizes of the batches in progress.
    reserved: AtomicUsize,
}

impl VisitedStates {
    pub(crate) fn new() -> VisitedStates {
        VisitedStates {
            slots: RwLock::new(empty_slots(SLOTS_MIN)),
            reserved: AtomicUsize::new(0),
        }
    }

    /// Inserts nonzero fingerprints, and calls `on_new` with the index of each one that was absent.
    pub(crate) fn insert_all(&self, prints: &[u64], mut on_new: impl FnMut(usize)) {
        let reserved = self.reserved.fetch_add(prints.len(), Relaxed) + prints.len();
        self.grow_to(2 * reserved);
        let slots = self.slots.read().expect("the lock is not poisoned");
        // These loads are independent, so the processor fetches their cache lines in parallel.
        let first = prints.iter().map(|print| &slots[home(&slots, *print)]);
        black_box(first.fold(0, |all, slot| all ^ slot.load(Relaxed)));
        let mut known = 0;
        for (index, print) in prints.iter().enumerate() {
            match insert(&slots, *print) {
                true => on_new(index),
                false => known += 1,
            }
        }
        self.reserved.fetch_sub(known, Relaxed);
    }

    fn grow_to(&self, count: usize) {
        if self.slots.read().expect("the lock is not poisoned").len() >= count {
            return;
        }
        let mut slots = self.slots.write().expect("the lock is not poisoned");
        if slots.len() < count {
            let grown = empty_slots(count.next_power_of_two());
            let prints = slots.iter().map(|slot| slot.load(Relaxed));
            for print in prints.filter(|print| *print != EMPTY) {
                insert(&grown, print);
            }
            *slots = grown;
        }
    }
}

fn empty_slots(count: usize) -> Vec<AtomicU64> {
    (0..count).map(|_| AtomicU64::new(EMPTY)).collect()
}

/// Returns the first slot to probe. The high bits select it, so that growth writes the new slots in order.
fn home(slots: &[AtomicU64], print: u64) -> usize {
    (print >> (u64::BITS - slots.len().trailing_zeros())) as usize
}

/// Returns whether the fingerprint was absent. At least one slot must be empty.
fn insert(slots: &[AtomicU64], print: u64) -> bool {
    let mut index = home(slots, print);
    loop {
        let found = match slots[index].load(Relaxed) {
            EMPTY => slots[index].compare_exchange(EMPTY, print, Relaxed, Relaxed),
            found => Err(found),
        };
        match found {
            Ok(_) => return true,
            Err(found) if found == print => return false,
            Err(_) => index = (index + 1) & (slots.len() - 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fingerprint::Fingerprinter;

    #[test]
    fn concurrent_batches_report_each_fingerprint_once() {
        let mut fingerprinter = Fingerprinter::new();
        let spread = (0..20 * SLOTS_MIN).map(|number| fingerprinter.of(&number));
        // These fingerprints collide in the last slot, so their probes wrap around.
        let prints: Vec<u64> = (0..50).map(|it| u64::MAX - it).chain(spread).collect();
        let visited = VisitedStates::new();
        let insert_all = || {
            let mut new = Vec::new();
            for batch in prints.chunks(100) {
                visited.insert_all(batch, |index| new.push(batch[index]));
            }
            new
        };
        let mut new = std::thread::scope(|scope| {
            let other = scope.spawn(insert_all);
            [insert_all(), other.join().unwrap()].concat()
        });
        assert_eq!(insert_all(), []);
        let mut expected = prints.clone();
        new.sort_unstable();
        expected.sort_unstable();
        assert_eq!(new, expected);
    }
}
