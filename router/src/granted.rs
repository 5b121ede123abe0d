//! Fetches the last granted revision from the oracle, coalescing concurrent callers.
//!
//! A response serves only the callers that arrived before its request was sent; later callers wait for the next
//! request. A router therefore has at most one such request in flight, however many reads it serves.

use caucus_api::placement::{LastGranted, LastGrantedRevision};
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_node_client::Leading;
use caucus_ring::Revision;
use caucus_sync::atomic::Ordering;
use futures::future::BoxFuture;
use tokio::sync::oneshot;
use tokio::time::{Instant, timeout_at};

use crate::state::{OracleRevision, OracleWaiters};
use crate::{Error, Outcome, Reason, Router};

const UNEXPECTED: &str = "unexpected response from the oracle";

/// The last known state of the placement group. All fields are 0 until this node has contacted the group.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct PlacementFacts {
    /// The id of the leader's node.
    pub leader: u64,
    /// The leader's term.
    pub term: u64,
    /// The leader's applied index in its last response.
    pub index: u64,
}

/// A caller's share in a request to the oracle, which proceeds without being polled.
pub(crate) struct GrantedQuery(oneshot::Receiver<Result<OracleRevision, Error>>);

impl GrantedQuery {
    /// Waits for the last granted revision and the oracle's term.
    pub(crate) async fn response(self, deadline: Instant) -> Result<OracleRevision, Error> {
        match timeout_at(deadline, self.0).await {
            Ok(Ok(response)) => response,
            Ok(Err(_)) => Err(unavailable("the oracle request was dropped")),
            Err(_) => Err(unavailable("the oracle request timed out")),
        }
    }
}

impl Router {
    /// Returns the last revision granted in the cluster, confirmed by the oracle after this call began.
    pub async fn granted(&self, deadline: Instant) -> Result<Revision, Error> {
        Ok(self.query_granted().response(deadline).await?.revision)
    }

    /// Fails if the revision was never granted. A revision already seen in a reply needs no oracle request.
    pub async fn check_granted(&self, at: Revision, deadline: Instant) -> Result<(), Error> {
        if at <= self.highest() || at <= self.granted(deadline).await? {
            return Ok(());
        }
        Err(Error {
            reason: Reason::FutureRevision,
            outcome: Outcome::Read,
        })
    }

    /// Joins the next request to the oracle.
    pub(crate) fn query_granted(&self) -> GrantedQuery {
        let (reply_sender, response) = oneshot::channel();
        let begins = {
            let mut queue = self.queue();
            queue.waiting.push(reply_sender);
            !std::mem::replace(&mut queue.in_flight, true)
        };
        if begins {
            tokio::spawn(self.clone().serve_waiters());
        }
        GrantedQuery(response)
    }

    /// Returns the last known state of the placement group. A new term needs no dedicated request: the node learns it
    /// from its own replica or from any response of the group, and a request for the map is always pending.
    pub fn placement_facts(&self) -> PlacementFacts {
        let leading = self.shared.placement.leading();
        PlacementFacts {
            leader: leading.node.into(),
            term: leading.term,
            index: self.shared.granted.applied.load(Ordering::Relaxed),
        }
    }

    async fn serve_waiters(self) {
        loop {
            let batching = self.queue().batching;
            // The first read of a burst starts this task, and would otherwise get a request of its own.
            batching.collect().await;
            let waiting = {
                let mut queue = self.queue();
                let waiting = std::mem::take(&mut queue.waiting);
                if waiting.is_empty() {
                    queue.in_flight = false;
                    return;
                }
                queue.batching.record(waiting.len());
                waiting
            };
            let deadline = Instant::now() + self.options().timeout;
            let response = self.call_oracle(deadline).await;
            for waits in waiting {
                // A dropped receiver has passed its deadline.
                let _ = waits.send(response.clone());
            }
        }
    }

    fn call_oracle(&self, deadline: Instant) -> BoxFuture<'_, Result<OracleRevision, Error>> {
        Box::pin(async move {
            let seen = self.highest().0;
            let last = self.last_granted(deadline).await?;
            let (node, term) = (last.leader, last.term);
            self.shared.placement.observe(Leading { node, term });
            let applied = &self.shared.granted.applied;
            applied.fetch_max(last.applied_index, Ordering::Relaxed);
            let was_news = &self.shared.granted.was_news;
            was_news.store(last.revision > seen, Ordering::Relaxed);
            // A read at this revision then needs no check that the revision was granted.
            self.observe_revision(last.revision);
            let revision = Revision(last.revision);
            Ok(OracleRevision { revision, term })
        })
    }

    /// Sends one request to the oracle, without any effect on this router's reads.
    pub(crate) async fn last_granted(
        &self,
        deadline: Instant,
    ) -> Result<LastGrantedRevision, Error> {
        let question = PlacementRequestBody::LastGranted(LastGranted::default());
        match self.call_placement(question, deadline).await? {
            PlacementResponseBody::LastGranted(last) => Ok(last),
            _ => Err(unavailable(UNEXPECTED)),
        }
    }

    fn queue(&self) -> std::sync::MutexGuard<'_, OracleWaiters> {
        let waiting = &self.shared.granted.waiting;
        waiting.lock().expect("the mutex is not poisoned")
    }
}

fn unavailable(why: &str) -> Error {
    Error::unavailable(why, Outcome::Read)
}
