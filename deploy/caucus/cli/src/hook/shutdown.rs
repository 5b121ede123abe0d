//! Detects the shutdown of a whole cluster, in which the preStop hooks would wait for a node that does not return.
//!
//! While a node is down, each waiting hook is a member of one group. A membership expires after its hook has ended. A
//! cluster that refuses writes, such as a standby, has no members, so its hooks wait for the whole `--quorum-wait`.

use std::time::Duration;

use serde_json::{Value, json};
use tokio::net::TcpStream;
use tokio::time::timeout;

use super::client::send;
use crate::endpoints::{Endpoints, Error};
use crate::request::{get, post};

const GROUP: &str = "/v1/members/caucus-pre-stop";
const MEMBER_TTL_SECONDS: u32 = 30;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Announces that this node waits to stop. Returns whether a node is down, and all others wait too.
pub(super) async fn announce(endpoints: &Endpoints, node: u32) -> Result<bool, Error> {
    let nodes = send(endpoints, get("/v1/nodes")).await?;
    let nodes = nodes.as_array().map(Vec::as_slice).unwrap_or_default();
    if !nodes.iter().any(is_down) {
        return Ok(false);
    }
    let members: Vec<Value> = endpoints.field(&send(endpoints, get(GROUP)).await?, "members")?;
    let id = node.to_string();
    let request = match find(&members, &id) {
        Some(member) => {
            let lease: String = endpoints.field(member, "lease")?;
            post(format!("/v1/leases/{lease}/keepalive"), "")
        }
        None => post(GROUP, json!({ "id": id, "ttl": MEMBER_TTL_SECONDS })),
    };
    send(endpoints, request).await?;
    Ok(are_all_waiting(nodes, &members) && !is_any_returning(nodes).await)
}

/// A node opens its ports before its storage, and stays silent during a recovery that can take minutes.
async fn is_any_returning(nodes: &[Value]) -> bool {
    for node in nodes {
        if is_down(node)
            && let Some(address) = node["peer_address"].as_str()
            && let Ok(Ok(_)) = timeout(CONNECT_TIMEOUT, TcpStream::connect(address)).await
        {
            return true;
        }
    }
    false
}

fn is_down(node: &Value) -> bool {
    matches!(node["state"].as_str(), Some("silent" | "suspect"))
}

fn find<'a>(members: &'a [Value], id: &str) -> Option<&'a Value> {
    members.iter().find(|member| member["id"] == id)
}

fn are_all_waiting(nodes: &[Value], members: &[Value]) -> bool {
    let mut running = nodes.iter().filter(|node| !is_down(node));
    running.all(|node| find(members, &node["node"].to_string()).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_node_with_an_open_port_is_returning() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap().to_string();
        let nodes = |state: &str| [json!({"state": state, "peer_address": address})];
        assert!(!is_any_returning(&nodes("silent")).await);
        let _listener = socket.listen(8).unwrap();
        assert!(is_any_returning(&nodes("silent")).await);
        assert!(!is_any_returning(&nodes("up")).await);
    }

    #[test]
    fn a_node_without_a_waiting_hook_rules_out_a_shutdown() {
        let members = [json!({"id": "1"}), json!({"id": "2"})];
        for (state, expected) in [
            ("silent", true),
            ("suspect", true),
            ("up", false),
            ("unknown", false),
        ] {
            let nodes = [(1, "up"), (2, "up"), (3, state)];
            let nodes = nodes.map(|(node, state)| json!({"node": node, "state": state}));
            assert_eq!(are_all_waiting(&nodes, &members), expected, "{state}");
            assert!(!are_all_waiting(&nodes, &members[..1]), "{state}");
        }
    }
}
