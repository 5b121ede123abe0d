//! Checks that the replicas of each group are identical.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use caucus_api::shard::{Hash, Hashed, Request};
use caucus_api::{ReplyBody, RequestBody};
use caucus_node_client::{LinksOptions, NodeLinks};
use caucus_peer::{Hello, PROTOCOL_VERSION, Peers, PeersOptions, TcpNet};
use caucus_ring::NodeId;

use crate::http::Client;
use crate::wait::Stopwatch;

/// The time within which all replicas must reach the same log position.
const CONVERGE: Duration = Duration::from_secs(60);
/// The interval between convergence checks.
const CHECK_INTERVAL: Duration = Duration::from_millis(20);
/// The timeout for a replica's hash response.
const HASH_WAIT: Duration = Duration::from_secs(5);

/// Asserts that all replicas of each group converge on the same log position and have the same state at equal
/// positions. Returns the number of groups.
///
/// `cluster_name` must match the nodes' configuration. `addresses` are the peer addresses of the nodes, which must all
/// be ready.
pub fn agree(cluster_name: &str, client: &mut Client, addresses: &[(u32, String)]) -> usize {
    let response = client.request("GET", "/v1/cluster", &[], b"");
    let cluster = response.expect("the node responds").json();
    let groups = cluster["groups"].as_array().expect("groups").iter();
    let groups: Vec<u32> = groups
        .filter_map(|group| u32::try_from(group["group"].as_u64()?).ok())
        .collect();
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build();
    runtime.expect("a runtime").block_on(async {
        let hello = Hello {
            protocol_version: PROTOCOL_VERSION,
            cluster_name: cluster_name.to_owned(),
            ..Hello::default()
        };
        let peers = Peers::new(Arc::new(TcpNet::default()), hello, PeersOptions::default());
        let links = NodeLinks::new(peers.clone(), LinksOptions::default(), 1, None);
        for group in &groups {
            agree_in(&links, addresses, *group).await;
        }
        peers.close().await;
    });
    groups.len()
}

async fn agree_in(links: &NodeLinks, addresses: &[(u32, String)], group: u32) {
    let mut seen: BTreeMap<(u64, u64), Vec<u8>> = BTreeMap::new();
    let begun = Stopwatch::start();
    loop {
        let mut places = Vec::new();
        for (node, address) in addresses {
            let Some(hashed) = hash(links, (*node, address), group).await else {
                continue;
            };
            let place = (hashed.term, hashed.index);
            let before = seen.entry(place).or_insert_with(|| hashed.hash.to_vec());
            assert_eq!(
                *before, hashed.hash,
                "group {group} at {place:?}, node {node}"
            );
            places.push(place);
        }
        let all = places.len() == addresses.len();
        if all && places.iter().all(|place| *place == places[0]) {
            return;
        }
        assert!(
            begun.elapsed() < CONVERGE,
            "the replicas of group {group} did not converge: {places:?}"
        );
        tokio::time::sleep(CHECK_INTERVAL).await;
    }
}

async fn hash(links: &NodeLinks, (node, address): (u32, &str), group: u32) -> Option<Hashed> {
    let request = Request {
        group,
        epoch: 1,
        deadline_ms: 2000,
        body: Some(RequestBody::Hash(Hash {})),
        ..Request::default()
    };
    let pending = links.node(NodeId(node), address).submit(request).ok()?;
    let reply = tokio::time::timeout(HASH_WAIT, pending).await.ok()?.ok()?;
    match reply.body {
        Some(ReplyBody::Hashed(hashed)) => Some(hashed),
        _ => None,
    }
}
