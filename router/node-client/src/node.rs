//! The link to one remote node: a request queue, a task that sends batches, and a reader that dispatches replies.
//!
//! ```text
//!   submit ─▶ queue ─wake─▶ task ─▶ `Requests` frame ═▶ node
//!   Pending ◀── calls ◀── reader ◀═ `Replies` frame ════╯
//! ```
//!
//! Invariant: every request in `queue` is newer than every request sent on the link, and is in `calls` unless its
//! caller abandoned it. When a link closes, any call that is not in the queue may have been sent.

use std::sync::{Arc, MutexGuard};

use bytes::{Bytes, BytesMut};
use caucus_api::latches::LatchStep;
use caucus_api::shard::lease_call::Call;
use caucus_api::shard::{Replies, Reply, Request, Write};
use caucus_api::{Failure, ReplyBody, RequestBody};
use caucus_metrics::overload::{RequestQueue, ShedCause};
use caucus_peer::{Batching, Frame, Handler, Link, Peer, Service};
use caucus_sync::Mutex;
use caucus_sync::atomic::{AtomicU64, Ordering};
use prost::Message;
use prost::encoding::{message, uint64};
use tokio::sync::{Notify, oneshot};
use tokio::time::{Instant, MissedTickBehavior, interval_at};
use tokio_util::sync::CancellationToken;

use crate::calls::{CallResult, CallTable};
use crate::{CallError, LinksOptions, SessionWatermark};

/// The target frame size. A frame is closed once it reaches this size.
const FRAME_BYTES_AIM: usize = 256 << 10;

/// The maximum queue capacity that is kept after a burst.
const QUEUE_KEPT: usize = 4096;

/// The number of in-flight requests from which a link has a backlog.
const BACKLOG_REQUESTS_MIN: usize = 32;

/// A full link accepts this fraction of its limits in addition, for the requests that [may use it](may_use_reserve).
const RESERVE_DIVISOR: usize = 16;

/// A request that waits for the sender task.
struct UnsentRequest {
    request: Request,
    queued_at: Instant,
}

pub(crate) struct RemoteNode {
    addr: Arc<str>,
    peer: Arc<Peer>,
    options: LinksOptions,
    progress: Arc<SessionWatermark>,
    state: Mutex<State>,
    wake: Notify,
    /// The number of frames received. The sender task uses it to detect a dead node.
    frames_received: AtomicU64,
}

#[derive(Default)]
struct State {
    calls: CallTable,
    queue: Vec<UnsentRequest>,
    /// Scans that their callers abandoned. The next frame cancels them.
    cancelled: Vec<u64>,
    /// After a failed connection attempt: the time until which requests fail fast, and the error.
    down: Option<(Instant, Arc<str>)>,
    /// Whether the sender task has stopped.
    stopped: bool,
}

impl State {
    /// The queue also holds abandoned requests, so it can be longer than the call table.
    fn requests(&self) -> usize {
        self.calls.open().max(self.queue.len())
    }
}

impl UnsentRequest {
    /// Deducts the wait from the request's timeout. Returns `false` if the request is abandoned or expired.
    fn prepare(&mut self, calls: &mut CallTable, now: Instant) -> bool {
        let request = &mut self.request;
        if is_always_sent(request) {
            return true;
        }
        if !calls.contains(request.call) {
            RequestQueue::Link.count_shed(ShedCause::Abandoned);
            return false;
        }
        // A timeout of 0 selects the node's default.
        if request.deadline_ms == 0 {
            return true;
        }
        let waited_ms = u32::try_from((now - self.queued_at).as_millis()).unwrap_or(u32::MAX);
        request.deadline_ms = request.deadline_ms.saturating_sub(waited_ms);
        if request.deadline_ms > 0 {
            return true;
        }
        RequestQueue::Link.count_shed(ShedCause::Expired);
        let expired = Reply {
            call: request.call,
            body: Some(ReplyBody::Error(
                Failure::Deadline { unknown: false }.into(),
            )),
            ..Reply::default()
        };
        if let Some(waiting) = calls.remove(request.call) {
            // The caller may be abandoning the request concurrently.
            let _ = waiting.send(Ok(expired));
        }
        false
    }
}

/// Whether a request is useful without a caller: a keepalive, or a step of a latch or a watch session.
fn is_always_sent(request: &Request) -> bool {
    match &request.body {
        Some(RequestBody::Lease(lease)) => matches!(lease.call, Some(Call::KeepAlive(_))),
        body => matches!(body, Some(RequestBody::Latch(_) | RequestBody::Follow(_))),
    }
}

