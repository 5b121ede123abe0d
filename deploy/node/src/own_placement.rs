//! The lifecycle of this node's placement replica, driven by the cluster map.
//!
//! ```text
//!   the map assigns replica 14 to this node ──▶ start it; empty only if it is joining
//!   the map lacks the local replica 9 ──▶ is 9 a member? ─ no ─▶ stop and remove it
//! ```

use std::sync::{Arc, Weak};
use std::time::Duration;

use arc_swap::{ArcSwapOption, Guard};
use caucus_api::placement::{Backing, FindMember, MemberStatus, Request, Response};
use caucus_api::shard::EarlyGrant;
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_client::{LocalPlacement, PlacementClient};
use caucus_placement::Placement;
use caucus_raft::Host;
use caucus_ring::{ClusterMap, GroupId, NodeId, ReplicaId};
use caucus_shard::{PlacementReporter, follow_changes};
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::{Error, NodeHooks, NodeSettings, placement};

const GROUP: u32 = GroupId::PLACEMENT.0;
/// The retry delay after a replica failed to start or its membership could not be determined.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The timeout for checking whether a replica is still a member.
const FIND_WITHIN: Duration = Duration::from_secs(2);

/// The current placement replica on this node, if any.
#[derive(Default)]
pub(crate) struct OwnPlacement(ArcSwapOption<Placement>);

impl OwnPlacement {
    pub(crate) fn now(&self) -> Guard<Option<Arc<Placement>>> {
        self.0.load()
    }

    /// Makes the current local replica back the client's requests to the oracle.
    pub(crate) fn back(self: &Arc<Self>, client: &PlacementClient) {
        client.set_local(WeakOwnPlacement(Arc::downgrade(self)));
    }

    pub(crate) fn set(&self, placement: Option<Arc<Placement>>) {
        self.0.store(placement);
    }
}

/// The client's reference to the local replica. It is weak, because the replica's tasks hold the client.
struct WeakOwnPlacement(Weak<OwnPlacement>);

impl LocalPlacement for WeakOwnPlacement {
    fn backing(&self) -> Option<Backing> {
        self.0.upgrade()?.now().as_ref()?.backing()
    }

    fn unconfirmed_last_granted(&self) -> Option<(u64, u64)> {
        self.0.upgrade()?.now().as_ref()?.unconfirmed_last_granted()
    }

    fn offer_early_grant(&self, may_grant: bool) -> Option<EarlyGrant> {
        let own = self.0.upgrade()?.now().clone()?;
        own.offer_early_grant(may_grant)
    }

    fn call_if_leader(&self, request: &Request) -> Option<BoxFuture<'static, Response>> {
        let own = self.0.upgrade()?.now().clone();
        let own = own.filter(|own| own.group().leadership().here)?;
        let request = request.clone();
        Some(Box::pin(async move { own.handle(request).await }))
    }
}

/// Starts and removes the local placement replica.
pub(crate) struct PlacementLifecycle {
    pub(crate) node: NodeId,
    pub(crate) settings: NodeSettings,
    pub(crate) hooks: NodeHooks,
    pub(crate) host: Arc<Host>,
    pub(crate) client: PlacementClient,
    pub(crate) own: Arc<OwnPlacement>,
    pub(crate) activations: Arc<dyn PlacementReporter>,
    pub(crate) maps: watch::Receiver<Option<Arc<ClusterMap>>>,
    pub(crate) tasks: TaskTracker,
    pub(crate) shutdown: CancellationToken,
}

impl PlacementLifecycle {
    /// Runs until shutdown.
    pub(crate) async fn run(self) {
        let shutdown = self.shutdown.clone();
        shutdown.run_until_cancelled(self.follow()).await;
    }

    async fn follow(self) {
        let mut maps = self.maps.clone();
        // A replica that is already running was started with the node.
        let mut end = self.shutdown.child_token();
        if let Some(own) = &*self.own.now() {
            self.drive(own, &end);
        }
        let mut logged = None;
        loop {
            let map = maps.borrow_and_update().clone();
            let is_settled = match map {
                Some(map) => {
                    self.release_restartable(&end).await;
                    self.remove_departed(&map, &end).await
                        && self.start_assigned(&map, &mut end, &mut logged).await
                }
                None => true,
            };
            let retry_after = match is_settled {
                true => Duration::MAX,
                false => RETRY_AFTER,
            };
            let changed = async {
                tokio::select! {
                    biased;
                    changed = maps.changed() => changed,
                    () = self.host.restart_due() => Ok(()),
                }
            };
            if let Ok(Err(_)) = timeout(retry_after, changed).await {
                return;
            }
        }
    }

