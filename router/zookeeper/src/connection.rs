//! Serves one connection: reads requests, and writes responses and events in order.
//!
//! One task polls the input, the running batch and the output, and never waits for only one of them (router/protocols/zookeeper-connections.md).

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use caucus_access::{Accessor, AuthAction, Peer};
use caucus_router::Denial;
use caucus_tls::Stream;
use caucus_zookeeper_wire::jute::{Input, Jute, Malformed, frame};
use caucus_zookeeper_wire::{
    Code, ReplyHeader, Request, SYNC_CONNECTED, WatcherEvent, ZkResponse, xid,
};
use futures::future::OptionFuture;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep_until, timeout};
use tokio_util::sync::CancellationToken;

use super::client::{Client, FinishedZkBatch, PendingZkReply};
use super::disconnect::Disconnector;
use super::failure::ZkFailure;
use super::handshake::{establish, greet};
use super::keepalive::{SessionRegistration, ZkTimeouts};
use super::pipeline::{self, PipelinedRequest};
use super::read::response_bytes;
use super::slow::RunningZkBatch;
use super::statistics::{ConnectionStats, LastResponse, StatsEntry};
use super::tree::ZnodeTree;
use super::unauthenticated::{UnclaimedSession, is_signed_in};
use super::watches::{Notification, WatchSubscriber, ZkBatchEvents};
use super::wire::ZkFraming;

/// The maximum number of queued requests. Reading pauses at this limit.
const WAITING_MAX: usize = 1000;
/// The size of the queued requests at which reading pauses.
const WAITING_BYTES_MAX: usize = 2 << 20;
/// The size of the output at which encoding and execution pause until it is sent.
const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// The maximum number of queued events. A client that exceeds it is disconnected.
const EVENTS_MAX: usize = 10_000;
/// The number of session timeouts for which a paused connection renews its session without evidence of its client.
const PAUSED_TIMEOUTS_MAX: u32 = 3;

/// A connection with a session.
struct ZkConnection {
    wire: ZkFraming,
    queue: VecDeque<PipelinedRequest>,
    queue_bytes: usize,
    client: Arc<Client>,
    place: SessionRegistration,
    unclaimed: UnclaimedSession,
    /// Whether the client's messages renew the session.
    is_signed_in: bool,
    stats: StatsEntry,
    /// The highest revision that the client has seen.
    seen: u64,
    notifications: mpsc::Receiver<Notification>,
    run: Option<RunningZkBatch>,
    /// The size of the largest response to the last batch of reads, which limits the next one.
    response_bytes: usize,
    /// The rest of the last batch. The next batch and later events wait for it.
    unwritten: Option<UnwrittenZkBatch>,
    /// The number of pings without a response.
    pings: usize,
    /// The xid of an unknown operation, whose refusal is the last response.
    unknown_xid: Option<i32>,
}

/// The responses and events of a finished batch that are not in the output buffer yet.
struct UnwrittenZkBatch {
    replies: std::vec::IntoIter<PendingZkReply>,
    events: ZkBatchEvents,
    took: Duration,
    unix_ms: u64,
}

/// Removes the watches of a connection when it is dropped, which includes an eviction.
struct ZkWatchCleanup<'a>(&'a ZnodeTree, u64);

impl Drop for ZkWatchCleanup<'_> {
    fn drop(&mut self) {
        self.0.lane.table().leave(self.1);
    }
}

