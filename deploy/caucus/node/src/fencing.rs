//! Stores the node's generation and the lost nodes, and detects that a group recovery has fenced this node.

use std::sync::Arc;
use std::time::Duration;

use caucus_api::recovery::{Lineage, LostNodes};
use caucus_client::PlacementClient;
use caucus_engine::{Engine, Space, WriteBatch, keys};
use caucus_metrics::BackgroundTask;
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
    /// Cancelled once this node is fenced, and has tried to record that.
    fenced: CancellationToken,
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
            fenced: CancellationToken::new(),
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
    pub(crate) async fn run(self: Arc<Self>, book: Arc<AddressBook>, client: PlacementClient) {
        let mut changes = self.peers.fence().records();
        loop {
            let record = changes.borrow_and_update().clone();
            book.teach(&client);
            let is_fenced = record.lost.contains(&self.peers.fence().member());
            let is_stored = record == *self.durable.borrow();
            let stored = match is_stored {
                true => Ok(()),
                false => self.store(record).await,
            };
            if is_fenced && !self.fenced.is_cancelled() {
                let addrs = Vec::from_iter(book.known_nodes().into_iter().map(|(_, addr)| addr));
                self.peers.spread_fence(&addrs, SPREAD_TIMEOUT).await;
                self.fenced.cancel();
            }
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
