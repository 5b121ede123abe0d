//! The ids of attempts. Each id is a revision that nothing else uses.
//!
//! Ids are prefetched in blocks that double in size while they are needed, so that transactions rarely wait for one.
//! Unused revisions are harmless, but the block size is capped, because a store may retain history by a count of
//! revisions.

use std::time::Duration;

use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout_at};

use crate::write::revisions::Revisions;

const BLOCK_IDS_MAX: u32 = 256;
/// The backoff after a failed oracle request.
const PAUSE: Duration = Duration::from_millis(10);

/// A leader's pool of attempt ids.
pub(super) struct AttemptIds {
    revisions: Revisions,
    stock: Mutex<AttemptIdBlock>,
}

#[derive(Default)]
struct AttemptIdBlock {
    next: u64,
    left: u32,
    /// The size of the last block.
    block_size: u32,
}

impl AttemptIdBlock {
    fn pop(&mut self) -> Option<u64> {
        self.left = self.left.checked_sub(1)?;
        self.next += 1;
        Some(self.next - 1)
    }
}

impl AttemptIds {
    pub(super) fn new(revisions: Revisions) -> AttemptIds {
        AttemptIds {
            revisions,
            stock: Mutex::default(),
        }
    }

    /// Returns a prefetched id, unless that would require a wait.
    pub(super) fn try_take(&self) -> Option<u64> {
        self.stock.try_lock().ok()?.pop()
    }

    /// Returns an unused id, or `None` if the oracle grants none before `deadline`, or refuses while `is_hopeless`.
    pub(super) async fn name(
        &self,
        deadline: Instant,
        is_hopeless: impl Fn() -> bool,
    ) -> Option<u64> {
        timeout_at(deadline, self.take(is_hopeless)).await.ok()?
    }

    async fn take(&self, is_hopeless: impl Fn() -> bool) -> Option<u64> {
        let mut stock = self.stock.lock().await;
        if stock.left == 0 {
            let count = (2 * stock.block_size).clamp(1, BLOCK_IDS_MAX);
            *stock = AttemptIdBlock {
                next: self.request_revisions(count, is_hopeless).await?,
                left: count,
                block_size: count,
            };
        }
        stock.pop()
    }

    /// Requests a block, retrying until it succeeds: the placement group may be briefly without a leader.
    async fn request_revisions(&self, count: u32, is_hopeless: impl Fn() -> bool) -> Option<u64> {
        loop {
            match self.revisions.request_revisions(count).await {
                Some(first) => return Some(first),
                None if is_hopeless() => return None,
                None => sleep(PAUSE).await,
            }
        }
    }
}
