//! The KV service. Rare paths are boxed to keep the common futures small.

use std::pin::pin;

use bytes::Bytes;
use caucus_api::holders::{reads_latest, returns_leased_key};
use caucus_api::shard::{self, NoOpMode};
use caucus_api::txn::reads_only;
use caucus_api::{OutcomeKind, WriteAction};
use caucus_etcd_wire::OpRequest;
use caucus_etcd_wire::OpResponse;
use caucus_etcd_wire::Refusal;
use caucus_etcd_wire::check;
use caucus_etcd_wire::etcdserverpb::kv_server::Kv;
use caucus_etcd_wire::etcdserverpb::{
    CompactionRequest, CompactionResponse, DeleteRangeRequest, DeleteRangeResponse, PutRequest,
    PutResponse, RangeRequest, RangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use caucus_ring::Revision;
use caucus_router::Written;
use prost::Message;
use tokio::time::Instant;
use tonic::{Request, Status};

use super::lease::not_leased;
use super::range_stream::Pieces;
use super::reply::{self, refused};
use super::{CallDeadlines, EtcdServices, RpcResult, range, read_only, tree};
use crate::metrics::EtcdCall;

#[tonic::async_trait]
impl Kv for EtcdServices {
    /// Serves the JSON gateway. gRPC requests are served by `ranges`.
    async fn range(&self, request: Request<RangeRequest>) -> RpcResult<RangeResponse> {
        let call_deadlines = self.call_deadlines(request.metadata(), &request.get_ref().range_end);
        let key = request.get_ref().key.clone();
        let work = Box::pin(self.read_range(request.into_inner(), call_deadlines));
        self.measured_key(EtcdCall::Range, key, work).await
    }

    type RangeStreamStream = Pieces;

    async fn range_stream(&self, request: Request<RangeRequest>) -> RpcResult<Pieces> {
        self.stream_range(request).await
    }

    async fn put(&self, request: Request<PutRequest>) -> RpcResult<PutResponse> {
        let deadline = self.deadline(request.metadata());
        let key = request.get_ref().key.clone();
        let work = pin!(self.put_key(request.into_inner(), deadline));
        self.measured_key(EtcdCall::Put, key, work).await
    }

    async fn delete_range(
        &self,
        request: Request<DeleteRangeRequest>,
    ) -> RpcResult<DeleteRangeResponse> {
        let call_deadlines = self.call_deadlines(request.metadata(), &request.get_ref().range_end);
        let key = request.get_ref().key.clone();
        let work = pin!(self.delete(request.into_inner(), call_deadlines));
        self.measured_key(EtcdCall::DeleteRange, key, work).await
    }

    async fn txn(&self, request: Request<TxnRequest>) -> RpcResult<TxnResponse> {
        let deadline = self.deadline(request.metadata());
        let compare = request.get_ref().compare.first();
        let key = compare.map(|first| first.key.clone()).unwrap_or_default();
        let work = pin!(self.transact(request.into_inner(), NoOpMode::Skip, deadline));
        self.measured_key(EtcdCall::Txn, key, work).await
    }

    async fn compact(&self, request: Request<CompactionRequest>) -> RpcResult<CompactionResponse> {
        let deadline = self.deadline(request.metadata());
        let request = request.into_inner();
        let work = async move {
            if self.accessor.may_follow()
                && let Some(response) = self.forward_compaction(&request, deadline).await?
            {
                return Ok(response);
            }
            let current = self.accessor.granted(deadline).await.map_err(refused)?;
            // A store that was never compacted has compaction revision 0 here, and -1 in etcd.
            let revision = match u64::try_from(request.revision) {
                Ok(revision) => Revision(revision),
                Err(_) => return Err(Refusal::Compacted.into()),
            };
            if revision > current {
                return Err(Refusal::FutureRevision.into());
            }
            let compacted = self
                .accessor
                .raise_floor(revision, request.physical, deadline)
                .await;
            compacted.map_err(refused)?;
            Ok(CompactionResponse {
                header: Some(self.header(current)),
            })
        };
        self.measured(EtcdCall::Compact, work).await
    }
}

/// Whether a response may confirm the holder of a lock.
#[inline]
fn confirms_holder(request: &RangeRequest, response: &RangeResponse) -> bool {
    response.kvs.iter().any(|it| it.lease != 0) && is_linearizable(request)
}

#[inline]
pub(super) fn is_linearizable(request: &RangeRequest) -> bool {
    request.revision <= 0 && !request.serializable
}

impl EtcdServices {
    pub(super) async fn read_range(
        &self,
        request: RangeRequest,
        call_deadlines: CallDeadlines,
    ) -> Result<RangeResponse, Status> {
        check::range(&request)?;
        if self.accessor.may_follow()
            && let Some(response) = self.forward(&request, call_deadlines.next()).await?
        {
            return Ok(response);
        }
        if request.range_end.is_empty() && is_linearizable(&request) {
            let read = range::latest(&self.accessor, &request, call_deadlines.next());
            let response = self.range_response(read.await?);
            if confirms_holder(&request, &response) {
                let checked = self.accessor.check_current(call_deadlines.next());
                checked.await.map_err(refused)?;
            }
            return Ok(response);
        }
        let spans = [tree::span(&request.key, &request.range_end)];
        let read_mode = (request.revision, request.serializable);
        let read = |moment| range::read(&self.accessor, &request, moment, call_deadlines);
        let read = self.read_at_moment(&spans, read_mode, call_deadlines, read);
        let response = self.range_response(read.await?);
        if confirms_holder(&request, &response) {
            let checked = self.accessor.check_current(call_deadlines.next());
            checked.await.map_err(refused)?;
        }
        Ok(response)
    }

    pub(super) fn range_response(
        &self,
        (ranged, revision): (shard::Ranged, Revision),
    ) -> RangeResponse {
        let mut response = reply::range(ranged);
        response.header = Some(self.header(revision));
        response
    }

    async fn put_key(&self, request: PutRequest, deadline: Instant) -> Result<PutResponse, Status> {
        check::put(&request)?;
        fits(&request)?;
        if self.accessor.may_follow()
            && let Some(response) = self.forward(&request, deadline).await?
        {
            return Ok(response);
        }
        if request.ignore_value && request.lease != 0 {
            // If both the lease and the key are missing, a standalone put reports the lease, whereas a transaction
            // reports the key.
            let lease = Box::pin(self.accessor.lease(request.lease as u64, deadline)).await;
            lease.map_err(not_leased)?;
        }
        if request.prev_kv || request.ignore_value || request.ignore_lease {
            let done = self.single(OpRequest::RequestPut(request), NoOpMode::Execute, deadline);
            return match Box::pin(done).await? {
                OpResponse::ResponsePut(response) => Ok(response),
                _ => Err(reply::unexpected_response()),
            };
        }
        let put = shard::Put {
            value: request.value,
            content_type: String::new(),
            lease: request.lease as u64,
            ..shard::Put::default()
        };
        let outcome = self
            .write(request.key, WriteAction::Put(put), deadline)
            .await?;
        Ok(PutResponse {
            header: Some(self.header(Revision(outcome.revision))),
            prev_kv: None,
        })
    }

    async fn delete(
        &self,
        request: DeleteRangeRequest,
        call_deadlines: CallDeadlines,
    ) -> Result<DeleteRangeResponse, Status> {
        check::delete_range(&request)?;
        fits(&request)?;
        if self.accessor.may_follow()
            && let Some(response) = self.forward(&request, call_deadlines.next()).await?
        {
            return Ok(response);
        }
        let mut no_op_mode = NoOpMode::Skip;
        if !request.prev_kv && request.range_end.is_empty() {
            self.learn_term(call_deadlines.next()).await?;
            let key = request.key.clone();
            let deleted = self.accessor.delete_if_there(key, call_deadlines.next());
            if let Some(Written { outcome, .. }) = deleted.await.map_err(refused)? {
                return Ok(DeleteRangeResponse {
                    header: Some(self.header(Revision(outcome.revision))),
                    deleted: i64::from(outcome.kind() == OutcomeKind::Deleted),
                    prev_kvs: Vec::new(),
                });
            }
            no_op_mode = NoOpMode::Evaluate;
        }
        let done = self.single(
            OpRequest::RequestDeleteRange(request),
            no_op_mode,
            call_deadlines,
        );
        match done.await? {
            OpResponse::ResponseDeleteRange(response) => Ok(response),
            _ => Err(reply::unexpected_response()),
        }
    }

    async fn transact(
        &self,
        request: TxnRequest,
        no_op_mode: NoOpMode,
        call_deadlines: impl Into<CallDeadlines>,
    ) -> Result<TxnResponse, Status> {
        let call_deadlines = call_deadlines.into();
        check::txn(&request, self.options.txn_operations_max)?;
        fits(&request)?;
        if self.accessor.may_follow()
            && let Some(response) = self.forward(&request, call_deadlines.next()).await?
        {
            return Ok(response);
        }
        if read_only::is_serializable(&request) {
            return Box::pin(self.read_txn(&request, call_deadlines)).await;
        }
        self.learn_term(call_deadlines.next()).await?;
        let mut txn = tree::txn(&request);
        tree::order_events(&mut txn, &mut 0);
        let may_confirm = reads_only(&txn) && reads_latest(&txn);
        let transacted = self
            .accessor
            .txn_unless_no_op(txn, no_op_mode, &|| call_deadlines.next())
            .await
            .map_err(refused)?;
        if let Some(problem) = &transacted.done.problem {
            return Err(reply::problem(problem));
        }
        if may_confirm && returns_leased_key(&transacted.done) {
            let checked = self.accessor.check_current(call_deadlines.next());
            checked.await.map_err(refused)?;
        }
        let header = self.header(Revision(transacted.done.revision));
        let response = reply::txn(&request, transacted.done);
        let mut response = response.ok_or_else(reply::unexpected_response)?;
        response.header = Some(header);
        Ok(response)
    }

    /// Fetches the placement group's term for response headers, unless an earlier read has provided it.
    pub(super) async fn learn_term(&self, deadline: Instant) -> Result<(), Status> {
        if self.accessor.placement_facts().term == 0 {
            self.accessor.granted(deadline).await.map_err(refused)?;
        }
        Ok(())
    }

    /// Executes one operation as a transaction.
    async fn single(
        &self,
        op: OpRequest,
        no_op_mode: NoOpMode,
        call_deadlines: impl Into<CallDeadlines>,
    ) -> Result<OpResponse, Status> {
        let request = TxnRequest {
            success: vec![RequestOp { request: Some(op) }],
            ..TxnRequest::default()
        };
        let response = self.transact(request, no_op_mode, call_deadlines).await?;
        let header = response.header;
        let did = response.responses.into_iter().next();
        let mut did = did
            .and_then(|op| op.response)
            .ok_or_else(reply::unexpected_response)?;
        match &mut did {
            OpResponse::ResponseRange(response) => response.header = header,
            OpResponse::ResponsePut(response) => response.header = header,
            OpResponse::ResponseDeleteRange(response) => response.header = header,
            OpResponse::ResponseTxn(response) => response.header = header,
        }
        Ok(did)
    }

    pub(super) async fn write(
        &self,
        key: Bytes,
        action: WriteAction,
        deadline: Instant,
    ) -> Result<shard::Outcome, Status> {
        let write = shard::Write {
            key,
            action: Some(action),
            ..shard::Write::default()
        };
        self.learn_term(deadline).await?;
        let written = self.accessor.write(write, None, deadline).await;
        Ok(written.map_err(refused)?.outcome)
    }
}

/// Checks the request size, measured as etcd would write the request to its log.
fn fits(request: &impl Message) -> Result<(), Status> {
    match request.encoded_len() > check::MAX_REQUEST_BYTES {
        true => Err(Refusal::RequestTooLarge.into()),
        false => Ok(()),
    }
}
