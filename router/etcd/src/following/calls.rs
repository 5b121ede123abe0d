//! The calls that a follower can forward: their paths, their permissions, and their handling at a promotion.

use bytes::Bytes;
use caucus_access::ForwardedAction;
use caucus_api::shard::{Put, RangeRead};
use caucus_api::txn::{TxnBuilder, below};
use caucus_etcd_wire::OpRequest;
use caucus_etcd_wire::etcdserverpb::{self as pb, RequestOp, ResponseHeader, TxnRequest};
use caucus_etcd_wire::v3electionpb::{self as election, LeaderKey};
use caucus_etcd_wire::v3lockpb as lock;
use caucus_follow::etcd::EtcdConnection;
use caucus_ring::Revision;
use futures::future::BoxFuture;
use tokio::time::Instant;
use tonic::Status;

use crate::lock::{entry_key, queue};
use crate::{read_only, tree};

/// The handling of a call by a follower.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum CallClass {
    /// A change, which is repeated only if etcd's alarm has rejected it.
    Write,
    /// A call that a new primary repeats, because a fenced etcd may block it or give an outdated response.
    Idempotent,
    /// A read of keys, which the copy serves. `revision` is the highest one that the request names.
    Read {
        is_serializable: bool,
        revision: i64,
    },
}

/// A request with a response from etcd.
pub(crate) trait EtcdRpc: Send + Sync + 'static {
    type Response: prost::Message + Send + 'static;

    fn send<'a>(
        &self,
        etcd: &'a EtcdConnection,
        deadline: Instant,
    ) -> BoxFuture<'a, Result<Self::Response, Status>>;

    fn header(response: &mut Self::Response) -> &mut Option<ResponseHeader>;
}

/// A request that a follower can forward.
pub(crate) trait ForwardedCall: EtcdRpc {
    fn class(&self) -> CallClass;

    /// Returns the action that this cluster authorizes.
    fn action(&self) -> ForwardedAction;
}

macro_rules! unary_calls {
    ($($path:literal: $request:ty => $response:ty,)*) => {$(
        impl EtcdRpc for $request {
            type Response = $response;

            fn send<'a>(
                &self,
                etcd: &'a EtcdConnection,
                deadline: Instant,
            ) -> BoxFuture<'a, Result<$response, Status>> {
                Box::pin(etcd.unary::<$request, $response>($path, Clone::clone(self), deadline))
            }

            fn header(response: &mut $response) -> &mut Option<ResponseHeader> {
                &mut response.header
            }
        }
    )*};
}

unary_calls! {
    "/etcdserverpb.KV/Range": pb::RangeRequest => pb::RangeResponse,
    "/etcdserverpb.KV/Put": pb::PutRequest => pb::PutResponse,
    "/etcdserverpb.KV/DeleteRange": pb::DeleteRangeRequest => pb::DeleteRangeResponse,
    "/etcdserverpb.KV/Txn": pb::TxnRequest => pb::TxnResponse,
    "/etcdserverpb.KV/Compact": pb::CompactionRequest => pb::CompactionResponse,
    "/etcdserverpb.Lease/LeaseGrant": pb::LeaseGrantRequest => pb::LeaseGrantResponse,
    "/etcdserverpb.Lease/LeaseRevoke": pb::LeaseRevokeRequest => pb::LeaseRevokeResponse,
    // Each renewal has its own stream, so that only direct clients of etcd keep such streams open.
    "/etcdserverpb.Lease/LeaseKeepAlive": pb::LeaseKeepAliveRequest => pb::LeaseKeepAliveResponse,
    "/etcdserverpb.Lease/LeaseTimeToLive": pb::LeaseTimeToLiveRequest => pb::LeaseTimeToLiveResponse,
    "/etcdserverpb.Lease/LeaseLeases": pb::LeaseLeasesRequest => pb::LeaseLeasesResponse,
    "/v3lockpb.Lock/Lock": lock::LockRequest => lock::LockResponse,
    "/v3lockpb.Lock/Unlock": lock::UnlockRequest => lock::UnlockResponse,
    "/v3electionpb.Election/Campaign": election::CampaignRequest => election::CampaignResponse,
    "/v3electionpb.Election/Proclaim": election::ProclaimRequest => election::ProclaimResponse,
    "/v3electionpb.Election/Leader": election::LeaderRequest => election::LeaderResponse,
    "/v3electionpb.Election/Resign": election::ResignRequest => election::ResignResponse,
}

/// Declares the class and the action of each request.
macro_rules! forwarded_calls {
    ($($request:ty: |$it:pat_param| $class:expr, $action:expr;)*) => {$(
        impl ForwardedCall for $request {
            // Most classes do not depend on the request.
            #[allow(unused_variables)]
            fn class(&self) -> CallClass {
                let $it = self;
                $class
            }

            fn action(&self) -> ForwardedAction {
                let $it = self;
                $action
            }
        }
    )*};
}

