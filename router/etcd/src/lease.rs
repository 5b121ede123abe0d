//! The Lease service.

use std::collections::HashMap;
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

use caucus_access::ConnectionBudget;
use caucus_etcd_wire::etcdserverpb::lease_server::Lease;
use caucus_etcd_wire::etcdserverpb::{
    LeaseGrantRequest, LeaseGrantResponse, LeaseKeepAliveRequest, LeaseKeepAliveResponse,
    LeaseLeasesRequest, LeaseLeasesResponse, LeaseRevokeRequest, LeaseRevokeResponse, LeaseStatus,
    LeaseTimeToLiveRequest, LeaseTimeToLiveResponse,
};
use caucus_etcd_wire::{Refusal, check};
use caucus_router::{LeaseError, Reason};
use caucus_sync::Mutex;
use futures::future::ready;
use futures::stream::once;
use futures::{StreamExt as _, TryStreamExt as _};
use tokio::time::{Instant, sleep};
use tonic::codegen::BoxStream;
use tonic::{Code, Request, Response, Status, Streaming};

use super::reply::{refused, until_stopped};
use super::{EtcdServices, RpcResult};
use crate::metrics::EtcdCall;

/// The maximum number of in-flight keepalives per stream. Keepalives for leases in unavailable groups stay in flight
/// for a long time.
const KEEPALIVES_MAX: usize = 1024;

/// The maximum number of in-flight keepalives per stalled lease. A client that gets no response keeps retrying.
const KEEPALIVES_OF_LEASE_MAX: u32 = 4;

/// The time without a response after which a lease counts as stalled. Until then, all pipelined keepalives run.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// The time for which a stream still serves its other leases after a refusal. Go's client repeats the refused keepalive on
/// each new stream until that lease's TTL has passed, so an immediate end could withhold all other responses.
const REFUSAL_DELAY: Duration = Duration::from_millis(500);

/// Like [`REFUSAL_DELAY`], after a refusal by the rate limit. It also covers the second for which earlier renewals wait.
const BACKLOG_DELAY: Duration = Duration::from_millis(1500);

/// The reason why a keepalive has no response.
enum KeepaliveFailure {
    /// The cause is an outage, so the client's next keepalive may succeed.
    Transient(Status),
    Refused(Status),
}

impl From<Status> for KeepaliveFailure {
    fn from(status: Status) -> KeepaliveFailure {
        // Failed forwarding has many codes. After its `NoLeader`, Go's client would abandon all leases that require a leader.
        match status.code() {
            Code::Unauthenticated
            | Code::PermissionDenied
            | Code::InvalidArgument
            | Code::FailedPrecondition => KeepaliveFailure::Refused(status),
            _ => KeepaliveFailure::Transient(status),
        }
    }
}

impl From<LeaseError> for KeepaliveFailure {
    fn from(error: LeaseError) -> KeepaliveFailure {
        match error {
            LeaseError::Store(error) if matches!(error.reason, Reason::Limited(_)) => {
                KeepaliveFailure::Refused(refused(error))
            }
            error => not_leased(error).into(),
        }
    }
}

/// The in-flight keepalives of one stream. A client's leases share the stream, so a transient failure gets
/// no response instead of failing the stream for the others. Any other failure ends the stream, as in etcd, because a
/// response has no field for an error.
#[derive(Default)]
struct KeepaliveTracker(Mutex<Leases>);

#[derive(Default)]
struct Leases {
    /// The number of keepalives by lease, and the time since which they have had no response.
    in_flight: HashMap<i64, (u32, Instant)>,
    /// The first lease seen on the stream. `has_others` records whether any other lease followed.
    first: Option<i64>,
    has_others: bool,
    /// The last transient failure, which becomes the status of the stream after the last request.
    unanswered: Option<Status>,
}