/// Whether a request may use the reserve of a full link. Only this check pays for decoding a write.
fn may_use_reserve(request: &Request) -> bool {
    match &request.body {
        Some(RequestBody::Write(encoded)) => {
            Write::decode(encoded.clone()).is_ok_and(|write| write.is_liveness())
        }
        Some(RequestBody::Latch(call)) => call.step() == LatchStep::Release,
        Some(RequestBody::Follow(_)) => true,
        _ => request.is_liveness(),
    }
}

/// A queued request and the receiver of its reply.
pub(crate) struct QueuedCall {
    pub(crate) call: u64,
    pub(crate) response: oneshot::Receiver<CallResult>,
}

impl RemoteNode {
    pub(crate) fn new(
        peer: Arc<Peer>,
        options: LinksOptions,
        progress: Arc<SessionWatermark>,
    ) -> Arc<RemoteNode> {
        Arc::new(RemoteNode {
            addr: peer.addr().into(),
            peer,
            options,
            progress,
            state: Mutex::default(),
            wake: Notify::new(),
            frames_received: AtomicU64::new(0),
        })
    }

    pub(crate) fn submit(&self, request: Request) -> Result<QueuedCall, CallError> {
        let now = Instant::now();
        let mut state = self.lock();
        let noted = self.note(&mut state, request, now)?;
        let was_idle = state.queue.len() == 1;
        drop(state);
        if was_idle {
            self.wake.notify_one();
        }
        Ok(noted)
    }

    pub(crate) fn submit_many(
        &self,
        requests: impl Iterator<Item = Request>,
        mut noted: impl FnMut(Result<QueuedCall, CallError>),
    ) {
        let now = Instant::now();
        let mut state = self.lock();
        let was_idle = state.queue.is_empty();
        for request in requests {
            noted(self.note(&mut state, request, now));
        }
        drop(state);
        if was_idle {
            self.wake.notify_one();
        }
    }

    /// Whether a request or its reply could wait behind many others.
    pub(crate) fn has_backlog(&self) -> bool {
        let state = self.lock();
        state.requests() >= BACKLOG_REQUESTS_MIN || state.calls.bytes() >= FRAME_BYTES_AIM
    }

    /// Returns `false` while requests fail fast after a failed connection attempt.
    pub(crate) fn is_up(&self) -> bool {
        let state = self.lock();
        let down = state.down.as_ref();
        down.is_none_or(|(until, _)| *until <= Instant::now())
    }

    fn note(
        &self,
        state: &mut State,
        mut request: Request,
        queued_at: Instant,
    ) -> Result<QueuedCall, CallError> {
        if let Some((until, reason)) = &state.down {
            if queued_at < *until {
                return Err(self.unreachable(reason.clone()));
            }
            state.down = None;
        }
        let bytes = payload_bytes(&request);
        if state.stopped || self.peer.is_silent() {
            let reason = match state.stopped {
                true => "the node is no longer a member of the cluster",
                false => "the node does not respond",
            };
            return Err(self.unreachable(reason.into()));
        }
        let fits = |limit: fn(usize) -> usize| {
            state.requests() < limit(self.options.open_requests_max)
                && state.calls.bytes() + bytes <= limit(self.options.open_bytes_max)
        };
        let has_room = fits(|max| max)
            || (fits(|max| max + max / RESERVE_DIVISOR) && may_use_reserve(&request));
        if !has_room {
            RequestQueue::Link.count_shed(ShedCause::Full);
            return Err(CallError::Busy {
                addr: self.addr.clone(),
            });
        }
        let (sender, response) = oneshot::channel();
        let call = state.calls.insert(sender, bytes);
        request.call = call;
        state.queue.push(UnsentRequest { request, queued_at });
        Ok(QueuedCall { call, response })
    }

    /// Abandons a call. A late reply is dropped.
    pub(crate) fn forget(&self, call: u64) {
        self.lock().calls.remove(call);
    }

    /// Like [`forget`](Self::forget), but also cancels the request on the node.
    pub(crate) fn cancel(&self, call: u64) {
        let mut state = self.lock();
        let was_open = state.calls.remove(call).is_some();
        // A scan that is not cancelled still ends at its deadline.
        if was_open && state.cancelled.len() < self.options.open_requests_max {
            state.cancelled.push(call);
            drop(state);
            self.wake.notify_one();
        }
    }

    fn unreachable(&self, reason: Arc<str>) -> CallError {
        let addr = self.addr.clone();
        CallError::Unreachable { addr, reason }
    }

    pub(crate) fn broken(&self) -> CallError {
        CallError::Broken {
            addr: self.addr.clone(),
        }
    }

