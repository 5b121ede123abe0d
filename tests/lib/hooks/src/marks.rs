//! Counts the uses of rare paths, so that the simulator can require them.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::COMPILED_IN;

/// A rare path of the product.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mark {
    /// A write took its revision from an early grant.
    EarlyGrant,
    /// The reservation of a waiting write held back a Prepare.
    Reservation,
    /// A transaction read a group after its commit.
    DeferredRead,
    /// A peer link reached the wrong node.
    WrongRecipient,
}

static COUNTS: [AtomicU64; 4] = [const { AtomicU64::new(0) }; 4];

impl Mark {
    /// Records a use of the path.
    #[inline(always)]
    pub fn reach(self) {
        if COMPILED_IN {
            COUNTS[self as usize].fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Returns the number of uses in this process.
    pub fn count(self) -> u64 {
        COUNTS[self as usize].load(Ordering::Relaxed)
    }
}
