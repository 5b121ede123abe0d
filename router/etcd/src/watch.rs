//! The Watch service, which multiplexes many watches on one stream.
//!
//! Responses are produced only as the client consumes them, so a slow client delays only its own watches. A watch from
//! a future revision waits for that revision. A progress notification follows every event up to its revision, and
//! precedes every later one (`progress`).
//!
//! As in etcd, a watch may start at the compaction revision and receives the events of that revision.

mod create;
mod events;
mod pace;
mod progress;

use std::collections::{HashMap, VecDeque};
use std::time::Duration;

use caucus_access::{BudgetReservation, ConnectionBudget, PendingProgress, Watches};
use caucus_etcd_wire::etcdserverpb::watch_request::RequestUnion;
use caucus_etcd_wire::etcdserverpb::watch_server::Watch;
use caucus_etcd_wire::etcdserverpb::{
    WatchCancelRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use caucus_etcd_wire::{CancelReason, NO_WATCH, Refusal};
use caucus_ring::Revision;
use caucus_router::watch::{End, WatchMessage, WatchUpdate};
use caucus_router::{Error, Reason};
use futures::FutureExt;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::try_unfold;
use tokio::time::{Instant, sleep_until};
use tonic::codegen::BoxStream;
use tonic::{Request, Response, Status, Streaming};

use self::create::{ConfirmedRevision, EtcdWatchOptions};
use self::pace::WatchProgressState;
use self::progress::{StreamProgress, Update};
use super::oracle::OracleLoss;
use super::reply::{denied, refused};
use super::{EtcdServices, RpcResult};

/// The minimum interval between progress notifications for an idle watch, as in etcd.
const PROGRESS_INTERVAL_MIN: Duration = Duration::from_millis(100);

/// The number of ready updates that a stream takes before it polls its requests and timers again.
const BURST_UPDATES_MAX: u32 = 16;

/// The metadata key with which a client requests an error instead of waiting when there is no leader.
const REQUIRE_LEADER: &str = "hasleader";

#[tonic::async_trait]
impl Watch for EtcdServices {
    type WatchStream = BoxStream<WatchResponse>;

    async fn watch(
        &self,
        request: Request<Streaming<WatchRequest>>,
    ) -> RpcResult<Self::WatchStream> {
        let wants_leader = request.metadata().get(REQUIRE_LEADER);
        let (mut watches, mut leader_gone) = (self.accessor.watches(), OracleLoss::never());
        watches.delay_at_rate_limit();
        watches.end_at_gaps();
        if wants_leader.is_some_and(|wants| wants == "true") {
            watches.require_progress();
            leader_gone = OracleLoss::clone(&self.oracle_loss);
        }
        let every = self.options.watch_progress_interval;
        let every = self.accessor.spread(every.max(PROGRESS_INTERVAL_MIN));
        let session = EtcdWatchStream {
            watches,
            budget: ConnectionBudget::of(request.extensions(), &self.accessor),
            etcd: self.clone(),
            request_stream: Some(request.into_inner()),
            open: HashMap::new(),
            next_id: 0,
            confirmed: None,
            responses: VecDeque::new(),
            progress: StreamProgress::default(),
            every,
            next_look: Instant::now() + every,
            notifying: 0,
            quiet: Vec::new(),
            lately: PendingProgress::default(),
            leader_gone,
            unreadable: self.accessor.until_unreadable(),
            burst: 0,
        };
        // Each response moves the state and the future, so both are kept small.
        let responses = try_unfold(Box::new(session), |mut session| async {
            let response = session.next().await?;
            Ok::<_, Status>(response.map(|response| (response, session)))
        });
        Ok(Response::new(Box::pin(responses)))
    }
}

/// The state of one watch stream.
struct EtcdWatchStream {
    etcd: EtcdServices,
    watches: Watches,
    budget: ConnectionBudget,
    /// The request stream, or `None` after the client has closed it.
    request_stream: Option<Streaming<WatchRequest>>,
    /// The watches are boxed, because about half of the slots of a table are empty.
    open: HashMap<i64, Box<OpenEtcdWatch>>,
    /// The next candidate for an automatically assigned watch id.
    next_id: i64,
    confirmed: Option<ConfirmedRevision>,
    responses: VecDeque<WatchResponse>,
    progress: StreamProgress,
    /// The interval between checks for idle watches. `next_look` is the time of the next check.
    every: Duration,
    next_look: Instant,
    /// The number of watches with `progress_notify`.
    notifying: usize,
    /// The watches that were idle at the last check, while the oracle request for their progress revision is pending.
    quiet: Vec<i64>,
    lately: PendingProgress,
    leader_gone: OracleLoss,
    /// Completes when a follower abandons its copy.
    unreadable: BoxFuture<'static, Error>,
    /// The number of further updates that the stream may take without polling its other sources.
    burst: u32,
}

/// An open watch.
struct OpenEtcdWatch {
    wanted: EtcdWatchOptions,
    pace: WatchProgressState,
    _reservation: BudgetReservation,
}

impl EtcdWatchStream {
    /// Returns the next response, or `None` once the request stream is closed and no watch is open.
    async fn next(&mut self) -> Result<Option<WatchResponse>, Status> {
        loop {
            self.flush();
            if let Some(response) = self.responses.pop_front() {
                return Ok(Some(response));
            }
            if self.request_stream.is_none() && self.open.is_empty() {
                return Ok(None);
            }
            if self.burst > 0
                && let Some(message) = self.watches.next().now_or_never()
            {
                self.burst -= 1;
                self.take(message).await?;
                continue;
            }
            self.burst = BURST_UPDATES_MAX;
            let request = OptionFuture::from(self.request_stream.as_mut().map(Streaming::message));
            let hold = OptionFuture::from(self.progress.hold_deadline().map(sleep_until));
            tokio::select! {
                Some(received) = request => match received? {
                    Some(request) => Box::pin(self.handle_request(request)).await?,
                    // Open watches continue until the client disconnects.
                    None => self.request_stream = None,
                },
                message = self.watches.next() => self.take(message).await?,
                () = sleep_until(self.next_look), if self.notifying > 0 => self.look(),
                Some(()) = hold => self.progress.stop_holding(),
                revision = self.lately.respond() => self.notify(revision),
                () = self.leader_gone.wait() => return Err(Refusal::NoLeader.into()),
                error = &mut self.unreadable => return Err(refused(error)),
                () = self.etcd.shutdown.cancelled() => return Err(Refusal::Stopped.into()),
            }
        }
    }

    async fn handle_request(&mut self, request: WatchRequest) -> Result<(), Status> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(create)) => self.create(create).await,
            Some(RequestUnion::CancelRequest(WatchCancelRequest { watch_id })) => {
                if self.open.contains_key(&watch_id) {
                    self.watches.close(watch_id as u64);
                    self.ended(watch_id, 0, String::new());
                }
                Ok(())
            }
            Some(RequestUnion::ProgressRequest(_)) => {
                if self.etcd.accessor.may_follow() {
                    self.etcd.try_catch_up().await;
                }
                let revision = self.etcd.accessor.granted(self.deadline()).await;
                self.progress.request(revision.map_err(interrupted)?.0);
                Ok(())
            }
            None => Ok(()),
        }
    }

    /// Reads the current revision from the oracle, for a watch with this start revision.
    async fn confirm(&mut self, start: i64, deadline: Instant) -> Result<Revision, Status> {
        // A watch from now on must start after the writes that the followed store has acknowledged.
        if start == 0 && self.etcd.accessor.may_follow() {
            self.etcd.catch_up(deadline).await?;
        }
        let granted = self.etcd.accessor.granted(deadline).await;
        let (revision, at) = (granted.map_err(interrupted)?, Instant::now());
        self.confirmed = Some(ConfirmedRevision { revision, at });
        Ok(revision)
    }

    async fn create(&mut self, create: WatchCreateRequest) -> Result<(), Status> {
        let (deadline, start) = (self.deadline(), create.start_revision);
        // The header must not be below an event that this stream has delivered.
        let delivered = Revision(self.progress.floor());
        let (highest, now) = (self.etcd.accessor.highest().max(delivered), Instant::now());
        let reused = self.confirmed.and_then(|it| it.reuse(start, highest, now));
        let current = match reused {
            Some(current) => current,
            None => self.confirm(start, deadline).await?,
        };
        let wanted = EtcdWatchOptions::read(&create, current).and_then(|mut wanted| {
            // A compaction may have passed the reused revision.
            wanted.spec.strict |= reused.is_some();
            if create.watch_id != 0 && self.open.contains_key(&create.watch_id) {
                return Err(CancelReason::DuplicateId.to_string());
            }
            let reservation = self.budget.watch(create.key.len() + create.range_end.len());
            Ok((
                wanted,
                reservation.map_err(|error| format!("caucus: {}", error.reason))?,
            ))
        });
        let (wanted, _reservation) = match wanted {
            Ok(wanted) => wanted,
            Err(reason) => {
                self.reject(reason, current);
                return Ok(());
            }
        };
        let id = match create.watch_id {
            0 => self.choose_id(),
            id => id,
        };
        let opened = self.watches.open(id as u64, &wanted.spec, deadline).await;
        let from = match opened {
            Ok(from) => from,
            Err(error) => {
                self.reject(cancel_reason(error)?, current);
                return Ok(());
            }
        };
        // A client applies a progress response to all watches that it has at that time, including this one.
        self.progress.add(id, from.0 - 1, current.0);
        self.join_requests(id);
        if wanted.progress_notify {
            if self.notifying == 0 {
                self.next_look = Instant::now() + self.every;
            }
            self.notifying += 1;
        }
        let open = OpenEtcdWatch {
            wanted,
            pace: WatchProgressState::default(),
            _reservation,
        };
        self.open.insert(id, Box::new(open));
        self.responses.push_back(WatchResponse {
            created: true,
            ..self.respond(id, current)
        });
        Ok(())
    }

    /// Reports that a watch was not created.
    fn reject(&mut self, cancel_reason: String, current: Revision) {
        self.responses.push_back(WatchResponse {
            created: true,
            canceled: true,
            cancel_reason,
            ..self.respond(NO_WATCH, current)
        });
    }

    fn choose_id(&mut self) -> i64 {
        while self.open.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        self.next_id - 1
    }

    async fn take(&mut self, message: WatchMessage) -> Result<(), Status> {
        let id = message.watch as i64;
        let (events, through) = match message.update {
            WatchUpdate::Events { events, through } => (events, through),
            WatchUpdate::Ended(end) => {
                let (compacted, why) = match end {
                    End::Compacted { revision } => (revision as i64, String::new()),
                    End::Denied(denial) => (0, denied(denial).to_string()),
                    End::Refused(why) => (0, format!("caucus: {why}")),
                    End::Stalled => return Err(Refusal::NoLeader.into()),
                    End::Lagging { resume } => return Box::pin(self.resume(id, resume)).await,
                };
                self.ended(id, compacted, why);
                return Ok(());
            }
        };
        let Some(open) = self.open.get_mut(&id) else {
            return Ok(());
        };
        let wanted = &open.wanted;
        let events = events.iter().filter(|event| wanted.passes(event));
        let events: Vec<_> = events
            .map(|event| events::to_etcd_event(event, wanted.spec.previous))
            .collect();
        let notifies = open.pace.advance(!events.is_empty());
        let update = Update {
            watch: id,
            events,
            revision: through,
        };
        self.progress.advance(update, notifies, Instant::now());
        Ok(())
    }

    /// Queues the responses that are ready, and asks the watches for the revision that a progress request needs.
    fn flush(&mut self) {
        while let Some(update) = self.progress.pop() {
            let response = self.respond(update.watch, Revision(update.revision));
            let (open, events) = (self.open.get(&update.watch), update.events);
            match open.is_some_and(|open| open.wanted.fragment) {
                true => self.responses.extend(events::divided(response, events)),
                false => self
                    .responses
                    .push_back(WatchResponse { events, ..response }),
            }
        }
        if let Some(revision) = self.progress.take_unasked() {
            for id in self.open.keys() {
                self.watches.reach(*id as u64, Revision(revision));
            }
        }
    }

    /// Asks a new or reopened watch for the revision of the pending progress requests.
    fn join_requests(&mut self, id: i64) {
        if let Some(revision) = self.progress.wanted() {
            self.watches.reach(id as u64, Revision(revision));
        }
    }

    /// Reopens a watch whose client has lagged. Cancelling the watch instead would make the client treat it as
    /// finished.
    async fn resume(&mut self, id: i64, from: u64) -> Result<(), Status> {
        let Some(open) = self.open.get_mut(&id) else {
            return Ok(());
        };
        open.pace.restart();
        let spec = &mut open.wanted.spec;
        (spec.from, spec.strict) = (Some(Revision(from)), false);
        let spec = spec.clone();
        let opened = self.watches.open(id as u64, &spec, self.deadline()).await;
        match opened {
            Ok(_) => self.join_requests(id),
            Err(error) => self.ended(id, 0, cancel_reason(error)?),
        }
        Ok(())
    }

    /// Removes a watch and reports its cancellation.
    fn ended(&mut self, id: i64, compact_revision: i64, cancel_reason: String) {
        self.progress.remove(id);
        let open = self.open.remove(&id);
        self.notifying -= usize::from(open.is_some_and(|open| open.wanted.progress_notify));
        self.responses.push_back(WatchResponse {
            canceled: true,
            compact_revision,
            cancel_reason,
            ..self.respond(id, self.etcd.accessor.highest())
        });
    }

    /// Finds the watches with `progress_notify` that have sent nothing since the last check.
    fn look(&mut self) {
        self.next_look = Instant::now() + self.every;
        if self.lately.is_in_flight() {
            return;
        }
        for (id, open) in &mut self.open {
            if open.wanted.progress_notify && open.pace.look() {
                self.quiet.push(*id);
            }
        }
        if !self.quiet.is_empty() {
            self.lately
                .request_progress(&self.etcd.accessor, self.every);
        }
    }

    /// Schedules a progress notification for each idle watch, to be sent once it reaches `revision`.
    fn notify(&mut self, revision: Option<Revision>) {
        let quiet = std::mem::take(&mut self.quiet);
        let Some(revision) = revision else { return };
        for id in quiet {
            let open = self.open.get_mut(&id);
            if self.progress.has_started(id, revision.0)
                && open.is_some_and(|open| open.pace.request_progress())
            {
                self.watches.reach(id as u64, revision);
            }
        }
    }

    fn respond(&self, watch_id: i64, revision: Revision) -> WatchResponse {
        WatchResponse {
            header: Some(self.etcd.header(revision)),
            watch_id,
            ..WatchResponse::default()
        }
    }

    fn deadline(&self) -> Instant {
        Instant::now() + self.etcd.accessor.options().timeout
    }
}