/// Serves a client until either side closes the connection or `cut` is cancelled.
pub(super) async fn serve_client(
    stream: Stream,
    peer: Peer,
    caller_frontend: Accessor,
    tree: &Arc<ZnodeTree>,
    (greeting_max, cut): (Duration, CancellationToken),
) {
    let mut wire = ZkFraming::new(stream, tree.options.frame_bytes_max);
    let from = peer.address;
    let mut unclaimed = UnclaimedSession {
        tree: tree.clone(),
        id: None,
    };
    let greeting = greet(&mut wire, tree, (&peer, &caller_frontend), &mut unclaimed);
    let greeting = timeout(greeting_max, greeting);
    let Some(greeted) = cut.run_until_cancelled(greeting).await else {
        return;
    };
    let late = || format!("timed out after {greeting_max:?}");
    let timed_out = |_| Err(ZkFailure::Disconnect(late()));
    let (session, seen) = match greeted.unwrap_or_else(timed_out) {
        Ok(Some(greeted)) => greeted,
        Ok(None) => return,
        Err(failure) => return handshake_failed(&failure, &peer),
    };
    let cut = Disconnector::new(cut);
    let number = tree.count();
    let watches = ZkWatchCleanup(tree, number);
    let (events, notifications) = mpsc::channel(EVENTS_MAX);
    let ids = super::identity::of_connection(&wire.stream, from, &tree.options);
    let stats = ConnectionStats::new(from, &session, tree.now_ms());
    let mut talk = ZkConnection {
        wire,
        queue: VecDeque::new(),
        queue_bytes: 0,
        place: tree.keep(&session, number, cut.clone()),
        unclaimed,
        is_signed_in: is_signed_in(&caller_frontend),
        stats: tree.statistics.open(number, stats),
        client: Arc::new(Client {
            reader: WatchSubscriber::new(number, events, cut.clone(), &caller_frontend, &ids),
            tree: tree.clone(),
            accessor: caller_frontend.prepaid().without_znode_acls(),
            peer: Arc::new(peer),
            session,
            ids,
            sasl: Default::default(),
        }),
        seen,
        notifications,
        run: None,
        response_bytes: 0,
        unwritten: None,
        pings: 0,
        unknown_xid: None,
    };
    let ended = tokio::select! {
        ended = talk.serve_requests() => ended,
        reason = cut.closed() => Err(match reason {
            Some(reason) => ZkFailure::Disconnect(reason.to_owned()),
            None => ZkFailure::Ended("the node is shutting down"),
        }),
    };
    let mut wire = talk.unregister(ended.as_ref().err());
    drop(watches);
    wire.end().await;
    if ended.is_ok() {
        wire.linger().await;
    }
}

fn handshake_failed(failure: &ZkFailure, peer: &Peer) {
    if failure.is_server_error() {
        super::metrics::count_server_error(None);
    }
    failure.log_disconnect(peer.address, "session handshake failed: ");
}

impl ZkConnection {
    /// Returns once the input has ended, and all of its requests have their responses.
    async fn serve_requests(&mut self) -> Result<(), ZkFailure> {
        let mut last_activity = Instant::now();
        let mut last_evidence = last_activity;
        let mut timer = pin!(sleep_until(self.check_timeouts(last_activity)?));
        loop {
            self.update_sign_in().await?;
            // A resumed session has closed its previous connection by now, so it can take that connection's room.
            if self.client.peer.slot.is_provisional() && self.client.is_admitted() {
                establish(&self.client.peer, &self.client.accessor, Duration::ZERO).await?;
            }
            // Any response would confirm a session that the new primary has ended.
            let current = self.client.accessor.check_not_abandoned();
            current.map_err(|error| ZkFailure::Disconnect(error.to_string()))?;
            self.client.check_credentials()?;
            self.take_requests();
            self.fill_output();
            let was_full = !self.has_room();
            self.start_batch();
            // Parse the buffered input before reading more, which bounds that buffer.
            if was_full && self.has_room() {
                continue;
            }
            let has_work = self.run.is_some() || self.unwritten.is_some() || !self.queue.is_empty();
            let is_finishing = self.wire.is_input_closed && !has_work;
            if let Some(xid) = self.unknown_xid.take_if(|_| is_finishing) {
                self.write(xid, Code::Unimplemented, None);
            }
            if is_finishing && self.wire.out.is_empty() {
                return Ok(());
            }
            let (has_room, takes_events) = (self.has_room(), self.may_write() && !is_finishing);
            let renewal = self.paused_renewal(last_activity, last_evidence);
            tokio::select! {
                biased;
                moved = self.wire.transfer(has_room) => {
                    let moved = moved?;
                    // A full queue hides the client's pings, so its download proves that it is alive.
                    if moved.has_received || (moved.has_sent && !has_room) {
                        last_activity = Instant::now();
                        last_evidence = last_activity;
                        self.record_activity(last_activity).await?;
                    }
                }
                Some(()) = OptionFuture::from(renewal.map(sleep_until)) => {
                    last_activity = Instant::now();
                    self.record_activity(last_activity).await?;
                }
                Some((ran, took)) = OptionFuture::from(self.run.as_mut().map(RunningZkBatch::finish)) => {
                    self.run = None;
                    self.finish_batch(ran, took)?;
                }
                Some(notification) = self.notifications.recv(), if takes_events => self.write_event(&notification),
                () = &mut timer => {}
            }
            // A busy connection never reaches the last branch.
            if Instant::now() >= timer.deadline() {
                timer.as_mut().reset(self.check_timeouts(last_activity)?);
            }
        }
    }

