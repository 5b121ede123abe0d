//! Stores the node's generation and the lost nodes, and detects that a group recovery has fenced this node.

use std::sync::Arc;
use std::time::Duration;

use caucus_api::recovery::{Lineage, LostNodes};
use caucus_engine::{Engine, Space, WriteBatch, keys};
use caucus_metrics::BackgroundTask;
use caucus_node_client::PlacementClient;
use caucus_peer::{FenceRecord, Peers};
use caucus_sync::watch;
use prost::Message;
use tokio::sync::oneshot;
use tokio_util::sync::CancellationToken;

use crate::Error;
use crate::directory::AddressBook;

/// The `record` of [`keys::node`] that stores the [`FenceRecord`]. This value is persisted and must never change.
const LOST_NODES: u8 = keys::NodeRecordId::Fence as u8;
/// The time that a fenced node spends on notifying the other nodes of its side.
const SPREAD_TIMEOUT: Duration = Duration::from_millis(500);
const SUPERSEDED: &str = "another recovery has started";

/// The durable side of the node's [`caucus_peer::Fence`].
pub(crate) struct StoredFence {
    engine: Arc<dyn Engine>,
    peers: Arc<Peers>,
    /// The record that is synced.
    durable: watch::Sender<FenceRecord>,
    /// Cancelled once [`StoredFence::finish`] has completed.
    finished: CancellationToken,
}

impl StoredFence {
    /// Loads the record into the fence of `peers`. `member` is the node's ID, if it has registered before.
    pub(crate) fn open(
        engine: Arc<dyn Engine>,
        peers: Arc<Peers>,
        member: Option<u32>,
    ) -> Result<Arc<StoredFence>, Error> {
        let unreadable = |why: String| Error::System(format!("cannot read the lost nodes: {why}"));
        let stored = engine.get(Space::State, &keys::node(LOST_NODES));
        let stored = stored.map_err(|error| unreadable(error.to_string()))?;
        let record = FenceRecord::decode(stored.unwrap_or_default());
        let record = record.map_err(|error| unreadable(error.to_string()))?;
        peers.fence().set_member(member.unwrap_or(0));
        peers.fence().load(record.clone());
        let this = StoredFence {
            engine,
            peers,
            durable: watch::Sender::new(record),
            finished: CancellationToken::new(),
        };
        match this.peers.fence().is_fenced() {
            true => Err(this.refusal()),
            false => Ok(Arc::new(this)),
        }
    }

