//! The forwarded calls that grant or reveal leases.

use std::collections::HashSet;
use std::time::Duration;

use caucus_access::AuthAction;
use caucus_accounts::Access;
use caucus_etcd_wire::check::SESSION_TTL_S;
use caucus_etcd_wire::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseLeasesRequest, LeaseLeasesResponse,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use caucus_etcd_wire::v3electionpb::CampaignRequest;
use caucus_etcd_wire::v3lockpb::LockRequest;
use tokio::time::Instant;

use super::calls::ForwardedCall;
use super::forward::Forwarding;
use crate::EtcdServices;
use crate::lease::not_leased;
use crate::reply::refused;

/// The timeout of a forwarded wait whose client sets none.
const WAIT_MAX: Duration = Duration::from_secs(365 * 24 * 3600);

/// A request that waits in a queue under a lease.
pub(crate) trait QueuedCall: ForwardedCall {
    fn lease_mut(&mut self) -> &mut i64;
}

impl QueuedCall for LockRequest {
    fn lease_mut(&mut self) -> &mut i64 {
        &mut self.lease
    }
}

impl QueuedCall for CampaignRequest {
    fn lease_mut(&mut self) -> &mut i64 {
        &mut self.lease
    }
}

impl EtcdServices {
    /// Forwards a grant, which counts against the user's limit.
    pub(crate) fn forward_grant<'a>(
        &'a self,
        request: &'a LeaseGrantRequest,
        deadline: Instant,
    ) -> Forwarding<'a, LeaseGrantResponse> {
        let (this, request) = (self.clone(), *request);
        Box::pin(caucus_router::Completion::new(async move {
            let slot = this
                .accessor
                .reserve_lease(None, deadline)
                .await
                .map_err(refused)?;
            let granted = this.forward(&request, deadline).await;
            let lease = granted.as_ref().ok().and_then(Option::as_ref);
            slot.finish(lease.map(|lease| lease.id as u64));
            granted
        }))
    }

    /// Forwards the query of a lease. The user needs read permission on the returned keys.
    pub(crate) fn forward_time_to_live<'a>(
        &'a self,
        request: &'a LeaseTimeToLiveRequest,
        deadline: Instant,
    ) -> Forwarding<'a, LeaseTimeToLiveResponse> {
        Box::pin(async move {
            let Some(lease) = self.forward(request, deadline).await? else {
                return Ok(None);
            };
            for key in &lease.keys {
                let allowed = self
                    .accessor
                    .allow(AuthAction::Key(Access::Read, key), deadline);
                allowed.await.map_err(refused)?;
            }
            Ok(Some(lease))
        })
    }

    /// Forwards the listing of leases. A user who may not read all keys sees only the leases that the copy shows to that user.
    pub(crate) fn forward_lease_list(
        &self,
        deadline: Instant,
    ) -> Forwarding<'_, LeaseLeasesResponse> {
        Box::pin(async move {
            let request = LeaseLeasesRequest::default();
            let Some(mut listed) = self.forward(&request, deadline).await? else {
                return Ok(None);
            };
            let all = AuthAction::Range(Access::Read, &[], &[]);
            if self.accessor.judge(&all) != Some(Ok(())) {
                self.accessor.check_readable().map_err(refused)?;
                let visible = self.accessor.leases(deadline).await.map_err(not_leased)?;
                let visible: HashSet<u64> = visible.iter().map(|lease| lease.id).collect();
                listed
                    .leases
                    .retain(|lease| visible.contains(&(lease.id as u64)));
            }
            Ok(Some(listed))
        })
    }

    /// Forwards a wait for a lock or a leadership. With `None`, the request and the deadlines continue the wait in this
    /// cluster: the entry's key derives from the lease, so the waiter keeps its position.
    #[cold]
    pub(crate) fn forward_wait<'a, Q: QueuedCall>(
        &'a self,
        request: &'a mut Q,
        (deadline, until): &'a mut (Instant, Option<Instant>),
    ) -> Forwarding<'a, Q::Response> {
        Box::pin(async move {
            // A lease that etcd granted within the call would remain unknown.
            if *request.lease_mut() == 0 {
                let session = LeaseGrantRequest {
                    ttl: SESSION_TTL_S,
                    id: 0,
                };
                let Some(granted) = self.forward_grant(&session, *deadline).await? else {
                    return Ok(None);
                };
                *request.lease_mut() = granted.id;
            }
            let until = until.unwrap_or_else(|| Instant::now() + WAIT_MAX);
            let response = self.forward_until(&*request, *deadline, until).await?;
            *deadline = Instant::now() + self.accessor.options().timeout;
            Ok(response)
        })
    }
}
