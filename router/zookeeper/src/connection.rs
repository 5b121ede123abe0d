//! Serves one connection: reads requests, and writes responses and events in order.

use std::collections::VecDeque;
use std::future::pending;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use caucus_access::{Frontend, Peer};
use caucus_api::shard::ZnodeId;
use caucus_tls::Stream;
use caucus_zookeeper::jute::{Input, Jute, Malformed, frame};
use caucus_zookeeper::{Answer, Code, KeeperState, ReplyHeader, Request, WatcherEvent, xid};
use futures::future::BoxFuture;
use tokio::sync::mpsc;
use tokio::time::{Instant, sleep, timeout};
use tokio_util::sync::CancellationToken;

use super::acl::IP;
use super::alive::Place;
use super::client::{Client, Ran};
use super::failure::Failure;
use super::greeting::{gone, greet};
use super::pipeline::{self, Asked};
use super::tree::Tree;
use super::watches::{Reader, Told};
use super::wire::Wire;

/// The maximum number of queued requests. Reading pauses at this limit.
const WAITING_MAX: usize = 1000;
/// The maximum number of queued events. A client that exceeds it is disconnected.
const EVENTS_MAX: usize = 10_000;

/// A connection with a session.
struct Talk {
    wire: Wire,
    queue: VecDeque<Asked>,
    client: Arc<Client>,
    place: Place,
    /// The number of outstanding requests.
    waiting: usize,
    /// The highest revision that the client has seen.
    seen: u64,
    told: mpsc::Receiver<Told>,
    run: Option<BoxFuture<'static, Result<Ran, Failure>>>,
    /// The start time of the current batch.
    begun: Instant,
}

enum Turn {
    Ran(Result<Ran, Failure>),
    Told(Told),
    Arrived(io::Result<bool>),
    Silent,
}