    /// Releases the replica if a full disk or a panic has stopped it, so that `start_assigned` starts it again.
    async fn release_restartable(&self, end: &CancellationToken) {
        let Some(own) = self.own.now().clone() else {
            return;
        };
        let replica = own.group().replica();
        if self.host.restartable().contains(&(GROUP, replica))
            && self.host.release(GROUP, replica).await
        {
            self.own.set(None);
            end.cancel();
            own.end().await;
        }
    }

    /// Spawns the replica's background tasks, which run until `end` is cancelled.
    fn drive(&self, own: &Arc<Placement>, end: &CancellationToken) {
        let until = |task: futures::future::BoxFuture<'static, ()>| {
            let end = end.clone();
            self.tasks
                .spawn(async move { end.run_until_cancelled(task).await });
        };
        let leader = placement::follow_leader(own.clone(), self.client.clone());
        until(Box::pin(leader));
        let changes = follow_changes(
            own.group().clone(),
            self.maps.clone(),
            self.activations.clone(),
        );
        until(Box::pin(changes));
    }

    /// Removes each local replica that the map no longer lists, once the group confirms that it is not a member.
    /// Returns `false` if a retry is needed.
    async fn remove_departed(&self, map: &ClusterMap, end: &CancellationToken) -> bool {
        for replica in stored(&self.host) {
            if !map.has_lost(GroupId::PLACEMENT, ReplicaId(replica)) {
                continue;
            }
            let request = PlacementRequestBody::FindMember(FindMember { replica });
            let response = self
                .client
                .call(request, Instant::now() + FIND_WITHIN)
                .await;
            let Ok(PlacementResponseBody::MemberStatus(MemberStatus { is_member: false })) =
                response
            else {
                return false;
            };
            let own = self.own.now().clone();
            if let Some(own) = own.filter(|own| own.group().replica() == replica) {
                self.own.set(None);
                end.cancel();
                own.end().await;
            }
            match self.host.wipe(GROUP, replica).await {
                Ok(false) => {}
                Ok(true) => tracing::info!(replica, "removed the local placement replica"),
                Err(error) => {
                    tracing::error!(replica, %error, "failed to delete the data of a removed placement replica");
                    return false;
                }
            }
        }
        true
    }

    /// Starts the replica that the map assigns to this node. Returns `false` if the start failed. `logged` is the last
    /// error, so that retries do not repeat it in the log.
    async fn start_assigned(
        &self,
        map: &ClusterMap,
        end: &mut CancellationToken,
        logged: &mut Option<String>,
    ) -> bool {
        let Some(replica) = map.placement().replica_on(self.node).map(|here| here.id) else {
            return true;
        };
        if self.own.now().is_some() {
            return true;
        }
        let change = map.pending().replicas.get(&GroupId::PLACEMENT);
        let is_joining = change.is_some_and(|change| change.joins == Some(replica));
        // A replica that may have voted and has lost its state must not vote again.
        if !is_joining && !stored(&self.host).contains(&replica.0) {
            return true;
        }
        *end = self.shutdown.child_token();
        match placement::start(&self.settings, &self.hooks, replica.0, &self.host, end).await {
            Ok(own) => {
                tracing::info!(%replica, "started the local placement replica");
                self.drive(&own, end);
                self.own.set(Some(own));
                *logged = None;
                true
            }
            Err(error) => {
                if logged.replace(error.to_string()) != Some(error.to_string()) {
                    tracing::error!(%replica, %error, "failed to start the placement replica");
                }
                false
            }
        }
    }
}

/// Returns the placement replicas that have data on this node.
fn stored(host: &Host) -> Vec<u64> {
    let stored = host.stored().into_iter();
    let ours = stored.filter(|(group, _)| *group == GROUP);
    ours.map(|(_, replica)| replica).collect()
}

/// Returns the placement replica to start with: the stored one, or that of an initial member, whose replica ID equals
/// its node ID. Returns `None` if the node has no replica, or its replica has moved to another node.
pub(crate) fn first_replica(settings: &NodeSettings, host: &Host) -> Result<Option<u64>, Error> {
    if !settings.roles.placement {
        return Ok(None);
    }
    if let Some(stored) = stored(host).into_iter().next() {
        return Ok(Some(stored));
    }
    let node = settings.node.map(|node| node.get());
    let voter = settings.voters.iter().find(|v| Some(v.node) == node);
    match voter {
        Some(voter) if !host.has_removed(GROUP, voter.replica)? => Ok(Some(voter.replica)),
        Some(_) | None => Ok(None),
    }
}
