//! openraft's instance of one replica, which owns the [`Adapter`].

use std::sync::Arc;

use openraft::async_runtime::WatchReceiver;

use super::Adapter;
use crate::types::{StoredMembership, TypeConfig};

pub(crate) type Raft = openraft::Raft<TypeConfig, Adapter>;

/// Returns a replica's latest membership. The result is a clone, because a held borrow can block openraft's core.
pub(crate) fn membership(raft: &Raft) -> Arc<StoredMembership> {
    let metrics = raft.server_metrics();
    metrics.borrow_watched().membership_config.clone()
}

/// Stops openraft's tasks of a replica.
pub(crate) async fn shut_down(raft: &Raft, group: u32, replica: u64) {
    if let Err(error) = raft.shutdown().await {
        tracing::warn!(group, replica, %error, "a replica did not stop cleanly");
    }
}
