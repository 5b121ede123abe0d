//! Incoming append streams. The appends of a stream are passed to openraft in order, and acknowledged as their writes
//! become durable.
//!
//! While the disk hangs, the leader resends its backlog on a new stream after each timeout. A replica therefore keeps one
//! stream for each link, and only the frame ID of an append that openraft has taken.

use std::sync::Arc;

use bytes::Bytes;
use caucus_peer::{Frame, Link, Service};
use futures::StreamExt;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::{CancellationToken, DropGuard};

use super::append_pace::AppendPace;
use super::receive::{ReplicaReceiver, append_response, reply};
use super::send::APPENDS_IN_FLIGHT_MAX;
use crate::types::TypeConfig;
use crate::wire;

/// An append stream of one link. Dropping it ends the stream, and rejects the appends that have no response yet.
pub(super) struct AppendStream {
    pub(super) id: u64,
    pub(super) link: Arc<Link>,
    requests: mpsc::Sender<AppendEntriesRequest<TypeConfig>>,
    /// The frame IDs of the appends without a response. `requests` and openraft's pipeline limit their number.
    pending: mpsc::UnboundedSender<u64>,
    _cancel: DropGuard,
}

impl AppendStream {
    pub(super) fn start(
        replica: Arc<ReplicaReceiver>,
        link: Arc<Link>,
        id: u64,
        pace: Arc<AppendPace>,
    ) -> AppendStream {
        let (requests, queue) = mpsc::channel(4 * APPENDS_IN_FLIGHT_MAX);
        let (pending, mut frame_ids) = mpsc::unbounded_channel();
        let cancel = CancellationToken::new();
        let stream = AppendStream {
            id,
            link: link.clone(),
            requests,
            pending,
            _cancel: cancel.clone().drop_guard(),
        };
        tokio::spawn(async move {
            tokio::select! {
                biased;
                () = cancel.cancelled() => {}
                () = link.gone() => {}
                () = serve(&replica, &link, pace, queue, &mut frame_ids) => {}
            }
            // A late frame of an older stream can end a stream that the leader still uses.
            frame_ids.close();
            while let Some(frame_id) = frame_ids.recv().await {
                respond(&link, frame_id, &wire::AppendResponse::default());
            }
        });
        stream
    }

    pub(super) fn push(&self, frame_id: u64, request: AppendEntriesRequest<TypeConfig>) {
        if let Ok(slot) = self.requests.try_reserve()
            && self.pending.send(frame_id).is_ok()
        {
            slot.send(request);
        } else {
            // The sender has exceeded its window, or the stream has ended, possibly before its first append.
            respond(&self.link, frame_id, &wire::AppendResponse::default());
        }
    }
}

/// Serves a stream up to its first failure. Dropping the future cancels the task in which openraft reads `queue`.
async fn serve(
    replica: &Arc<ReplicaReceiver>,
    link: &Link,
    pace: Arc<AppendPace>,
    mut queue: mpsc::Receiver<AppendEntriesRequest<TypeConfig>>,
    frame_ids: &mut mpsc::UnboundedReceiver<u64>,
) {
    // Cancellation does not remove appends from the queue of openraft's core, which is not read while the core saves a
    // vote or truncates the log. This barrier lets the core take the appends of earlier streams first.
    let (reached, barrier) = oneshot::channel();
    let queued = replica.raft.external_request(move |_| _ = reached.send(()));
    if queued.await.is_err() || barrier.await.is_err() {
        return;
    }
    let (receiver, log) = (replica.clone(), replica.log.clone());
    let paced = move |request: AppendEntriesRequest<TypeConfig>| {
        let (pace, log) = (pace.clone(), log.clone());
        async move {
            pace.admit(&log, &request.entries).await;
            request
        }
    };
    let requests = futures::stream::poll_fn(move |context| queue.poll_recv(context))
        .then(paced)
        .take_while(move |request| std::future::ready(receiver.admits_append(request)));
    let mut results = std::pin::pin!(replica.raft.stream_append(requests));
    while let Some(Ok(result)) = results.next().await {
        let Some(frame_id) = frame_ids.recv().await else {
            return;
        };
        respond(
            link,
            frame_id,
            &append_response(result, replica.log.space()),
        );
    }
}

fn respond(link: &Link, frame_id: u64, response: &wire::AppendResponse) {
    let request = Frame::new(Service::RaftAppend, frame_id, Bytes::new());
    reply(link, &request, response);
}
