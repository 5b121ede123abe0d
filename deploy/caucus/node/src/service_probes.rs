//! The transport for the probes of service instances. The hosting process defines and serves the messages.
//!
//! A probe travels as a placement request that consists of field 74.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::placement::CheckImpairment;
use caucus_peer::{Frame, Link, Peers, Service};
use caucus_ring::NodeId;
use caucus_sync::watch;
use futures::future::BoxFuture;
use prost::Message;

use crate::directory::AddressBook;

type ProbeHandler = dyn Fn(Bytes) -> BoxFuture<'static, Bytes> + Send + Sync;

/// The request and its response. A response without a body means that the node serves no probes.
#[derive(Clone, PartialEq, Message)]
struct ProbeEnvelope {
    #[prost(bytes = "bytes", optional, tag = "74")]
    body: Option<Bytes>,
}

fn wrap(body: Option<Bytes>) -> Bytes {
    ProbeEnvelope { body }.encode_to_vec().into()
}

/// The receiving side, and the checker's part of the node's report.
#[derive(Default)]
pub(crate) struct ProbeInbox {
    handler: OnceLock<Box<ProbeHandler>>,
    impairment: watch::Sender<CheckImpairment>,
}

impl ProbeInbox {
    /// Serves a request in its own task, so that the link's other frames do not wait.
    pub(crate) fn frame(&self, link: Arc<Link>, frame: Frame, request: Bytes) {
        // A send fails only if the requester has already closed the link.
        let reply = move |response| _ = link.send_now(frame.reply(wrap(response)));
        let Some(handler) = self.handler.get() else {
            return reply(None);
        };
        let response = handler(request);
        tokio::spawn(async move { reply(Some(response.await)) });
    }

    /// Returns the impaired checks of this node, if there are any.
    pub(crate) fn impairment(&self) -> Option<CheckImpairment> {
        Some(self.impairment.borrow().clone()).filter(|it| *it != CheckImpairment::default())
    }
}

/// Sends and serves the probes of service instances.
#[derive(Clone)]
pub struct ProbeChannel {
    pub(crate) node: NodeId,
    pub(crate) inbox: Arc<ProbeInbox>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) book: Arc<AddressBook>,
}

impl ProbeChannel {
    /// Returns the ID of this node.
    pub fn node(&self) -> NodeId {
        self.node
    }

    /// Sets the handler, which must bound its concurrent work. Only the first call has an effect.
    pub fn serve(
        &self,
        handler: impl Fn(Bytes) -> BoxFuture<'static, Bytes> + Send + Sync + 'static,
    ) {
        self.inbox.handler.get_or_init(|| Box::new(handler));
    }

    /// Sends a request to a node, which can be this one. Returns `None` if the node serves no probes, is unreachable, or
    /// does not respond within `timeout`.
    pub async fn call(&self, node: NodeId, request: Bytes, timeout: Duration) -> Option<Bytes> {
        if node == self.node {
            return Some(self.inbox.handler.get()?(request).await);
        }
        let peer = self.peers.peer(&self.book.current(node.0)?);
        let call = peer.call(Service::Placement, wrap(Some(request)), timeout);
        // The caller asks another node, whatever the cause. The health model reports nodes that are down.
        ProbeEnvelope::decode(call.await.ok()?).ok()?.body
    }

    /// Sets the impaired checks that this node's reports contain.
    pub fn report(&self, impairment: CheckImpairment) {
        self.inbox.impairment.send_replace(impairment);
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::placement::Request;

    use super::*;

    #[test]
    fn probes_have_a_stable_tag_that_no_placement_request_uses() {
        let request = wrap(Some("null".into()));
        assert_eq!(request, &b"\xd2\x04\x04null"[..]);
        assert_eq!(Request::decode(request), Ok(Request::default()));
    }
}
