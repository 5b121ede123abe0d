//! Dispatches frames from the peer port to the node's components.

use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use caucus_api::PlacementResponseBody;
use caucus_api::placement::error::Code;
use caucus_api::placement::{ConsistencyRequest, DiskQuery, Error, Register, Response};
use caucus_peer::{Frame, Handler, Link, Peers, Service};
use caucus_raft::Inbox;
use caucus_shard::Server;
use prost::Message;
use tokio::sync::Semaphore;

use crate::consistency::Checker;
use crate::context::NodeContext;
use crate::greeting::{Greeter, Greeting};
use crate::recovery::RecoveryService;

/// The maximum number of address changes that are verified at once.
const VERIFICATIONS_MAX: usize = 64;
/// The maximum number of requests of consistency checks that are served at once.
const CHECK_REQUESTS_MAX: usize = 1024;

/// A request to the placement group, decoded only if it names the sender's address or is for the node itself.
#[derive(Clone, PartialEq, Message)]
struct NodeRequest {
    #[prost(message, optional, tag = "1")]
    register: Option<Register>,
    #[prost(message, optional, tag = "70")]
    consistency: Option<ConsistencyRequest>,
    #[prost(message, optional, tag = "71")]
    greeting: Option<Greeting>,
    #[prost(bytes = "bytes", optional, tag = "72")]
    activity: Option<Bytes>,
    #[prost(message, optional, tag = "73")]
    disk: Option<DiskQuery>,
    #[prost(bytes = "bytes", optional, tag = "74")]
    service_probe: Option<Bytes>,
}

/// Routes each frame to the component that handles its service. Components are added as they start; until then their
/// requests are not served, and the senders retry.
pub(crate) struct Dispatch {
    context: Arc<NodeContext>,
    raft: Arc<Inbox>,
    shard: OnceLock<Arc<Server>>,
    pub(crate) greeter: Arc<Greeter>,
    verifications: Arc<Semaphore>,
    checker: OnceLock<Weak<Checker>>,
    check_requests: Arc<Semaphore>,
    recovery: Arc<RecoveryService>,
}

impl Dispatch {
    pub(crate) fn new(context: &Arc<NodeContext>) -> Dispatch {
        Dispatch {
            context: context.clone(),
            raft: context.host.inbox(),
            shard: OnceLock::new(),
            greeter: Greeter::new(context.clone()),
            verifications: Arc::new(Semaphore::new(VERIFICATIONS_MAX)),
            checker: OnceLock::new(),
            check_requests: Arc::new(Semaphore::new(CHECK_REQUESTS_MAX)),
            recovery: RecoveryService::new(context.clone()),
        }
    }

    pub(crate) fn set_checker(&self, checker: &Arc<Checker>) {
        self.checker.get_or_init(|| Arc::downgrade(checker));
    }

    pub(crate) fn set_shard(&self, shard: Arc<Server>) {
        assert!(
            self.shard.set(shard).is_ok(),
            "the shard server is set only once"
        );
    }

    /// Handles a frame of the placement service, which also carries greetings, consistency checks, probes and queries of the node.
    fn placement_frame(&self, link: &Arc<Link>, frame: Frame) {
        let request = NodeRequest::decode(&frame.body[..]).unwrap_or_default();
        if let Some(step) = request.consistency {
            return self.check_frame(link.clone(), frame, step);
        }
        if let Some(query) = request.activity {
            return self.context.activity.frame(link.clone(), frame, query);
        }
        if let Some(probe) = request.service_probe {
            let inbox = &self.context.service_probes;
            return inbox.frame(link.clone(), frame, probe);
        }
        if request.disk.is_some() {
            return self.disk_frame(link, &frame);
        }
        // A node that has lost its data directory does not know the cluster ID, and is no longer the node that it
        // claims to be.
        let is_member = || {
            link.hello().is_some_and(|hello| {
                !hello.cluster_id.is_empty() && hello.cluster_id == self.context.peers.cluster_id()
            })
        };
        let is_known = || !self.context.peers.cluster_id().is_empty();
        match (request.register, request.greeting) {
            (Some(register), _) if is_member() => {
                let (context, link) = (self.context.clone(), link.clone());
                let claim = (register.node, register.peer_addr);
                self.verify(claim, link.clone(), move |verdict| match verdict {
                    Ok(()) => to_placement(&context, &link, frame),
                    Err(reason) => fail(&link, &frame, Code::Refused, reason, String::new()),
                });
            }
            // A link that predates the caller's first registration carries no cluster ID, and may only ask who this is.
            (None, Some(greeting)) if is_member() || (greeting.is_anonymous() && is_known()) => {
                let response = self.greeter.respond(&greeting);
                // A send fails only if the requester has already closed the link.
                let _ = link.send_now(frame.reply(response));
                self.verify((greeting.node, greeting.peer_addr), link.clone(), drop);
            }
            _ => to_placement(&self.context, link, frame),
        }
    }

