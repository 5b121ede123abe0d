//! The Lock service, used by `etcdctl lock` and by clients without their own lock recipe.

use std::pin::pin;

use bytes::Bytes;
use caucus_api::WriteAction;
use caucus_api::shard::{Delete, Put};
use caucus_etcd::check::SESSION_TTL_S;
use caucus_etcd::v3lockpb::lock_server::Lock;
use caucus_etcd::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};
use caucus_etcd::{Refusal, check};
use caucus_recipes::queue::{AttemptFailure, HoldMode, QueueAttempt, QueueEntry, WaitQueue};
use caucus_ring::Revision;
use tokio::time::Instant;
use tonic::metadata::MetadataMap;
use tonic::{Request, Status};

use super::lease::not_leased;
use super::reply::refused;
use super::{EtcdServices, RpcResult, client_timeout};
use crate::metrics::EtcdCall;

#[tonic::async_trait]
impl Lock for EtcdServices {
    async fn lock(&self, request: Request<LockRequest>) -> RpcResult<LockResponse> {
        let deadlines = self.deadlines(request.metadata());
        let work = pin!(self.take_lock(request.into_inner(), deadlines));
        self.measured(EtcdCall::Lock, work).await
    }

    async fn unlock(&self, request: Request<UnlockRequest>) -> RpcResult<UnlockResponse> {
        let deadline = self.deadline(request.metadata());
        let work = pin!(self.give_lock(request.into_inner(), deadline));
        self.measured(EtcdCall::Unlock, work).await
    }
}

impl EtcdServices {
    async fn take_lock(
        &self,
        request: LockRequest,
        (deadline, until): (Instant, Option<Instant>),
    ) -> Result<LockResponse, Status> {
        let put = Put::default();
        let queue = queue(&request.name, |_| HoldMode::Exclusive);
        let entered = self.enter(&queue, request.lease, put, deadline).await?;
        let (mut attempt, seen) = entered;
        let revision = attempt.wait(&queue, seen, until).await.map_err(ended)?;
        Ok(LockResponse {
            header: Some(self.header(revision)),
            key: attempt.keep(revision).key,
        })
    }

    async fn give_lock(
        &self,
        request: UnlockRequest,
        deadline: Instant,
    ) -> Result<UnlockResponse, Status> {
        check::unlock(&request).map_err(Refusal::relayed)?;
        let delete = WriteAction::Delete(Delete {});
        let outcome = self.write(request.key, delete, deadline).await?;
        Ok(UnlockResponse {
            header: Some(self.header(Revision(outcome.revision))),
        })
    }

    /// Enqueues a key attached to a lease. Lease 0 grants a new lease.
    pub(super) async fn enter(
        &self,
        queue: &WaitQueue,
        lease: i64,
        mut put: Put,
        deadline: Instant,
    ) -> Result<(QueueAttempt, caucus_recipes::queue::QueueSnapshot), Status> {
        self.learn_term(deadline).await?;
        put.lease = match lease {
            0 => {
                let granted = self
                    .frontend
                    .grant(None, SESSION_TTL_S as u64, None, deadline);
                granted.await.map_err(not_leased)?.id
            }
            lease => lease as u64,
        };
        let mut key = queue.prefix.to_vec();
        key.extend_from_slice(hex(put.lease as i64).as_bytes());
        let entry = QueueEntry {
            key: key.into(),
            put,
            grant_s: None,
        };
        let entered = QueueAttempt::enter(&self.frontend, queue, entry, false, None, deadline);
        entered.await.map_err(ended)
    }

    /// Returns the deadline of a single step, and the client's deadline for the wait.
    pub(super) fn deadlines(&self, metadata: &MetadataMap) -> (Instant, Option<Instant>) {
        let step = Instant::now() + self.frontend.options().timeout;
        // A timeout that overflows the clock means no deadline.
        let until = client_timeout(metadata).and_then(|limit| Instant::now().checked_add(limit));
        (step, until)
    }
}

/// Returns the queue for a name: all keys under the prefix `name/`.
pub(super) fn queue(name: &[u8], share: fn(&caucus_api::shard::Record) -> HoldMode) -> WaitQueue {
    WaitQueue {
        prefix: Bytes::from([name, b"/"].concat()),
        share,
    }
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
pub(super) fn ended(ended: AttemptFailure) -> Status {
    match ended {
        AttemptFailure::Store(error) => refused(error),
        AttemptFailure::LeaseNotFound => Refusal::LeaseNotFound.relayed(),
        AttemptFailure::Lost => Refusal::SessionExpired.relayed(),
        AttemptFailure::Late { .. } => Status::deadline_exceeded("context deadline exceeded"),
    }
}