impl KeepaliveTracker {
    fn lock(&self) -> MutexGuard<'_, Leases> {
        self.0.lock().expect("the mutex is not poisoned")
    }

    /// Registers a keepalive and returns whether it should run, given the per-lease limit.
    fn begin(&self, id: i64) -> bool {
        let mut leases = self.lock();
        leases.has_others |= *leases.first.get_or_insert(id) != id;
        let now = Instant::now();
        let (in_flight, since) = leases.in_flight.entry(id).or_insert((0, now));
        let begins = *in_flight < KEEPALIVES_OF_LEASE_MAX || now < *since + STALLED_AFTER;
        *in_flight += u32::from(begins);
        begins
    }

    /// Finishes a keepalive, and returns its response, if any, or the error that ends the stream.
    async fn end<T>(
        &self,
        id: i64,
        response: Result<T, KeepaliveFailure>,
    ) -> Result<Option<T>, Status> {
        let is_shared = self.release(id, response.is_ok());
        match response {
            Ok(response) => Ok(Some(response)),
            Err(KeepaliveFailure::Transient(status)) if is_shared => {
                self.lock().unanswered = Some(status);
                Ok(None)
            }
            Err(KeepaliveFailure::Transient(status) | KeepaliveFailure::Refused(status)) => {
                match status.code() {
                    Code::PermissionDenied if is_shared => sleep(REFUSAL_DELAY).await,
                    Code::ResourceExhausted if is_shared => sleep(BACKLOG_DELAY).await,
                    _ => {}
                }
                Err(status)
            }
        }
    }

    /// Fails if a keepalive has received no response.
    fn finish(&self) -> Result<(), Status> {
        self.lock().unanswered.take().map_or(Ok(()), Err)
    }

    /// Deregisters a keepalive, and returns whether several leases share the stream.
    fn release(&self, id: i64, has_response: bool) -> bool {
        let mut leases = self.lock();
        if let Some((in_flight, since)) = leases.in_flight.get_mut(&id) {
            if has_response {
                *since = Instant::now();
            }
            *in_flight -= 1;
            if *in_flight == 0 {
                leases.in_flight.remove(&id);
            }
        }
        leases.has_others
    }
}

#[tonic::async_trait]
impl Lease for EtcdServices {
    async fn lease_grant(
        &self,
        request: Request<LeaseGrantRequest>,
    ) -> RpcResult<LeaseGrantResponse> {
        let deadline = self.deadline(request.metadata());
        let request = request.into_inner();
        let work = async move {
            check::lease_grant(&request)?;
            if self.accessor.may_follow()
                && let Some(response) = self.forward_grant(&request, deadline).await?
            {
                return Ok(response);
            }
            // Like etcd, raise a TTL below the minimum to the minimum.
            let ttl = request.ttl.max(check::MIN_LEASE_TTL_S) as u64;
            let id = Some(request.id as u64).filter(|id| *id != 0);
            self.learn_term(deadline).await?;
            let granted = self.accessor.grant(id, ttl, None, deadline).await;
            let granted = granted.map_err(not_leased)?;
            Ok(LeaseGrantResponse {
                header: Some(self.header(granted.revision)),
                id: granted.id as i64,
                ttl: granted.ttl.as_secs() as i64,
                error: String::new(),
            })
        };
        self.measured(EtcdCall::LeaseGrant, work).await
    }

    async fn lease_revoke(
        &self,
        request: Request<LeaseRevokeRequest>,
    ) -> RpcResult<LeaseRevokeResponse> {
        let deadline = self.deadline(request.metadata());
        let request = request.into_inner();
        let work = async move {
            if self.accessor.may_follow()
                && let Some(response) = self.forward(&request, deadline).await?
            {
                return Ok(response);
            }
            self.learn_term(deadline).await?;
            let revoked = self.accessor.revoke(request.id as u64, deadline).await;
            let revision = self
                .accessor
                .deletion_revision(revoked.map_err(not_leased)?, deadline);
            Ok(LeaseRevokeResponse {
                header: Some(self.header(revision.await)),
            })
        };
        self.measured(EtcdCall::LeaseRevoke, work).await
    }

