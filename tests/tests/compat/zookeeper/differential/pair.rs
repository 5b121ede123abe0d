//! Runs each step on both servers, and compares the responses and the events of all sessions.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;

use caucus_zookeeper_wire::client::{Client, ZkReply};
use caucus_zookeeper_wire::{ConnectResponse, EventType, Path, Request, WatcherEvent};
use futures::future::{try_join, try_join_all};

use super::responses::ZkNumbering;
use super::watches::RecordedWatches;
use super::{Compared, SERVERS, ZkCoverage};

/// The session of the superuser, which watches all znodes of the seed.
pub(super) const OBSERVER: usize = 0;
const SHOWN_LINES: usize = 60;

/// The events of a step must have ZooKeeper's order, except where the manual defines another one.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum ZkEventOrder {
    Same,
    /// The end of a session deletes its znodes in path order.
    ByPath,
    /// Missed events follow the latest changes of their znodes.
    Missed,
}

/// A session on one server.
pub(super) struct ComparedSession {
    server: &'static str,
    pub(super) client: Client,
    pub(super) watches: RecordedWatches,
    /// The events of the current step.
    events: Vec<WatcherEvent>,
}

impl ComparedSession {
    /// Pipelines the requests. Returns each response with the number of events that precede it.
    async fn send(&mut self, requests: &[Request]) -> Compared<Vec<(ZkReply, usize)>> {
        let failed = |error| format!("{}: {error}\nrequests: {requests:?}", self.server);
        requests
            .iter()
            .for_each(|it| self.client.enqueue(it.clone()));
        self.client.flush().await.map_err(failed)?;
        let mut replies = Vec::new();
        for request in requests {
            let reply = self.client.respond().await.map_err(failed)?;
            for event in self.client.take_events() {
                self.watches.on_event(&event);
                self.events.push(event);
            }
            self.watches.on_reply(request, &reply);
            replies.push((reply, self.events.len()));
        }
        Ok(replies)
    }

    /// Sends a request to this server alone.
    pub(super) async fn probe(&mut self, request: Request) -> Compared<ZkReply> {
        let reply = self.client.call(request).await;
        reply.map_err(|error| format!("{}: {error}", self.server))
    }
}

pub(super) fn differs<T>(what: &str, theirs: &dyn Debug, ours: &dyn Debug) -> Compared<T> {
    Err(format!(
        "{what}\n  ZooKeeper: {theirs:?}\n  Caucus:    {ours:?}"
    ))
}

#[derive(Default)]
pub(super) struct ZkServerPair {
    pub(super) addresses: [Vec<String>; 2],
    /// The connected sessions.
    pub(super) sessions: BTreeMap<usize, [ComparedSession; 2]>,
    /// The existing znodes, according to the observer's events.
    pub(super) znodes: BTreeSet<String>,
    pub(super) coverage: ZkCoverage,
    numbering: ZkNumbering,
    log: Vec<String>,
}

impl ZkServerPair {
    pub(super) fn note(&mut self, line: String) {
        self.log.push(line);
    }

    pub(super) fn count(&mut self, name: &str) {
        *self.coverage.entry(name.to_owned()).or_default() += 1;
    }

    pub(super) fn recent_steps(&self) -> String {
        self.log[self.log.len().saturating_sub(SHOWN_LINES)..].join("\n")
    }

    pub(super) fn session(&mut self, id: usize) -> &mut [ComparedSession; 2] {
        self.sessions.get_mut(&id).expect("a connected session")
    }

    /// Opens or resumes a session, and compares the negotiated timeouts. A timeout of 0 is a refusal.
    pub(super) async fn connect(
        &mut self,
        id: usize,
        node: usize,
        timeout_ms: i32,
        resumed: Option<&[(ConnectResponse, i64); 2]>,
    ) -> Compared {
        let verb = resumed.map_or("opens", |_| "resumes");
        self.note(format!(
            "session {id} {verb} on node {}",
            node % self.addresses[1].len() + 1
        ));
        let connect = async |side: usize| -> Compared<ComparedSession> {
            let (server, nodes) = (SERVERS[side], &self.addresses[side]);
            let resumed = resumed.map(|it| (&it[side].0, it[side].1));
            let client = Client::resume(&nodes[node % nodes.len()], timeout_ms, resumed).await;
            Ok(ComparedSession {
                server,
                client: client
                    .map_err(|error| format!("{server}: the handshake failed: {error}"))?,
                watches: RecordedWatches::default(),
                events: Vec::new(),
            })
        };
        let both = try_join(connect(0), connect(1)).await?;
        let (theirs, ours) = (both.0.client.session(), both.1.client.session());
        let known = self.numbering.sessions.entry(theirs.session);
        if theirs.timeout_ms != ours.timeout_ms || *known.or_insert(ours.session) != ours.session {
            return differs("the handshakes differ", theirs, ours);
        }
        if theirs.timeout_ms > 0 {
            self.sessions.insert(id, both.into());
        }
        Ok(())
    }