    /// A node without a cluster ID may have lost its data, and does not respond for the member whose address it has.
    fn disk_frame(&self, link: &Link, frame: &Frame) {
        if self.context.peers.cluster_id().is_empty() {
            let message = "this node has not joined a cluster".to_owned();
            return fail(link, frame, Code::Unavailable, message, String::new());
        }
        let disk = self
            .context
            .disk_report(&self.context.engine.recent_stats());
        respond(link, frame, PlacementResponseBody::Disk(disk));
    }

    fn check_frame(&self, link: Arc<Link>, frame: Frame, step: ConsistencyRequest) {
        let checker = self.checker.get().and_then(Weak::upgrade);
        let permit = self.check_requests.clone().try_acquire_owned().ok();
        let Some((checker, permit)) = checker.zip(permit) else {
            let message = "this node is starting or busy".to_owned();
            return fail(&link, &frame, Code::Unavailable, message, String::new());
        };
        tokio::spawn(async move {
            let response = Box::new(checker.handle(step).await);
            respond(&link, &frame, PlacementResponseBody::Consistency(response));
            drop(permit);
        });
    }

    /// Learns the address that a member claims, and passes the verdict to `then`. When a majority has moved, the placement
    /// group needs these addresses to elect the leader that commits the registrations.
    fn verify(
        &self,
        (node, peer_addr): (u32, String),
        link: Arc<Link>,
        then: impl FnOnce(Result<(), String>) + Send + 'static,
    ) {
        if self.greeter.other_addr(node, &peer_addr).is_none() {
            self.greeter.announce(node, peer_addr, &link);
            return then(Ok(()));
        }
        // The sender repeats a request that is dropped.
        if let Ok(permit) = self.verifications.clone().try_acquire_owned() {
            let greeter = self.greeter.clone();
            tokio::spawn(async move {
                then(greeter.accept(node, peer_addr, &link).await);
                drop(permit);
            });
        }
    }
}

/// Passes a request to the local placement replica. A node without one redirects the request, so that any node can serve
/// as the seed for a joining node.
fn to_placement(context: &NodeContext, link: &Arc<Link>, frame: Frame) {
    if let Some(placement) = &*context.own.now() {
        return placement.frame(link, frame);
    }
    let own = &context.settings.peer_addr;
    let named = context.client.redirect_target(own, frame.id);
    let message = "this node has no replica of the placement group".to_owned();
    fail(
        link,
        &frame,
        Code::NotLeader,
        message,
        named.unwrap_or_default(),
    );
}

/// Responds to a request of the placement service with an error.
fn fail(link: &Link, question: &Frame, code: Code, message: String, leader_addr: String) {
    let error = Error {
        code: code.into(),
        message,
        leader_addr,
    };
    respond(link, question, PlacementResponseBody::Error(error));
}

fn respond(link: &Link, question: &Frame, body: PlacementResponseBody) {
    let response = Response {
        body: Some(body),
        ..Response::default()
    };
    // A send fails only if the requester has already closed the link.
    let _ = link.send_now(question.reply(response.encode_to_vec().into()));
}

impl Handler for Dispatch {
    fn peers(&self) -> Option<&Peers> {
        Some(&self.context.peers)
    }

    fn frame(&self, link: &Arc<Link>, frame: Frame) {
        match Service::from_number(frame.service) {
            // A registered node proves that the placement group has committed entries, even if it does not hold the
            // requested replica: it may have replaced that member at its address. The empty response means "not blank".
            Some(Service::RaftBlank) if !self.context.peers.cluster_id().is_empty() => {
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
            Some(Service::Placement) => self.placement_frame(link, frame),
            Some(Service::Recovery) => self.recovery.frame(link, frame),
            Some(Service::Hello | Service::Relay) | None => {
                tracing::warn!(
                    service = frame.service,
                    "received a frame for an unknown service"
                );
                link.close();
            }
        }
    }
}
