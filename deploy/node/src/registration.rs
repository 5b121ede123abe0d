//! Registration of a node at its cluster; and a first member of the placement group that has nothing stored.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::placement::{Register, Registered};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_client::{PlacementClient, PlacementError};
use caucus_peer::Peers;
use caucus_planted as planted;
use caucus_raft::Host;
use caucus_ring::{FormatLevel, GroupId, NodeId};
use tokio::time::{Instant, sleep};

use crate::{Error, Settings};

/// One attempt; it is repeated until the placement group answers.
const TIMEOUT: Duration = Duration::from_secs(5);
/// One attempt of a node that may have to begin the group itself.
const FIRST_TIMEOUT: Duration = Duration::from_millis(500);
/// Between two of them.
const PAUSE: Duration = Duration::from_millis(50);

/// A node's data for its cluster, and the way there.
pub(crate) struct Registration {
    question: Register,
    /// The number that the node requests; 0: the cluster assigns one.
    requested: AtomicU32,
    /// Whether the node may give up its configured number: nothing was ever stored under that number here.
    may_rejoin: AtomicBool,
    client: PlacementClient,
    peers: Arc<Peers>,
}

impl Registration {
    pub(crate) fn new(
        settings: &Settings,
        storage_id: Bytes,
        client: PlacementClient,
        peers: Arc<Peers>,
    ) -> Registration {
        let question = Register {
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
            requested: AtomicU32::new(question.node),
            may_rejoin: AtomicBool::new(settings.rejoin_after_data_loss && !has_registered),
            question,
            client,
            peers,
        }
    }

    /// Tries until the placement group answers; see [`crate::Node::register`].
    pub(crate) async fn register(&self) -> Result<(NodeId, Bytes), Error> {
        loop {
            if let Some(known) = self.attempt(TIMEOUT).await? {
                return Ok(known);
            }
            // Some errors come at once.
            sleep(PAUSE).await;
        }
    }

    async fn attempt(&self, limit: Duration) -> Result<Option<(NodeId, Bytes)>, Error> {
        let node = self.requested.load(Ordering::Relaxed);
        let question = PlacementRequestBody::Register(Register {
            node,
            ..self.question.clone()
        });
        match self.client.ask(question, Instant::now() + limit).await {
            Ok(PlacementResponseBody::Registered(Registered { node: 0, .. })) => {
                Err(Error::Refused("it was given no number".to_owned()))
            }
            Ok(PlacementResponseBody::Registered(registered)) => {
                self.peers.set_cluster_id(registered.cluster_id.clone());
                Ok(Some((NodeId(registered.node), registered.cluster_id)))
            }
            Ok(_) => {
                tracing::warn!("the placement group answered another question");
                Ok(None)
            }
            // A refusal that does not concern the number is repeated for the next request, and is final then.
            Err(PlacementError::Refused(reason))
                if node != 0 && self.may_rejoin.load(Ordering::Relaxed) =>
            {
                tracing::warn!(
                    node,
                    reason,
                    "the cluster refuses the configured node ID for this new data directory; requesting a new ID"
                );
                self.requested.store(0, Ordering::Relaxed);
                Ok(None)
            }
            Err(PlacementError::Refused(reason)) => Err(Error::Refused(reason)),
            Err(error) => {
                tracing::info!(%error, "waiting for the placement group");
                Ok(None)
            }
        }
    }

    /// Waits until this node may hold a replica of the placement group. One that has nothing stored is new, or it lost
    /// its disk, and then it must not vote. It is new if the others say that nothing was committed yet, or if the group
    /// takes it with the storage that it has. `false`: the node rejoins under a new number, without this replica.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`]: the group knows this node with another storage.
    pub(crate) async fn admit(
        &self,
        settings: &Settings,
        host: &Host,
        replica: u64,
    ) -> Result<bool, Error> {
        let is_admitted = self.await_admission(settings, host, replica).await?;
        if is_admitted {
            // The replica votes under the configured number from now on.
            self.may_rejoin.store(false, Ordering::Relaxed);
        }
        Ok(is_admitted)
    }

    async fn await_admission(
        &self,
        settings: &Settings,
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
        let mut is_said = false;
        loop {
            if host.is_first_start(group, &others, FIRST_TIMEOUT).await {
                return Ok(true);
            }
            if self.attempt(FIRST_TIMEOUT).await?.is_some() {
                return Ok(true);
            }
            if self.requested.load(Ordering::Relaxed) == 0 {
                return Ok(false);
            }
            if !std::mem::replace(&mut is_said, true) {
                tracing::warn!(
                    "nothing is stored here: it can't be known that no vote and no write was lost until more of the \
                     other members of the placement group are up"
                );
            }
            sleep(PAUSE).await;
        }
    }
}
