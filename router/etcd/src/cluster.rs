//! The Cluster service. Nodes join by themselves, so `MemberAdd` is unsupported. `MemberRemove` waits until the
//! member's replicas have moved to other nodes.

use std::time::Duration;

use caucus_api::placement::leaving_node::Change;
use caucus_api::placement::operate::Operation;
use caucus_api::placement::{LeavingNode, OperationResult};
use caucus_etcd_wire::Refusal;
use caucus_etcd_wire::etcdserverpb::cluster_server::Cluster;
use caucus_etcd_wire::etcdserverpb::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use caucus_router::PlacementError;
use http::Uri;
use tokio::time::{Instant, sleep};
use tonic::{Request, Response, Status};

use super::reply::refused;
use super::{EtcdServices, REBALANCE, RpcResult, unimplemented};
use crate::metrics::EtcdCall;

/// The polling interval while a node is draining.
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[tonic::async_trait]
impl Cluster for EtcdServices {
    async fn member_list(
        &self,
        request: Request<MemberListRequest>,
    ) -> RpcResult<MemberListResponse> {
        let deadline = self.deadline(request.metadata());
        let work = async {
            // As in etcd, a non-linearizable request is served from local state, even without a leader.
            let revision = match request.get_ref().linearizable {
                true => self.accessor.granted(deadline).await.map_err(refused)?,
                false => self.accessor.highest(),
            };
            Ok(MemberListResponse {
                header: Some(self.header(revision)),
                members: self.members(),
            })
        };
        self.measured(EtcdCall::MemberList, work).await
    }

    async fn member_add(&self, request: Request<MemberAddRequest>) -> RpcResult<MemberAddResponse> {
        self.need(REBALANCE).await?;
        let urls = &request.get_ref().peer_ur_ls;
        if urls.is_empty() || !urls.iter().all(|url| is_peer_url(url)) {
            return Err(Refusal::MemberBadUrls.into());
        }
        self.check_new_urls(urls, None)?;
        Err(unimplemented(
            "adding a member (run `caucus join` on the new node instead)",
        ))
    }

    async fn member_remove(
        &self,
        request: Request<MemberRemoveRequest>,
    ) -> RpcResult<MemberRemoveResponse> {
        self.need(REBALANCE).await?;
        let deadline = self.deadline(request.metadata());
        let id = request.get_ref().id;
        let node = self.member(id)?.id as u32;
        self.remove(node, deadline).await?;
        // This node's map may not reflect the removal yet.
        let members = self.members().into_iter().filter(|member| member.id != id);
        Ok(Response::new(MemberRemoveResponse {
            header: Some(self.header(self.accessor.highest())),
            members: members.collect(),
        }))
    }

    async fn member_update(
        &self,
        request: Request<MemberUpdateRequest>,
    ) -> RpcResult<MemberUpdateResponse> {
        self.need(REBALANCE).await?;
        let request = request.get_ref();
        let member = self.member(request.id)?;
        self.check_new_urls(&request.peer_ur_ls, Some(request.id))?;
        if member.peer_ur_ls != request.peer_ur_ls {
            return Err(unimplemented(
                "changing a member's addresses (set them in its configuration instead)",
            ));
        }
        Ok(Response::new(MemberUpdateResponse {
            header: Some(self.header(self.accessor.highest())),
            members: self.members(),
        }))
    }

    /// Always fails, because no member is reported as a learner.
    async fn member_promote(
        &self,
        request: Request<MemberPromoteRequest>,
    ) -> RpcResult<MemberPromoteResponse> {
        self.need(REBALANCE).await?;
        self.member(request.get_ref().id)?;
        Err(Refusal::MemberNotLearner.into())
    }
}

impl EtcdServices {
    /// Returns the nodes in the latest map as etcd members.
    pub(super) fn members(&self) -> Vec<Member> {
        let map = self.accessor.map();
        let nodes = map.as_ref().map_or(&[][..], |map| map.nodes());
        let url = |is_tls, address: &str| match is_tls {
            true => format!("https://{address}"),
            false => format!("http://{address}"),
        };
        let (clients, peers) = (self.is_encrypted, self.options.peers_use_tls);
        let members = nodes.iter().map(|node| Member {
            id: u64::from(node.id.0),
            name: format!("node-{}", node.id.0),
            peer_ur_ls: vec![url(peers, &node.peer_address)],
            client_ur_ls: match node.roles.router {
                true => vec![url(clients, &node.client_address)],
                false => Vec::new(),
            },
            is_learner: false,
        });
        members.collect()
    }

