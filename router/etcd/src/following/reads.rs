//! Makes reads of the copy linearizable.

use std::time::Duration;

use caucus_etcd_wire::Refusal;
use caucus_follow::Follower;
use futures::future::BoxFuture;
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::upstream::{FollowedEtcd, follower, unavailable};
use crate::EtcdServices;
use crate::reply::refused;

/// The maximum wait of a call that may also report an older revision.
const OPTIONAL_WAIT: Duration = Duration::from_millis(500);

impl EtcdServices {
    /// Waits until the copy has all writes that etcd acknowledged before this call, and returns whether the cluster follows
    /// an etcd. Every error has a code after which clients retry.
    #[cold]
    pub(crate) fn catch_up(&self, deadline: Instant) -> BoxFuture<'_, Result<bool, Status>> {
        Box::pin(async move {
            if follower(&self.accessor).is_none() {
                return Ok(false);
            }
            // The cluster may have started to follow while this node was down.
            self.accessor.load_following(false, deadline).await;
            let Some(etcd) = FollowedEtcd::find(&self.accessor, deadline).await? else {
                return Ok(false);
            };
            if !etcd.state.is_complete {
                self.accessor.check_readable().map_err(refused)?;
            }
            let reaching = timeout_at(deadline, reach_source(&etcd, deadline));
            match etcd.until_promoted(reaching).await {
                None => Ok(false),
                // If the cluster has taken over meanwhile, the local read also sees its own writes.
                Some(Ok(Ok(()))) => Ok(true),
                Some(Ok(Err(error))) => Ok(etcd.confirm::<()>(Err(error)).await?.is_some()),
                Some(Err(_)) => Err(Refusal::Timeout.into()),
            }
        })
    }

    /// Like [`catch_up`](Self::catch_up), for a call that must also succeed while etcd is unreachable.
    #[cold]
    pub(crate) fn try_catch_up(&self) -> BoxFuture<'_, ()> {
        Box::pin(async move {
            if self.is_following() {
                // The caller can also respond from a copy that lags.
                _ = self.catch_up(Instant::now() + OPTIONAL_WAIT).await;
            }
        })
    }

    /// Whether the revision in a request may be above the frontier of a follower.
    pub(crate) fn is_unseen(&self, revision: i64) -> bool {
        let is_above = |revision: u64| revision > self.accessor.highest().0;
        u64::try_from(revision).is_ok_and(is_above) && self.is_following()
    }

    fn is_following(&self) -> bool {
        follower(&self.accessor).is_some_and(Follower::is_active)
    }

    /// Whether the source has keys that this cluster cannot store.
    pub(super) fn lacks_keys(&self) -> bool {
        follower(&self.accessor).is_some_and(|follower| !follower.state().skipped.is_empty())
    }
}

async fn reach_source(etcd: &FollowedEtcd<'_>, deadline: Instant) -> Result<(), Status> {
    let frontier = etcd.follower.frontier().await.map_err(unavailable)?;
    let head = etcd.connection()?.revision(deadline).await;
    let (id, revision) = head.map_err(|error| {
        let why = error.message();
        Status::unavailable(format!(
            "caucus: cannot read the revision of the followed etcd: {why}"
        ))
    })?;
    if id != etcd.state.source_id || revision < frontier {
        return Err(Status::unavailable(
            "caucus: the followed etcd has been restored or replaced: see `caucus follow status`",
        ));
    }
    etcd.follower.reach(revision).await.map_err(unavailable)
}
