//! Write batching on followers, which buffer state changes across apply rounds.
//!
//! ```text
//!   entries ──▶ Gathered: one Txn across apply rounds ─────▶ engine
//!                 full, or awaited, or old (`write_in_time`) ─┘
//! ```
//!
//! Only leaders serve current reads, so on a follower only historical reads wait for the state, and they signal that
//! ([`crate::Group::expedite_commit`]). The first entry of a term that the replica leads ends the buffering, and
//! [`crate::Group::confirm`] waits for that entry to be in the engine.

use std::time::Duration;

use futures::future::{BoxFuture, ready};
use tokio::time::timeout;

use super::{Adapter, Raft, StateView, Txn};

/// The maximum number of entries in one batch.
const ENTRIES_MAX: usize = 32;
/// The size of the changes at which a batch is full.
const BYTES_MAX: usize = 4 << 20;
/// The maximum time that an otherwise idle replica buffers a batch.
const GATHERED_FOR: Duration = Duration::from_millis(50);

/// The maximum time that a stopping replica waits for its last batch.
const WRITTEN_WITHIN: Duration = Duration::from_secs(1);

/// Buffered changes that are not in the engine yet.
pub(super) struct Gathered {
    pub(super) txn: Txn,
    pub(super) entries: usize,
}

impl Gathered {
    pub(super) fn new(view: &StateView) -> Gathered {
        Gathered {
            txn: Txn::new(view.clone()),
            entries: 0,
        }
    }

    pub(super) fn is_full(&self) -> bool {
        self.entries >= ENTRIES_MAX || self.txn.bytes() >= BYTES_MAX
    }
}

/// Writes buffered changes when they are due. Ends with the replica.
pub(crate) async fn write_in_time(raft: Raft, view: StateView) {
    // The vote rarely changes, and its channel closes with the replica.
    let mut vote = raft.watch_vote_progress();
    loop {
        tokio::select! {
            () = view.gathering().notified() => {}
            changed = vote.changed() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
        }
        due(&view).await;
        if raft.external_state_machine_request(write).await.is_err() {
            return;
        }
    }
}

/// Waits until the buffered changes are due to be written.
async fn due(view: &StateView) {
    // A leftover notification from an earlier reader causes one early write, which is harmless.
    let _ = timeout(GATHERED_FOR, view.awaiting().notified()).await;
}

/// Writes the buffered changes before a replica stops. This is best effort, because the log has all entries.
pub(crate) async fn write_now(raft: &Raft) {
    let _ = timeout(WRITTEN_WITHIN, raft.with_state_machine(write)).await;
}

/// Writes the buffered changes, after the applies that are already queued.
fn write(state: &mut Adapter) -> BoxFuture<'_, ()> {
    // An error has already marked the log as broken, which stops the replica.
    let _ = state.write();
    Box::pin(ready(()))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use caucus_engine::memory::MemoryEngine;
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn waiting_reader_ends_buffering_immediately() {
        let view = StateView::new(Arc::new(MemoryEngine::new()), 1);
        let begun = Instant::now();
        due(&view).await;
        assert!(begun.elapsed() >= GATHERED_FOR);
        let begun = Instant::now();
        view.expedite_commit(7);
        due(&view).await;
        assert_eq!(begun.elapsed(), Duration::ZERO);
    }
}
