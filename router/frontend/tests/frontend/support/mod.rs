//! An HTTP test server over in-memory groups, and a client with a persistent connection.

// The tests do not use every helper.
#![allow(dead_code, unreachable_pub)]

pub mod client;
pub mod groups;

use std::sync::Arc;
use std::time::Duration;

use caucus_frontend::Accessor;
use caucus_frontend::http::traces::Traces;
use caucus_frontend::http::{HttpOptions, ServingNode, start};
use caucus_node_client::{AuthCache, LinksOptions, Maps, NodeLinks, PlacementClient};
use caucus_peer::{Hello, Peers, PeersOptions, TcpNet};
use caucus_ring::{
    ClusterId, ClusterMap, Epoch, Group, GroupId, GroupState, MapContent, Node, NodeId, Replica,
    ReplicaId, ReplicaRole, Roles, Rules,
};
use caucus_router::{Router, RouterOptions};
use tokio::net::TcpListener;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

pub(crate) use crate::assembly::NoFacts;
use client::Client;
use groups::MemoryGroups;

pub const GROUPS: u32 = 3;
const VNODES: u32 = 64;
const NODE: NodeId = NodeId(1);

pub struct FrontendServer {
    pub groups: Arc<MemoryGroups>,
    pub router: Router,
    pub accessor: Accessor,
    pub maps: Maps,
    addr: String,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

/// Returns a map with groups `1..=GROUPS` on one node and vnodes assigned round-robin.
pub fn map(epoch: u64) -> Arc<ClusterMap> {
    map_with_groups(epoch, GROUPS)
}

fn map_with_groups(epoch: u64, groups: u32) -> Arc<ClusterMap> {
    let group = |id: u32| Group {
        id: GroupId(id),
        state: GroupState::Active,
        replicas: vec![Replica {
            id: ReplicaId(u64::from(id)),
            node: NODE,
            role: ReplicaRole::Voter,
        }],
    };
    let content = MapContent {
        splits: Default::default(),
        epoch: Epoch(epoch),
        cluster_id: ClusterId([7; 16]),
        vnodes: VNODES,
        rules: Rules::default(),
        nodes: vec![Node {
            id: NODE,
            peer_address: "127.0.0.1:1".to_owned(),
            client_address: "127.0.0.1:2".to_owned(),
            zone: "a".to_owned(),
            roles: Roles::ALL,
        }],
        groups: (1..=groups).map(group).collect(),
        placement: Group {
            replicas: Vec::new(),
            ..group(0)
        },
        owners: (0..VNODES).map(|v| GroupId(1 + v % groups)).collect(),
        pending: Default::default(),
    };
    Arc::new(ClusterMap::new(content).unwrap())
}

fn router(options: RouterOptions, groups: &Arc<MemoryGroups>, maps: &Maps) -> Router {
    let hello = Hello::new("test", 0);
    let net = Arc::new(TcpNet::default());
    let peers = Peers::new(net, hello, PeersOptions::default());
    let local = Some((NODE, groups.clone() as Arc<dyn caucus_api::Groups>));
    let links = NodeLinks::new(peers.clone(), LinksOptions::default(), 42, local);
    let placement = PlacementClient::new(peers, Vec::new());
    Router::new(options, links, placement, maps.clone())
}

/// Serves a frontend on loopback. Returns the address, the token that stops the server, and its task.
pub async fn listen(
    accessor: &Accessor,
    http: HttpOptions,
) -> (String, CancellationToken, JoinHandle<()>) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let addr = listener.local_addr().unwrap().to_string();
    let stop = CancellationToken::new();
    let here = ServingNode {
        metrics_text: Arc::new(|_| "caucus_test 1\n".to_owned()),
        node: Arc::new(NoFacts),
        traces: Traces::default(),
        backups: None,
    };
    let task = start(listener, accessor.clone(), http, here, stop.clone());
    (addr, stop, task)
}

impl FrontendServer {
    /// Starts a server with a cluster map and healthy groups.
    pub async fn open() -> FrontendServer {
        FrontendServer::with_groups(GROUPS).await
    }

    /// Like [`open`](Self::open), with another number of groups.
    pub async fn with_groups(groups: u32) -> FrontendServer {
        let map = map_with_groups(1, groups);
        let (options, http) = (RouterOptions::default(), HttpOptions::default());
        let server = FrontendServer::serve(map.clone(), options, http).await;
        server.maps.publish(map);
        server
    }

    pub async fn without_map(options: RouterOptions, http: HttpOptions) -> FrontendServer {
        FrontendServer::serve(map(1), options, http).await
    }

    async fn serve(
        map: Arc<ClusterMap>,
        options: RouterOptions,
        http: HttpOptions,
    ) -> FrontendServer {
        let groups = Arc::new(MemoryGroups::new(map));
        let maps = Maps::default();
        let router = router(options, &groups, &maps);
        let accessor = Accessor::new(router.clone(), AuthCache::without_users(), None);
        let (addr, stop, task) = listen(&accessor, http).await;
        FrontendServer {
            groups,
            router,
            accessor,
            maps,
            addr,
            stop,
            task,
        }
    }

    /// Returns another router for the same groups, which has observed no revision yet.
    pub fn fresh_router(&self) -> Router {
        router(RouterOptions::default(), &self.groups, &self.maps)
    }

    pub async fn client(&self) -> Client {
        Client::connect(&self.addr).await
    }

    pub async fn http2_client(&self) -> Client {
        Client::connect_http2(&self.addr).await
    }

    pub fn addr(&self) -> &str {
        &self.addr
    }

    /// Stops the server and waits for its last connection to close.
    pub async fn close(self) {
        self.stop.cancel();
        let ended = tokio::time::timeout(Duration::from_secs(20), self.task);
        ended
            .await
            .expect("the server did not shut down in time")
            .unwrap();
    }
}
