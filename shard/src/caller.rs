//! The way back to the sender of a request.

use caucus_api::shard::{Position, Reply, Request, Timing};
use caucus_api::{Failure, ReplyBody, ReplyTo, ScanGuard};
use tokio::sync::oneshot;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

/// The sender of a request, who gets one answer.
pub(crate) struct Caller {
    call: u64,
    /// The highest revision that it has seen.
    pub(crate) at_least: u64,
    /// Since when it waits, and what has been done meanwhile; `None`: it doesn't want to know.
    timing: Option<(Instant, Timing)>,
    /// It only wants to know if its answer takes so many microseconds.
    timed_from_us: u32,
    reply: ReplyTo,
    /// Cancelled when the sender of a scan no longer waits.
    pub(crate) gone: Option<CancellationToken>,
}

impl Caller {
    pub(crate) fn new(request: &Request, reply: ReplyTo) -> Caller {
        Caller {
            call: request.call,
            at_least: request.at_least,
            timing: (request.timed_from_us > 0).then(|| (Instant::now(), Timing::default())),
            timed_from_us: request.timed_from_us,
            reply,
            gone: None,
        }
    }

    /// A caller that has gone once the guard is dropped.
    pub(crate) fn cancellable(request: &Request, reply: ReplyTo) -> (Caller, ScanGuard) {
        let (mut caller, gone) = (Caller::new(request, reply), CancellationToken::new());
        caller.gone = Some(gone.clone());
        (caller, Box::new(gone.drop_guard()))
    }

    pub(crate) fn is_gone(&self) -> bool {
        self.gone.as_ref().is_some_and(|gone| gone.is_cancelled())
    }

    /// Notes that its turn has come.
    pub(crate) fn taken(&mut self, now: Instant) {
        if let Some((since, timing)) = &mut self.timing {
            timing.taken_us = micros(*since, now);
        }
    }

    /// Notes that it has a revision.
    pub(crate) fn ordered(&mut self, now: Instant) {
        if let Some((since, timing)) = &mut self.timing {
            timing.ordered_us = micros(*since, now);
        }
    }

    /// A task of this very node, and its answer.
    pub(crate) fn here() -> (Caller, oneshot::Receiver<Reply>) {
        let (told, answer) = oneshot::channel();
        let reply = Box::new(move |reply| _ = told.send(reply));
        let caller = Caller {
            call: 0,
            at_least: 0,
            timing: None,
            timed_from_us: 0,
            reply,
            gone: None,
        };
        (caller, answer)
    }

    /// Answers as of a revision, or as of what the caller has seen if that is newer.
    pub(crate) fn answer(self, body: ReplyBody, revision: u64) {
        self.answer_at(None, body, revision);
    }

    /// The same of what stands in one place of the group's log.
    pub(crate) fn answer_at(self, position: Option<Position>, body: ReplyBody, revision: u64) {
        let revision = revision.max(self.at_least);
        self.answer_as_of(revision, position, body);
    }

    /// Answers as of this very revision.
    pub(crate) fn answer_as_of(self, revision: u64, position: Option<Position>, body: ReplyBody) {
        (self.reply)(Reply {
            call: self.call,
            revision,
            body: Some(body),
            position,
            timing: self.timing.and_then(|(since, timing)| {
                let answered_us = micros(since, Instant::now());
                let timing = Timing {
                    answered_us,
                    ..timing
                };
                (answered_us >= self.timed_from_us).then_some(timing)
            }),
        });
    }

    pub(crate) fn fail(self, failure: Failure) {
        self.answer(ReplyBody::Error(failure.into()), 0);
    }
}

/// At least one: 0 is no time.
fn micros(since: Instant, now: Instant) -> u32 {
    let passed = now.saturating_duration_since(since).as_micros();
    u32::try_from(passed).unwrap_or(u32::MAX).max(1)
}

/// A queue of a group takes no more.
pub(crate) fn queue_is_full(of: &str) -> Failure {
    Failure::Busy(format!("the group's queue of {of}"))
}
