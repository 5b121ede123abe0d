//! Requests from this node's data groups to other groups, through the router in the same process.

use std::sync::Arc;

use arc_swap::ArcSwapOption;
use caucus_api::shard::{Reply, Txn, TxnDone};
use caucus_api::{Failure, RequestBody};
use caucus_ring::GroupId;
use caucus_router::Router;
use caucus_shard::OtherGroups;
use futures::future::BoxFuture;
use tokio::time::Instant;

/// Holds the router while the node is serving. The router reaches local groups through the shard, and local groups
/// reach other groups through this handle.
#[derive(Default)]
pub(crate) struct RemoteGroups {
    router: ArcSwapOption<Router>,
}

impl RemoteGroups {
    /// Sets the router. `None` clears it, which breaks the reference cycle between the router and the shard.
    pub(crate) fn set(&self, router: Option<Router>) {
        self.router.store(router.map(Arc::new));
    }
}

impl OtherGroups for RemoteGroups {
    fn call_leader(
        &self,
        group: u32,
        body: RequestBody,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Reply, Failure>> {
        let router = self.router.load_full();
        Box::pin(async move {
            let router = router.ok_or_else(closed)?;
            router.call_group(group, &body, deadline).await
        })
    }

    fn is_gone(&self, group: u32) -> bool {
        let router = self.router.load();
        let map = router.as_ref().and_then(|router| router.map());
        map.is_some_and(|map| map.is_gone(GroupId(group)))
    }

    fn transact(
        &self,
        txn: Txn,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<TxnDone, Failure>> {
        let router = self.router.load_full();
        Box::pin(async move {
            let router = router.ok_or_else(closed)?;
            router.transact_for_group(txn, deadline).await
        })
    }
}

fn closed() -> Failure {
    Failure::Unavailable {
        reason: "the node is starting or stopping".to_owned(),
        unknown: false,
    }
}
