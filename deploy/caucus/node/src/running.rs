//! The lifecycle of a node: startup, serving and shutdown.

mod provisional;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::Groups;
use caucus_node_client::{LinksOptions, Maps, NodeLinks};
use caucus_peer::{Listener, ServerOptions};
use caucus_raft::Host;
use caucus_ring::{ClusterMap, NodeId};
use caucus_router::Router;
use caucus_shard::{Server, Shard, ShardParts};
use caucus_sync::watch;
use tokio::time::Instant;

use self::provisional::Provisional;
use crate::consistency::Checker;
use crate::context::{NodeContext, monotonic, random_number};
use crate::dispatch::Dispatch;
use crate::placement_replica::{self, PlacementLifecycle};
use crate::reports::Reporter;
use crate::{
    ActivityChannel, Error, NodeObserver, NodeParts, ProbeChannel, Serving, accounts, placement,
    topology,
};

/// The maximum number of inbound links from other nodes.
const PEER_LINKS_MAX: usize = 4096;
/// The time for which a removed node still serves while it is not ready. The chart's readiness probe needs 4 s to fail.
const REMOVAL_NOTICE: Duration = Duration::from_secs(10);

/// A node whose peer port is open. Its placement replica runs, if it has one.
pub struct RunningNode {
    context: Arc<NodeContext>,
    dispatch: Arc<Dispatch>,
    provisional: Provisional,
}

impl RunningNode {
    /// Opens the stored state and the peer port, and starts the placement replica. An initial member without stored
    /// state waits until data loss has been ruled out.
    ///
    /// # Errors
    ///
    /// The stored state is unusable, or the system provides no random bytes. [`Error::Refused`] as for
    /// [`RunningNode::register`].
    pub async fn start(parts: NodeParts) -> Result<RunningNode, Error> {
        let (context, listener) = NodeContext::open(parts)?;
        let node = RunningNode {
            dispatch: Arc::new(Dispatch::new(&context)),
            context,
            provisional: Provisional::default(),
        };
        node.open_port(listener);
        let greeter = node.dispatch.greeter.clone();
        greeter.check_not_a_copy().await?;
        node.context.spawn(async move { greeter.run().await });
        let own = placement_replica::start_first(&node.context).await?;
        node.context.own.set(own);
        Ok(node)
    }

    /// Serves the peer port, and monitors the peers.
    fn open_port(&self, listener: Box<dyn Listener>) {
        let context = &self.context;
        let options = ServerOptions {
            cluster_name: context.settings.cluster_name.clone(),
            links_max: PEER_LINKS_MAX,
        };
        let (dispatch, shutdown) = (self.dispatch.clone(), context.shutdown.clone());
        let server = caucus_peer::serve(listener, options, dispatch, shutdown);
        context.tasks.spawn(server);
        let (book, client) = (context.book.clone(), context.client.clone());
        let (fence, shutdown) = (context.fence.clone(), context.shutdown.clone());
        context.tasks.spawn(fence.run(book, client, shutdown));
        context.spawn(context.peers.clone().monitor());
    }

    /// Registers this node with the cluster, and retries until the placement group responds. Returns the node ID and
    /// the cluster ID, which the caller must persist.
    ///
    /// # Errors
    ///
    /// [`Error::Refused`], for example if the node ID is registered with a different storage ID.
    pub async fn register(&self) -> Result<(NodeId, Bytes), Error> {
        let registering = async {
            let registered = self.context.registration.register().await;
            // A member that restarted without its generation would be fenced.
            self.context.fence.synced().await;
            registered
        };
        let result = tokio::select! {
            biased;
            refusal = self.fenced() => Err(refusal),
            registered = registering => registered,
        };
        // After a refusal, the caller may exit without a call of `stop`.
        self.context.fence.finished().await;
        result
    }

    /// Subscribes to the nodes that group recoveries have declared lost.
    pub fn lost_nodes(&self) -> watch::Receiver<std::collections::BTreeSet<u32>> {
        self.context.peers.fence().subscribe()
    }

    /// Completes once a group recovery has declared this node lost, another process runs as this node, or an operator has removed
    /// it and load balancers have had time to notice. The caller must then stop the node.
    pub fn fenced(&self) -> impl Future<Output = Error> + Send + use<> {
        let (fence, removed) = (self.context.fence.clone(), self.context.removed.clone());
        let duplicated = self.dispatch.greeter.duplicated();
        async move {
            let reason = "it was removed from the cluster, and can return only under a new ID";
            let noticed = async {
                removed.cancelled().await;
                tracing::warn!(delay = ?REMOVAL_NOTICE, "this node was removed from the cluster, and will exit");
                tokio::time::sleep(REMOVAL_NOTICE).await;
            };
            tokio::select! {
                biased;
                refusal = fence.fenced() => refusal,
                refusal = duplicated => refusal,
                () = noticed => Error::Refused(reason.to_owned()),
            }
        }
    }

