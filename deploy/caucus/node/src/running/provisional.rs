//! The start of a known node while the placement group has no quorum.
//!
//! ```text
//!   register ─┬─ response ───────────────────────────────────▶ serve
//!             └─ none in 3 s ─▶ serve from the stored state ─▶ keep registering ─┬─ accepted ─▶ ready
//!                                                                                └─ refused ──▶ stop
//! ```
//!
//! Such a node runs its replicas and serves whatever a running node serves without the placement group. It does not
//! report readiness before it has registered.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use caucus_node_client::{AuthCache, Maps};
use caucus_ring::{ClusterMap, FormatLevel, NodeId};
use caucus_sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use super::RunningNode;
use crate::{Error, Serving};

/// The time for which a known node waits for its registration before it serves from its stored state.
const REGISTRATION_GRACE: Duration = Duration::from_secs(3);
/// The maximum time that clients wait for the local replicas to start. A quarantined replica never starts.
const REPLICAS_START_WITHIN: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The state of a start without a registration.
#[derive(Default)]
pub(super) struct Provisional {
    /// The stored map, if the node has started from it.
    map: OnceLock<Arc<ClusterMap>>,
    refusal: Arc<Mutex<Option<Error>>>,
}

impl RunningNode {
    /// Like [`RunningNode::register`], but a node that has served before waits only briefly. It then returns its known
    /// IDs, and registers in the background once it serves. A refusal at that stage shuts the node down; see
    /// [`RunningNode::take_refusal`].
    ///
    /// # Errors
    ///
    /// As for [`RunningNode::register`].
    pub async fn join(&self) -> Result<(NodeId, Bytes), Error> {
        let cluster_id = self.context.peers.cluster_id();
        let node = self.context.settings.node.map(|node| NodeId(node.get()));
        let Some((node, map)) = node.zip(self.stored_map()) else {
            return self.register().await;
        };
        if let Ok(registered) = timeout(REGISTRATION_GRACE, self.register()).await {
            return registered;
        }
        tracing::warn!(
            epoch = map.epoch().0,
            "the placement group does not respond; starting from the stored cluster map, users and roles"
        );
        self.provisional.map.get_or_init(|| map);
        Ok((node, cluster_id))
    }

    /// Returns the stored map, if the node may act on it.
    pub(super) fn stored_map(&self) -> Option<Arc<ClusterMap>> {
        let cluster_id = self.context.peers.cluster_id();
        let map = self.context.last_known.map();
        let map = map.filter(|map| map.cluster_id().0[..] == cluster_id[..]);
        // An older cluster serves nothing until a quorum has raised its level.
        map.filter(|map| map.pending().supports(FormatLevel::FLOOR))
    }

    /// Returns the error if the cluster has refused this node after it began to serve.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`].
    pub fn take_refusal(&self) -> Result<(), Error> {
        let refusal = self.provisional.refusal.lock();
        let refusal = refusal.expect("the mutex is not poisoned").take();
        refusal.map_or(Ok(()), Err)
    }

    /// Starts the roles like [`RunningNode::serve`]. After a start without a registration, also waits for the local
    /// replicas, because the first serializable read chooses a revision that all of them can serve.
    ///
    /// # Errors
    ///
    /// As for [`RunningNode::serve`].
    pub async fn start_serving(&self, node: NodeId) -> Result<Serving, Error> {
        let serving = self.serve(node)?;
        if let Some((map, shard)) = self.provisional.map.get().zip(serving.shard.as_ref()) {
            let local = map.groups().iter().filter_map(|it| it.replica_on(node));
            let (expected, deadline) = (local.count(), Instant::now() + REPLICAS_START_WITHIN);
            let is_waiting = || Instant::now() < deadline && !self.context.shutdown.is_cancelled();
            while shard.replica_count() < expected && is_waiting() {
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(serving)
    }

    /// Persists maps and accounts from now on. Without a registration, also provides the stored ones and keeps
    /// registering.
    pub(super) fn connect_last_known(&self, node: NodeId, maps: &Maps, auth_cache: &AuthCache) {
        let last_known = self.context.last_known.clone();
        self.context
            .spawn(last_known.follow(maps.clone(), auth_cache.clone()));
        self.context.spawn(crate::erasure::run(
            self.context.clone(),
            node,
            maps.clone(),
        ));
        let Some(map) = self.provisional.map.get() else {
            return;
        };
        maps.publish(map.clone());
        self.context.last_known.enforce_in(auth_cache);
        let (context, refusal) = (self.context.clone(), self.provisional.refusal.clone());
        self.context.spawn(async move {
            match context.registration.register().await {
                Ok(_) => tracing::info!("registered with the placement group"),
                Err(error) => {
                    *refusal.lock().expect("the mutex is not poisoned") = Some(error);
                    context.shutdown.cancel();
                }
            }
        });
    }
}
