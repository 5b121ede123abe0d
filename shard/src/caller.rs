//! The reply handle of a request.

use caucus_api::shard::{EarlyGrant, Position, ReadMark, Reply, Request, Timing};
use caucus_api::{Failure, ReplyBody, ReplyTo, ScanGuard};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The sender of a request, which receives exactly one reply.
pub(crate) struct Caller {
    call: u64,
    /// The highest revision that the caller has seen.
    pub(crate) at_least: u64,
    /// See [`AccountsFloor::rejects`](caucus_peer::AccountsFloor::rejects).
    pub(crate) auth_version: u64,
    pub(crate) arrived: Instant,
    /// The phase timings so far; `None` if the caller did not request timings.
    timing: Option<Timing>,
    /// Timings are returned only if the request takes at least this many microseconds.
    timed_from_us: u32,
    reply: ReplyTo,
    /// Cancelled when the sender of a scan no longer waits.
    pub(crate) gone: Option<CancellationToken>,
    /// Returned with the reply, to save the caller's next write an oracle round.
    pub(crate) read_mark: Option<Box<ReadMark>>,
    /// Returned with a participant's vote, to save the decision an oracle round.
    pub(crate) early_grant: Option<Box<EarlyGrant>>,
    /// The cost of the request's reads so far.
    pub(crate) scanned_bytes: u64,
}

impl Caller {
    pub(crate) fn new(request: &Request, reply: ReplyTo) -> Caller {
        Caller {
            call: request.call,
            at_least: request.at_least,
            auth_version: request.auth_version,
            arrived: Instant::now(),
            timing: (request.timed_from_us > 0).then(Timing::default),
            timed_from_us: request.timed_from_us,
            reply,
            gone: None,
            read_mark: None,
            early_grant: None,
            scanned_bytes: 0,
        }
    }

    /// Creates a caller whose request is cancelled when the guard is dropped.
    pub(crate) fn cancellable(request: &Request, reply: ReplyTo) -> (Caller, ScanGuard) {
        let (mut caller, gone) = (Caller::new(request, reply), CancellationToken::new());
        caller.gone = Some(gone.clone());
        (caller, Box::new(gone.drop_guard()))
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.gone.as_ref().is_some_and(|gone| gone.is_cancelled())
    }

    /// Records the time at which the request was dequeued.
    pub(crate) fn taken(&mut self, now: Instant) {
        if let Some(timing) = &mut self.timing {
            timing.taken_us = micros(self.arrived, now);
        }
    }

    /// Records the time at which the request got its revision.
    pub(crate) fn ordered(&mut self, now: Instant) {
        if let Some(timing) = &mut self.timing {
            timing.ordered_us = micros(self.arrived, now);
        }
    }

    /// Creates a caller for a local task, with the receiver of its reply.
    pub(crate) fn here() -> (Caller, oneshot::Receiver<Reply>) {
        let (reply_sender, response) = oneshot::channel();
        let reply = Box::new(move |reply| _ = reply_sender.send(reply));
        (Caller::new(&Request::default(), reply), response)
    }

    /// Replies at `revision`, or at the highest revision that the caller has seen if that is newer.
    pub(crate) fn respond(self, body: ReplyBody, revision: u64) {
        self.respond_at(None, body, revision);
    }

    /// Like `respond`, but includes a position in the group's log.
    pub(crate) fn respond_at(self, position: Option<Position>, body: ReplyBody, revision: u64) {
        let revision = revision.max(self.at_least);
        self.respond_as_of(revision, position, body);
    }

    /// Returns the caller with a wrapped reply handle.
    pub(crate) fn map_reply(mut self, wrap: impl FnOnce(ReplyTo) -> ReplyTo) -> Caller {
        self.reply = wrap(self.reply);
        self
    }

    /// Delays the reply by the simulated time of the scan that starts now, and holds the scan's permit until then.
    pub(crate) fn after_simulated_scan(
        mut self,
        clock: fn() -> std::time::Duration,
        permit: impl Send + 'static,
    ) -> Caller {
        let (reply_to, start) = (self.reply, clock());
        self.reply = Box::new(move |reply| {
            let scan = tokio::time::sleep(clock() - start);
            tokio::spawn(async move {
                scan.await;
                drop(permit);
                reply_to(reply);
            });
        });
        self
    }

    /// Replies at exactly this revision.
    pub(crate) fn respond_as_of(self, revision: u64, position: Option<Position>, body: ReplyBody) {
        (self.reply)(Reply {
            call: self.call,
            revision,
            body: Some(body),
            position,
            read_mark: self.read_mark,
            early_grant: self.early_grant,
            scanned_bytes: self.scanned_bytes,
            timing: self.timing.and_then(|timing| {
                let answered_us = micros(self.arrived, Instant::now());
                let timing = Timing {
                    answered_us,
                    ..timing
                };
                (answered_us >= self.timed_from_us).then_some(timing)
            }),
        });
    }

    pub(crate) fn fail(self, failure: Failure) {
        self.respond(ReplyBody::Error(failure.into()), 0);
    }
}

/// Returns the elapsed microseconds, at least 1, because 0 means unset.
fn micros(since: Instant, now: Instant) -> u32 {
    let passed = now.saturating_duration_since(since).as_micros();
    u32::try_from(passed).unwrap_or(u32::MAX).max(1)
}
