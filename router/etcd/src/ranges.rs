//! `Range` over gRPC.
//!
//! tonic's generated server encodes each response separately. Here, coalesced requests share the encoded bytes, because
//! a large range costs more to encode than to read.

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use caucus_access::AuthAction;
use caucus_accounts::Access;
use caucus_etcd_wire::codec::framed;
use caucus_etcd_wire::etcdserverpb::{RangeRequest, RangeResponse};
use prost::Message as _;
use tonic::{Code, Request, Status};

use super::reply::refused;
use super::{CallDeadlines, EtcdServices, tree};
use crate::metrics::EtcdCall;

/// A larger response is encoded on a blocking thread: 100 MB would stall an async worker for tens of milliseconds.
const INLINE_BYTES_MAX: usize = 2 << 20;

async fn framed_range(response: RangeResponse) -> Result<Bytes, Status> {
    let sizes = response.kvs.iter().map(|kv| kv.key.len() + kv.value.len());
    if sizes.sum::<usize>() <= INLINE_BYTES_MAX {
        return framed(&response);
    }
    let encoded = tokio::task::spawn_blocking(move || framed(&response)).await;
    encoded.unwrap_or_else(|error| Err(Status::internal(error.to_string())))
}

/// Whether a result is independent of the deadline of the request that read it.
fn is_shareable(result: &Result<Bytes, Status>) -> bool {
    !matches!(
        result.as_ref().map_err(Status::code),
        Err(Code::DeadlineExceeded | Code::Unavailable | Code::ResourceExhausted)
    )
}

impl EtcdServices {
    /// Serves a single-key or range request, and returns the response encoded by [`framed`].
    pub(super) async fn respond_to_range(
        self: Arc<Self>,
        request: Request<RangeRequest>,
    ) -> Result<Bytes, Status> {
        let call_deadlines = self.call_deadlines(request.metadata(), &request.get_ref().range_end);
        let key = request.get_ref().key.clone();
        let request = request.into_inner();
        if request.range_end.is_empty() {
            let work = pin!(self.read_range(request, call_deadlines));
            let response = self.measured_key(EtcdCall::Range, key, work).await?;
            return framed(response.get_ref());
        }
        let work = Box::pin(self.read_range_with_others(request, call_deadlines));
        let response = self.measured_key(EtcdCall::Range, key, work).await?;
        Ok(response.into_inner())
    }

    /// Like [`read_range`](Self::read_range), but reads and encodes once for all identical concurrent requests.
    async fn read_range_with_others(
        &self,
        request: RangeRequest,
        call_deadlines: CallDeadlines,
    ) -> Result<Bytes, Status> {
        let span = tree::span(&request.key, &request.range_end);
        let action = AuthAction::Range(Access::Read, &span.start, &span.end);
        let admitted = self
            .accessor
            .admit_shared_scan(action, call_deadlines.next());
        let Some(charge) = admitted.await.map_err(refused)? else {
            let response = self.read_range(request, call_deadlines).await?;
            return framed_range(response).await;
        };
        let request_key = request.encode_to_vec().into();
        // The shared read runs as the system, because each request is authorized separately.
        let this = EtcdServices {
            accessor: self.accessor.as_system(),
            ..self.clone()
        };
        let read = move || async move {
            let response = this.read_range(request, call_deadlines).await?;
            framed_range(response).await
        };
        let answer = self
            .alike
            .read(request_key, call_deadlines.until, is_shareable, read)
            .await;
        if let Some(Ok(response)) = &answer {
            charge.finish(response.len());
        }
        let allowed = self.accessor.check_result(action, call_deadlines.next());
        allowed.await.map_err(refused)?;
        answer.unwrap_or_else(|| Err(Status::deadline_exceeded("context deadline exceeded")))
    }
}
