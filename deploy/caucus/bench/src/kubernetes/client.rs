//! The calls of etcd's API that an API server makes.

use std::time::Duration;

use bytes::Bytes;
use caucus_etcd_wire::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use caucus_etcd_wire::etcdserverpb::{
    CompactionRequest, CompactionResponse, Compare, DeleteRangeRequest, LeaseGrantRequest,
    LeaseGrantResponse, PutRequest, PutResponse, RangeRequest, RangeResponse, ResponseHeader,
    TxnRequest, TxnResponse,
};
use caucus_etcd_wire::{OpRequest, OpResponse};
use prost::Message;
use tokio::time::{Instant, timeout_at};

use super::model;
use crate::args::Args;
use crate::dial::Dial;
use crate::error::RequestFailure;
use crate::etcd_grpc::{GrpcConnection, key_range, operation, put_request};

/// The timeout of a request that no objective measures.
pub(super) const SETUP_TIMEOUT: Duration = Duration::from_secs(60);
/// Kubernetes' default TTL of an event.
const EVENT_TTL_S: i64 = 3600;

/// Runs `work` until `limit` has passed since `from`.
pub(super) async fn within<T>(
    from: Instant,
    limit: Duration,
    work: impl Future<Output = Result<T, RequestFailure>>,
) -> Result<T, RequestFailure> {
    let timed_out = |_| RequestFailure::Refused(format!("timed out after {} s", limit.as_secs()));
    timeout_at(from + limit, work).await.map_err(timed_out)?
}

/// The result of a conditional write.
pub(super) enum ConditionalWrite {
    /// The write was applied at this revision.
    Applied(i64),
    /// The key has this different `mod_revision`; 0 if it does not exist.
    Conflict(i64),
}

/// One connection.
pub(super) struct Client(pub(super) GrpcConnection);

impl Client {
    pub(super) async fn connect(args: &Args, endpoint: &str) -> Result<Client, RequestFailure> {
        let dial = Dial::new(args, endpoint, "h2")?;
        let line = within(Instant::now(), SETUP_TIMEOUT, GrpcConnection::open(&dial)).await?;
        Ok(Client(line))
    }

    async fn call<A: Message + Default>(
        &self,
        path: &str,
        request: &impl Message,
    ) -> Result<A, RequestFailure> {
        self.0.clone().call(&self.0.head(path)?, request).await
    }

    pub(super) async fn range(
        &self,
        request: &RangeRequest,
    ) -> Result<RangeResponse, RequestFailure> {
        self.call("/etcdserverpb.KV/Range", request).await
    }

    /// Returns the current revision, from a linearizable read of one key.
    pub(super) async fn revision(&self, key: Bytes) -> Result<i64, RequestFailure> {
        revision_of(self.range(&key_range(key)).await?.header.as_ref())
    }

    /// Writes unconditionally, and returns the revision.
    pub(super) async fn put(&self, key: Bytes, value: Bytes) -> Result<i64, RequestFailure> {
        let request = put_request(key, value);
        let response = self.call("/etcdserverpb.KV/Put", &request);
        let response: PutResponse = within(Instant::now(), SETUP_TIMEOUT, response).await?;
        revision_of(response.header.as_ref())
    }

    /// Applies `change` if the key has this `mod_revision`, and reads the key otherwise.
    pub(super) async fn write(
        &self,
        key: Bytes,
        mod_revision: i64,
        change: OpRequest,
    ) -> Result<ConditionalWrite, RequestFailure> {
        let request = conditional(key, CompareResult::Equal, mod_revision, change);
        let mut response: TxnResponse = self.call("/etcdserverpb.KV/Txn", &request).await?;
        if response.succeeded {
            return revision_of(response.header.as_ref()).map(ConditionalWrite::Applied);
        }
        let read = response.responses.pop().and_then(|read| read.response);
        let Some(OpResponse::ResponseRange(read)) = read else {
            return Err(RequestFailure::Refused(
                "the transaction response has no range result".to_owned(),
            ));
        };
        let current = read.kvs.first().map_or(0, |found| found.mod_revision);
        Ok(ConditionalWrite::Conflict(current))
    }

    /// Replaces the value of an existing key. The server does the work of [`Client::write`], but the client needs no revision.
    pub(super) async fn overwrite(&self, key: Bytes, bytes: usize) -> Result<(), RequestFailure> {
        let request = conditional(key.clone(), CompareResult::Greater, 0, put(&key, bytes, 0));
        let response: TxnResponse = self.call("/etcdserverpb.KV/Txn", &request).await?;
        match response.succeeded {
            true => Ok(()),
            false => Err(RequestFailure::Refused(format!(
                "{} does not exist; run --operation fill first",
                String::from_utf8_lossy(&key)
            ))),
        }
    }

    /// Applies the changes unconditionally in one transaction, and returns its revision.
    pub(super) async fn batch(
        &self,
        changes: impl Iterator<Item = OpRequest>,
    ) -> Result<i64, RequestFailure> {
        let request = TxnRequest {
            success: changes.map(operation).collect(),
            ..TxnRequest::default()
        };
        let response = self.call("/etcdserverpb.KV/Txn", &request);
        let response: TxnResponse = within(Instant::now(), SETUP_TIMEOUT, response).await?;
        revision_of(response.header.as_ref())
    }

    /// Grants a lease for events.
    pub(super) async fn grant(&self) -> Result<i64, RequestFailure> {
        let request = LeaseGrantRequest {
            ttl: EVENT_TTL_S,
            id: 0,
        };
        let lease: LeaseGrantResponse = self
            .call("/etcdserverpb.Lease/LeaseGrant", &request)
            .await?;
        Ok(lease.id)
    }

    pub(super) async fn compact(&self, revision: i64) -> Result<(), RequestFailure> {
        let request = CompactionRequest {
            revision,
            physical: false,
        };
        let _: CompactionResponse = self.call("/etcdserverpb.KV/Compact", &request).await?;
        Ok(())
    }
}

/// A transaction that applies `change` if the comparison of the key's `mod_revision` holds, and reads the key otherwise.
fn conditional(key: Bytes, result: CompareResult, revision: i64, change: OpRequest) -> TxnRequest {
    TxnRequest {
        compare: vec![Compare {
            result: result.into(),
            target: CompareTarget::Mod.into(),
            key: key.clone(),
            target_union: Some(TargetUnion::ModRevision(revision)),
            ..Compare::default()
        }],
        success: vec![operation(change)],
        failure: vec![operation(OpRequest::RequestRange(key_range(key)))],
    }
}

/// Builds a put of a new value with this length.
pub(super) fn put(key: &Bytes, bytes: usize, lease: i64) -> OpRequest {
    OpRequest::RequestPut(PutRequest {
        lease,
        ..put_request(key.clone(), model::value(bytes))
    })
}

pub(super) fn delete(key: &Bytes) -> OpRequest {
    OpRequest::RequestDeleteRange(DeleteRangeRequest {
        key: key.clone(),
        ..DeleteRangeRequest::default()
    })
}

pub(super) fn revision_of(header: Option<&ResponseHeader>) -> Result<i64, RequestFailure> {
    let revision = header.map(|header| header.revision);
    revision.ok_or_else(|| RequestFailure::Refused("the response has no header".to_owned()))
}
