//! The Lock service, used by `etcdctl lock` and by clients without their own lock recipe.

use std::pin::pin;
use std::time::Duration;

use bytes::Bytes;
use caucus_api::WriteAction;
use caucus_api::shard::{Delete, Put};
use caucus_etcd_wire::check::SESSION_TTL_S;
use caucus_etcd_wire::v3lockpb::lock_server::Lock;
use caucus_etcd_wire::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use caucus_etcd_wire::{Refusal, check};
use caucus_recipes::queue::{
    AttemptFailure, HeldEntry, HoldMode, QueueAttempt, QueueEntry, WaitQueue,
};
use caucus_ring::Revision;
use caucus_router::Completion;
use tokio::time::{Instant, sleep_until};
use tonic::metadata::MetadataMap;
use tonic::{Request, Status};

use super::lease::not_leased;
use super::reply::refused;
use super::{EtcdServices, RpcResult, client_timeout};
use crate::metrics::EtcdCall;

/// A wait ends at most this long before the client's deadline, so that the entry is gone when the client times out.
const WITHDRAWAL_MARGIN_MAX: Duration = Duration::from_millis(250);

#[tonic::async_trait]
impl Lock for EtcdServices {
    async fn lock(&self, request: Request<LockRequest>) -> RpcResult<LockResponse> {
        let mut deadlines = self.deadlines(request.metadata());
        let mut request = request.into_inner();
        let work = pin!(async move {
            if self.accessor.may_follow()
                && let Some(response) = self.forward_wait(&mut request, &mut deadlines).await?
            {
                return Ok(response);
            }
            let queue = queue(&request.name);
            let held = self.hold(&queue, request.lease, None, deadlines).await?;
            Ok(LockResponse {
                header: Some(self.header(held.revision)),
                key: held.key,
            })
        });
        self.measured(EtcdCall::Lock, work).await
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> RpcResult<UnlockResponse> {
        let deadline = self.deadline(request.metadata());
        let request = request.into_inner();
        let work = pin!(async move {
            check::unlock(&request).map_err(Refusal::relayed)?;
            if self.accessor.may_follow()
                && let Some(response) = self.forward(&request, deadline).await?
            {
                return Ok(response);
            }
            let delete = WriteAction::Delete(Delete {});
            let outcome = self.write(request.key, delete, deadline).await?;
            Ok(UnlockResponse {
                header: Some(self.header(Revision(outcome.revision))),
            })
        });
        self.measured(EtcdCall::Unlock, work).await
    }
}

impl EtcdServices {
    /// Enqueues a key attached to a lease, and waits until it is first. Lease 0 grants a new lease. `value` replaces
    /// the value of an existing key.
    pub(super) async fn hold(
        &self,
        queue: &WaitQueue,
        requested_lease: i64,
        value: Option<Bytes>,
        (deadline, until): (Instant, Option<Instant>),
    ) -> Result<HeldEntry, Status> {
        self.learn_term(deadline).await?;
        let this = self.clone();
        let granting = async move {
            let lease = this.session(requested_lease, deadline).await?;
            let revocation = async move { this.end_session(requested_lease, lease).await };
            Ok::<_, Status>((lease, Completion::new(revocation)))
        };
        let (lease, revocation) = Completion::new(granting).await?;
        let put = Put {
            value: value.clone().unwrap_or_default(),
            ..Put::default()
        };
        let entry = QueueEntry {
            key: entry_key(queue, lease as i64),
            put: Put {
                lease,
                ..put.clone()
            },
            grant_s: None,
        };
        let held = async {
            let entered = QueueAttempt::enter(&self.accessor, queue, entry, false, None, deadline);
            let (mut attempt, seen) = entered.await?;
            if value.is_some_and(|value| value != attempt.value) {
                attempt = attempt.set_value(put, deadline).await?;
            }
            attempt.wait(seen, until.map(withdrawal_time)).await
        };
        let failure = match held.await {
            Ok(held) => {
                revocation.discard();
                return Ok(held);
            }
            Err(failure) => failure,
        };
        revocation.await;
        if let (AttemptFailure::Late { .. }, Some(until)) = (&failure, until) {
            // Go's client reports `context.DeadlineExceeded` only if its own deadline has passed.
            sleep_until(until).await;
        }
        Err(ended(failure))
    }

    /// Returns the requested lease, or grants one if the request names none.
    pub(super) async fn session(&self, requested: i64, deadline: Instant) -> Result<u64, Status> {
        if requested != 0 {
            return Ok(requested as u64);
        }
        let ttl_s = SESSION_TTL_S as u64;
        let granted = self.accessor.grant(None, ttl_s, None, deadline);
        Ok(granted.await.map_err(not_leased)?.id)
    }

    /// Revokes the lease that [`session`](Self::session) granted to a failed request.
    pub(super) async fn end_session(&self, requested: i64, lease: u64) {
        if requested == 0 {
            let deadline = Instant::now() + self.accessor.options().timeout;
            // If this fails, the lease expires.
            _ = self.accessor.revoke_released(lease, deadline).await;
        }
    }

    /// Returns the deadline of a single step, and the client's deadline for the wait.
    pub(super) fn deadlines(&self, metadata: &MetadataMap) -> (Instant, Option<Instant>) {
        let step = Instant::now() + self.accessor.options().timeout;
        // A timeout that overflows the clock means no deadline.
        let until = client_timeout(metadata).and_then(|limit| Instant::now().checked_add(limit));
        (step, until)
    }
}

/// Returns the time at which a waiter leaves the queue. The margin is at most a tenth of the remaining wait.
fn withdrawal_time(until: Instant) -> Instant {
    let left = until.saturating_duration_since(Instant::now());
    until - WITHDRAWAL_MARGIN_MAX.min(left / 10)
}

/// Returns the queue for a name: all keys under the prefix `name/`.
pub(super) fn queue(name: &[u8]) -> WaitQueue {
    WaitQueue {
        prefix: Bytes::from([name, b"/"].concat()),
        share: |_| HoldMode::Exclusive,
    }
}

/// Returns the key of a lease's entry in a queue.
pub(super) fn entry_key(queue: &WaitQueue, lease: i64) -> Bytes {
    [&queue.prefix[..], hex(lease).as_bytes()].concat().into()
}

/// Formats a lease id in signed hexadecimal, as Go does.
fn hex(lease: i64) -> String {
    match lease < 0 {
        true => format!("-{:x}", lease.unsigned_abs()),
        false => format!("{lease:x}"),
    }
}

/// Converts a failed wait in a queue to a gRPC status. Like etcd's, these services relay error texts without their
/// codes.
fn ended(ended: AttemptFailure) -> Status {
    match ended {
        AttemptFailure::Store(error) => refused(error),
        AttemptFailure::LeaseNotFound => Refusal::LeaseNotFound.relayed(),
        AttemptFailure::Lost => Refusal::SessionExpired.relayed(),
        AttemptFailure::Late { .. } => Status::deadline_exceeded("context deadline exceeded"),
    }
}