    /// Pipelines requests on one session, and compares their responses and all events.
    pub(super) async fn step(&mut self, id: usize, requests: &[Request]) -> Compared {
        self.exchange(id, [requests; 2]).await?;
        self.settle(ZkEventOrder::Same).await
    }

    /// Sends each server its requests, and compares the responses.
    pub(super) async fn exchange(&mut self, id: usize, requests: [&[Request]; 2]) -> Compared {
        self.note(format!("session {id} sends {} requests", requests[0].len()));
        let [theirs, ours] = self.session(id);
        let (theirs, ours) = try_join(theirs.send(requests[0]), ours.send(requests[1])).await?;
        for ((request, (theirs, due)), (ours, arrived)) in requests[0].iter().zip(theirs).zip(ours)
        {
            self.note(format!("  {request:?} -> {theirs:?}"));
            if !self.numbering.same_reply(request, [&theirs, &ours]) {
                return differs(
                    &format!("the responses to {request:?} differ"),
                    &theirs,
                    &ours,
                );
            }
            // An event may precede the responses to earlier pipelined requests, but must never be late.
            if arrived < due {
                let what = format!("an event is missing before the response to {request:?}");
                let [theirs, ours] = self.session(id);
                return differs(&what, &&theirs.events[..due], &&ours.events[..arrived]);
            }
            match theirs.response {
                Ok(_) => self.count(Request::name(request.kind())),
                Err(code) => self.count(&format!("{code:?}")),
            }
        }
        Ok(())
    }

    /// Ends a step. Each session receives all its events before the response to a `sync`.
    pub(super) async fn settle(&mut self, order: ZkEventOrder) -> Compared {
        let sync = [Request::Sync(Path { path: "/".into() })];
        try_join_all(
            self.sessions
                .values_mut()
                .flatten()
                .map(|it| it.send(&sync)),
        )
        .await?;
        let ids: Vec<usize> = self.sessions.keys().copied().collect();
        ids.into_iter()
            .try_for_each(|id| self.compare_events(id, order))
    }

    pub(super) fn compare_events(&mut self, id: usize, order: ZkEventOrder) -> Compared {
        let [mut expected, mut found] = self
            .session(id)
            .each_mut()
            .map(|it| std::mem::take(&mut it.events));
        let deleted = found
            .iter()
            .filter(|it| it.kind == EventType::NodeDeleted.number());
        if order == ZkEventOrder::ByPath && !deleted.is_sorted_by_key(|it| &it.path) {
            return differs("the deletions are not in path order", &expected, &found);
        }
        if order != ZkEventOrder::Same {
            for events in [&mut expected, &mut found] {
                events.sort_by_key(|it| (it.path.clone(), it.kind));
            }
        }
        if expected != found {
            return differs(
                &format!("the events of session {id} differ"),
                &expected,
                &found,
            );
        }
        let [theirs, ours] = self.session(id);
        if theirs.watches != ours.watches {
            let what = "an event precedes the response that sets its watch";
            return differs(what, &theirs.watches, &ours.watches);
        }
        if !expected.is_empty() {
            self.note(format!("  session {id} receives {expected:?}"));
        }
        for event in expected {
            match order == ZkEventOrder::Missed {
                true => self.count("missed-event"),
                false => self.count(&format!("event-{}", event.kind)),
            }
            match (id, EventType::of(event.kind)) {
                (OBSERVER, Some(EventType::NodeCreated)) => _ = self.znodes.insert(event.path),
                (OBSERVER, Some(EventType::NodeDeleted)) => _ = self.znodes.remove(&event.path),
                _ => {}
            }
        }
        Ok(())
    }
}
