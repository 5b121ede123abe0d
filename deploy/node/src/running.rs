//! The lifecycle of a node: startup, serving and shutdown.

mod provisional;

use std::num::NonZeroU32;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::Groups;
use caucus_client::{
    AuthCache, LinksOptions, MapFollower, MapFollowerOptions, Maps, NodeLinks, PlacementClient,
    PlacementOptions,
};
use caucus_engine::Engine;
use caucus_peer::{Hello, Listener, Net, Peers, PeersOptions, ServerOptions};
use caucus_placement::Placement;
use caucus_raft::{Host, HostError, HostParts};
use caucus_ring::{ClusterMap, FormatLevel, NodeId};
use caucus_router::Router;
use caucus_shard::{Server, Shard, ShardParts};
use futures::future::BoxFuture;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::provisional::Provisional;
use crate::catch_up::CatchUp;
use crate::consistency::{Checker, CheckerParts};
use crate::directory::AddressBook;
use crate::dispatch::Dispatch;
use crate::fencing::StoredFence;
use crate::greeting::Greeter;
use crate::last_known::LastKnown;
use crate::own_placement::{OwnPlacement, PlacementLifecycle, first_replica};
use crate::placement::{self, PlacementProxy};
use crate::recovery::{RecoveryService, ServingParts};
use crate::registration::Registration;
use crate::remote_groups::RemoteGroups;
use crate::reports::Reporter;
use crate::{ActivityChannel, Error, NodeHooks, NodeParts, NodeSettings, topology};

/// The maximum number of inbound links from other nodes.
const PEER_LINKS_MAX: usize = 4096;

/// A node whose peer port is open. Its placement replica runs, if it has one.
pub struct RunningNode {
    settings: NodeSettings,
    hooks: NodeHooks,
    registration: Arc<Registration>,
    last_known: Arc<LastKnown>,
    provisional: Provisional,
    shutdown: CancellationToken,
    /// Cancelled when the node begins to transfer its leaderships before a stop.
    leaving: CancellationToken,
    /// Cancelled when the node learns that it was removed from the cluster.
    removed: CancellationToken,
    tasks: TaskTracker,
    engine: Arc<dyn Engine>,
    peers: Arc<Peers>,
    book: Arc<AddressBook>,
    host: Arc<Host>,
    dispatch: Arc<Dispatch>,
    placement: Arc<OwnPlacement>,
    client: PlacementClient,
}

/// The running roles of a registered node.
pub struct Serving {
    /// The router, which serves client requests.
    pub router: Router,
    /// The cache of users, roles and permissions.
    pub auth_cache: AuthCache,
    /// The data groups on this node.
    pub shard: Option<Shard>,
    others: Arc<RemoteGroups>,
    maps: watch::Receiver<Option<Arc<ClusterMap>>>,
}

impl Serving {
    /// Subscribes to the cluster map.
    pub fn maps(&self) -> watch::Receiver<Option<Arc<ClusterMap>>> {
        self.maps.clone()
    }

    /// Waits until the cluster's format level exceeds `level`, and returns the new level. Never completes if the node
    /// has stopped.
    pub async fn level_above(&self, level: u32) -> u32 {
        let mut maps = self.maps.clone();
        let now = |map: &Option<Arc<ClusterMap>>| {
            map.as_ref()
                .map_or(FormatLevel::Initial.number(), |map| map.pending().level)
        };
        let above = maps.wait_for(|map| now(map) > level).await;
        let above = above.map(|map| now(&map));
        match above {
            Ok(level) => level,
            Err(_) => std::future::pending().await,
        }
    }
}

