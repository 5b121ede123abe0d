//! The client for etcd's gRPC API. The same code and messages benchmark both etcd and Caucus.

mod line;
mod stream;

use std::rc::Rc;

use bytes::Bytes;
use caucus_etcd_wire::OpRequest;
use caucus_etcd_wire::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use caucus_etcd_wire::etcdserverpb::{
    Compare, PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest,
    TxnResponse,
};

use caucus_etcd_wire::etcdserverpb::{LeaseGrantRequest, LeaseGrantResponse};
use caucus_etcd_wire::v3lockpb::{LockRequest, LockResponse, UnlockRequest, UnlockResponse};

pub(super) use self::line::GrpcConnection;
pub(super) use self::stream::{Incoming, Outgoing};
use super::args::Args;
use super::dial::Dial;
use super::error::RequestFailure;
use super::keyspace::BenchPair;
use super::target::BenchConnection;
use super::workload::Request;

/// The lease TTL, which exceeds the length of any run.
pub(super) const LEASE_TTL_S: i64 = 3600;

/// A handle to a connection that several clients share.
pub(super) struct EtcdGrpc {
    line: GrpcConnection,
    heads: Rc<Heads>,
    /// The lease for this client's locks; 0 until it is granted.
    lease: i64,
    /// Whether a failure has closed the connection, so that the next call must reconnect.
    is_broken: bool,
}

/// The prebuilt request headers of each gRPC method.
struct Heads {
    dial: Dial,
    put: http::Request<()>,
    range: http::Request<()>,
    txn: http::Request<()>,
    grant: http::Request<()>,
    lock: http::Request<()>,
    unlock: http::Request<()>,
}

impl BenchConnection for EtcdGrpc {
    async fn open(args: &Args, endpoint: &str) -> Result<Self, RequestFailure> {
        let dial = Dial::new(args, endpoint, "h2")?;
        let line = GrpcConnection::open(&dial).await?;
        let heads = Heads {
            dial,
            put: line.head("/etcdserverpb.KV/Put")?,
            range: line.head("/etcdserverpb.KV/Range")?,
            txn: line.head("/etcdserverpb.KV/Txn")?,
            grant: line.head("/etcdserverpb.Lease/LeaseGrant")?,
            lock: line.head("/v3lockpb.Lock/Lock")?,
            unlock: line.head("/v3lockpb.Lock/Unlock")?,
        };
        Ok(EtcdGrpc {
            line,
            heads: Rc::new(heads),
            lease: 0,
            is_broken: false,
        })
    }

    fn share(&self) -> Option<Self> {
        Some(EtcdGrpc {
            line: self.line.clone(),
            heads: Rc::clone(&self.heads),
            lease: 0,
            is_broken: false,
        })
    }

    async fn execute(&mut self, request: &Request<'_>) -> Result<(), RequestFailure> {
        if self.is_broken {
            self.line = GrpcConnection::open(&self.heads.dial).await?;
            self.is_broken = false;
        }
        let done = self.call(request).await;
        self.is_broken = matches!(done, Err(RequestFailure::Broken(_)));
        done
    }
}

impl EtcdGrpc {
    async fn call(&mut self, request: &Request<'_>) -> Result<(), RequestFailure> {
        let (line, heads) = (&mut self.line, &*self.heads);
        let not_found = |key: &str| RequestFailure::Refused(format!("key {key} not found"));
        match request {
            Request::Put(pair) => {
                let _: PutResponse = line.call(&heads.put, &put(pair)).await?;
                Ok(())
            }
            Request::Get(pair) => {
                let message = key_range(bytes(pair.key));
                let response: RangeResponse = line.call(&heads.range, &message).await?;
                match response.kvs.first() {
                    Some(found) if !found.value.is_empty() => Ok(()),
                    Some(_) | None => Err(not_found(pair.key)),
                }
            }
            Request::Txn(pairs) => {
                let response: TxnResponse = line.call(&heads.txn, &txn(pairs)).await?;
                match response.succeeded {
                    true => Ok(()),
                    false => Err(not_found(pairs[0].key)),
                }
            }
            Request::List(listing) => {
                let message = prefix_range(listing.prefix);
                let response: RangeResponse = line.call(&heads.range, &message).await?;
                let (got, expected) = (response.kvs.len(), listing.keys);
                match got == expected {
                    true => Ok(()),
                    false => Err(RequestFailure::Refused(format!(
                        "received {got} keys, expected {expected}"
                    ))),
                }
            }
            Request::Lock(number) => self.lock(*number).await,
            // Option validation rejects these workloads. A transaction is one operation and cannot serve as a batch.
            Request::Batch(_) | Request::Publish(..) => unreachable!("batches are for Caucus only"),
        }
    }