    /// Drains and removes a node. Unlike an etcd member, a node has replicas that must move first. If the deadline
    /// expires before then, the client gets a retryable error.
    async fn remove(&self, node: u32, deadline: Instant) -> Result<(), Status> {
        let mut is_draining = false;
        loop {
            let removed = self.change_node(node, Change::Remove, deadline).await?;
            match &*removed.refusal {
                "" => return Ok(()),
                "node_in_use" => {}
                _ => return Err(refused_change(&removed)),
            }
            if !is_draining {
                let drained = self
                    .change_node(node, Change::DrainAndRemove, deadline)
                    .await?;
                if !drained.refusal.is_empty() {
                    return Err(refused_change(&drained));
                }
                is_draining = true;
            }
            if Instant::now() + POLL_INTERVAL >= deadline {
                return Err(Status::unavailable(
                    "caucus: the member is draining and still has replicas: retry later",
                ));
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    async fn change_node(
        &self,
        node: u32,
        change: Change,
        deadline: Instant,
    ) -> Result<OperationResult, Status> {
        let change = LeavingNode {
            node,
            change: change.into(),
            ..LeavingNode::default()
        };
        self.operate(Operation::Node(change), deadline).await
    }

    /// Sends an operation to the placement group, which may reject it.
    pub(super) async fn operate(
        &self,
        operation: Operation,
        deadline: Instant,
    ) -> Result<OperationResult, Status> {
        let allowed = self.accessor.allow(REBALANCE, deadline).await;
        allowed.map_err(refused)?;
        let operated = self.accessor.operate(operation, deadline).await;
        operated.map_err(|error| match error {
            PlacementError::Invalid(why) => Status::internal(format!("caucus: {why}")),
            PlacementError::NotSent(why) => Status::unavailable(format!("caucus: {why}")),
            _ => Refusal::Timeout.into(),
        })
    }

    fn member(&self, id: u64) -> Result<Member, Status> {
        let mut members = self.members().into_iter();
        let member = members.find(|member| member.id == id);
        member.ok_or_else(|| Refusal::MemberNotFound.into())
    }

    /// Checks that no other member has one of these peer URLs.
    fn check_new_urls(&self, urls: &[String], of: Option<u64>) -> Result<(), Status> {
        let members = self.members().into_iter();
        let others = members.filter(|member| Some(member.id) != of);
        match others
            .flat_map(|member| member.peer_ur_ls)
            .any(|url| urls.contains(&url))
        {
            true => Err(Refusal::PeerUrlExists.into()),
            false => Ok(()),
        }
    }
}

/// Converts a rejected node change to etcd's error, if there is an equivalent.
fn refused_change(operated: &OperationResult) -> Status {
    match &*operated.refusal {
        "too_few_nodes" => Refusal::MemberNotEnoughStarted.into(),
        "node_not_found" => Refusal::MemberNotFound.into(),
        _ => Status::failed_precondition(format!("caucus: {}", operated.detail)),
    }
}

/// Whether etcd accepts the peer URL: `http://host:port` or `https://host:port`.
fn is_peer_url(url: &str) -> bool {
    let Ok(url) = url.parse::<Uri>() else {
        return false;
    };
    let is_http = url
        .scheme_str()
        .is_some_and(|s| s == "http" || s == "https");
    is_http && url.port_u16().is_some() && url.path() == "/" && url.query().is_none()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn peer_urls() {
        for right in ["http://10.0.0.1:2380", "https://a.b:2380", "http://[::1]:1"] {
            assert!(is_peer_url(right), "{right}");
        }
        for wrong in [
            "",
            "a:1",
            "http://a",
            "http://a:1/x",
            "ftp://a:1",
            "http://a:1?x",
        ] {
            assert!(!is_peer_url(wrong), "{wrong}");
        }
    }
}
