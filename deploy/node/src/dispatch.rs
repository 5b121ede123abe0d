//! Dispatches frames from the peer port to the node's components.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use caucus_api::PlacementResponseBody;
use caucus_api::placement::error::Code;
use caucus_api::placement::{Error, Register, Response};
use caucus_client::PlacementClient;
use caucus_peer::{Frame, Handler, Link, Peers, Service};
use caucus_raft::Inbox;
use caucus_shard::Server;
use prost::Message;

use crate::directory::AddressBook;
use crate::own_placement::OwnPlacement;

/// A request to the placement group, decoded only if it is a registration.
#[derive(Clone, PartialEq, Message)]
struct RegistrationRequest {
    #[prost(message, optional, tag = "1")]
    register: Option<Register>,
}

/// Routes each frame to the component that handles its service. Components are added as they start; until then their
/// requests are not served, and the senders retry.
pub(crate) struct Dispatch {
    raft: Arc<Inbox>,
    peers: Arc<Peers>,
    client: PlacementClient,
    shard: OnceLock<Arc<Server>>,
    placement: Arc<OwnPlacement>,
    book: Arc<AddressBook>,
}

impl Dispatch {
    pub(crate) fn new(
        raft: Arc<Inbox>,
        peers: Arc<Peers>,
        client: PlacementClient,
        placement: Arc<OwnPlacement>,
        book: Arc<AddressBook>,
    ) -> Dispatch {
        Dispatch {
            raft,
            peers,
            client,
            shard: OnceLock::new(),
            placement,
            book,
        }
    }

    pub(crate) fn set_shard(&self, shard: Arc<Server>) {
        assert!(
            self.shard.set(shard).is_ok(),
            "the shard server is set only once"
        );
    }
}

impl Dispatch {
    /// Learns the address of a member from its registration request. When a majority has moved, the placement group needs
    /// these addresses to elect the leader that commits the registrations.
    fn learn_address(&self, link: &Arc<Link>, frame: &Frame) {
        let request = RegistrationRequest::decode(&frame.body[..]);
        let Some(register) = request.ok().and_then(|request| request.register) else {
            return;
        };
        // A node that has lost its data directory does not know the cluster ID, and is no longer the node that it
        // claims to be.
        let is_member = link.hello().is_some_and(|hello| {
            !hello.cluster_id.is_empty() && hello.cluster_id == self.peers.cluster_id()
        });
        if is_member && self.book.announce(register.node, register.peer_addr, link) {
            let addresses = self.book.placement();
            self.client.learn(addresses.iter().map(String::as_str));
        }
    }

    /// Redirects a request to a node with a placement replica. Nodes without such a replica do this so that any node
    /// can serve as the seed for a joining node.
    fn redirect_to_placement(&self, link: &Arc<Link>, question: &Frame) {
        let known = self.client.addrs();
        // Rotate through the addresses, because one of the nodes may be down.
        let count = known.len().max(1) as u64;
        let named = known.get((question.id % count) as usize).cloned();
        let error = Error {
            code: Code::NotLeader.into(),
            message: "this node has no replica of the placement group".to_owned(),
            leader_addr: named.unwrap_or_default(),
        };
        let response = Response {
            body: Some(PlacementResponseBody::Error(error)),
            ..Response::default()
        };
        // A send fails only if the requester has already closed the link.
        let _ = link.send_now(question.reply(response.encode_to_vec().into()));
    }
}

impl Handler for Dispatch {
    fn cluster_id(&self) -> Bytes {
        self.peers.cluster_id()
    }

    fn frame(&self, link: &Arc<Link>, frame: Frame) {
        match Service::from_number(frame.service) {
            // A registered node proves that the placement group has committed entries, even if it does not hold the
            // requested replica: it may have replaced that member at its address. The empty response means "not blank".
            Some(Service::RaftBlank) if !self.peers.cluster_id().is_empty() => {
                let _ = link.send_now(frame.reply(Bytes::new()));
            }
            Some(
                Service::RaftAppend
                | Service::RaftVote
                | Service::RaftTransfer
                | Service::RaftSnapshot
                | Service::RaftHeartbeat
                | Service::RaftReadIndex
                | Service::RaftBlank,
            ) => self.raft.frame(link, frame),
            Some(Service::Shard) => match self.shard.get() {
                Some(shard) => shard.frame(link, frame),
                // The sender treats a closed link as an unavailable node.
                None => link.close(),
            },
            Some(Service::Placement) => {
                self.learn_address(link, &frame);
                match &*self.placement.now() {
                    Some(placement) => placement.frame(link, frame),
                    None => self.redirect_to_placement(link, &frame),
                }
            }
            Some(Service::Hello) | None => {
                tracing::warn!(
                    service = frame.service,
                    "received a frame for an unknown service"
                );
                link.close();
            }
        }
    }
}