    async fn lock(&mut self, number: usize) -> Result<(), RequestFailure> {
        let (line, heads) = (&mut self.line, &*self.heads);
        if self.lease == 0 {
            let ttl = LEASE_TTL_S;
            let message = LeaseGrantRequest { ttl, id: 0 };
            let granted: LeaseGrantResponse = line.call(&heads.grant, &message).await?;
            self.lease = granted.id;
        }
        let message = LockRequest {
            name: format!("/bench-lock/{number}/l").into(),
            lease: self.lease,
        };
        let held: LockResponse = line.call(&heads.lock, &message).await?;
        let message = UnlockRequest { key: held.key };
        let _: UnlockResponse = line.call(&heads.unlock, &message).await?;
        Ok(())
    }
}

fn bytes(text: &str) -> Bytes {
    Bytes::copy_from_slice(text.as_bytes())
}

/// Builds a put without a lease.
pub(super) fn put_request(key: impl Into<Bytes>, value: impl Into<Bytes>) -> PutRequest {
    PutRequest {
        key: key.into(),
        value: value.into(),
        ..PutRequest::default()
    }
}

fn put(pair: &BenchPair<'_>) -> PutRequest {
    put_request(bytes(pair.key), bytes(pair.value))
}

/// Builds a linearizable read, which is etcd's default: `serializable` stays false.
pub(super) fn key_range(key: Bytes) -> RangeRequest {
    RangeRequest {
        key,
        ..RangeRequest::default()
    }
}

pub(super) fn operation(request: OpRequest) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

/// Builds a range request for all keys with a prefix, which must end with a slash.
pub(super) fn prefix_range(prefix: &str) -> RangeRequest {
    let mut end = prefix.as_bytes().to_vec();
    if let Some(last) = end.last_mut() {
        *last += 1;
    }
    RangeRequest {
        key: bytes(prefix),
        range_end: end.into(),
        ..RangeRequest::default()
    }
}

/// Builds a transaction that overwrites the keys if all of them exist, and reads them otherwise.
fn txn(pairs: &[BenchPair<'_>]) -> TxnRequest {
    let exists = |pair: &BenchPair<'_>| Compare {
        result: CompareResult::Greater.into(),
        target: CompareTarget::Version.into(),
        key: bytes(pair.key),
        target_union: Some(TargetUnion::Version(0)),
        ..Compare::default()
    };
    let puts = pairs
        .iter()
        .map(|pair| operation(OpRequest::RequestPut(put(pair))));
    let gets = pairs
        .iter()
        .map(|pair| operation(OpRequest::RequestRange(key_range(bytes(pair.key)))));
    TxnRequest {
        compare: pairs.iter().map(exists).collect(),
        success: puts.collect(),
        failure: gets.collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn prefix_range_covers_exactly_the_prefix() {
        let message = prefix_range("/bench/");
        assert_eq!(&message.key[..], b"/bench/");
        assert_eq!(&message.range_end[..], b"/bench0");
    }

    #[test]
    fn a_transaction_compares_and_writes_all_its_keys() {
        let pair = |key| BenchPair { key, value: "v" };
        let message = txn(&[pair("/a/1"), pair("/b/2")]);
        assert_eq!(message.compare.len(), 2);
        assert_eq!(message.success.len(), 2);
        assert_eq!(message.failure.len(), 2);
        assert_eq!(
            message.success[1].request,
            Some(OpRequest::RequestPut(put(&pair("/b/2"))))
        );
    }
}