forwarded_calls! {
    pb::RangeRequest: |it| read(it.serializable, it.revision), single("get", OpRequest::RequestRange(it.clone()));
    pb::PutRequest: |it| CallClass::Write, single("put", OpRequest::RequestPut(it.clone()));
    pb::DeleteRangeRequest: |it| CallClass::Write, single("delete", OpRequest::RequestDeleteRange(it.clone()));
    pb::TxnRequest: |it| class_of_txn(it), ForwardedAction::Keys("txn", tree::txn(it));
    pb::CompactionRequest: |it| CallClass::Write, ForwardedAction::Compact(Revision(it.revision as u64));
    pb::LeaseGrantRequest: |_| CallClass::Write, ForwardedAction::Grant;
    pb::LeaseRevokeRequest: |it| CallClass::Write, ForwardedAction::Revoke(it.id as u64);
    pb::LeaseKeepAliveRequest: |it| CallClass::Idempotent, ForwardedAction::Renew(it.id as u64);
    pb::LeaseTimeToLiveRequest: |_| CallClass::Idempotent, ForwardedAction::ShowLease;
    pb::LeaseLeasesRequest: |_| CallClass::Idempotent, ForwardedAction::ListLeases;
    lock::LockRequest: |it| CallClass::Idempotent, enqueue(&it.name, it.lease);
    lock::UnlockRequest: |it| CallClass::Write, keys("delete", TxnBuilder::new().remove(&it.key));
    election::CampaignRequest: |it| CallClass::Idempotent, enqueue(&it.name, it.lease);
    election::ProclaimRequest: |it| CallClass::Write, proclaim(it.leader.clone().unwrap_or_default());
    election::LeaderRequest: |it| read(false, 0), keys("txn", read_queue(&it.name));
    election::ResignRequest: |it| CallClass::Write, resign(it.leader.clone().unwrap_or_default());
}

fn read(is_serializable: bool, revision: i64) -> CallClass {
    CallClass::Read {
        is_serializable,
        revision,
    }
}

fn class_of_txn(request: &TxnRequest) -> CallClass {
    match highest_read(request) {
        Some(revision) => read(read_only::is_serializable(request), revision),
        None => CallClass::Write,
    }
}

/// Returns the highest revision that a transaction's ranges name, or `None` if any branch writes.
fn highest_read(request: &TxnRequest) -> Option<i64> {
    let mut operations = request.success.iter().chain(&request.failure);
    operations.try_fold(0, |highest: i64, op| match op.request.as_ref()? {
        OpRequest::RequestRange(range) => Some(highest.max(range.revision)),
        OpRequest::RequestTxn(inner) => Some(highest.max(highest_read(inner)?)),
        OpRequest::RequestPut(_) | OpRequest::RequestDeleteRange(_) => None,
    })
}

fn transaction(request: OpRequest) -> TxnRequest {
    let request = Some(request);
    TxnRequest {
        success: vec![RequestOp { request }],
        ..TxnRequest::default()
    }
}

fn single(did: &'static str, request: OpRequest) -> ForwardedAction {
    ForwardedAction::Keys(did, tree::txn(&transaction(request)))
}

fn keys(did: &'static str, steps: TxnBuilder) -> ForwardedAction {
    ForwardedAction::Keys(did, steps.build())
}

fn read_queue(name: &Bytes) -> TxnBuilder {
    TxnBuilder::new().range(RangeRead {
        span: Some(below(&queue(name).prefix)),
        ..RangeRead::default()
    })
}

fn leased(lease: i64) -> Put {
    Put {
        lease: lease as u64,
        ..Put::default()
    }
}

fn enqueue(name: &Bytes, lease: i64) -> ForwardedAction {
    let key = entry_key(&queue(name), lease);
    keys("txn", read_queue(name).put(&key, leased(lease)))
}

fn proclaim(leader: LeaderKey) -> ForwardedAction {
    let steps = TxnBuilder::new().if_there(&leader.key);
    keys("txn", steps.put(&leader.key, leased(leader.lease)))
}

fn resign(leader: LeaderKey) -> ForwardedAction {
    let steps = TxnBuilder::new().if_there(&leader.key);
    keys("txn", steps.remove(&leader.key))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn range(serializable: bool, revision: i64) -> OpRequest {
        OpRequest::RequestRange(pb::RangeRequest {
            serializable,
            revision,
            ..pb::RangeRequest::default()
        })
    }

    #[test]
    fn an_undefined_comparison_requires_permission_for_its_key() {
        let request = TxnRequest {
            compare: vec![pb::Compare {
                key: "hidden".into(),
                result: 9,
                ..pb::Compare::default()
            }],
            ..TxnRequest::default()
        };
        let txn = tree::txn(&request);
        assert_eq!(txn.compares[0].span.as_ref().unwrap().start, "hidden");
    }

    #[test]
    fn a_transaction_is_a_read_only_if_no_branch_writes() {
        let nested = |request| OpRequest::RequestTxn(transaction(request));
        let class = |success, failure| {
            let request = TxnRequest {
                failure: transaction(failure).success,
                ..transaction(success)
            };
            request.class()
        };
        assert_eq!(class(range(true, 3), range(true, 0)), read(true, 3));
        assert_eq!(class(range(true, 3), range(false, 0)), read(false, 3));
        assert_eq!(
            class(range(true, 3), nested(range(true, 8))),
            read(false, 8)
        );
        let put = OpRequest::RequestPut(pb::PutRequest::default());
        assert_eq!(class(range(true, 3), nested(put)), CallClass::Write);
    }
}
