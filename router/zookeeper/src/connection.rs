//! Serves one connection: reads requests, and writes responses and events in order.

use std::collections::VecDeque;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use caucus_access::{Frontend, Peer};
use caucus_tls::Stream;
use caucus_zookeeper::jute::{Input, Jute, Malformed, frame};
use caucus_zookeeper::{Code, ReplyHeader, Request, SYNC_CONNECTED, WatcherEvent, ZkResponse, xid};
use futures::future::OptionFuture;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::client::{Client, ZkBatchResult};
use super::disconnect::Disconnector;
use super::failure::ZkFailure;
use super::handshake::greet;
use super::keepalive::SessionRegistration;
use super::pipeline::{self, PipelinedRequest};
use super::slow::RunningZkBatch;
use super::statistics::{ConnectionStats, LastResponse, StatsEntry};
use super::tree::ZnodeTree;
use super::watches::{Notification, WatchSubscriber};
use super::wire::ZkFraming;

/// The maximum number of queued requests. Reading pauses at this limit.
const WAITING_MAX: usize = 1000;
/// The size of the queued requests at which reading pauses.
const WAITING_BYTES_MAX: usize = 2 << 20;
/// The size of the output at which it is sent in the middle of a batch's responses.
const OUTPUT_BYTES_MAX: usize = 1 << 20;
/// The maximum number of queued events. A client that exceeds it is disconnected.
const EVENTS_MAX: usize = 10_000;

/// A connection with a session.
struct ZkConnection {
    wire: ZkFraming,
    queue: VecDeque<PipelinedRequest>,
    queue_bytes: usize,
    client: Arc<Client>,
    place: SessionRegistration,
    stats: StatsEntry,
    /// The highest revision that the client has seen.
    seen: u64,
    notifications: mpsc::Receiver<Notification>,
    run: Option<RunningZkBatch>,
}

/// Serves a client until either side closes the connection or `cut` is cancelled.
pub(super) async fn serve_client(
    stream: Stream,
    peer: Peer,
    caller_frontend: Frontend,
    tree: &Arc<ZnodeTree>,
    (greeting_max, cut): (Duration, CancellationToken),
) {
    let mut wire = ZkFraming {
        stream,
        arrived: Default::default(),
        out: Vec::new(),
        frame_bytes_max: tree.options.frame_bytes_max,
    };
    let from = peer.address;
    let greeting = timeout(greeting_max, greet(&mut wire, tree));
    let Some(greeted) = cut.run_until_cancelled(greeting).await else {
        return;
    };
    let timed_out = |_| {
        Err(ZkFailure::Disconnect(format!(
            "timed out after {greeting_max:?}"
        )))
    };
    let (session, seen) = match greeted.unwrap_or_else(timed_out) {
        Ok(Some(greeted)) => greeted,
        Ok(None) => return,
        Err(failure) => return handshake_failed(&failure, &peer),
    };
    let cut = Disconnector::new(cut);
    let number = tree.count();
    let (events, notifications) = mpsc::channel(EVENTS_MAX);
    let ids = super::identity::of_connection(&wire.stream, from, &tree.options);
    let stats = ConnectionStats::new(from, &session, tree.now_ms());
    let mut talk = ZkConnection {
        wire,
        queue: VecDeque::new(),
        queue_bytes: 0,
        place: tree.keep(&session, number, cut.clone()),
        stats: tree.statistics.open(number, stats),
        client: Arc::new(Client {
            reader: WatchSubscriber::new(number, events, cut.clone(), &caller_frontend, &ids),
            tree: tree.clone(),
            frontend: caller_frontend,
            peer: Arc::new(peer),
            session,
            ids,
            sasl: Default::default(),
        }),
        seen,
        notifications,
        run: None,
    };
    let ended = tokio::select! {
        ended = talk.serve_requests() => ended,
        reason = cut.closed() => Err(match reason {
            Some(reason) => ZkFailure::Disconnect(reason.to_owned()),
            None => ZkFailure::Ended("the node is shutting down"),
        }),
    };
    if let Err(failure) = ended {
        failure.log_disconnect(from, "");
    }
    if let Some(run) = &talk.run {
        run.record_abandoned();
    }
    tree.lane.table().leave(number);
    talk.wire.end().await;
}

fn handshake_failed(failure: &ZkFailure, peer: &Peer) {
    if matches!(failure, ZkFailure::Store(_)) {
        super::metrics::count_server_error(None);
    }
    failure.log_disconnect(peer.address, "session handshake failed: ");
}

