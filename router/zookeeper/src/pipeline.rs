//! Groups a client's pipelined requests into batches, preserving their order.

use std::collections::VecDeque;

use caucus_zookeeper_wire::Request;

/// The maximum number of writes per batch.
const WRITES_MAX: usize = 256;
/// The maximum number of reads per batch, where each step of a `multiRead` counts. The first request may exceed it. The
/// sizes of responses are unknown in advance, so only this limit bounds a batch that follows small responses.
const READS_MAX: usize = 32;
/// The number of reads that a listing counts as, because its response can exceed the largest znode.
const READS_PER_LISTING: usize = 4;
/// The size of the responses to a batch of reads, if they are as large as the largest one of the previous batch.
const RESPONSES_BYTES: usize = 4 << 20;
/// The maximum size of a batch. The first request may exceed it.
const TOGETHER_BYTES: usize = 512 << 10;

/// A request with the xid for its response.
#[derive(Debug, PartialEq)]
pub(super) struct PipelinedRequest {
    pub(super) xid: i32,
    pub(super) request: Request,
    /// The approximate size in memory.
    pub(super) bytes: usize,
}

impl PipelinedRequest {
    pub(super) fn new(xid: i32, request: Request, message_bytes: usize) -> PipelinedRequest {
        let steps = match &request {
            Request::Multi(steps) | Request::MultiRead(steps) => steps.len(),
            _ => 0,
        };
        let bytes = message_bytes + steps * size_of::<Request>();
        PipelinedRequest {
            xid,
            request,
            bytes,
        }
    }
}

/// Returns the number of requests that one request counts as in a batch.
fn weight(request: &Request) -> usize {
    match request {
        Request::MultiRead(steps) => steps.iter().map(weight).sum::<usize>().max(1),
        Request::GetChildren(_) | Request::GetChildren2(_) | Request::GetEphemerals(_) => {
            READS_PER_LISTING
        }
        _ => 1,
    }
}

/// A batch of requests. The next batch starts only after this one has completed.
#[derive(Debug, PartialEq)]
pub(super) enum ZkBatch {
    /// Reads, which execute concurrently.
    Reads(Vec<PipelinedRequest>),
    /// Writes, which execute in order in one log entry.
    Writes(Vec<PipelinedRequest>),
    /// A request that executes alone.
    Alone(PipelinedRequest),
}

impl ZkBatch {
    /// Returns the requests, of which there is at least one.
    pub(super) fn requests(&self) -> &[PipelinedRequest] {
        match self {
            ZkBatch::Reads(requests) | ZkBatch::Writes(requests) => requests,
            ZkBatch::Alone(request) => std::slice::from_ref(request),
        }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ZkBatchKind {
    Read,
    Write,
    Alone,
}

fn kind(request: &Request) -> ZkBatchKind {
    match request {
        Request::Exists(_)
        | Request::GetData(_)
        | Request::GetAcl(_)
        | Request::GetChildren(_)
        | Request::GetChildren2(_)
        | Request::Sync(_)
        | Request::MultiRead(_)
        | Request::GetEphemerals(_)
        | Request::GetAllChildrenNumber(_) => ZkBatchKind::Read,
        Request::Create(_)
        | Request::Create2(_)
        | Request::CreateContainer(_)
        | Request::CreateTtl(_)
        | Request::Delete(_)
        | Request::SetData(_)
        | Request::SetAcl(_)
        | Request::Check(_)
        | Request::Multi(_) => ZkBatchKind::Write,
        Request::CheckWatches(_)
        | Request::RemoveWatches(_)
        | Request::AddWatch(_)
        | Request::SetWatches(_)
        | Request::SetWatches2(_)
        | Request::Auth(_)
        | Request::Sasl(_)
        | Request::Reconfig(_)
        | Request::WhoAmI
        | Request::Ping
        | Request::Close => ZkBatchKind::Alone,
    }
}

/// Removes the next batch from the queue. `response_bytes` is the size of the largest response to the last batch of reads.
pub(super) fn next(
    queue: &mut VecDeque<PipelinedRequest>,
    response_bytes: usize,
) -> Option<ZkBatch> {
    let first = queue.pop_front()?;
    let kind_of_all = kind(&first.request);
    if kind_of_all == ZkBatchKind::Alone {
        return Some(ZkBatch::Alone(first));
    }
    let count_max = match kind_of_all {
        ZkBatchKind::Read => READS_MAX.min(RESPONSES_BYTES / response_bytes.max(1)),
        ZkBatchKind::Write | ZkBatchKind::Alone => WRITES_MAX,
    };
    let (mut size, mut count) = (first.bytes, weight(&first.request));
    let mut run = vec![first];
    while let Some(next) = queue.front()
        && kind(&next.request) == kind_of_all
    {
        (size, count) = (size + next.bytes, count + weight(&next.request));
        if size > TOGETHER_BYTES || count > count_max {
            break;
        }
        run.extend(queue.pop_front());
    }
    Some(match kind_of_all {
        ZkBatchKind::Read => ZkBatch::Reads(run),
        ZkBatchKind::Write | ZkBatchKind::Alone => ZkBatch::Writes(run),
    })
}

#[cfg(test)]
mod tests {
    use caucus_zookeeper_wire::{Read, SetData};

    use super::*;

    #[test]
    fn consecutive_requests_of_one_kind_are_batched() {
        let get = || (Request::GetData(Read::default()), 1);
        let set = |size| (Request::SetData(SetData::default()), size);
        let requests = [
            get(),
            get(),
            set(1),
            set(TOGETHER_BYTES - 1),
            set(1),
            (Request::WhoAmI, 1),
            get(),
            (Request::MultiRead(vec![get().0; READS_MAX]), 1),
        ];
        let pipelined = (1..).zip(requests);
        let mut queue: VecDeque<PipelinedRequest> = pipelined
            .map(|(xid, (request, size))| PipelinedRequest::new(xid, request, size))
            .collect();
        let mut runs = Vec::new();
        while let Some(run) = next(&mut queue, 0) {
            runs.push(match run {
                ZkBatch::Reads(run) => (1, run.len()),
                ZkBatch::Writes(run) => (2, run.len()),
                ZkBatch::Alone(_) => (3, 1),
            });
        }
        assert_eq!(runs, [(1, 2), (2, 2), (2, 1), (3, 1), (1, 1), (1, 1)]);
    }

    #[test]
    fn large_responses_shrink_only_a_batch_of_reads() {
        let get = Request::GetData(Read::default());
        let list = Request::GetChildren(Read::default());
        let set = Request::SetData(SetData::default());
        for (request, response_bytes, expected) in [
            (&get, 0, 32),
            (&get, 1 << 20, 4),
            (&list, 100, 8),
            (&list, 64 << 20, 1),
            (&set, 1 << 20, 256),
        ] {
            let requests = (0..300).map(|xid| PipelinedRequest::new(xid, request.clone(), 1));
            let batch = next(&mut requests.collect(), response_bytes).unwrap();
            assert_eq!(batch.requests().len(), expected, "{request:?}");
        }
    }
}
