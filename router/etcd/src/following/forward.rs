//! Authorizes a call, sends it to etcd, and carries it across a promotion.

use std::any::Any;

use caucus_access::{AuthAction, ForwardPermit};
use caucus_accounts::Access;
use caucus_etcd_wire::OpResponse;
use caucus_etcd_wire::etcdserverpb::{LeaseGrantResponse, LeaseTimeToLiveRequest, TxnResponse};
use caucus_follow::etcd::is_fenced;
use caucus_ring::Revision;
use futures::future::BoxFuture;
use tokio::time::Instant;
use tonic::Status;

use super::calls::{CallClass, EtcdRpc, ForwardedCall};
use super::rules::outcome;
use super::upstream::{FollowedEtcd, follower};
use crate::EtcdServices;
use crate::lease::not_leased;
use crate::reply::refused;

/// The response to a call, or `None` if this cluster serves the call.
pub(crate) type Forwarding<'a, R> = BoxFuture<'a, Result<Option<R>, Status>>;

impl EtcdServices {
    /// Returns etcd's response to a validated request. For a read, `None` also means that the copy is recent enough.
    #[cold]
    pub(crate) fn forward<'a, Q: ForwardedCall>(
        &'a self,
        request: &'a Q,
        deadline: Instant,
    ) -> Forwarding<'a, Q::Response> {
        self.forward_until(request, deadline, deadline)
    }

    /// Like [`forward`](Self::forward), for a call that may block in etcd after the `deadline` of its authorization.
    pub(super) fn forward_until<'a, Q: ForwardedCall>(
        &'a self,
        request: &'a Q,
        deadline: Instant,
        until: Instant,
    ) -> Forwarding<'a, Q::Response> {
        let is_blocking = until != deadline;
        Box::pin(async move {
            let class = request.class();
            let Some(etcd) = self.target(class, deadline).await? else {
                return Ok(None);
            };
            let admitted = self.accessor.admit_forwarded(request.action(), deadline);
            let mut permit = admitted.await.map_err(not_leased)?;
            if is_blocking {
                permit.begin_waiting();
            }
            let relayed = match self.allow_leases(&etcd, &permit, deadline).await {
                Ok(()) => relay(self, request, class, until).await,
                Err(error) => etcd.confirm(Err(error)).await,
            };
            let Some(mut result) = relayed.transpose() else {
                permit.withdraw();
                return Ok(None);
            };
            if let Ok(response) = &result {
                audit_response(&mut permit, response);
            }
            let bytes = result.as_ref().map(prost::Message::encoded_len);
            permit.finish(bytes.map_err(outcome));
            if let Ok(response) = &mut result {
                let header = Q::header(response);
                let revision = header.as_ref().map_or(0, |header| header.revision);
                *header = Some(self.header(Revision(revision as u64)));
            }
            // The metadata of etcd's response does not belong to this connection.
            result
                .map(Some)
                .map_err(|error| Status::new(error.code(), error.message()))
        })
    }

    /// Returns the followed etcd if it serves a call.
    async fn target(
        &self,
        class: CallClass,
        deadline: Instant,
    ) -> Result<Option<FollowedEtcd<'_>>, Status> {
        if follower(&self.accessor).is_none() {
            return Ok(None);
        }
        self.accessor.load_following(true, deadline).await;
        if let CallClass::Read {
            is_serializable,
            revision,
        } = class
        {
            if !self.lacks_keys() && (!is_serializable || self.is_unseen(revision)) {
                self.catch_up(deadline).await?;
            }
            // The driver records a skipped key before the frontier passes it.
            if !self.lacks_keys() {
                return Ok(None);
            }
        }
        FollowedEtcd::find(&self.accessor, deadline).await
    }

    /// Requires write permission on the keys of the leases that a call uses, as etcd does.
    async fn allow_leases(
        &self,
        etcd: &FollowedEtcd<'_>,
        permit: &ForwardPermit,
        deadline: Instant,
    ) -> Result<(), Status> {
        for id in &permit.leases {
            let request = LeaseTimeToLiveRequest {
                id: *id as i64,
                keys: true,
            };
            let lease = request.send(etcd.connection()?, deadline).await?;
            for key in &lease.keys {
                let allowed = self
                    .accessor
                    .allow(AuthAction::Key(Access::Write, key), deadline);
                allowed.await.map_err(refused)?;
            }
        }
        Ok(())
    }
}

/// Completes the audit line with the subjects that only the response reveals.
fn audit_response(permit: &mut ForwardPermit, response: &dyn Any) {
    if let Some(txn) = response.downcast_ref::<TxnResponse>() {
        permit.set_path(executed_path(txn));
    } else if let Some(granted) = response.downcast_ref::<LeaseGrantResponse>() {
        permit.set_granted(granted.id as u64);
    }
}

fn executed_path(txn: &TxnResponse) -> Vec<bool> {
    let mut path = vec![txn.succeeded];
    for operation in &txn.responses {
        if let Some(OpResponse::ResponseTxn(inner)) = &operation.response {
            path.extend(executed_path(inner));
        }
    }
    path
}

/// Sends an authorized request. Only a request that etcd's alarm has rejected is sent again.
async fn relay<Q: EtcdRpc>(
    services: &EtcdServices,
    request: &Q,
    class: CallClass,
    deadline: Instant,
) -> Result<Option<Q::Response>, Status> {
    while let Some(etcd) = FollowedEtcd::find(&services.accessor, deadline).await? {
        let sending = request.send(etcd.connection()?, deadline);
        let result = match class {
            CallClass::Write => Some(sending.await),
            CallClass::Idempotent | CallClass::Read { .. } => etcd.until_promoted(sending).await,
        };
        match result {
            None => break,
            Some(Err(error)) if is_fenced(&error) => etcd.await_outcome(error).await?,
            Some(result) if class == CallClass::Write => return result.map(Some),
            Some(result) => return etcd.confirm(result).await,
        }
    }
    Ok(None)
}

#[cfg(test)]
mod tests {
    use caucus_etcd_wire::etcdserverpb::ResponseOp;

    use super::*;

    fn txn(succeeded: bool, nested: Vec<TxnResponse>) -> TxnResponse {
        let responses = nested.into_iter().map(|inner| ResponseOp {
            response: Some(OpResponse::ResponseTxn(inner)),
        });
        TxnResponse {
            header: None,
            succeeded,
            responses: responses.collect(),
        }
    }

    #[test]
    fn the_executed_path_is_in_preorder() {
        let nested = vec![txn(true, vec![txn(true, vec![])]), txn(false, vec![])];
        assert_eq!(
            executed_path(&txn(false, nested)),
            [false, true, true, false]
        );
    }
}
