//! Registration of a node with its cluster, and admission of an initial placement member that has no stored state.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::placement::{Register, Registered};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_node_client::{PlacementClient, PlacementError};
use caucus_peer::Peers;
use caucus_planted as planted;
use caucus_raft::Host;
use caucus_ring::{FormatLevel, GroupId, NodeId};
use caucus_sync::atomic::{AtomicBool, AtomicU32, Ordering};
use caucus_sync::watch;
use tokio::time::{Instant, sleep};

use crate::{Error, NodeSettings, floor};

/// The timeout of one attempt. Attempts are repeated until the placement group responds.
const TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout of one attempt for a node that may have to initialize the group itself.
const FIRST_TIMEOUT: Duration = Duration::from_millis(500);
/// The delay between attempts.
const PAUSE: Duration = Duration::from_millis(50);

/// A node's registration request and the client that sends it.
pub(crate) struct Registration {
    request: Register,
    /// The ID that the node requests; 0 lets the cluster assign one.
    requested: AtomicU32,
    /// Whether the node may abandon its configured ID, because it has never stored anything under that ID.
    may_rejoin: AtomicBool,
    /// The ID with which the cluster has accepted this process.
    accepted: watch::Sender<Option<u32>>,
    /// The format level that the node has recorded; `None` before its first registration.
    stored_level: Option<u32>,
    floor_warning: floor::Warning,
    client: PlacementClient,
    peers: Arc<Peers>,
}

impl Registration {
    pub(crate) fn new(
        settings: &NodeSettings,
        storage_id: Bytes,
        stored_level: Option<u32>,
        client: PlacementClient,
        peers: Arc<Peers>,
    ) -> Registration {
        let request = Register {
            node: settings.node.map_or(0, NonZeroU32::get),
            storage_id,
            peer_addr: settings.peer_addr.clone(),
            client_addr: settings.client_addr.clone(),
            zone: settings.zone.clone(),
            shard: settings.roles.shard,
            router: settings.roles.router,
            placement: settings.roles.placement,
            level: FormatLevel::LATEST.number(),
        };
        let has_registered = !peers.cluster_id().is_empty();
        Registration {
            requested: AtomicU32::new(request.node),
            may_rejoin: AtomicBool::new(settings.rejoin_after_data_loss && !has_registered),
            accepted: watch::Sender::new(None),
            stored_level,
            floor_warning: floor::Warning::default(),
            request,
            client,
            peers,
        }
    }

    /// Whether the placement group may have a member on another node.
    pub(crate) fn knows_other_nodes(&self) -> bool {
        let addrs = self.client.addrs();
        addrs.iter().any(|addr| *addr != self.request.peer_addr)
    }

    /// Retries until the placement group responds; see [`crate::RunningNode::register`].
    pub(crate) async fn register(&self) -> Result<(NodeId, Bytes), Error> {
        loop {
            if let Some(known) = self.attempt(TIMEOUT).await? {
                return Ok(known);
            }
            // Some errors return immediately, so back off.
            sleep(PAUSE).await;
        }
    }

    /// Completes once the cluster has accepted this process.
    pub(crate) async fn registered(&self) {
        // `self` holds the sender.
        _ = self.accepted.subscribe().wait_for(Option::is_some).await;
    }

    /// Returns this node's ID, or 0 while it has none.
    pub(crate) fn node(&self) -> u32 {
        let accepted = *self.accepted.borrow();
        accepted.unwrap_or_else(|| self.requested.load(Ordering::Relaxed))
    }

    /// Sends the request. A new node first checks the cluster's format level.
    async fn send(
        &self,
        node: u32,
        deadline: Instant,
    ) -> Result<PlacementResponseBody, PlacementError> {
        if self.stored_level.is_none() {
            floor::check_cluster(&self.client, &self.floor_warning, deadline).await?;
        }
        let request = PlacementRequestBody::Register(Register {
            node,
            ..self.request.clone()
        });
        self.client.call(request, deadline).await
    }