    /// Notes whether the client is signed in. A sign-in renews the session before its response is written.
    async fn update_sign_in(&mut self) -> Result<(), ZkFailure> {
        let was_signed_in = self.is_signed_in;
        self.is_signed_in = is_signed_in(&self.client.accessor);
        if !self.is_signed_in {
            return Ok(());
        }
        self.unclaimed.id = None;
        if !was_signed_in {
            let early = &self.client.tree.sessions.early_renewals;
            early.reset(self.client.session.id);
            Box::pin(self.record_activity(Instant::now())).await?;
        }
        Ok(())
    }

    /// Returns the time of the next renewal while the node neither reads nor sends, and so cannot observe its client.
    fn paused_renewal(&self, last_activity: Instant, last_evidence: Instant) -> Option<Instant> {
        if self.has_room() || !self.wire.out.is_empty() || self.wire.is_input_closed {
            return None;
        }
        let session_timeout = self.client.session.session_timeout;
        let due = last_activity + session_timeout / 4;
        (due <= last_evidence + session_timeout * PAUSED_TIMEOUTS_MAX).then_some(due)
    }

    /// Waits until the lease covers a message. The batch continues, because other sessions may share its reads.
    async fn record_activity(&mut self, now: Instant) -> Result<(), ZkFailure> {
        if !self.is_signed_in {
            return Ok(());
        }
        let (ran, took) = {
            let mut covered = pin!(self.place.record_message(now));
            let finished = tokio::select! {
                biased;
                () = &mut covered => return Ok(()),
                Some(finished) = OptionFuture::from(self.run.as_mut().map(RunningZkBatch::finish)) => finished,
            };
            self.run = None;
            covered.await;
            finished
        };
        self.finish_batch(ran, took)
    }

    fn check_timeouts(&self, last_activity: Instant) -> Result<Instant, ZkFailure> {
        let timeouts = ZkTimeouts {
            session_timeout: self.client.session.session_timeout,
            last_activity,
            blocked_since: self.wire.blocked_since,
            safe_until: self.place.safe_until(),
        };
        let checked = timeouts.check(Instant::now());
        if checked.is_err() && !self.is_signed_in {
            let why = "the client has not authenticated within the session timeout";
            return Err(ZkFailure::Disconnect(why.to_owned()));
        }
        checked
    }

    /// Releases everything but the socket and the watches.
    fn unregister(mut self, failure: Option<&ZkFailure>) -> ZkFraming {
        // If the node could not check the credentials, the client resumes the session and presents them again.
        let verdict = self.client.accessor.judge(&AuthAction::SignedIn);
        if verdict == Some(Err(Denial::Crowded)) || failure.is_some_and(ZkFailure::is_server_error)
        {
            self.unclaimed.id = None;
        }
        if let Some(failure) = failure {
            failure.log_disconnect(self.client.peer.address, "");
        }
        if let Some(run) = &self.run {
            run.record_abandoned();
        }
        self.wire
    }

    fn has_room(&self) -> bool {
        self.queue.len() < WAITING_MAX && self.queue_bytes < WAITING_BYTES_MAX
    }

    /// Whether the output has room, and no earlier response waits for it.
    fn may_write(&self) -> bool {
        self.unwritten.is_none() && self.wire.out.len() < OUTPUT_BYTES_MAX
    }

    fn start_batch(&mut self) {
        if self.run.is_none()
            && self.may_write()
            && let Some(run) = pipeline::next(&mut self.queue, self.response_bytes)
        {
            // A concurrent renewal would find the lease revoked, and close the connection before the response.
            if matches!(&run, pipeline::ZkBatch::Alone(only) if only.request == Request::Close) {
                self.place.release();
            }
            self.queue_bytes -= run.requests().iter().map(|it| it.bytes).sum::<usize>();
            self.run = Some(RunningZkBatch::start(self.client.clone(), run, self.seen));
        }
    }

    /// Parses and queues the received requests. An invalid message ends the input.
    fn take_requests(&mut self) {
        if let Err(failure) = self.parse_requests() {
            failure.log_disconnect(self.client.peer.address, "");
            self.wire.close_input();
        }
    }

