//! The gate that keeps new lock holders and new leases off the keys of a move that cannot freeze otherwise (shard/protocols/moves.md).
//!
//! The gate exists only in the leader's memory, and affects only liveness. Reads, keepalives and other writes pass it.

use std::sync::{Arc, Weak};

use caucus_ring::VnodeRanges;
use caucus_sync::Mutex;
use tokio::time::Instant;

/// The gate of one replica.
#[derive(Default)]
pub(crate) struct FreezeGate(Mutex<Option<(Weak<VnodeRanges>, Instant)>>);

impl FreezeGate {
    /// Closes the gate until `deadline`, or until the result is dropped.
    pub(crate) fn close(&self, vnodes: VnodeRanges, deadline: Instant) -> Arc<VnodeRanges> {
        let vnodes = Arc::new(vnodes);
        let closed = (Arc::downgrade(&vnodes), deadline);
        *self.0.lock().expect("the mutex is not poisoned") = Some(closed);
        vnodes
    }

    /// Returns the keys for which the gate is closed.
    pub(crate) fn closed(&self) -> Option<Arc<VnodeRanges>> {
        let closed = self.0.lock().expect("the mutex is not poisoned");
        let (vnodes, deadline) = closed.as_ref()?;
        vnodes.upgrade().filter(|_| Instant::now() < *deadline)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_gate_opens_when_its_guard_is_dropped_or_expires() {
        let (gate, limit) = (FreezeGate::default(), std::time::Duration::from_secs(5));
        drop(gate.close(VnodeRanges::default(), Instant::now() + limit));
        assert!(gate.closed().is_none());
        let _guard = gate.close(VnodeRanges::default(), Instant::now() + limit);
        assert!(gate.closed().is_some());
        tokio::time::advance(limit).await;
        assert!(gate.closed().is_none());
    }
}