impl RunningNode {
    /// Opens the stored state and the peer port, and starts the placement replica. An initial member without stored
    /// state waits until data loss has been ruled out.
    ///
    /// # Errors
    ///
    /// The stored state is unusable, or the system provides no random bytes. [`Error::Refused`] as for
    /// [`RunningNode::register`].
    pub fn start(parts: NodeParts) -> BoxFuture<'static, Result<RunningNode, Error>> {
        Box::pin(RunningNode::start_parts(parts))
    }

    async fn start_parts(parts: NodeParts) -> Result<RunningNode, Error> {
        let NodeParts {
            settings,
            hooks,
            shutdown,
            engine,
            ..
        } = parts;
        let (peers, fence) = open_peers(&settings, parts.net, parts.cluster_id, &engine)?;
        let book = AddressBook::open(&settings, engine.clone());
        let book = Arc::new(book.map_err(HostError::from)?);
        let host = Host::open(HostParts {
            engine: engine.clone(),
            peers: peers.clone(),
            directory: book.clone(),
            options: settings.raft.clone(),
            marks: parts.marks,
        })?;
        let seeds = settings.seeds.clone();
        let client = PlacementClient::new(peers.clone(), PlacementOptions::default(), seeds);
        book.teach(&client);
        let placement = Arc::<OwnPlacement>::default();
        placement.back(&client);
        let (id, own) = (parts.storage_id.clone(), placement.clone());
        let recovery = RecoveryService::new(id, peers.clone(), host.clone(), own, fence);
        let last_known = LastKnown::open(engine.clone());
        let greeter = Greeter::new(&settings, (&peers, &client), &book, &last_known);
        let registration =
            Registration::new(&settings, parts.storage_id, client.clone(), peers.clone());
        let registration = Arc::new(registration);
        let dispatch = Arc::new(Dispatch::new(
            host.inbox(),
            peers.clone(),
            client.clone(),
            placement.clone(),
            (greeter.clone(), registration.clone()),
            recovery,
        ));
        let node = RunningNode {
            settings,
            hooks,
            registration,
            last_known,
            provisional: Provisional::default(),
            shutdown,
            leaving: CancellationToken::new(),
            removed: CancellationToken::new(),
            tasks: TaskTracker::new(),
            engine,
            peers,
            book,
            host,
            dispatch,
            placement,
            client,
        };
        node.open_port(parts.listener, greeter).await?;
        let place = (&node.host, &*node.registration);
        let own = start_placement_replica(&node.settings, &node.hooks, place, &node.shutdown);
        node.placement.set(own.await?);
        Ok(node)
    }

    /// Serves the peer port, and announces this node's address.
    async fn open_port(
        &self,
        listener: Box<dyn Listener>,
        greeter: Arc<Greeter>,
    ) -> Result<(), Error> {
        let options = ServerOptions {
            cluster_name: self.settings.cluster_name.clone(),
            links_max: PEER_LINKS_MAX,
        };
        let (dispatch, shutdown) = (self.dispatch.clone(), self.shutdown.clone());
        self.tasks
            .spawn(caucus_peer::serve(listener, options, dispatch, shutdown));
        self.spawn(self.dispatch.recovery.fence.clone().run());
        self.spawn(self.peers.clone().monitor());
        greeter.check_not_a_copy().await?;
        let registration = self.registration.clone();
        self.spawn(async move { greeter.run(&registration).await });
        Ok(())
    }

    /// Registers this node with the cluster, and retries until the placement group responds. Returns the node ID and
    /// the cluster ID, which the caller must persist.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], for example if the node ID is registered with a different storage ID.
    pub fn register(&self) -> BoxFuture<'_, Result<(NodeId, Bytes), Error>> {
        Box::pin(async {
            tokio::select! {
                biased;
                refusal = self.fenced() => Err(refusal),
                registered = self.registration.register() => registered,
            }
        })
    }

    /// Subscribes to the nodes that group recoveries have declared lost.
    pub fn lost_nodes(&self) -> watch::Receiver<std::collections::BTreeSet<u32>> {
        self.peers.fence().subscribe()
    }

    /// Completes once a group recovery has declared this node lost, or an operator has removed it. The caller must then stop
    /// the node.
    pub fn fenced(&self) -> BoxFuture<'static, Error> {
        let (fence, removed) = (self.dispatch.recovery.fence.clone(), self.removed.clone());
        Box::pin(async move {
            let reason = "it was removed from the cluster, and can return only under a new ID";
            tokio::select! {
                biased;
                refusal = fence.fenced() => refusal,
                () = removed.cancelled() => Error::Refused(reason.to_owned()),
            }
        })
    }

    /// Starts the roles of the node.
    ///
    /// # Errors
    ///
    /// The system provides no random bytes.
    pub fn serve(&self, node: NodeId) -> Result<Serving, Error> {
        let maps = Maps::default();
        let (own, last_known) = (self.placement.clone(), self.last_known.clone());
        let auth_cache =
            placement::auth_cache(node, own, self.client.clone(), last_known, maps.clone());
        self.connect_last_known(&maps, &auth_cache);
        let options = MapFollowerOptions::default();
        let follower = MapFollower::new(self.client.clone(), options, maps.clone());
        self.tasks.spawn(follower.run(self.shutdown.clone()));
        let (book, client) = (self.book.clone(), self.client.clone());
        self.tasks
            .spawn(book.follow(maps.subscribe(), client, self.shutdown.clone()));
        self.spawn(topology::follow(node, self.peers.clone(), maps.subscribe()));
        let others = Arc::new(RemoteGroups::default());
        let with_shard = self.settings.roles.shard;
        let oracle = Arc::new(PlacementProxy {
            own: self.placement.clone(),
            client: self.client.clone(),
        });
        let shard =
            with_shard.then(|| self.start_shard(node, &maps, others.clone(), oracle.clone()));
        self.follow_placement(node, &maps, oracle);
        self.tasks
            .spawn(auth_cache.clone().run(self.shutdown.clone()));
        let followed = maps.subscribe();
        let checker = self.start_checker(&maps, shard.clone());
        let router = self.start_router(node, maps, shard.clone())?;
        router.set_catching_up(true);
        let reporter = Reporter {
            node,
            auth_cache: auth_cache.clone(),
            client: self.client.clone(),
            own: self.placement.clone(),
            shard: shard.clone(),
            engine: self.engine.clone(),
            host: self.host.clone(),
            peers: self.peers.clone(),
            hooks: self.hooks.clone(),
            checker,
            activity: self.dispatch.activity.clone(),
            router: router.clone(),
            leaving: self.leaving.clone(),
            removed: self.removed.clone(),
            is_catching_up: AtomicBool::new(true),
        };
        let registration = self.registration.clone();
        let catch_up = CatchUp::new(node, registration, self.host.clone(), followed.clone());
        self.tasks
            .spawn(reporter.run(catch_up, self.shutdown.clone()));
        others.set(Some(router.clone()));
        *self.dispatch.recovery.serving() = Some(ServingParts {
            router: router.clone(),
            auth_cache: auth_cache.clone(),
            shard: shard.clone(),
        });
        self.start_auto_compaction(node, &router);
        Ok(Serving {
            router,
            auth_cache,
            shard,
            others,
            maps: followed,
        })
    }

    /// Transfers the leadership of all local groups to other nodes, and returns the number of leaderships that remain
    /// after `limit`. Call this before [`RunningNode::stop`] if other nodes keep running.
    pub fn transfer_all_leaderships(&self, limit: Duration) -> BoxFuture<'_, usize> {
        self.leaving.cancel();
        self.host.transfer_all_leaderships(Instant::now() + limit)
    }

    /// Shuts the node down gracefully and makes all writes durable.
    pub fn stop(self, serving: Option<Serving>) -> BoxFuture<'static, ()> {
        Box::pin(self.stop_all(serving))
    }

    async fn stop_all(self, serving: Option<Serving>) {
        if let Some(serving) = serving {
            serving.others.set(None);
            *self.dispatch.recovery.serving() = None;
            if let Some(shard) = serving.shard {
                shard.ended().await;
            }
        }
        self.shutdown.cancel();
        let placement = self.placement.now().clone();
        if let Some(placement) = placement {
            placement.stopped().await;
        }
        self.host.shutdown().await;
        self.peers.close().await;
        self.tasks.close();
        self.tasks.wait().await;
    }

    /// Returns the transport for activity queries.
    pub fn activity_channel(&self) -> ActivityChannel {
        ActivityChannel {
            inbox: self.dispatch.activity.clone(),
            peers: self.peers.clone(),
            book: self.book.clone(),
        }
    }

    /// Returns the host of the local replicas.
    pub fn host(&self) -> &Arc<Host> {
        &self.host
    }

    /// Starts coordinating consistency checks and taking part in them.
    fn start_checker(&self, maps: &Maps, shard: Option<Shard>) -> Arc<Checker> {
        let checker = Checker::new(CheckerParts {
            options: self.settings.consistency,
            engine: self.engine.clone(),
            host: self.host.clone(),
            shard,
            maps: maps.clone(),
            client: self.client.clone(),
            unix_ms: self.settings.router.unix_ms,
        });
        self.dispatch.set_checker(&checker);
        let running = checker.clone();
        self.spawn(async move { running.run().await });
        checker
    }

    /// Starts auto-compaction if the settings enable it.
    fn start_auto_compaction(&self, node: NodeId, router: &Router) {
        let keeps = self.settings.keeps;
        if keeps.is_on() {
            self.spawn(router.clone().compact_by(keeps, node, self.lost_nodes()));
        }
    }

    /// Spawns the task that starts and removes the local placement replica.
    fn follow_placement(&self, node: NodeId, maps: &Maps, activations: Arc<PlacementProxy>) {
        let life = PlacementLifecycle {
            node,
            settings: self.settings.clone(),
            hooks: self.hooks.clone(),
            host: self.host.clone(),
            client: self.client.clone(),
            own: self.placement.clone(),
            activations,
            maps: maps.subscribe(),
            tasks: self.tasks.clone(),
            shutdown: self.shutdown.clone(),
        };
        self.tasks.spawn(life.run());
    }

    fn start_shard(
        &self,
        node: NodeId,
        maps: &Maps,
        others: Arc<RemoteGroups>,
        oracle: Arc<PlacementProxy>,
    ) -> Shard {
        let shard = Shard::start(ShardParts {
            node,
            host: self.host.clone(),
            revisions: oracle.clone(),
            others,
            activations: oracle,
            clock: placement::monotonic(),
            maps: maps.subscribe(),
            options: self.settings.shard.clone(),
            shutdown: self.shutdown.clone(),
        });
        self.dispatch
            .set_shard(Server::new(Arc::new(shard.clone())));
        let (resolving, engine) = (shard.clone(), self.engine.clone());
        self.spawn(async move { resolving.persist_resolved(engine.as_ref()).await });
        shard
    }

    fn start_router(
        &self,
        node: NodeId,
        maps: Maps,
        shard: Option<Shard>,
    ) -> Result<Router, Error> {
        let mut session = [0; 8];
        (self.hooks.random)(&mut session).map_err(Error::System)?;
        let local = shard.map(|shard| (node, Arc::new(shard) as Arc<dyn Groups>));
        let links = NodeLinks::new(
            self.peers.clone(),
            LinksOptions::default(),
            u64::from_le_bytes(session),
            local,
        );
        let options = self.settings.router.clone();
        Ok(Router::new(options, links, self.client.clone(), maps))
    }
}

