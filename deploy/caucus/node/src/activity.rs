//! The transport for activity queries between nodes. The hosting process defines and serves the messages.
//!
//! A query travels as a placement request that consists of field 72.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use caucus_api::placement::KeyLoad;
use caucus_peer::{CallError, Frame, Link, Peers, Service};
use caucus_ring::NodeId;
use caucus_sync::watch;
use prost::Message;
use tokio::sync::Semaphore;

use crate::directory::AddressBook;

/// The maximum number of queries that are served at once.
const QUERIES_MAX: usize = 256;

/// The request and its response. An empty response means that the node is starting, stopping or overloaded.
#[derive(Clone, PartialEq, Message)]
struct ActivityEnvelope {
    #[prost(bytes = "bytes", optional, tag = "72")]
    body: Option<Bytes>,
}

fn wrap(body: Bytes) -> Bytes {
    ActivityEnvelope { body: Some(body) }.encode_to_vec().into()
}

fn unwrap(response: Bytes) -> Bytes {
    let envelope = ActivityEnvelope::decode(response).unwrap_or_default();
    envelope.body.unwrap_or_default()
}

/// The receiving side.
pub(crate) struct ActivityInbox {
    handler: OnceLock<Arc<dyn Fn(Bytes) -> Bytes + Send + Sync>>,
    queries: Arc<Semaphore>,
    pub(crate) hot_keys: watch::Sender<Vec<KeyLoad>>,
}

impl ActivityInbox {
    pub(crate) fn new() -> Arc<ActivityInbox> {
        Arc::new(ActivityInbox {
            handler: OnceLock::new(),
            queries: Arc::new(Semaphore::new(QUERIES_MAX)),
            hot_keys: watch::Sender::default(),
        })
    }

    /// Serves a query in its own task, so that the link's other frames do not wait.
    pub(crate) fn frame(&self, link: Arc<Link>, frame: Frame, request: Bytes) {
        // A send fails only if the requester has already closed the link.
        let reply = move |response| _ = link.send_now(frame.reply(wrap(response)));
        let permit = self.queries.clone().try_acquire_owned().ok();
        let Some((handler, permit)) = self.handler.get().cloned().zip(permit) else {
            return reply(Bytes::new());
        };
        tokio::spawn(async move {
            reply(handler(request));
            drop(permit);
        });
    }
}

/// Sends and serves activity queries.
#[derive(Clone)]
pub struct ActivityChannel {
    pub(crate) inbox: Arc<ActivityInbox>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) book: Arc<AddressBook>,
}

impl ActivityChannel {
    /// Sets the handler of other nodes' queries. Only the first call has an effect.
    pub fn serve(&self, handler: impl Fn(Bytes) -> Bytes + Send + Sync + 'static) {
        self.inbox.handler.get_or_init(|| Arc::new(handler));
    }

    /// Sends a query. The response is empty if the node is busy.
    ///
    /// # Errors
    ///
    /// The node is unreachable, or does not respond within `timeout`.
    pub async fn call(
        &self,
        node: NodeId,
        request: Bytes,
        timeout: Duration,
    ) -> Result<Bytes, CallError> {
        let addr = self
            .book
            .current(node.0)
            .ok_or_else(|| CallError::Unreachable {
                addr: format!("node {node}"),
                reason: "the address is unknown".to_owned(),
            })?;
        let peer = self.peers.peer(&addr);
        peer.call(Service::Placement, wrap(request), timeout)
            .await
            .map(unwrap)
    }

    /// Returns the hot keys of this node's last load report.
    pub fn hot_keys(&self) -> Vec<KeyLoad> {
        self.inbox.hot_keys.borrow().clone()
    }
}

#[cfg(test)]
mod tests {
    use caucus_api::placement::Request;

    use super::*;

    #[test]
    fn activity_queries_are_distinct_from_placement_messages() {
        assert_eq!(
            Request::decode(wrap("query".into())),
            Ok(Request::default())
        );
        assert_eq!(unwrap(wrap("response".into())), "response");
    }
}
