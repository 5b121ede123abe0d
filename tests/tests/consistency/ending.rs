//! The final checks of a run: the cluster is healthy again, the faults have leaked nothing, and all replicas are
//! identical.

use std::time::Duration;

use caucus_history::history::Type;
use caucus_tests::servers::Servers;
use caucus_tests::wait::{wait_for, wait_until};
use caucus_tests::{http, kv, replicas};
use serde_json::{Value, json};

use crate::LIMIT;
use crate::client::Client;
use crate::leases;
use crate::lockers::LOCK;
use crate::nodes;
use crate::scene::RunContext;
use crate::sets::items;

/// The time within which the cluster must recover.
const CONVERGE: Duration = Duration::from_secs(60);
/// The number of keys per transaction.
const KEYS_AT_ONCE: usize = 100;

/// Returns a client of the first member.
fn first(servers: &Servers) -> http::Client {
    servers.client(*servers.nodes().start())
}

/// Records the final state. Returns the revision of a final write, which the watchers wait for.
pub(super) fn last(servers: &Servers, scene: &RunContext) -> u64 {
    let mut client = first(servers);
    let mut closing = Client::new(scene, 0);
    let closed = wait_for("the final write", LIMIT, || closing.write_last());
    let body = json!({"then": [{"get": {"prefix": "/p/"}}, {"get": {"prefix": nodes::PREFIX}}]});
    let (_, read) = wait_for("the final state", LIMIT, || {
        kv::txn(&mut client, &body).filter(|(status, _)| *status == 200)
    });
    let mut state = items(&read["results"][0]["get"]["items"]);
    let nodes = read["results"][1]["get"]["items"].as_array();
    // ZooKeeper clients store numbers as untyped text.
    state.extend(nodes.expect("items").iter().map(|item| {
        let number = item["value"]
            .as_str()
            .and_then(|text| text.parse::<u64>().ok());
        json!([item["key"], number, item["revision"]])
    }));
    let revision = read["revision"].as_u64();
    scene
        .recorder
        .record_event_at(Type::Ok, "harness", "final", state.into(), revision);
    closed
}

/// Waits until all nodes are ready and the stopped clients' leases and locks are gone.
pub(super) fn await_recovery(servers: &Servers) {
    for node in servers.nodes() {
        let mut client = servers.client(node);
        wait_until("the node to become ready", CONVERGE, || {
            let response = client.request("GET", "/readyz", &[], b"");
            response.is_ok_and(|response| response.status == 200)
        });
        wait_until(
            "the leases of the stopped clients to expire",
            CONVERGE,
            || leases::left(&mut client) == Some(0),
        );
        wait_until("the lock to be free", CONVERGE, || {
            let entries = json!({"then": [{"get": {"prefix": format!("/@lock/{LOCK}/")}}]});
            let found = kv::txn(&mut client, &entries);
            found.is_some_and(|(status, found)| {
                status == 200 && found["results"][0]["get"]["items"] == json!([])
            })
        });
        assert_eq!(servers.stopped_replicas(node), Some(0), "node {node}");
    }
}

/// Asserts that every key can be read and written through any node, so no transaction still locks it.
pub(super) fn every_key_is_free(servers: &Servers) {
    let mut clients: Vec<caucus_tests::http::Client> =
        servers.nodes().map(|node| servers.client(node)).collect();
    let mut keys = Vec::new();
    for prefix in ["/p/", "/count"] {
        keys.extend(kv::list(&mut clients[0], prefix));
    }
    assert!(!keys.is_empty(), "the run wrote no keys");
    for (at, part) in keys.chunks(KEYS_AT_ONCE).enumerate() {
        let count = clients.len();
        let client = &mut clients[at % count];
        let name = |item: &Value| item["key"].clone();
        let put = |item: &Value| json!({"put": {"key": name(item), "value": item["value"]}});
        let body = json!({"then": part.iter().map(put).collect::<Vec<_>>()});
        wait_until("the keys to be unlocked", CONVERGE, || {
            kv::txn(client, &body).is_some_and(|(status, _)| status == 200)
        });
    }
}

/// Asserts that all replicas of each group converge on the same log position and have the same state at equal
/// positions.
pub(super) fn replicas_agree(servers: &Servers) -> usize {
    let address = |node| (node, servers.peer_address(node).to_string());
    let addresses: Vec<_> = servers.nodes().map(address).collect();
    replicas::agree("proof", &mut first(servers), &addresses)
}

/// Asserts that etcd's hash of all keys at one revision is the same on every node.
pub(super) fn nodes_agree(servers: &Servers) {
    let send_request = |node: u32, revision: u64| {
        let body = json!({"revision": revision.to_string()});
        let mut client = servers.client(node);
        wait_for("a hash of all keys", CONVERGE, || {
            let response = client.try_send("POST", "/v3/maintenance/hash", &body);
            let answer = response.ok().filter(|answer| answer.status == 200);
            answer.map(|answer| answer.json())
        })
    };
    let first = send_request(*servers.nodes().start(), 0);
    let revision = first["header"]["revision"]
        .as_str()
        .and_then(|r| r.parse().ok());
    let revision = revision.expect("a revision");
    let hashes: Vec<Value> = servers
        .nodes()
        .map(|node| send_request(node, revision)["hash"].clone())
        .collect();
    assert!(
        hashes
            .iter()
            .all(|hash| hash.is_number() && *hash == hashes[0]),
        "{hashes:?} at {revision}"
    );
}
