//! Compacts etcd and the copy together.

use caucus_etcd_wire::Refusal;
use caucus_etcd_wire::etcdserverpb::{CompactionRequest, CompactionResponse};
use caucus_ring::Revision;
use caucus_router::Reason;
use tokio::time::Instant;

use super::forward::Forwarding;
use crate::EtcdServices;
use crate::reply::refused;

impl EtcdServices {
    /// Forwards a compaction at or below the frontier, so that etcd keeps the history that the follower still needs.
    pub(crate) fn forward_compaction<'a>(
        &'a self,
        request: &'a CompactionRequest,
        deadline: Instant,
    ) -> Forwarding<'a, CompactionResponse> {
        Box::pin(async move {
            if !self.catch_up(deadline).await? {
                return Ok(None);
            }
            let revision = Revision(u64::try_from(request.revision).or(Err(Refusal::Compacted))?);
            let granted = self.accessor.check_granted(revision, deadline).await;
            granted.map_err(refused)?;
            let forwarded = self.forward(request, deadline).await;
            let is_physical = match &forwarded {
                Ok(Some(_)) => request.physical,
                // This error also tells the client that the history is gone, for example after a lost response.
                Err(error) if Refusal::Compacted.matches(error) => false,
                Ok(None) | Err(_) => return forwarded,
            };
            // The driver would copy etcd's floor only with its next poll.
            let system = self.accessor.as_system();
            match system.raise_floor(revision, is_physical, deadline).await {
                Err(error) if !matches!(error.reason, Reason::Compacted { .. }) => {
                    Err(refused(error))
                }
                Ok(()) | Err(_) => forwarded,
            }
        })
    }
}
