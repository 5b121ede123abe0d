//! The lifecycle of this node's placement replica, driven by the cluster map.
//!
//! ```text
//!   the map assigns replica 14 to this node ──▶ start it; empty only if it is joining
//!   the map lacks the local replica 9 ──▶ is 9 a member? ─ no ─▶ stop and remove it
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use caucus_api::placement::{FindMember, MemberStatus};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_metrics::BackgroundTask;
use caucus_node_client::{Leading, Maps, PlacementClient};
use caucus_placement::{Placement, PlacementParts};
use caucus_raft::Host;
use caucus_ring::{ClusterMap, GroupId, NodeId, ReplicaId};
use caucus_shard::follow_changes;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;

use crate::context::{NodeContext, monotonic};
use crate::{Error, NodeSettings};

const GROUP: u32 = GroupId::PLACEMENT.0;
/// The retry delay after a replica failed to start or its membership could not be determined.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// The timeout for checking whether a replica is still a member.
const FIND_WITHIN: Duration = Duration::from_secs(2);

/// Starts and removes the local placement replica.
pub(crate) struct PlacementLifecycle {
    pub(crate) node: NodeId,
    pub(crate) context: Arc<NodeContext>,
    pub(crate) maps: Maps,
}

impl PlacementLifecycle {
    pub(crate) async fn follow(self) {
        let mut maps = self.maps.subscribe();
        // A replica that is already running was started with the node.
        let mut end = self.context.shutdown.child_token();
        if let Some(own) = &*self.context.own.now() {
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
                    () = self.context.host.restart_due() => Ok(()),
                }
            };
            if let Ok(Err(_)) = timeout(retry_after, changed).await {
                return;
            }
        }
    }

    /// Releases the replica if a transient fault has stopped it, so that `start_assigned` starts it again.
    async fn release_restartable(&self, end: &CancellationToken) {
        let Some(own) = self.context.own.now().clone() else {
            return;
        };
        let (host, replica) = (&self.context.host, own.group().replica());
        if host.restartable().contains(&(GROUP, replica)) && host.release(GROUP, replica).await {
            self.context.own.set(None);
            end.cancel();
            own.end().await;
        }
    }

    /// Spawns the replica's background tasks, which run until `end` is cancelled.
    fn drive(&self, own: &Arc<Placement>, end: &CancellationToken) {
        let context = &self.context;
        let leader = follow_leader(own.clone(), context.client.clone());
        context.spawn_until(end, Box::pin(leader));
        let (maps, proxy) = (self.maps.subscribe(), context.proxy.clone());
        let changes = follow_changes(own.group().clone(), maps, proxy);
        context.spawn_until(end, Box::pin(changes));
    }

    /// Removes each local replica that the map no longer lists, once the group confirms that it is not a member.
    /// Returns `false` if a retry is needed.
    async fn remove_departed(&self, map: &ClusterMap, end: &CancellationToken) -> bool {
        for replica in stored(&self.context.host) {
            if !map.has_lost(GroupId::PLACEMENT, ReplicaId(replica)) {
                continue;
            }
            let request = PlacementRequestBody::FindMember(FindMember { replica });
            let deadline = Instant::now() + FIND_WITHIN;
            let response = self.context.client.call(request, deadline).await;
            let response = response.inspect_err(|error| BackgroundTask::Membership.retries(error));
            let Ok(PlacementResponseBody::MemberStatus(MemberStatus {
                is_member: false,
                is_disputed,
            })) = response
            else {
                return false;
            };
            if is_disputed && !self.context.host.protect_removed((GROUP, replica)).await {
                return false;
            }
            let own = self.context.own.now().clone();
            if let Some(own) = own.filter(|own| own.group().replica() == replica) {
                self.context.own.set(None);
                end.cancel();
                own.end().await;
            }
            match self.context.host.wipe(GROUP, replica).await {
                Ok(false) => {}
                Ok(true) => tracing::info!(replica, "removed the local placement replica"),
                Err(error) => {
                    BackgroundTask::Membership
                        .failed(format_args!("cannot delete replica {replica}: {error}"));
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
        if self.context.own.now().is_some() {
            return true;
        }
        let change = map.pending().replicas.get(&GroupId::PLACEMENT);
        let is_joining = change.is_some_and(|change| change.joins == Some(replica));
        // A replica that may have voted and has lost its state must not vote again.
        if !is_joining && !stored(&self.context.host).contains(&replica.0) {
            return true;
        }
        *end = self.context.shutdown.child_token();
        match start(&self.context, replica.0, end).await {
            Ok(own) => {
                tracing::info!(%replica, "started the local placement replica");
                self.drive(&own, end);
                self.context.own.set(Some(own));
                *logged = None;
                true
            }
            Err(error) => {
                BackgroundTask::Membership.retries(&error);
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
fn first_replica(settings: &NodeSettings, host: &Host) -> Result<Option<u64>, Error> {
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

/// Starts the node's placement replica if it has one and is admitted. Returns `None` otherwise, or if shutdown comes
/// first.
pub(crate) async fn start_first(context: &NodeContext) -> Result<Option<Arc<Placement>>, Error> {
    let (settings, host, registration) = (&context.settings, &context.host, &context.registration);
    let Some(replica) = first_replica(settings, host)? else {
        return Ok(None);
    };
    let admitted = registration.admit(settings, host, replica);
    let Some(admitted) = context.shutdown.run_until_cancelled(admitted).await else {
        return Ok(None);
    };
    if !admitted? {
        return Ok(None);
    }
    match start(context, replica, &context.shutdown).await {
        // The other members continue without such a replica and rebuild it, and the local data groups keep running.
        Err(error) if host.has_bad_data(GROUP, replica) && registration.knows_other_nodes() => {
            tracing::error!(%error, "failed to start the placement replica");
            Ok(None)
        }
        started => started.map(Some),
    }
}

/// Starts a placement replica on this node.
async fn start(
    context: &NodeContext,
    replica: u64,
    shutdown: &CancellationToken,
) -> Result<Arc<Placement>, Error> {
    let (machine, view) = caucus_placement::machine();
    view.announce_accounts(context.peers.accounts_floor().clone());
    let (settings, host) = (&context.settings, &context.host);
    let group = host.start(GROUP, replica, Box::new(machine)).await?;
    let voters = settings.voters.clone();
    // The first of the initial members initializes the group. This is a no-op if the group already has a log.
    if voters.first().is_some_and(|first| first.replica == replica) {
        let replicas: BTreeMap<u64, u32> = voters.iter().map(|v| (v.replica, v.node)).collect();
        let begun = group.initialize(replicas).await;
        begun.map_err(|error| Error::System(error.to_string()))?;
    }
    let mut random = [0; 16];
    (context.hooks.random)(&mut random).map_err(Error::System)?;
    Ok(Placement::start(PlacementParts {
        group,
        view,
        voters,
        bootstrap: settings.bootstrap.clone(),
        random,
        liveness: settings.liveness,
        limits: settings.limits,
        leader_zone: settings.leader_zone.clone(),
        clock: monotonic(),
        unix_ms: settings.router.unix_ms,
        // A child token, because the replica may be removed before the node stops.
        shutdown: shutdown.child_token(),
    }))
}

/// Passes the leader to the node's client as soon as the local replica learns of it. Ends when the replica stops.
async fn follow_leader(own: Arc<Placement>, client: PlacementClient) {
    let mut leadership = own.watch_leadership();
    loop {
        let now = *leadership.borrow_and_update();
        if let Some(node) = now.leader {
            client.observe(Leading {
                node,
                term: now.term,
            });
        }
        if leadership.changed().await.is_err() {
            return;
        }
    }
}