/// Starts the node's placement replica if it has one and is admitted. Returns `None` otherwise, or if shutdown comes
/// first.
async fn start_placement_replica(
    settings: &NodeSettings,
    hooks: &NodeHooks,
    (host, registration): (&Arc<Host>, &Registration),
    shutdown: &CancellationToken,
) -> Result<Option<Arc<Placement>>, Error> {
    let Some(replica) = first_replica(settings, host)? else {
        return Ok(None);
    };
    let admitted = registration.admit(settings, host, replica);
    let Some(admitted) = shutdown.run_until_cancelled(admitted).await else {
        return Ok(None);
    };
    if !admitted? {
        return Ok(None);
    }
    let started = placement::start(settings, hooks, replica, host, shutdown);
    match started.await {
        // The other members continue without a corrupt replica and rebuild it, and the local data groups keep running.
        Err(error) if !host.corrupt_replicas().is_empty() && registration.knows_other_nodes() => {
            tracing::error!(%error, "failed to start the placement replica");
            Ok(None)
        }
        started => started.map(Some),
    }
}

/// Creates the links to other nodes, without those that a group recovery has fenced.
fn open_peers(
    settings: &NodeSettings,
    net: Arc<dyn Net>,
    cluster_id: Option<Bytes>,
    engine: &Arc<dyn Engine>,
) -> Result<(Arc<Peers>, Arc<StoredFence>), Error> {
    let node = settings.node.map(NonZeroU32::get);
    let hello = Hello::new(&settings.cluster_name, node.unwrap_or(0));
    let peers = Peers::new(net, hello, PeersOptions::default());
    let member = node.filter(|_| cluster_id.is_some());
    if let Some(id) = cluster_id {
        peers.set_cluster_id(id);
    }
    let fence = StoredFence::open(engine.clone(), peers.clone(), member)?;
    Ok((peers, fence))
}
