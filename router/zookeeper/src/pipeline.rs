//! Groups a client's pipelined requests into batches, preserving their order.

use std::collections::VecDeque;

use caucus_zookeeper::Request;

/// The maximum number of requests per batch.
const TOGETHER_MAX: usize = 256;
/// The maximum data size of a batch of writes. The first request may exceed it.
const TOGETHER_BYTES: usize = 512 << 10;

/// A request with the xid for its response.
#[derive(Debug, PartialEq)]
pub(super) struct PipelinedRequest {
    pub(super) xid: i32,
    pub(super) request: Request,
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

fn bytes(request: &Request) -> usize {
    let data = match request {
        Request::Create(create) | Request::Create2(create) | Request::CreateContainer(create) => {
            &create.data
        }
        Request::CreateTtl(create) => &create.create.data,
        Request::SetData(set) => &set.data,
        Request::Multi(steps) => return steps.iter().map(bytes).sum(),
        _ => return 0,
    };
    data.as_ref().map_or(0, |data| data.len())
}

/// Removes the next batch from the queue.
pub(super) fn next(queue: &mut VecDeque<PipelinedRequest>) -> Option<ZkBatch> {
    let first = queue.pop_front()?;
    let kind_of_all = kind(&first.request);
    if kind_of_all == ZkBatchKind::Alone {
        return Some(ZkBatch::Alone(first));
    }
    let mut size = bytes(&first.request);
    let mut run = vec![first];
    while run.len() < TOGETHER_MAX
        && let Some(next) = queue.front()
        && kind(&next.request) == kind_of_all
    {
        size += bytes(&next.request);
        if size > TOGETHER_BYTES {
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
    use caucus_zookeeper::{Read, SetData};

    use super::*;

    #[test]
    fn consecutive_requests_of_one_kind_are_batched() {
        let get = || Request::GetData(Read::default());
        let set = |size| {
            Request::SetData(SetData {
                data: Some(vec![0; size].into()),
                ..SetData::default()
            })
        };
        let requests = [
            get(),
            get(),
            set(1),
            set(TOGETHER_BYTES - 1),
            set(1),
            Request::WhoAmI,
            get(),
        ];
        let pipelined = (1..).zip(requests);
        let mut queue: VecDeque<PipelinedRequest> = pipelined
            .map(|(xid, request)| PipelinedRequest { xid, request })
            .collect();
        let mut runs = Vec::new();
        while let Some(run) = next(&mut queue) {
            runs.push(match run {
                ZkBatch::Reads(run) => (1, run.len()),
                ZkBatch::Writes(run) => (2, run.len()),
                ZkBatch::Alone(_) => (3, 1),
            });
        }
        assert_eq!(runs, [(1, 2), (2, 2), (2, 1), (3, 1), (1, 1)]);
    }
}
