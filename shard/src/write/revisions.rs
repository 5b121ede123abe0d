//! Requests revisions for all groups of a node, with one oracle request at a time.
//!
//! The batches that are waiting when a request is sent share the granted block, in order. Later batches wait for the
//! next request, and no part of a block is saved. A revision is therefore always granted after its batch was formed,
//! which makes revisions follow real time (placement/protocols/revisions.md, shard/protocols/sequencer.md).

use std::sync::Arc;
use std::time::Duration;

use caucus_api::shard::EarlyGrant;
use caucus_planted as planted;
use caucus_sync::atomic::{AtomicU64, Ordering};
use futures::future::BoxFuture;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::metrics;

/// The capacity of a node's request queue: one request per group, plus some abandoned ones.
const QUEUED_REQUESTS_MAX: usize = 4096;
/// The oracle counts as distant after this many consecutive slow grants.
const DISTANT_AFTER: u64 = 16;

/// The source of revisions.
pub trait RevisionSource: Send + Sync + 'static {
    /// Requests `count` consecutive revisions from the oracle. Returns the first, or `None` if the request failed. A
    /// block is granted only after a quorum round that began after this call.
    fn request_revisions(&self, count: u32) -> BoxFuture<'static, Option<u64>>;

    /// Whether the oracle runs on this node.
    fn is_local(&self) -> bool {
        false
    }

    /// Returns this node's half of an oracle round, for a write that another node will sequence. A node without a
    /// placement replica has none.
    fn offer_early_grant(&self) -> Option<EarlyGrant> {
        None
    }

    /// Completes another node's half without a message. Returns a revision above all that were granted before the offer.
    fn complete_early_grant(&self, _offer: &EarlyGrant) -> Option<u64> {
        None
    }
}

struct BlockRequest {
    count: u32,
    granted: oneshot::Sender<u64>,
}

/// Requests revisions for the groups of a node. Cheap to clone.
#[derive(Clone)]
pub(crate) struct Revisions {
    queue: mpsc::Sender<BlockRequest>,
    pub(crate) source: Arc<dyn RevisionSource>,
    /// The number of consecutive grants that were slow.
    slow_grants: Arc<AtomicU64>,
}

impl Revisions {
    /// Starts the request task, which runs until `shutdown`. A grant is slow if it takes at least `slow_from`.
    pub(crate) fn start(
        source: Arc<dyn RevisionSource>,
        slow_from: Duration,
        shutdown: CancellationToken,
    ) -> Revisions {
        let (queue, block_requests) = mpsc::channel(QUEUED_REQUESTS_MAX);
        let slow_grants = Arc::new(AtomicU64::new(0));
        let requesting = run(
            source.clone(),
            block_requests,
            slow_from,
            slow_grants.clone(),
        );
        tokio::spawn(async move { shutdown.run_until_cancelled(requesting).await });
        Revisions {
            queue,
            source,
            slow_grants,
        }
    }

    /// Whether an oracle round is slow enough to justify early grants, which waste a revision when they fail.
    pub(crate) fn is_oracle_distant(&self) -> bool {
        self.slow_grants.load(Ordering::Relaxed) >= DISTANT_AFTER
    }

    /// Returns the first of `count` consecutive revisions, or `None` if the request failed. Dropping the future
    /// abandons the request.
    pub(crate) async fn request_revisions(&self, count: u32) -> Option<u64> {
        let (granted, first) = oneshot::channel();
        let count = count + planted::unless(planted::JOINS_AFTER_ASK, 0, 16);
        self.queue
            .send(BlockRequest { count, granted })
            .await
            .ok()?;
        first.await.ok()
    }
}

async fn run(
    source: Arc<dyn RevisionSource>,
    mut queue: mpsc::Receiver<BlockRequest>,
    slow_from: Duration,
    slow_grants: Arc<AtomicU64>,
) {
    let mut block_requests = Vec::new();
    while queue
        .recv_many(&mut block_requests, QUEUED_REQUESTS_MAX)
        .await
        > 0
    {
        block_requests.retain(|request: &BlockRequest| !request.granted.is_closed());
        let count: u32 = block_requests.iter().map(|request| request.count).sum();
        if count == 0 {
            continue;
        }
        let started = Instant::now();
        let Some(mut next) = source.request_revisions(count).await else {
            metrics::count_oracle_failure();
            // The requesters see their channel close and retry.
            block_requests.clear();
            continue;
        };
        match started.elapsed() >= slow_from {
            true => _ = slow_grants.fetch_add(1, Ordering::Relaxed),
            false => slow_grants.store(0, Ordering::Relaxed),
        }
        for request in block_requests.drain(..) {
            let first = next;
            next += u64::from(request.count);
            // If the request was abandoned, its part of the block is discarded.
            let _ = request.granted.send(first);
        }
    }
}

#[cfg(test)]
mod tests {

    use caucus_sync::Mutex;

    use super::*;

    /// Grants revisions from a counter, each request when the test releases it.
    struct Counter {
        next: Mutex<u64>,
        sender: mpsc::UnboundedSender<(u32, oneshot::Sender<()>)>,
    }

    impl RevisionSource for Arc<Counter> {
        fn request_revisions(&self, count: u32) -> BoxFuture<'static, Option<u64>> {
            let this = self.clone();
            Box::pin(async move {
                let (go, gone) = oneshot::channel();
                this.sender.send((count, go)).ok()?;
                gone.await.ok()?;
                let mut next = this.next.lock().unwrap();
                let first = *next;
                *next += u64::from(count);
                Some(first)
            })
        }
    }

    #[tokio::test]
    async fn later_requests_wait_for_the_next_block() {
        let (sender, mut block_requests) = mpsc::unbounded_channel();
        let source = Arc::new(Counter {
            next: Mutex::new(1),
            sender,
        });
        let revisions = Revisions::start(Arc::new(source), Duration::MAX, CancellationToken::new());
        let first = tokio::spawn({
            let revisions = revisions.clone();
            async move { revisions.request_revisions(2).await }
        });
        let (count, go) = block_requests.recv().await.unwrap();
        assert_eq!(count, 2);
        // These requests arrive while the first is in flight.
        let mut second = tokio_test_task(revisions.request_revisions(3));
        let mut third = tokio_test_task(revisions.request_revisions(4));
        assert!(futures::poll!(&mut second).is_pending());
        assert!(futures::poll!(&mut third).is_pending());
        go.send(()).unwrap();
        assert_eq!(first.await.unwrap(), Some(1));
        let (count, go) = block_requests.recv().await.unwrap();
        assert_eq!(
            count, 7,
            "the block must cover exactly the two waiting requests"
        );
        go.send(()).unwrap();
        assert_eq!((second.await, third.await), (Some(3), Some(6)));
    }

    fn tokio_test_task<F: Future>(future: F) -> std::pin::Pin<Box<F>> {
        Box::pin(future)
    }

    #[tokio::test]
    async fn oracle_failure_reaches_the_requesters() {
        let (sender, mut block_requests) = mpsc::unbounded_channel();
        let source = Arc::new(Counter {
            next: Mutex::new(1),
            sender,
        });
        let revisions = Revisions::start(Arc::new(source), Duration::MAX, CancellationToken::new());
        let waiting = tokio::spawn(async move { revisions.request_revisions(1).await });
        let (_, go) = block_requests.recv().await.unwrap();
        drop(go);
        assert_eq!(waiting.await.unwrap(), None);
    }
}