    fn parse_requests(&mut self) -> Result<(), ZkFailure> {
        let malformed = |Malformed| ZkFailure::Disconnect("malformed message".to_owned());
        while self.has_room()
            && let Some(message) = self.wire.take()?
        {
            self.stats.lock().traffic.received += 1;
            let (bytes, mut input) = (message.len(), Input::new(message));
            let xid = i32::read(&mut input).map_err(malformed)?;
            let kind = i32::read(&mut input).map_err(malformed)?;
            match Request::read_any(kind, &mut input).map_err(malformed)? {
                // Pings pass the queue, so that a slow request does not cost the client its session.
                Some(Request::Ping) if self.client.is_admitted() => self.pings += 1,
                Some(request) => {
                    self.stats.lock().traffic.outstanding += 1;
                    let request = PipelinedRequest::new(xid, request, bytes);
                    self.queue_bytes += request.bytes;
                    self.queue.push_back(request);
                }
                None => {
                    self.unknown_xid = Some(xid);
                    return Err(ZkFailure::Disconnect(format!("unknown operation {kind}")));
                }
            }
        }
        Ok(())
    }

    fn write(&mut self, xid: i32, code: Code, response: Option<&ZkResponse>) {
        self.stats.lock().traffic.sent += 1;
        let header = ReplyHeader {
            xid,
            zxid: self.seen.cast_signed(),
            error: code.number(),
        };
        frame(&mut self.wire.out, |out| {
            header.write(out);
            if let Some(response) = response {
                response.write(out);
            }
        });
    }

    /// Activates a batch's watches, and queues its responses with their events.
    fn finish_batch(
        &mut self,
        (batch, ran): FinishedZkBatch,
        took: Duration,
    ) -> Result<(), ZkFailure> {
        let mut ran = ran?;
        if matches!(batch, pipeline::ZkBatch::Reads(_)) {
            let responses = ran.replies.iter().flat_map(|reply| &reply.response);
            self.response_bytes = responses.map(response_bytes).max().unwrap_or(0);
        }
        let (lane, reader) = (&self.client.tree.lane, &self.client.reader);
        for reply in &mut ran.replies {
            if let Some(watch) = reply.watch.take() {
                lane.table().settle(reader, watch, reply.shown);
            }
        }
        let events = reader
            .events
            .release(&mut self.notifications, ran.notifications)?;
        if ran.ends {
            if let Some(Err(code)) = ran.replies.last().map(|reply| &reply.response) {
                let from = self.client.peer.address;
                ZkFailure::Code(*code).log_disconnect(from, "authentication failed: ");
            }
            self.wire.close_input();
            self.queue.clear();
            (self.queue_bytes, self.unknown_xid) = (0, None);
        }
        if let Some(client) = ran.client {
            self.client = client.into();
        }
        self.unwritten = Some(UnwrittenZkBatch {
            replies: ran.replies.into_iter(),
            events,
            took,
            unix_ms: self.client.tree.now_ms(),
        });
        Ok(())
    }

    /// Encodes responses until the output is full, each after all events up to its revision.
    fn fill_output(&mut self) {
        while self.pings > 0 && self.wire.out.len() < OUTPUT_BYTES_MAX {
            self.pings -= 1;
            self.write(xid::PING, Code::Ok, None);
        }
        let Some(mut batch) = self.unwritten.take() else {
            return;
        };
        while self.wire.out.len() < OUTPUT_BYTES_MAX {
            let Some(reply) = batch.replies.next() else {
                while let Some(event) = batch.events.next_before(u64::MAX) {
                    self.write_event(&event);
                }
                return;
            };
            let code = reply.response.as_ref().err().copied().unwrap_or(Code::Ok);
            let meters = &self.client.tree.meters;
            meters.answered(reply.kind, code, batch.took);
            self.seen = self.seen.max(reply.shown);
            while let Some(event) = batch.events.next_before(self.seen) {
                self.write_event(&event);
            }
            self.stats.lock().complete(LastResponse {
                kind: reply.kind,
                xid: reply.xid,
                zxid: self.seen,
                unix_ms: batch.unix_ms,
                took: batch.took,
            });
            let body = reply.response.as_ref().ok();
            self.write(reply.xid, code, body.or(ZkResponse::of_error(reply.kind)));
        }
        self.unwritten = Some(batch);
    }

    fn write_event(&mut self, notification: &Notification) {
        self.client.tree.meters.events.increment(1);
        self.stats.lock().traffic.sent += 1;
        let header = ReplyHeader {
            xid: xid::EVENT,
            zxid: notification.revision.cast_signed(),
            error: 0,
        };
        let event = WatcherEvent {
            kind: notification.what.number(),
            state: SYNC_CONNECTED,
            path: notification.path.to_string(),
        };
        frame(&mut self.wire.out, |out| {
            header.write(out);
            event.write(out);
        });
    }
}
