//! Loads the accounts that another node has announced, even without a placement quorum (router/protocols/revocation.md).

use std::sync::Arc;
use std::time::Duration;

use caucus_accounts::AccountsDelta;
use caucus_api::recovery::{RecoveryRequest, RecoveryStep};
use caucus_metrics::BackgroundTask;
use caucus_node_client::AuthCache;
use caucus_sync::Backoff;
use futures::StreamExt;
use prost::Message;
use tokio::time::{Instant, sleep};

use crate::context::NodeContext;

/// The time in which the cache's long poll usually delivers an announced version.
const POLL_GRACE: Duration = Duration::from_millis(10);
/// The time after which the other nodes are asked too.
const LEADER_GRACE: Duration = Duration::from_millis(200);
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
const CONCURRENT_REQUESTS_MAX: usize = 4;
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Brings the cache up to the node's floor whenever it is behind. Never completes.
pub(crate) async fn catch_up(context: Arc<NodeContext>, cache: AuthCache) {
    let floor = context.peers.accounts_floor();
    let mut raised = floor.subscribe();
    // `context` holds the sender.
    while raised.wait_for(|()| cache.is_behind()).await.is_ok() {
        cache.observe(floor.get());
        tokio::select! {
            biased;
            () = cache.caught_up() => {}
            () = request_from_leader(&cache) => {}
            () = request_from_nodes(&context, &cache) => {}
        }
    }
}

async fn request_from_leader(cache: &AuthCache) {
    sleep(POLL_GRACE).await;
    while !cache.refresh(Instant::now() + REQUEST_TIMEOUT).await {
        sleep(Backoff::jitter(RETRY_DELAY)).await;
    }
}

async fn request_from_nodes(context: &NodeContext, cache: &AuthCache) {
    sleep(LEADER_GRACE).await;
    loop {
        let own = context.peers.fence().member();
        let mut nodes = context.book.known_nodes();
        nodes.retain(|(node, _)| *node != own);
        let request = |(node, addr)| request_from(context, cache, node, addr);
        let nodes = futures::stream::iter(nodes);
        nodes
            .for_each_concurrent(CONCURRENT_REQUESTS_MAX, request)
            .await;
        sleep(Backoff::jitter(RETRY_DELAY)).await;
    }
}

/// Adopts the accounts of another node if they are newer.
async fn request_from(context: &NodeContext, cache: &AuthCache, node: u32, addr: String) {
    // A cache without accounts allows nothing, and waits for the placement group.
    let known = cache.now().clone();
    let Some(known) = known else {
        return;
    };
    let request = RecoveryRequest {
        node,
        step: Some(RecoveryStep::Accounts(known.accounts().version())),
        lineage: None,
    };
    let response = context
        .client
        .call_recovery(&addr, &request, REQUEST_TIMEOUT);
    let encoded = match response.await {
        Ok(response) if response.accounts.is_empty() => return,
        Ok(response) => response.accounts,
        Err(error) => return BackgroundTask::Accounts.retries(format_args!("{addr}: {error}")),
    };
    if known.is_restored() {
        return context.last_known.adopt(encoded);
    }
    match AccountsDelta::decode(&encoded[..]) {
        Ok(delta) => cache.adopt(delta),
        Err(error) => BackgroundTask::Accounts.failed(format_args!("{addr}: {error}")),
    }
}
