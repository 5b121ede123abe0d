//! This node's replica of the placement group, as it comes and goes with the cluster map.
//!
//! ```text
//!   map: this node has replica 14 ──▶ it starts, empty only if it is just joining
//!   map without 9, which is here ──▶ is 9 a member? ─ no ─▶ it ends and is removed
//! ```

use std::sync::Arc;
use std::time::Duration;

use arc_swap::{ArcSwapOption, Guard};
use caucus_api::placement::{FindMember, MemberIs};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_client::PlacementClient;
use caucus_placement::Placement;
use caucus_raft::Host;
use caucus_ring::{ClusterMap, GroupId, NodeId, ReplicaId};
use caucus_shard::{Activations, follow_changes};
use tokio::sync::watch;
use tokio::time::{Instant, timeout};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::{Error, Settings, Surroundings, placement};

const GROUP: u32 = GroupId::PLACEMENT.0;
/// After a replica could not be started, or nobody said whether it is a member.
const RETRY_AFTER: Duration = Duration::from_secs(1);
/// For the question whether a replica is still a member.
const FIND_WITHIN: Duration = Duration::from_secs(2);

/// The replica of the placement group on this node, if there is one now.
#[derive(Default)]
pub(crate) struct OwnPlacement(ArcSwapOption<Placement>);

impl OwnPlacement {
    pub(crate) fn now(&self) -> Guard<Option<Arc<Placement>>> {
        self.0.load()
    }

    /// Lets the replica, whichever it is then, back what a client asks of the oracle.
    pub(crate) fn back(self: &Arc<Self>, client: &PlacementClient) {
        let own = Arc::downgrade(self);
        client.back_by(move || own.upgrade()?.now().as_ref()?.backing());
    }

    pub(crate) fn set(&self, placement: Option<Arc<Placement>>) {
        self.0.store(placement);
    }
}

/// Lets the replica come and go.
pub(crate) struct PlacementLife {
    pub(crate) node: NodeId,
    pub(crate) settings: Settings,
    pub(crate) surroundings: Surroundings,
    pub(crate) host: Arc<Host>,
    pub(crate) client: PlacementClient,
    pub(crate) own: Arc<OwnPlacement>,
    pub(crate) activations: Arc<dyn Activations>,
    pub(crate) maps: watch::Receiver<Option<Arc<ClusterMap>>>,
    pub(crate) tasks: TaskTracker,
    pub(crate) shutdown: CancellationToken,
}

impl PlacementLife {
    /// Runs until the shutdown.
    pub(crate) async fn run(self) {
        let shutdown = self.shutdown.clone();
        shutdown.run_until_cancelled(self.follow()).await;
    }

    async fn follow(self) {
        let mut maps = self.maps.clone();
        // One that runs already has been started with the node.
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
                    self.let_go(&map, &end).await && self.take_up(&map, &mut end, &mut logged).await
                }
                None => true,
            };
            let patience = match is_settled {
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
            if let Ok(Err(_)) = timeout(patience, changed).await {
                return;
            }
        }
    }

    /// Releases the replica if a full disk has stopped it, so that `take_up` starts it again.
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

    /// Lets a replica do its part while it is one.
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

    /// Removes a replica that the map has here no more, if the group says so too. `false`: that isn't settled.
    async fn let_go(&self, map: &ClusterMap, end: &CancellationToken) -> bool {
        for replica in self.stored() {
            if !map.has_lost(GroupId::PLACEMENT, ReplicaId(replica)) {
                continue;
            }
            let question = PlacementRequestBody::FindMember(FindMember { replica });
            let asked = self
                .client
                .ask(question, Instant::now() + FIND_WITHIN)
                .await;
            let Ok(PlacementResponseBody::MemberIs(MemberIs { is_member: false })) = asked else {
                return false;
            };
            let own = self.own.now().clone();
            if let Some(own) = own.filter(|own| own.group().replica() == replica) {
                self.own.set(None);
                end.cancel();
                own.end().await;
            }
            if let Err(error) = self.host.wipe(GROUP, replica).await {
                tracing::error!(replica, %error, "a replica of the placement group that has left cannot be removed");
                return false;
            }
            tracing::info!(replica, "a replica of the placement group has left");
        }
        true
    }

    /// Starts the replica that the map has here. `false`: it could not be.
    /// `logged` is the last error, so that retries do not repeat it in the log.
    async fn take_up(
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
        let change = map.under_way().replicas.get(&GroupId::PLACEMENT);
        let is_born = change.is_some_and(|change| change.joins == Some(replica));
        // One that has voted and has lost what it knew must not vote again.
        if !is_born && !self.stored().contains(&replica.0) {
            return true;
        }
        *end = self.shutdown.child_token();
        match placement::start(
            &self.settings,
            &self.surroundings,
            replica.0,
            &self.host,
            end,
        )
        .await
        {
            Ok(own) => {
                tracing::info!(%replica, "a replica of the placement group is here now");
                self.drive(&own, end);
                self.own.set(Some(own));
                *logged = None;
                true
            }
            Err(error) => {
                if logged.replace(error.to_string()) != Some(error.to_string()) {
                    tracing::error!(%replica, %error, "the replica of the placement group does not start");
                }
                false
            }
        }
    }

    fn stored(&self) -> Vec<u64> {
        stored(&self.host)
    }
}

/// The replicas of the placement group that have data here.
fn stored(host: &Host) -> Vec<u64> {
    let stored = host.stored().into_iter();
    let ours = stored.filter(|(group, _)| *group == GROUP);
    ours.map(|(_, replica)| replica).collect()
}

/// The replica that a node begins with: the one that it has, or that of a first member, which has its node's number.
/// `None`: it has none, or had one and lost it to another node.
pub(crate) fn first_replica(settings: &Settings, host: &Host) -> Result<Option<u64>, Error> {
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
