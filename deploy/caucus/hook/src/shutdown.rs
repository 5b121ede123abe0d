//! Detects the shutdown of a whole cluster, in which the preStop hooks would wait for a node that does not return.
//!
//! While a node is down, each waiting hook is a member of one group. A membership expires after its hook has ended. A
//! cluster that refuses writes, such as a standby, has no members, so its hooks wait for the whole `--quorum-wait`.

use std::time::Duration;

use caucus_http_types::cluster::{NodeInfo, NodeState};
use caucus_http_types::members::{Member, MemberJoin, MemberList};
use serde::de::IgnoredAny;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::client::send;
use caucus_cli::endpoints::{Endpoints, Error};
use caucus_cli::request::{body, get, post};

const GROUP: &str = "/v1/members/caucus-pre-stop";
const MEMBER_TTL_SECONDS: i64 = 30;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Announces that this node waits to stop. Returns whether a node is down, and all others wait too.
pub(crate) async fn announce(endpoints: &Endpoints, node: u32) -> Result<bool, Error> {
    let nodes: Vec<NodeInfo> = send(endpoints, get("/v1/nodes")).await?;
    if !nodes.iter().any(is_down) {
        return Ok(false);
    }
    let MemberList { members } = send(endpoints, get(GROUP)).await?;
    let request = match find(&members, node) {
        Some(member) => post(format!("/v1/leases/{}/keepalive", member.lease), ""),
        None => {
            let join = MemberJoin {
                id: Some(node.to_string()),
                ttl: Some(MEMBER_TTL_SECONDS),
                ..MemberJoin::default()
            };
            post(GROUP, body(&join))
        }
    };
    send::<IgnoredAny>(endpoints, request).await?;
    Ok(are_all_waiting(&nodes, &members) && !is_any_returning(&nodes).await)
}

/// A node opens its ports before its storage, and stays silent during a recovery that can take minutes.
async fn is_any_returning(nodes: &[NodeInfo]) -> bool {
    for node in nodes {
        if is_down(node)
            && let Ok(Ok(_)) =
                timeout(CONNECT_TIMEOUT, TcpStream::connect(&node.peer_address)).await
        {
            return true;
        }
    }
    false
}

fn is_down(node: &NodeInfo) -> bool {
    matches!(node.state, NodeState::Silent | NodeState::Suspect)
}

fn find(members: &[Member], node: u32) -> Option<&Member> {
    members.iter().find(|member| member.id == node.to_string())
}

fn are_all_waiting(nodes: &[NodeInfo], members: &[Member]) -> bool {
    let mut running = nodes.iter().filter(|node| !is_down(node));
    running.all(|node| find(members, node.node).is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_silent_node_with_an_open_port_is_returning() {
        let socket = tokio::net::TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
        let address = socket.local_addr().unwrap().to_string();
        let nodes = |state: &str| {
            [NodeInfo {
                state: state.into(),
                peer_address: address.clone(),
                ..NodeInfo::default()
            }]
        };
        assert!(!is_any_returning(&nodes("silent")).await);
        let _listener = socket.listen(8).unwrap();
        assert!(is_any_returning(&nodes("silent")).await);
        assert!(!is_any_returning(&nodes("up")).await);
    }

    #[test]
    fn a_node_without_a_waiting_hook_rules_out_a_shutdown() {
        let members = ["1", "2"].map(|id| Member {
            id: id.to_owned(),
            ..Member::default()
        });
        for (state, expected) in [
            ("silent", true),
            ("suspect", true),
            ("up", false),
            ("unknown", false),
        ] {
            let nodes = [(1, "up"), (2, "up"), (3, state)];
            let nodes = nodes.map(|(node, state)| NodeInfo {
                node,
                state: state.into(),
                ..NodeInfo::default()
            });
            assert_eq!(are_all_waiting(&nodes, &members), expected, "{state}");
            assert!(!are_all_waiting(&nodes, &members[..1]), "{state}");
        }
    }
}