    async fn attempt(&self, limit: Duration) -> Result<Option<(NodeId, Bytes)>, Error> {
        let node = self.requested.load(Ordering::Relaxed);
        let lineage = self.peers.fence().record().lineage;
        match self.send(node, Instant::now() + limit).await {
            Ok(PlacementResponseBody::Registered(Registered { node: 0, .. })) => {
                Err(Error::Refused("no node ID was assigned".to_owned()))
            }
            Ok(PlacementResponseBody::Registered(registered)) => {
                let (peers, cluster_id) = (&self.peers, registered.cluster_id.clone());
                if !peers.register(registered.node, cluster_id, lineage.as_ref()) {
                    return Ok(None);
                }
                self.accepted.send_replace(Some(registered.node));
                Ok(Some((NodeId(registered.node), registered.cluster_id)))
            }
            Ok(_) => {
                tracing::warn!("unexpected response from the placement group to a registration");
                Ok(None)
            }
            // If the rejection does not concern the ID, the next request is rejected too, and that error is final.
            Err(PlacementError::Refused(reason))
                if node != 0 && self.may_rejoin.load(Ordering::Relaxed) =>
            {
                tracing::warn!(
                    node,
                    reason,
                    "the cluster rejected the configured node ID for this new data directory; \
                     requesting a new ID"
                );
                self.requested.store(0, Ordering::Relaxed);
                Ok(None)
            }
            Err(PlacementError::Refused(reason)) => Err(Error::Refused(reason)),
            Err(error) => {
                tracing::info!(%error, "waiting for the placement group");
                if let Some(level) = self.stored_level {
                    self.floor_warning.log(level);
                }
                Ok(None)
            }
        }
    }

    /// Waits until this node may hold a placement replica. A node without stored state is either new or has lost its
    /// disk, in which case it must not vote. The node is new if the other members report that nothing has been
    /// committed yet, or if the group accepts its storage ID. Returns `false` if the node rejoins under a new ID,
    /// without this replica.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`] if the group has registered this node with a different storage ID, and
    /// [`Error::NoCluster`].
    pub(crate) async fn admit(
        &self,
        settings: &NodeSettings,
        host: &Host,
        replica: u64,
    ) -> Result<bool, Error> {
        let is_admitted = self.await_admission(settings, host, replica).await?;
        if is_admitted {
            // The replica votes under the configured ID from this point on.
            self.may_rejoin.store(false, Ordering::Relaxed);
        }
        Ok(is_admitted)
    }

    async fn await_admission(
        &self,
        settings: &NodeSettings,
        host: &Host,
        replica: u64,
    ) -> Result<bool, Error> {
        let group = GroupId::PLACEMENT.0;
        let is_voter = settings.voters.iter().any(|v| v.replica == replica);
        if planted::is(planted::LOST_DISK_VOTES)
            || !is_voter
            || host.stored().contains(&(group, replica))
        {
            return Ok(true);
        }
        let others = settings.voters.iter().filter(|v| v.replica != replica);
        let others: Vec<(u64, String)> = others.map(|v| (v.replica, v.peer_addr.clone())).collect();
        let mut has_warned = false;
        loop {
            if host.is_first_start(group, &others, FIRST_TIMEOUT).await {
                let Some(reason) = settings.creation_refusal.clone() else {
                    return Ok(true);
                };
                // The other members need this node's response to reach the same conclusion.
                sleep(FIRST_TIMEOUT * 2 * others.len() as u32).await;
                return Err(Error::NoCluster(reason));
            }
            if self.attempt(FIRST_TIMEOUT).await?.is_some() {
                return Ok(true);
            }
            if self.requested.load(Ordering::Relaxed) == 0 {
                return Ok(false);
            }
            if !std::mem::replace(&mut has_warned, true) {
                tracing::warn!(
                    "nothing is stored on this node; waiting for more placement group members to \
                     confirm that no vote or write was lost"
                );
            }
            sleep(PAUSE).await;
        }
    }
}