    type LeaseKeepAliveStream = BoxStream<LeaseKeepAliveResponse>;

    async fn lease_keep_alive(
        &self,
        request: Request<Streaming<LeaseKeepAliveRequest>>,
    ) -> RpcResult<Self::LeaseKeepAliveStream> {
        let this = self.clone();
        let shutdown = self.shutdown.clone();
        let tracker = Arc::new(KeepaliveTracker::default());
        let (beginning, ending) = (tracker.clone(), tracker.clone());
        let budget = ConnectionBudget::of(request.extensions(), &self.accessor);
        let responses = request
            .into_inner()
            .try_filter(move |request| ready(beginning.begin(request.id)))
            .map_ok(move |request| {
                let (this, tracker) = (this.clone(), tracker.clone());
                let charge = budget.request(0);
                async move {
                    let _charge = charge.map_err(refused)?;
                    let id = request.id;
                    let response = this.keep_lease_alive(request).await;
                    tracker.end(id, response).await
                }
            })
            .try_buffer_unordered(KEEPALIVES_MAX)
            .chain(once(async move { ending.finish().map(|()| None) }))
            .try_filter_map(|response| ready(Ok(response)));
        Ok(Response::new(until_stopped(responses, shutdown)))
    }

    async fn lease_time_to_live(
        &self,
        request: Request<LeaseTimeToLiveRequest>,
    ) -> RpcResult<LeaseTimeToLiveResponse> {
        let deadline = self.deadline(request.metadata());
        let request = request.into_inner();
        let work = async move {
            if self.accessor.may_follow()
                && let Some(response) = self.forward_time_to_live(&request, deadline).await?
            {
                return Ok(response);
            }
            let current = self.accessor.granted(deadline).await.map_err(refused)?;
            let header = Some(self.header(current));
            let found = self.accessor.lease(request.id as u64, deadline).await;
            let lease = match found {
                Ok(lease) => lease,
                Err(LeaseError::NotFound) => {
                    return Ok(LeaseTimeToLiveResponse {
                        header,
                        id: request.id,
                        ttl: -1,
                        ..LeaseTimeToLiveResponse::default()
                    });
                }
                Err(error) => return Err(not_leased(error)),
            };
            let keys = match request.keys {
                true => self.accessor.lease_keys(&lease, deadline).await,
                false => Ok(Vec::new()),
            };
            Ok(LeaseTimeToLiveResponse {
                header,
                id: request.id,
                ttl: lease.rest.as_secs() as i64,
                granted_ttl: lease.ttl.as_secs() as i64,
                keys: keys.map_err(not_leased)?,
            })
        };
        self.measured(EtcdCall::LeaseTimeToLive, work).await
    }

    async fn lease_leases(
        &self,
        request: Request<LeaseLeasesRequest>,
    ) -> RpcResult<LeaseLeasesResponse> {
        let deadline = self.deadline(request.metadata());
        let work = async move {
            if self.accessor.may_follow()
                && let Some(response) = self.forward_lease_list(deadline).await?
            {
                return Ok(response);
            }
            let current = self.accessor.granted(deadline).await.map_err(refused)?;
            let leases = self.accessor.leases(deadline).await.map_err(not_leased)?;
            self.accessor
                .check_current(deadline)
                .await
                .map_err(refused)?;
            let leases = leases.into_iter();
            Ok(LeaseLeasesResponse {
                header: Some(self.header(current)),
                leases: leases
                    .map(|lease| LeaseStatus {
                        id: lease.id as i64,
                    })
                    .collect(),
            })
        };
        self.measured(EtcdCall::LeaseLeases, work).await
    }
}