/// Serves a client until either side closes the connection or `cut` is cancelled.
pub(super) async fn talk(
    stream: Stream,
    peer: Peer,
    visitor: Frontend,
    tree: &Arc<Tree>,
    (greeting_max, cut): (Duration, CancellationToken),
) {
    let mut wire = Wire {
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
    let (session, seen) = match greeted {
        Ok(Ok(Some(greeted))) => greeted,
        Ok(Ok(None)) | Err(_) => return,
        Ok(Err(failure)) => {
            tracing::warn!(%from, ?failure, "ZooKeeper session handshake failed");
            return;
        }
    };
    let number = tree.count();
    let (events, told) = mpsc::channel(EVENTS_MAX);
    let ids = vec![ZnodeId {
        scheme: IP.to_owned(),
        id: from.ip().to_canonical().to_string(),
    }];
    let mut talk = Talk {
        wire,
        queue: VecDeque::new(),
        place: tree.keep(&session, (number, from), cut.clone()),
        client: Arc::new(Client {
            reader: Reader::new(number, events, cut.clone(), &visitor, &ids),
            tree: tree.clone(),
            frontend: visitor,
            peer: Arc::new(peer),
            session,
            ids,
        }),
        seen,
        waiting: 0,
        told,
        run: None,
        begun: Instant::now(),
    };
    let ended = tokio::select! {
        ended = talk.go_on() => ended,
        () = cut.cancelled() => Err(Failure::Cut(
            "the node is shutting down, the session expired or moved, or the client is lagging".to_owned()
        )),
    };
    if let Err(failure) = ended {
        tracing::debug!(%from, ?failure, "ZooKeeper connection closed");
    }
    tree.lane.leave(number);
    tree.meters.gave_up(talk.waiting);
    talk.wire.end().await;
}

impl Talk {
    async fn go_on(&mut self) -> Result<(), Failure> {
        let life = self.client.session.life;
        let mut heard = Instant::now();
        let mut silence = pin!(sleep(life));
        loop {
            if !self.take_requests()? {
                return self.flush(life).await;
            }
            // Flush before waiting: the output holds the results of the last iteration and the ping responses.
            self.flush(life).await?;
            if self.run.is_none()
                && let Some(run) = pipeline::next(&mut self.queue)
            {
                // A concurrent renewal would find the lease revoked, and close the connection before the response.
                if matches!(&run, pipeline::Run::Alone(only) if only.request == Request::Close) {
                    self.place.release();
                }
                self.run = Some(self.client.clone().run(run, self.seen));
                self.begun = Instant::now();
            }
            // Everything that is ready is sent in one write.
            let has_room = self.queue.len() < WAITING_MAX;
            let turn = tokio::select! {
                biased;
                ran = finish(&mut self.run) => Turn::Ran(ran),
                Some(told) = self.told.recv() => Turn::Told(told),
                arrived = self.wire.read(), if has_room => Turn::Arrived(arrived),
                () = &mut silence => Turn::Silent,
            };
            match turn {
                Turn::Ran(ran) => {
                    self.run = None;
                    if !self.write_all(ran?) {
                        return self.flush(life).await;
                    }
                }
                Turn::Told(told) => self.write_event(&told),
                Turn::Arrived(arrived) => {
                    if !arrived.map_err(gone)? {
                        return Ok(());
                    }
                    heard = Instant::now();
                    self.place.hear().await;
                }
                Turn::Silent if heard.elapsed() >= life => {
                    return Err(Failure::Cut(
                        "no message from the client within the session timeout".to_owned(),
                    ));
                }
                Turn::Silent => silence.as_mut().reset(heard + life),
            }
        }
    }

    /// Flushes the output. A client that reads nothing for a whole session timeout is disconnected.
    async fn flush(&mut self, life: Duration) -> Result<(), Failure> {
        match timeout(life, self.wire.flush()).await {
            Ok(flushed) => flushed.map_err(gone),
            Err(_) => Err(Failure::Cut(
                "the client is not reading responses".to_owned(),
            )),
        }
    }

    /// Parses and queues the received requests. Returns `false` after rejecting an unknown operation, which ends the
    /// connection.
    fn take_requests(&mut self) -> Result<bool, Failure> {
        let malformed = |Malformed| Failure::Cut("malformed message".to_owned());
        while self.queue.len() < WAITING_MAX
            && let Some(message) = self.wire.take().map_err(malformed)?
        {
            let mut input = Input::new(message);
            let xid = i32::read(&mut input).map_err(malformed)?;
            let kind = i32::read(&mut input).map_err(malformed)?;
            match Request::read_any(kind, &mut input).map_err(malformed)? {
                // Respond to pings immediately, so that a slow request does not cost the client its session.
                Some(Request::Ping) => self.write(xid::PING, Code::Ok, None),
                Some(request) => {
                    self.client.tree.meters.asked();
                    self.waiting += 1;
                    self.queue.push_back(Asked { xid, request });
                }
                None => {
                    self.write(xid, Code::Unimplemented, None);
                    return Ok(false);
                }
            }
        }
        Ok(true)
    }

    fn write(&mut self, xid: i32, code: Code, answer: Option<&Answer>) {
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
    fn write_all(&mut self, ran: Ran) -> bool {
        let took = self.begun.elapsed();
        while let Ok(told) = self.told.try_recv() {
            self.write_event(&told);
        }
        for told in &ran.told {
            self.write_event(told);
        }
        for reply in ran.replies {
            let code = reply.answer.as_ref().err().copied().unwrap_or(Code::Ok);
            let meters = &self.client.tree.meters;
            meters.answered(reply.kind, code, took);
            self.waiting = self.waiting.saturating_sub(1);
            self.seen = self.seen.max(reply.shown);
            self.write(reply.xid, code, reply.answer.as_ref().ok());
            for (path, kind) in &reply.set {
                let client = self.client.clone();
                let lane = &client.tree.lane;
                if let Some(told) = lane.settle(&client.reader, path, *kind, reply.shown) {
                    self.write_event(&told);
                }
            }
        }
        if let Some(client) = ran.client {
            self.client = client.into();
        }
        !ran.ends
    }

    fn write_event(&mut self, told: &Told) {
        self.client.tree.meters.events.increment(1);
        let header = ReplyHeader {
            xid: xid::EVENT,
            zxid: told.revision.cast_signed(),
            error: 0,
        };
        let event = WatcherEvent {
            kind: told.what.number(),
            state: KeeperState::SyncConnected.number(),
            path: told.path.to_string(),
        };
        frame(&mut self.wire.out, |out| {
            header.write(out);
            event.write(out);
        });
    }
}

async fn finish(
    run: &mut Option<BoxFuture<'static, Result<Ran, Failure>>>,
) -> Result<Ran, Failure> {
    match run {
        Some(run) => run.await,
        None => pending().await,
    }
}
