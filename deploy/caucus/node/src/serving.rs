//! The running roles of a node, and the handle through which components that start earlier reach them.

use std::sync::Arc;

use caucus_api::shard::{Reply, Txn, TxnDone};
use caucus_api::{Failure, RequestBody};
use caucus_node_client::AuthCache;
use caucus_ring::{ClusterMap, GroupId};
use caucus_router::Router;
use caucus_shard::{OtherGroups, Shard};
use caucus_sync::{ArcSwapOption, watch};
use futures::future::BoxFuture;
use tokio::time::Instant;

/// The running roles of a registered node.
#[derive(Clone)]
pub struct Serving {
    /// The router, which serves client requests.
    pub router: Router,
    /// The cache of users, roles and permissions.
    pub auth_cache: AuthCache,
    /// The data groups on this node.
    pub shard: Option<Shard>,
    pub(crate) maps: watch::Receiver<Option<Arc<ClusterMap>>>,
}

impl Serving {
    /// Subscribes to the cluster map.
    pub fn maps(&self) -> watch::Receiver<Option<Arc<ClusterMap>>> {
        self.maps.clone()
    }

    /// Waits until the cluster's format level exceeds `level`, and returns the new level. Never completes if the node
    /// has stopped.
    pub async fn level_above(&self, level: u32) -> u32 {
        let mut maps = self.maps.clone();
        let now = |map: &Option<Arc<ClusterMap>>| map.as_ref().map_or(0, |map| map.pending().level);
        let above = maps.wait_for(|map| now(map) > level).await;
        let above = above.map(|map| now(&map));
        match above {
            Ok(level) => level,
            Err(_) => std::future::pending().await,
        }
    }
}

/// Holds the roles while the node is serving. The router reaches local groups through the shard, and local groups
/// reach other groups through this handle. Clearing it breaks that reference cycle.
#[derive(Default)]
pub(crate) struct ServingRoles(pub(crate) ArcSwapOption<Serving>);

impl OtherGroups for ServingRoles {
    fn call_leader(
        &self,
        group: u32,
        body: RequestBody,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<Reply, Failure>> {
        let serving = self.0.load_full();
        Box::pin(async move {
            let serving = serving.ok_or_else(closed)?;
            serving.router.call_group(group, &body, deadline).await
        })
    }

    fn is_gone(&self, group: u32) -> bool {
        let serving = self.0.load();
        let map = serving.as_ref().and_then(|it| it.router.map());
        map.is_some_and(|map| map.is_gone(GroupId(group)))
    }

    fn transact(
        &self,
        txn: Txn,
        deadline: Instant,
    ) -> BoxFuture<'static, Result<TxnDone, Failure>> {
        let serving = self.0.load_full();
        Box::pin(async move {
            let serving = serving.ok_or_else(closed)?;
            serving.router.transact_for_group(txn, deadline).await
        })
    }
}

fn closed() -> Failure {
    Failure::Unavailable {
        reason: "the node is starting or stopping".to_owned(),
        unknown: false,
    }
}