    /// Sends requests until `stop` is cancelled.
    pub(crate) async fn run(self: Arc<RemoteNode>, stop: CancellationToken) {
        stop.run_until_cancelled(self.connect_and_send()).await;
        {
            let mut state = self.lock();
            state.stopped = true;
            state.queue = Vec::new();
        }
        self.fail_sent();
    }

    async fn connect_and_send(self: &Arc<RemoteNode>) {
        loop {
            while self.lock().queue.is_empty() {
                self.wake.notified().await;
            }
            match self.peer.open(self.clone()).await {
                Ok(link) => {
                    self.send_on(&link).await;
                    link.close();
                    self.fail_sent();
                }
                Err(caucus_peer::CallError::Unreachable { reason, .. }) => {
                    self.fail_queued(reason.into());
                }
                Err(error) => self.fail_queued(error.to_string().into()),
            }
        }
    }

    /// Sends queued requests on one link until the link closes.
    async fn send_on(&self, link: &Link) {
        let gone = link.gone();
        tokio::pin!(gone);
        let mut silence = Silence::new(self.frames_received.load(Ordering::Relaxed));
        let period = self.options.silence_max / 4;
        let mut ticks = interval_at(Instant::now() + period, period);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let mut requests = Vec::new();
        let mut buffer = BytesMut::new();
        let (mut batching, connected_at) = (Batching::default(), Instant::now());
        loop {
            batching.collect().await;
            // Behind a slow socket, requests stay in the queue, from which they can still be dropped.
            let mut is_congested = link.is_congested();
            while !is_congested && let Some(cancelled) = self.take(&mut requests, connected_at) {
                batching.record(requests.len());
                silence.sent = true;
                for frame in self.frames(&mut requests, &cancelled, &mut buffer) {
                    if link.send(frame).await.is_err() {
                        return;
                    }
                }
                is_congested = link.is_congested();
            }
            tokio::select! {
                biased;
                () = &mut gone => return,
                () = self.wake.notified(), if !is_congested => {}
                Ok(()) = link.uncongested(), if is_congested => {}
                _ = ticks.tick() => {
                    let frames_received = self.frames_received.load(Ordering::Relaxed);
                    if silence.is_longer_than(self.options.silence_max, frames_received) {
                        tracing::warn!(addr = %self.addr, "node is unresponsive; closing its link");
                        return;
                    }
                    // A reply to one request says nothing about the others.
                    if self.lock().calls.open() > 0 {
                        silence.sent = true;
                    }
                    if silence.sent && link.send(self.ping(&mut buffer)).await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Builds a ping: a request for a group that does not exist. A live node of any release rejects it immediately,
    /// however slow its other requests are. The reply matches no call.
    fn ping(&self, buffer: &mut BytesMut) -> Frame {
        let ping = Request {
            call: u64::MAX,
            group: u32::MAX,
            ..Request::default()
        };
        message::encode(1, &ping, buffer);
        self.close_frame(buffer)
    }

    /// Takes the queued requests that are still needed, and returns the calls to cancel, or `None` if there is nothing to send.
    fn take(&self, requests: &mut Vec<UnsentRequest>, connected_at: Instant) -> Option<Vec<u64>> {
        requests.clear();
        if requests.capacity() > QUEUE_KEPT {
            *requests = Vec::new();
        }
        let mut state = self.lock();
        std::mem::swap(&mut state.queue, requests);
        let cancelled = std::mem::take(&mut state.cancelled);
        if let Some(oldest) = requests.first() {
            let now = Instant::now();
            // The wait for a connection is not load.
            let delay = now - oldest.queued_at.max(connected_at);
            requests.retain_mut(|unsent| unsent.prepare(&mut state.calls, now));
            drop(state);
            RequestQueue::Link.record_delay(delay);
        }
        (!requests.is_empty() || !cancelled.is_empty()).then_some(cancelled)
    }

    fn frames(
        &self,
        requests: &mut Vec<UnsentRequest>,
        cancelled: &[u64],
        buffer: &mut BytesMut,
    ) -> Vec<Frame> {
        let mut frames = Vec::with_capacity(1);
        let sizes = requests.iter().map(|it| payload_bytes(&it.request));
        let mut remaining_bytes: usize = sizes.sum();
        for unsent in requests.iter() {
            let bytes = payload_bytes(&unsent.request);
            if buffer.is_empty() {
                // A buffer that grows within a frame copies the requests that it already holds.
                buffer.reserve(remaining_bytes.min(FRAME_BYTES_AIM + bytes));
            }
            remaining_bytes -= bytes;
            message::encode(1, &unsent.request, buffer);
            if buffer.len() >= FRAME_BYTES_AIM {
                frames.push(self.close_frame(buffer));
            }
        }
        requests.clear();
        uint64::encode_packed(3, cancelled, buffer);
        if !buffer.is_empty() {
            frames.push(self.close_frame(buffer));
        }
        frames
    }

    /// Finishes a frame. The concatenated fields in `buffer` are a valid `Requests` message.
    fn close_frame(&self, buffer: &mut BytesMut) -> Frame {
        message::encode(2, &self.progress.message(), buffer);
        Frame::new(Service::Shard, 0, buffer.split().freeze())
    }

    /// Fails all calls that are not in the queue after the link closed. The node may have received them.
    fn fail_sent(&self) {
        let sent = {
            let mut state = self.lock();
            let queued = state.queue.iter().map(|it| it.request.call).collect();
            state.calls.drain_but(&queued)
        };
        for waiting in sent {
            let _ = waiting.send(Err(self.broken()));
        }
    }

    /// Fails all queued calls after a failed connection attempt. The node has not received them.
    fn fail_queued(&self, reason: Arc<str>) {
        let failed: Vec<_> = {
            let mut state = self.lock();
            state.down = Some((Instant::now() + self.options.retry_after, reason.clone()));
            let queue = std::mem::take(&mut state.queue);
            queue
                .iter()
                .filter_map(|unsent| state.calls.remove(unsent.request.call))
                .collect()
        };
        for waiting in failed {
            let _ = waiting.send(Err(self.unreachable(reason.clone())));
        }
    }

    fn respond(&self, body: Bytes) -> Result<(), prost::DecodeError> {
        let replies = Replies::decode(body)?.replies;
        let mut state = self.lock();
        let callers = Vec::from_iter(replies.iter().map(|reply| state.calls.remove(reply.call)));
        drop(state);
        for (caller, reply) in callers.into_iter().zip(replies) {
            if let Some(caller) = caller {
                // The caller may be abandoning the request concurrently.
                let _ = caller.send(Ok(reply));
            }
        }
        Ok(())
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("the mutex is not poisoned")
    }
}

impl Handler for RemoteNode {
    fn frame(&self, link: &Arc<Link>, frame: Frame) {
        self.frames_received.fetch_add(1, Ordering::Relaxed);
        if Service::from_number(frame.service) != Some(Service::Shard) {
            tracing::warn!(addr = %self.addr, service = frame.service, "received an unexpected frame");
            return;
        }
        if let Err(error) = self.respond(frame.body) {
            // Close the link, or the callers of these replies would wait forever.
            tracing::warn!(addr = %self.addr, %error, "failed to decode replies");
            link.close();
        }
    }
}

/// Detects a node that accepts requests but responds to neither requests nor pings. TCP alone would take minutes.
struct Silence {
    frames_received: u64,
    sent: bool,
    since: Instant,
}

impl Silence {
    fn new(frames_received: u64) -> Silence {
        Silence {
            frames_received,
            sent: false,
            since: Instant::now(),
        }
    }

    fn is_longer_than(&mut self, limit: std::time::Duration, frames_received: u64) -> bool {
        if frames_received != self.frames_received || !self.sent {
            self.frames_received = frames_received;
            self.sent = false;
            self.since = Instant::now();
        }
        self.since.elapsed() > limit
    }
}

/// Returns the size of a request, including its variable-length fields.
fn payload_bytes(request: &Request) -> usize {
    let body = match &request.body {
        Some(RequestBody::Write(write)) => write.len(),
        Some(RequestBody::Get(get)) => get.key.len(),
        Some(RequestBody::List(list)) => list.start.len() + list.end.len() + list.vnodes.len(),
        Some(RequestBody::History(history)) => history.key.len(),
        Some(RequestBody::Evaluate(evaluate)) => prost::Message::encoded_len(evaluate),
        Some(RequestBody::Follow(follow)) => prost::Message::encoded_len(follow),
        Some(RequestBody::Replay(replay)) => prost::Message::encoded_len(replay),
        Some(RequestBody::Latch(call)) => prost::Message::encoded_len(call),
        Some(RequestBody::Lease(call)) => prost::Message::encoded_len(call),
        Some(RequestBody::ReadIndex(index)) => prost::Message::encoded_len(index),
        Some(RequestBody::Move(call)) => prost::Message::encoded_len(call),
        Some(RequestBody::Relations(query)) => query.len(),
        Some(RequestBody::Ingest(step)) => prost::Message::encoded_len(step),
        Some(
            RequestBody::Hash(_)
            | RequestBody::CheckTxn(_)
            | RequestBody::Compact(_)
            | RequestBody::Resolve(_)
            | RequestBody::TransferLead(_)
            | RequestBody::ListRequests(_)
            | RequestBody::PinHistory(_)
            | RequestBody::FindMember(_),
        )
        | None => 0,
    };
    body + std::mem::size_of::<Request>()
}