impl EtcdServices {
    async fn keep_lease_alive(
        &self,
        request: LeaseKeepAliveRequest,
    ) -> Result<LeaseKeepAliveResponse, KeepaliveFailure> {
        let deadline = Instant::now() + self.accessor.options().timeout;
        if self.accessor.may_follow()
            && let Some(response) = self.forward(&request, deadline).await?
        {
            return Ok(response);
        }
        let renewal = match request.id {
            0 => Err(LeaseError::NotFound),
            id => self.accessor.keep_alive_paced(id as u64, deadline).await,
        };
        let ttl = match renewal {
            Ok(ttl) => ttl.as_secs() as i64,
            // A missing lease is not an error, because other leases share this stream.
            Err(LeaseError::NotFound) => 0,
            Err(error) => return Err(error.into()),
        };
        Ok(LeaseKeepAliveResponse {
            header: Some(self.header(self.accessor.highest())),
            id: request.id,
            ttl,
        })
    }
}

/// Converts a lease error to a gRPC status.
pub(super) fn not_leased(error: LeaseError) -> Status {
    match error {
        LeaseError::Store(error) => refused(error),
        LeaseError::NotFound => Refusal::LeaseNotFound.into(),
        LeaseError::Exists => Refusal::LeaseExists.into(),
    }
}

#[cfg(test)]
mod tests {
    use caucus_router::{Denial, Error, Outcome};
    use futures::stream::{empty, pending};
    use tokio_util::sync::CancellationToken;

    use super::*;

    fn failed(reason: Reason) -> Result<(), KeepaliveFailure> {
        let outcome = Outcome::Read;
        Err(LeaseError::Store(Error { reason, outcome }).into())
    }

    #[tokio::test(start_paused = true)]
    async fn a_shared_stream_survives_only_transient_failures() {
        let tracker = KeepaliveTracker::default();
        assert!(tracker.begin(1) && tracker.begin(2));
        for response in [
            Err(Status::from(Refusal::NoLeader).into()),
            Err(Status::cancelled("forwarding timed out").into()),
            failed(Reason::Deadline),
        ] {
            assert_eq!(tracker.end(1, response).await.unwrap(), None);
        }
        assert_eq!(tracker.finish().unwrap_err().code(), Code::Unavailable);
        for (denial, code, is_delayed) in [
            (Denial::BadToken, Code::Unauthenticated, false),
            (Denial::NoRight(String::new()), Code::PermissionDenied, true),
        ] {
            let begun = Instant::now();
            let ended = tracker.end(2, failed(Reason::Denied(denial))).await;
            assert_eq!(ended.unwrap_err().code(), code);
            assert_eq!(begun.elapsed() >= REFUSAL_DELAY, is_delayed);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_rate_limit_ends_a_shared_stream_after_the_delayed_renewals() {
        let (tracker, begun) = (KeepaliveTracker::default(), Instant::now());
        assert!(tracker.begin(1) && tracker.begin(2));
        let ended = tracker.end(2, failed(Reason::Limited(String::new()))).await;
        assert_eq!(ended.unwrap_err().code(), Code::ResourceExhausted);
        assert!(begun.elapsed() >= BACKLOG_DELAY);
    }

    #[tokio::test]
    async fn a_stream_ends_with_an_error_at_shutdown() {
        let shutdown = CancellationToken::new();
        assert!(
            until_stopped::<()>(empty(), shutdown.clone())
                .next()
                .await
                .is_none()
        );
        let mut stream = until_stopped::<()>(pending(), shutdown.clone());
        shutdown.cancel();
        let status = stream.next().await.unwrap().unwrap_err();
        assert_eq!(status.message(), "etcdserver: server stopped");
        assert!(stream.next().await.is_none());
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_stalled_lease_drops_pipelined_keepalives() {
        let tracker = KeepaliveTracker::default();
        assert!((0..10).all(|_| tracker.begin(1)));
        sleep(STALLED_AFTER).await;
        assert!(!tracker.begin(1));
        assert_eq!(tracker.end(1, Ok(())).await.unwrap(), Some(()));
        assert!(tracker.begin(1));
    }
}
