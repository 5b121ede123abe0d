//! Snapshots of a replica's state at a chosen log index, and the quarantine of a replica whose state is wrong.
//!
//! Replicas apply and write entries in batches of their own, so their states are rarely at the same index by chance. A
//! checkpoint ends the batch at the requested index. It needs no log entry.

use caucus_engine::Error;
use futures::future::{BoxFuture, ready};

use crate::state::{Adapter, shut_down};
use crate::{CheckpointSink, Group};

impl Group {
    /// Passes the state at `index` to `sink` once this replica has applied that entry. The sink is dropped instead if the
    /// replica stops, installs a snapshot, or receives another request first.
    pub async fn checkpoint(&self, index: u64, sink: CheckpointSink) {
        let request = request(index, sink);
        // An error means that the replica has stopped.
        _ = self.raft().external_state_machine_request(request).await;
    }

    /// Whether the replica has stopped because its state is corrupt, or is not that of its group. It must not serve reads either.
    pub fn is_corrupt(&self) -> bool {
        self.log.stop.is_corruption() || self.log.stop.is_contradicted()
    }

    /// Stops the replica because its state differs from that of a quorum.
    pub(crate) async fn stop_diverged(&self, index: u64) {
        self.log.stop.note_storage(&Error::Corruption {
            context: format!(
                "the replica is quarantined: its state at log index {index} differs from that of a quorum"
            ),
        });
        shut_down(self.raft(), self.id(), self.replica()).await;
    }
}

fn request(
    index: u64,
    sink: CheckpointSink,
) -> impl for<'a> FnOnce(&'a mut Adapter) -> BoxFuture<'a, ()> + Send + 'static {
    move |adapter| {
        adapter.request_checkpoint(index, sink);
        Box::pin(ready(()))
    }
}