impl ZkConnection {
    async fn serve_requests(&mut self) -> Result<(), ZkFailure> {
        let session_timeout = self.client.session.session_timeout;
        let mut last_activity = Instant::now();
        let mut silence = pin!(sleep(session_timeout));
        loop {
            if !self.take_requests()? {
                return self.flush(session_timeout).await;
            }
            // Flush before waiting: the output holds the results of the last iteration and the ping responses.
            self.flush(session_timeout).await?;
            if self.run.is_none()
                && let Some(run) = pipeline::next(&mut self.queue)
            {
                // A concurrent renewal would find the lease revoked, and close the connection before the response.
                if matches!(&run, pipeline::ZkBatch::Alone(only) if only.request == Request::Close)
                {
                    self.place.release();
                }
                self.queue_bytes -= run.requests().iter().map(|it| it.bytes).sum::<usize>();
                self.run = Some(RunningZkBatch::start(self.client.clone(), run, self.seen));
            }
            // Everything that is ready is sent in one write.
            let has_room = self.has_room();
            tokio::select! {
                biased;
                Some((ran, took)) = OptionFuture::from(self.run.as_mut().map(RunningZkBatch::finish)) => {
                    self.run = None;
                    if !self.write_all(ran.1?, took).await? {
                        return self.flush(session_timeout).await;
                    }
                }
                Some(notification) = self.notifications.recv() => self.write_event(&notification),
                arrived = self.wire.read(), if has_room => {
                    if !arrived? {
                        return Ok(());
                    }
                    last_activity = Instant::now();
                    self.place.record_message().await;
                }
                () = &mut silence => {
                    if last_activity.elapsed() >= session_timeout {
                        let why = "no message from the client within the session timeout";
                        return Err(ZkFailure::Disconnect(why.to_owned()));
                    }
                    silence.as_mut().reset(last_activity + session_timeout);
                }
            }
        }
    }

    fn has_room(&self) -> bool {
        self.queue.len() < WAITING_MAX && self.queue_bytes < WAITING_BYTES_MAX
    }

    /// Flushes the output. A client that reads nothing for a whole session timeout is disconnected.
    async fn flush(&mut self, session_timeout: Duration) -> Result<(), ZkFailure> {
        if self.wire.out.is_empty() {
            return Ok(());
        }
        match timeout(session_timeout, self.wire.flush()).await {
            Ok(flushed) => Ok(flushed?),
            Err(_) => Err(ZkFailure::Disconnect(
                "the client is not reading responses".to_owned(),
            )),
        }
    }

    /// Parses and queues the received requests. Returns `false` after rejecting an unknown operation, which ends the
    /// connection.
    fn take_requests(&mut self) -> Result<bool, ZkFailure> {
        let malformed = |Malformed| ZkFailure::Disconnect("malformed message".to_owned());
        while self.has_room()
            && let Some(message) = self.wire.take()?
        {
            self.stats.lock().traffic.received += 1;
            let (bytes, mut input) = (message.len(), Input::new(message));
            let xid = i32::read(&mut input).map_err(malformed)?;
            let kind = i32::read(&mut input).map_err(malformed)?;
            match Request::read_any(kind, &mut input).map_err(malformed)? {
                // Respond to pings immediately, so that a slow request does not cost the client its session.
                Some(Request::Ping) if self.client.is_admitted() => {
                    self.write(xid::PING, Code::Ok, None);
                }
                Some(request) => {
                    self.stats.lock().traffic.outstanding += 1;
                    let request = PipelinedRequest::new(xid, request, bytes);
                    self.queue_bytes += request.bytes;
                    self.queue.push_back(request);
                }
                None => {
                    self.write(xid, Code::Unimplemented, None);
                    let failure = ZkFailure::Disconnect(format!("unknown operation {kind}"));
                    failure.log_disconnect(self.client.peer.address, "");
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    fn write(&mut self, xid: i32, code: Code, answer: Option<&ZkResponse>) {
        self.stats.lock().traffic.sent += 1;
        let header = ReplyHeader {
            xid,
            zxid: self.seen.cast_signed(),
            error: code.number(),
        };
        frame(&mut self.wire.out, |out| {
            header.write(out);
            if let Some(answer) = answer {
                answer.write(out);
            }
        });
    }

    /// Writes a batch's responses, each after all events up to its revision. Returns `false` if the connection must
    /// close.
    async fn write_all(
        &mut self,
        mut ran: ZkBatchResult,
        took: Duration,
    ) -> Result<bool, ZkFailure> {
        let unix_ms = self.client.tree.now_ms();
        let (lane, reader) = (&self.client.tree.lane, &self.client.reader);
        for reply in &mut ran.replies {
            if let Some(watch) = reply.watch.take() {
                lane.table().settle(reader, watch, reply.shown);
            }
        }
        let mut events = reader
            .events
            .release(&mut self.notifications, ran.notifications)?;
        for reply in ran.replies {
            let code = reply.answer.as_ref().err().copied().unwrap_or(Code::Ok);
            if ran.ends && code != Code::Ok {
                let from = self.client.peer.address;
                ZkFailure::Code(code).log_disconnect(from, "authentication failed: ");
            }
            let meters = &self.client.tree.meters;
            meters.answered(reply.kind, code, took);
            self.seen = self.seen.max(reply.shown);
            while let Some(event) = events.next_before(self.seen) {
                self.write_event(&event);
            }
            self.stats.lock().complete(LastResponse {
                kind: reply.kind,
                xid: reply.xid,
                zxid: self.seen,
                unix_ms,
                took,
            });
            let body = reply.answer.as_ref().ok();
            self.write(reply.xid, code, body.or(ZkResponse::of_error(reply.kind)));
            if self.wire.out.len() >= OUTPUT_BYTES_MAX {
                self.flush(self.client.session.session_timeout).await?;
            }
        }
        while let Some(event) = events.next_before(u64::MAX) {
            self.write_event(&event);
        }
        if let Some(client) = ran.client {
            self.client = client.into();
        }
        Ok(!ran.ends)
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