/// Returns the reason for cancelling a watch that cannot be opened. Only a failure that a retry or another node can avoid
/// ends the stream, because clients then reopen all of its watches, indefinitely.
fn cancel_reason(error: Error) -> Result<String, Status> {
    if error.is_transient() || matches!(error.reason, Reason::Following(_)) {
        return Err(interrupted(error));
    }
    Ok(refused(error).message().to_owned())
}

/// Returns an error after which clients resume their watches. Go's client abandons all watches after `NoLeader`, and after
/// any code except `Unavailable` and `Internal`.
fn interrupted(error: Error) -> Status {
    match error.reason {
        Reason::Following(_) => refused(error),
        Reason::Unavailable(_) | Reason::Deadline => Refusal::Timeout.into(),
        _ => Status::unavailable(format!("caucus: {error}")),
    }
}

#[cfg(test)]
mod tests {
    use caucus_router::{Denial, Outcome};

    use super::*;

    #[test]
    fn a_refusal_cancels_one_watch_and_an_outage_ends_the_stream() {
        let outcome = Outcome::Read;
        let of = |reason| cancel_reason(Error { reason, outcome });
        assert_eq!(
            of(Reason::Limited("2 watches".to_owned())).unwrap(),
            "caucus: 2 watches"
        );
        assert_eq!(
            of(Reason::Denied(Denial::BadToken)).unwrap(),
            "etcdserver: invalid auth token"
        );
        for reason in [
            Reason::Unavailable(String::new()),
            Reason::Busy(String::new()),
        ] {
            let status = of(reason).unwrap_err();
            assert_eq!(status.code(), tonic::Code::Unavailable);
            assert_ne!(status.message(), Refusal::NoLeader.to_string());
        }
    }
}
