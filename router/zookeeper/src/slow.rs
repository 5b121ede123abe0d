//! Times and traces batches of requests, and records the slow and the unanswered ones.

use std::pin::Pin;
use std::sync::Arc;
use std::time::Duration;

use caucus_access::RequestTiming;
use caucus_activity::ClientProtocol;
use caucus_activity::slow::SlowRequest;
use caucus_api::znode;
use caucus_router::Trace;
use caucus_zookeeper_wire::{Code, Request};
use futures::future::BoxFuture;
use tokio::time::Instant;

use super::client::{Client, FinishedZkBatch, ZkBatchResult};
use super::failure::ZkFailure;
use super::pipeline::ZkBatch;

/// The error that ZooKeeper clients report for a request without a response.
const CONNECTION_LOSS: &str = "ConnectionLoss";

/// A batch in progress.
pub(super) struct RunningZkBatch {
    client: Arc<Client>,
    /// The operation code of the first request.
    first_kind: i32,
    requests: usize,
    begun: Instant,
    trace: Option<Arc<Trace>>,
    work: BoxFuture<'static, FinishedZkBatch>,
}

impl RunningZkBatch {
    /// Starts a batch. `seen` is the highest revision that the client has seen.
    pub(super) fn start(client: Arc<Client>, batch: ZkBatch, seen: u64) -> RunningZkBatch {
        let (first_kind, begun) = (batch.requests()[0].request.kind(), Instant::now());
        RunningZkBatch {
            first_kind,
            requests: batch.requests().len(),
            begun,
            trace: client.accessor.begin_trace(begun),
            work: client.clone().run(batch, seen),
            client,
        }
    }

    /// Executes the batch, and returns it with its latency. After a cancellation, another call continues the batch.
    pub(super) async fn finish(&mut self) -> (FinishedZkBatch, Duration) {
        let work = Pin::new(&mut self.work);
        let finished = match &self.trace {
            Some(trace) => trace.watch(work).await,
            None => work.await,
        };
        let took = self.begun.elapsed();
        if self.client.accessor.is_slow(took) {
            self.record(&finished, took);
        }
        if finished.1.as_ref().is_err_and(ZkFailure::is_server_error) {
            self.count_unanswered();
        }
        (finished, took)
    }

    #[cold]
    fn count_unanswered(&self) {
        let (meters, took) = (&self.client.tree.meters, self.begun.elapsed());
        for _ in 0..self.requests {
            meters.unanswered(self.first_kind, took);
        }
    }

    /// Records a batch under its first request, because all of its requests complete together.
    #[cold]
    fn record(&self, (batch, result): &FinishedZkBatch, took: Duration) {
        let requests = batch.requests();
        let key = |path: &str| znode::key(&self.client.tree.root, path.as_bytes()).into();
        let code =
            |result: &ZkBatchResult| result.replies.first()?.response.as_ref().err().copied();
        self.submit(took, false, || SlowRequest {
            operation: Request::name(self.first_kind).to_owned(),
            result: match result {
                Ok(result) => format!("{:?}", code(result).unwrap_or(Code::Ok)),
                Err(_) => CONNECTION_LOSS.to_owned(),
            },
            failed: result.is_err(),
            key: path(&requests[0].request).map(key).unwrap_or_default(),
            detail: match requests.len() {
                1 => String::new(),
                count => format!("first of {count} pipelined requests"),
            },
            ..SlowRequest::default()
        });
    }

    /// Records a batch that was still running when its connection closed.
    pub(super) fn record_abandoned(&self) {
        // Some clients never wait for the response to `closeSession`.
        if self.first_kind != Request::Close.kind() {
            self.count_unanswered();
        }
        self.submit(self.begun.elapsed(), true, || SlowRequest {
            operation: Request::name(self.first_kind).to_owned(),
            result: CONNECTION_LOSS.to_owned(),
            failed: true,
            ..SlowRequest::default()
        });
    }

    fn submit(&self, took: Duration, is_cancelled: bool, describe: impl FnOnce() -> SlowRequest) {
        let timing = RequestTiming {
            took,
            may_block: false,
            is_cancelled,
            trace: self.trace.as_deref(),
        };
        let accessor = &self.client.accessor;
        accessor.record_slow(ClientProtocol::ZooKeeper, timing, describe);
    }
}

fn path(request: &Request) -> Option<&str> {
    Some(match request {
        Request::Create(create) | Request::Create2(create) | Request::CreateContainer(create) => {
            &create.path
        }
        Request::CreateTtl(ttl) => &ttl.create.path,
        Request::Delete(versioned) | Request::Check(versioned) => &versioned.path,
        Request::Exists(read)
        | Request::GetData(read)
        | Request::GetChildren(read)
        | Request::GetChildren2(read) => &read.path,
        Request::GetAcl(of)
        | Request::Sync(of)
        | Request::GetEphemerals(of)
        | Request::GetAllChildrenNumber(of) => &of.path,
        Request::SetData(set) => &set.path,
        Request::SetAcl(set) => &set.path,
        Request::AddWatch(watch) | Request::CheckWatches(watch) | Request::RemoveWatches(watch) => {
            &watch.path
        }
        Request::Multi(steps) | Request::MultiRead(steps) => path(steps.first()?)?,
        Request::SetWatches(_)
        | Request::SetWatches2(_)
        | Request::Auth(_)
        | Request::Sasl(_)
        | Request::Reconfig(_)
        | Request::WhoAmI
        | Request::Ping
        | Request::Close => return None,
    })
}