    /// Starts the roles of the node.
    ///
    /// # Errors
    ///
    /// The system provides no random bytes.
    pub fn serve(&self, node: NodeId) -> Result<Serving, Error> {
        let (context, maps) = (&self.context, Maps::after_restart(self.stored_map()));
        let (proxy, last_known) = (context.proxy.clone(), context.last_known.clone());
        let floor = context.peers.accounts_floor().clone();
        let auth_cache = placement::auth_cache(node, proxy, last_known, floor);
        self.connect_last_known(node, &maps, &auth_cache);
        let (book, peers) = (context.book.clone(), context.peers.clone());
        context.spawn(maps.clone().follow(context.client.clone()));
        context.spawn(book.follow(maps.subscribe(), context.client.clone()));
        context.spawn(topology::follow(node, peers, maps.subscribe()));
        let with_shard = context.settings.roles.shard;
        let shard = with_shard.then(|| self.start_shard(node, &maps));
        let lifecycle = PlacementLifecycle {
            node,
            context: context.clone(),
            maps: maps.clone(),
        };
        context.spawn(lifecycle.follow());
        context.spawn(auth_cache.clone().follow());
        context.spawn(accounts::catch_up(context.clone(), auth_cache.clone()));
        let checker = Checker::new(context.clone(), shard.clone(), maps.clone());
        self.dispatch.set_checker(&checker);
        context.spawn(checker.clone().run());
        let serving = Serving {
            maps: maps.subscribe(),
            router: self.start_router(node, maps, shard.clone())?,
            auth_cache,
            shard,
        };
        serving.router.set_catching_up(true);
        let reporter = Reporter {
            node,
            context: context.clone(),
            serving: serving.clone(),
            checker,
            is_catching_up: true.into(),
            overload: Default::default(),
        };
        context.spawn(reporter.run());
        context.roles.0.store(Some(Arc::new(serving.clone())));
        let (keeps, router) = (context.settings.keeps, serving.router.clone());
        let own = context.own.clone();
        let as_leader = move || {
            let placement = own.now().clone()?;
            let leads = placement.group().leadership().here;
            leads.then(|| placement.view().holds())
        };
        context.spawn(router.compact_by(keeps, as_leader, self.lost_nodes()));
        Ok(serving)
    }

    /// Transfers the leadership of all local groups to other nodes, and returns the number of leaderships that remain
    /// after `limit`. Call this before [`RunningNode::stop`] if other nodes keep running.
    pub async fn transfer_all_leaderships(&self, limit: Duration) -> usize {
        self.context.leaving.cancel();
        self.host()
            .transfer_all_leaderships(Instant::now() + limit)
            .await
    }

    /// Shuts the node down gracefully and makes all writes durable.
    pub async fn stop(self, serving: Option<Serving>) {
        let context = &self.context;
        context.roles.0.store(None);
        if let Some(shard) = serving.and_then(|serving| serving.shard) {
            shard.ended().await;
        }
        context.shutdown.cancel();
        let placement = context.own.now().clone();
        if let Some(placement) = placement {
            placement.stopped().await;
        }
        context.host.shutdown().await;
        context.peers.close().await;
        context.tasks.close();
        context.tasks.wait().await;
    }

    /// Returns the transport for activity queries.
    pub fn activity_channel(&self) -> ActivityChannel {
        ActivityChannel {
            inbox: self.context.activity.clone(),
            peers: self.context.peers.clone(),
            book: self.context.book.clone(),
        }
    }

    /// Returns the transport for the probes of service instances. `node` is the ID of this node.
    pub fn probe_channel(&self, node: NodeId) -> ProbeChannel {
        ProbeChannel {
            node,
            inbox: self.context.service_probes.clone(),
            peers: self.context.peers.clone(),
            book: self.context.book.clone(),
        }
    }

    /// Subscribes to the map of the local placement replica, which can be ahead of the map that the node has received.
    pub fn placement_map(&self) -> Option<watch::Receiver<Option<Arc<ClusterMap>>>> {
        let own = self.context.own.now();
        own.as_ref().map(|placement| placement.view().watch_map())
    }

    /// Returns the source of the node's gauges.
    pub fn observer(&self) -> NodeObserver {
        NodeObserver::new(&self.context)
    }

    /// Returns the host of the local replicas.
    pub fn host(&self) -> &Arc<Host> {
        &self.context.host
    }

    fn start_shard(&self, node: NodeId, maps: &Maps) -> Shard {
        let context = &self.context;
        let shard = Shard::start(ShardParts {
            node,
            host: context.host.clone(),
            revisions: context.proxy.clone(),
            others: context.roles.clone(),
            activations: context.proxy.clone(),
            clock: monotonic(),
            maps: maps.subscribe(),
            accounts_floor: context.peers.accounts_floor().clone(),
            options: caucus_shard::Options {
                unix_ms: Some(context.settings.router.unix_ms),
                ..context.settings.shard.clone()
            },
            shutdown: context.shutdown.clone(),
        });
        self.dispatch
            .set_shard(Server::new(Arc::new(shard.clone())));
        let (resolving, engine) = (shard.clone(), context.engine.clone());
        context.spawn(async move { resolving.persist_resolved(engine.as_ref()).await });
        shard
    }

    fn start_router(
        &self,
        node: NodeId,
        maps: Maps,
        shard: Option<Shard>,
    ) -> Result<Router, Error> {
        let session = random_number(&self.context.hooks).map_err(Error::System)?;
        let local = shard.map(|shard| (node, Arc::new(shard) as Arc<dyn Groups>));
        let links = NodeLinks::new(
            self.context.peers.clone(),
            LinksOptions::default(),
            session,
            local,
        );
        let options = self.context.settings.router.clone();
        Ok(Router::new(
            options,
            links,
            self.context.client.clone(),
            maps,
        ))
    }
}