    /// Prepares a generation, and completes once that is durable.
    pub(crate) async fn prepare(&self, lineage: &Lineage) -> Result<(), &'static str> {
        if !self.peers.fence().prepare(lineage) {
            return Err(SUPERSEDED);
        }
        self.synced().await;
        Ok(())
    }

    /// Fences nodes, and completes once that is durable.
    pub(crate) async fn add(&self, lost: LostNodes) -> Result<(), &'static str> {
        match &lost.lineage {
            Some(lineage) if self.peers.fence().enter(lineage, &lost.nodes) => {}
            Some(_) => return Err(SUPERSEDED),
            None => self.peers.fence().add(lost.nodes),
        }
        self.synced().await;
        Ok(())
    }

    /// Completes once the current record is durable.
    pub(crate) async fn synced(&self) {
        let is_stored = |durable: &FenceRecord| *durable == self.peers.fence().record();
        // The wait cannot fail, because `self` holds the sender.
        _ = self.durable.subscribe().wait_for(is_stored).await;
    }

    /// Completes with the reason to stop as soon as this node has been declared lost. It waits for neither the disk nor the
    /// network, because a sole voter serves clients without any link.
    pub(crate) async fn fenced(&self) -> Error {
        let fence = self.peers.fence();
        let is_fenced = |record: &FenceRecord| record.lost.contains(&fence.member());
        // The wait cannot fail, because `peers` holds the sender.
        _ = fence.records().wait_for(is_fenced).await;
        self.refusal()
    }

    /// If this node is fenced, waits until it has tried to store the fence and to pass it on.
    pub(crate) async fn finished(&self) {
        if self.peers.fence().is_fenced() {
            self.finished.cancelled().await;
        }
    }

    fn refusal(&self) -> Error {
        Error::Refused(format!(
            "node {} was declared lost by `caucus group recover`, and the cluster has continued without its data",
            self.peers.fence().member()
        ))
    }

    /// Stores each change of the fence until this node is fenced or shuts down. The task must outlive `shutdown`.
    pub(crate) async fn run(
        self: Arc<Self>,
        book: Arc<AddressBook>,
        client: PlacementClient,
        shutdown: CancellationToken,
    ) {
        tokio::select! {
            biased;
            _ = self.fenced() => {}
            () = shutdown.cancelled() => {}
            () = self.store_changes(&book, &client) => {}
        }
        let addrs = Vec::from_iter(book.known_nodes().into_iter().map(|(_, addr)| addr));
        self.finish(&addrs).await;
    }

    /// If this node is fenced, stores the fence and passes it on to `addrs`.
    async fn finish(&self, addrs: &[String]) {
        if self.peers.fence().is_fenced() {
            if let Err(error) = self.store(self.peers.fence().record()).await {
                BackgroundTask::NodeState.failed(format_args!("lost nodes: {error}"));
            }
            self.peers.spread_fence(addrs, SPREAD_TIMEOUT).await;
        }
        self.finished.cancel();
    }

    async fn store_changes(&self, book: &AddressBook, client: &PlacementClient) {
        let mut changes = self.peers.fence().records();
        loop {
            let record = changes.borrow_and_update().clone();
            book.teach(client);
            let is_stored = record == *self.durable.borrow();
            let stored = match is_stored {
                true => Ok(()),
                false => self.store(record).await,
            };
            match stored {
                // The wait cannot fail, because `peers` holds the sender.
                Ok(()) => _ = changes.changed().await,
                Err(error) => {
                    BackgroundTask::NodeState.failed(format_args!("lost nodes: {error}"));
                    tokio::time::sleep(Duration::from_secs(1)).await;
                }
            }
        }
    }

    async fn store(&self, record: FenceRecord) -> Result<(), caucus_engine::Error> {
        let mut batch = WriteBatch::new();
        batch.put(Space::State, keys::node(LOST_NODES), record.encode_to_vec());
        self.engine.write(batch.essential())?;
        let (sender, synced) = oneshot::channel();
        self.engine.sync(Box::new(move |result| {
            // The receiver is dropped only when the node stops.
            let _ = sender.send(result);
        }));
        synced.await.unwrap_or(Err(caucus_engine::Error::Closed))?;
        let before = self.durable.send_replace(record.clone());
        if before.lost != record.lost || before.lineage != record.lineage {
            let generation = record.lineage.as_ref().map_or(0, Lineage::generation);
            tracing::warn!(nodes = ?record.lost, generation, "fenced the nodes that a group recovery declared lost");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use caucus_engine::memory::MemoryEngine;
    use caucus_peer::{Hello, PeersOptions, TcpNet};
    use futures::FutureExt as _;

    use super::*;

    fn open(engine: Arc<dyn Engine>) -> Result<Arc<StoredFence>, Error> {
        let net = Arc::new(TcpNet::default());
        let peers = Peers::new(net, Hello::new("test", 1), PeersOptions::default());
        StoredFence::open(engine, peers, Some(1))
    }

    #[tokio::test]
    async fn a_fenced_node_stops_serving_before_it_stores_and_spreads_the_fence() {
        let engine: Arc<dyn Engine> = Arc::new(MemoryEngine::new());
        let stored = open(engine.clone()).unwrap();
        let mut stop = std::pin::pin!(stored.fenced());
        stored.peers.fence().add([2]);
        assert!(stop.as_mut().now_or_never().is_none());
        assert!(stored.finished().now_or_never().is_some());

        stored.peers.fence().add([1]);
        assert!(stop.now_or_never().is_some());
        assert!(stored.finished().now_or_never().is_none());

        stored.finish(&[]).await;
        assert!(stored.finished().now_or_never().is_some());
        assert!(matches!(open(engine), Err(Error::Refused(_))));
    }
}
