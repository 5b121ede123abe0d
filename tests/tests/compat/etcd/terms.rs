//! The Raft term in response headers. As in etcd, every node learns the current term on its own. Patroni abandons a
//! node whose term is lower than one that it has seen, and with it the store.

use std::time::Duration;

use caucus_tests::http::Client;
use caucus_tests::wait::{wait_for, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(60);

fn post(client: &mut Client, path: &str, body: &Value) -> Option<Value> {
    let response = client.request("POST", path, &[], body.to_string().as_bytes());
    let response = response.ok().filter(|response| response.status == 200)?;
    Some(response.json())
}

fn number(value: &Value) -> u64 {
    let text = value.as_str().unwrap_or("0");
    text.parse().expect("a number")
}

/// Returns the term in a write's response, or 0 if the write failed. A read is unsuitable, because it contacts the
/// placement group and learns the term as a side effect.
fn term_of_write(client: &mut Client) -> u64 {
    let put = json!({"key": "L3Rlcm1zL2s=", "value": "dg=="});
    post(client, "/v3/kv/put", &put).map_or(0, |put| number(&put["header"]["raft_term"]))
}

#[test]
fn all_nodes_report_the_new_term_after_an_election() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    let mut clients: Vec<Client> = cluster.nodes().map(|node| cluster.client(node)).collect();
    for client in &mut clients {
        wait_until("a write", LIMIT, || term_of_write(client) > 0);
    }
    let status = wait_for("a status", LIMIT, || {
        post(&mut clients[0], "/v3/maintenance/status", &json!({}))
    });
    let (leader, before) = (number(&status["leader"]), number(&status["raftTerm"]));
    cluster.kill(u32::try_from(leader).expect("a node"));
    for (client, node) in clients.iter_mut().zip(1..) {
        if node != leader {
            wait_until("the next term", LIMIT, || term_of_write(client) > before);
        }
    }
}
