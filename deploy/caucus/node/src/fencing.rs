//! Stores the nodes that a group recovery has declared lost, and detects that this node is one of them.

use std::collections::BTreeSet;
use std::sync::Arc;

use caucus_api::recovery::LostNodes;
use caucus_engine::{Engine, Space, WriteBatch, keys};
use caucus_metrics::BackgroundTask;
use caucus_peer::Peers;
use caucus_sync::watch;
use prost::Message;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::Error;

/// The `record` of [`keys::node`] that stores [`LostNodes`]. This value is persisted and must never change.
const LOST_NODES: u8 = 50;

/// The durable side of the node's [`caucus_peer::Fence`].
pub(crate) struct StoredFence {
    engine: Arc<dyn Engine>,
    peers: Arc<Peers>,
    /// The lost nodes whose record is synced.
    durable: watch::Sender<BTreeSet<u32>>,
    /// Cancelled once this node is fenced, and has tried to record that.
    fenced: CancellationToken,
}

impl StoredFence {
    /// Loads the lost nodes into the fence of `peers`. `member` is the node's ID, if it has registered before.
    pub(crate) fn open(
        engine: Arc<dyn Engine>,
        peers: Arc<Peers>,
        member: Option<u32>,
    ) -> Result<Arc<StoredFence>, Error> {
        let unreadable = |why: String| Error::System(format!("cannot read the lost nodes: {why}"));
        let stored = engine.get(Space::State, &keys::node(LOST_NODES));
        let stored = stored.map_err(|error| unreadable(error.to_string()))?;
        let lost = LostNodes::decode(stored.unwrap_or_default());
        let lost = lost.map_err(|error| unreadable(error.to_string()))?;
        peers.fence().set_member(member.unwrap_or(0));
        peers.fence().add(lost.nodes.iter().copied());
        let this = StoredFence {
            engine,
            peers,
            durable: watch::Sender::new(lost.nodes.into_iter().collect()),
            fenced: CancellationToken::new(),
        };
        match this.peers.fence().is_fenced() {
            true => Err(this.refusal()),
            false => Ok(Arc::new(this)),
        }
    }

    /// Fences nodes, and completes once that is durable.
    pub(crate) async fn add(&self, nodes: &[u32]) {
        self.peers.fence().add(nodes.iter().copied());
        let is_stored = |durable: &BTreeSet<u32>| nodes.iter().all(|node| durable.contains(node));
        // The wait cannot fail, because `self` holds the sender.
        _ = self.durable.subscribe().wait_for(is_stored).await;
    }

    /// Completes with the reason to stop once this node has been declared lost.
    pub(crate) async fn fenced(&self) -> Error {
        self.fenced.cancelled().await;
        self.refusal()
    }

    fn refusal(&self) -> Error {
        Error::Refused(format!(
            "node {} was declared lost by `caucus group recover`, and the cluster has continued without its data",
            self.peers.fence().member()
        ))
    }

    /// Stores each change of the fence. Runs until the future is dropped.
    pub(crate) async fn run(self: Arc<Self>) {
        let mut changes = self.peers.fence().subscribe();
        loop {
            let lost = changes.borrow_and_update().clone();
            let is_stored = lost == *self.durable.borrow();
            let stored = match is_stored {
                true => Ok(()),
                false => self.store(lost).await,
            };
            if self.peers.fence().is_fenced() {
                self.fenced.cancel();
            }
            match stored {
                // The wait cannot fail, because `peers` holds the sender.
                Ok(()) => _ = changes.changed().await,
                Err(error) => {
                    BackgroundTask::NodeState.failed(format_args!("lost nodes: {error}"));
                    tokio::time::sleep(std::time::Duration::from_secs(1)).await;
                }
            }
        }
    }

    async fn store(&self, lost: BTreeSet<u32>) -> Result<(), caucus_engine::Error> {
        let nodes = lost.iter().copied().collect();
        let mut batch = WriteBatch::new();
        let record = LostNodes { nodes }.encode_to_vec();
        batch.put(Space::State, keys::node(LOST_NODES), record);
        self.engine.write(batch.essential())?;
        let (sender, synced) = oneshot::channel();
        self.engine.sync(Box::new(move |result| {
            // The receiver is dropped only when the node stops.
            let _ = sender.send(result);
        }));
        synced.await.unwrap_or(Err(caucus_engine::Error::Closed))?;
        tracing::warn!(nodes = ?lost, "fenced the nodes that a group recovery declared lost");
        self.durable.send_replace(lost);
        Ok(())
    }
}
