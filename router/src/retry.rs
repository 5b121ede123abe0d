//! The retry policy: a pure function of the error and the current time.
//!
//! Both reads and writes are safe to retry, because a write carries the same request id on each attempt. They differ on
//! failure: if any attempt of a write may have been received, its outcome is unknown, whatever later attempts returned.

use std::time::Duration;

use caucus_api::Failure;
use caucus_api::shard::NoOpMode;
use caucus_node_client::CallError;
use caucus_planted as planted;
use caucus_ring::{Epoch, NodeId};
use caucus_sync::Backoff;
use tokio::time::Instant;

use crate::{Error, Outcome, Reason};

/// The initial backoff, which doubles on each retry.
const PAUSE_MIN: Duration = Duration::from_millis(4);
/// The maximum backoff.
const PAUSE_MAX: Duration = Duration::from_millis(128);
/// The number of retries at the initial backoff while keys are moving. A freeze is short, and a doubled backoff would
/// outlast it.
const MOVE_POLLS_MAX: u32 = 24;
/// The maximum number of consecutive attempts without backoff, enough to try each replica of a group.
const REDIRECTS_MAX: u32 = 4;
/// The maximum number of times that the time limit of an attempt doubles.
const DOUBLINGS_MAX: u32 = 5;

/// The failure of an attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum AttemptError {
    /// The node returned an error.
    Failure(Failure),
    /// The transport failed.
    Call(CallError),
    /// The attempt timed out.
    NoAnswer,
    /// There is no cluster map yet, or no group in it serves the key.
    NoGroup,
}

/// The action to take after a failed attempt.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum RetryStep {
    /// Retry immediately, on the given node or the next replica.
    Redirect(Option<NodeId>),
    /// Retry when a map of this epoch arrives, or after this backoff at the latest.
    Refresh(Epoch, Duration),
    /// Retry after this backoff.
    Pause(Duration),
    /// Fail with this error.
    GiveUp(Error),
}

/// The retry state of one request.
#[derive(Debug, Clone, Default)]
pub(crate) struct Retry {
    is_write: bool,
    /// Whether the write takes no revision, so that a follower executes it.
    is_compaction: bool,
    /// The jitter seed, which spreads out the retries of requests that failed together.
    seed: u64,
    pauses: u32,
    move_polls: u32,
    redirects: u32,
    /// The number of attempts that have timed out.
    timeouts: u32,
    /// Whether an attempt may have been received without a response.
    unknown: bool,
    /// The reason to report if the deadline passes without another response.
    seen: Option<Reason>,
    /// Whether the last failure was only a redirect to the leader.
    is_redirected: bool,
    /// How the write may be skipped if it is a no-op.
    no_op_mode: NoOpMode,
    /// Whether the request may wait in a lock queue. A retry would not leave that queue, but join it a second time.
    may_queue: bool,
    /// Whether the client can send the write without its idempotency key.
    has_optional_key: bool,
    /// Whether the request is one of several steps that belong together.
    is_completing: bool,
}

impl Retry {
    /// Creates the state for a request that has not been sent yet.
    pub(crate) fn new(is_write: bool, seed: u64) -> Retry {
        Retry {
            is_write,
            seed,
            ..Retry::default()
        }
    }

    /// Like [`new`](Self::new), for a compaction.
    pub(crate) fn of_compaction(seed: u64) -> Retry {
        Retry {
            is_compaction: true,
            ..Retry::new(true, seed)
        }
    }

    /// Sets whether the request may wait in a lock queue.
    #[must_use]
    pub(crate) fn with_queueing(self, may_queue: bool) -> Retry {
        Retry { may_queue, ..self }
    }

    /// Sets whether a full table of idempotency keys fails the write at once. Other writes wait for a key to expire.
    #[must_use]
    pub(crate) fn with_optional_key(self, has_optional_key: bool) -> Retry {
        Retry {
            has_optional_key,
            ..self
        }
    }

    /// Sets whether the request is one of several steps that belong together.
    pub(crate) fn set_completing(&mut self, is_completing: bool) {
        self.is_completing = is_completing;
    }

    /// Whether a final refusal because of overload would leave work half done, or its outcome unknown.
    fn has_begun(&self) -> bool {
        self.is_completing || (self.is_write && self.unknown)
    }

    /// Returns whether the request may wait in a lock queue.
    pub(crate) fn may_queue(&self) -> bool {
        self.may_queue
    }

    /// Allows the write to be skipped if it would change nothing.
    #[must_use]
    pub(crate) fn with_no_op_mode(self, no_op_mode: NoOpMode) -> Retry {
        Retry { no_op_mode, ..self }
    }

    /// Returns the no-op skipping mode for the next attempt. Skipping is disabled once the write may have been
    /// executed, because the check would then see the write's own changes.
    pub(crate) fn no_op_mode(&self) -> NoOpMode {
        match self.unknown {
            true => NoOpMode::Execute,
            false => self.no_op_mode,
        }
    }

    /// Returns whether an attempt may have been received without a response.
    pub(crate) fn is_unknown(&self) -> bool {
        self.unknown
    }

    /// Merges in the unknown-outcome flag from another retry state of the same request.
    pub(crate) fn merge_unknown(&mut self, is_unknown: bool) {
        self.unknown |= is_unknown;
    }

    /// Returns how long the next attempt may wait for a responsive leader, or `None` if no attempt has timed out yet.
    /// The limit doubles with each timeout, so that a write that takes longer than `attempt_timeout` still succeeds.
    pub(crate) fn extended_limit(
        &self,
        attempt_timeout: impl FnOnce() -> Duration,
    ) -> Option<Duration> {
        let factor = 1 << self.timeouts.min(DOUBLINGS_MAX);
        (self.timeouts > 0).then(|| attempt_timeout().saturating_mul(factor))
    }

    /// Records that the group has a working leader, so that earlier failures no longer explain a missed deadline.
    pub(crate) fn leader_confirmed(&mut self) {
        self.seen = None;
    }

    /// Returns the action to take after a failed attempt.
    pub(crate) fn step(
        &mut self,
        error: AttemptError,
        now: Instant,
        deadline: Instant,
    ) -> RetryStep {
        self.unknown |= may_have_been_applied(&error);
        self.timeouts += u32::from(error == AttemptError::NoAnswer);
        if let Some(reason) = final_reason(&error) {
            return self.give_up(reason);
        }
        let is_shed = error.is_overloaded() && !self.has_begun();
        if is_shed || (self.has_optional_key && !self.unknown && is_key_table_full(&error)) {
            return self.give_up(reason(&error));
        }
        let left = deadline.saturating_duration_since(now);
        let names_leader = matches!(
            error,
            AttemptError::Failure(Failure::NotLeader { leader: Some(_) })
        );
        let was_redirected = std::mem::replace(&mut self.is_redirected, names_leader);
        match error {
            // The group has a leader, but the leader is slow.
            AttemptError::NoAnswer if was_redirected => self.seen = None,
            // A timeout gives no information about the group, so the previous reason is kept.
            AttemptError::NoAnswer => {}
            AttemptError::Failure(_) | AttemptError::Call(_) | AttemptError::NoGroup => {
                self.seen = Some(reason(&error));
            }
        }
        let step = match error {
            AttemptError::Failure(Failure::NotLeader { leader }) => {
                self.redirect(leader.map(NodeId))
            }
            AttemptError::Failure(Failure::NoReplica)
            | AttemptError::Call(CallError::Unreachable { .. } | CallError::Broken { .. })
            | AttemptError::NoAnswer => self.redirect(None),
            AttemptError::Failure(Failure::Moved { epoch }) => {
                RetryStep::Refresh(Epoch(epoch), self.move_pause())
            }
            AttemptError::NoGroup => RetryStep::Refresh(Epoch(1), self.move_pause()),
            // The error does not name the epoch of the rules, but the router already subscribes to maps.
            AttemptError::Failure(Failure::Rules) => {
                RetryStep::Refresh(Epoch(0), self.next_pause())
            }
            // The retry waits for the node's accounts, which a longer backoff would not deliver any sooner.
            AttemptError::Failure(failure) if failure.is_outdated_accounts() => {
                RetryStep::Pause(PAUSE_MIN)
            }
            AttemptError::Failure(_) | AttemptError::Call(CallError::Busy { .. }) => {
                RetryStep::Pause(self.next_pause())
            }
        };
        let wait = match &step {
            RetryStep::Refresh(_, pause) | RetryStep::Pause(pause) => *pause,
            RetryStep::Redirect(_) | RetryStep::GiveUp(_) => Duration::ZERO,
        };
        if wait >= left {
            let reason = self.seen.take().unwrap_or(Reason::Deadline);
            return self.give_up(reason);
        }
        step
    }

    fn redirect(&mut self, to: Option<NodeId>) -> RetryStep {
        if self.redirects < REDIRECTS_MAX {
            self.redirects += 1;
            return RetryStep::Redirect(to);
        }
        self.redirects = 0;
        RetryStep::Pause(self.next_pause())
    }

    /// Returns the backoff of a request whose keys have no known owner at the moment.
    fn move_pause(&mut self) -> Duration {
        self.move_polls += 1;
        match self.move_polls <= MOVE_POLLS_MAX {
            true => PAUSE_MIN,
            false => self.next_pause(),
        }
    }

    /// Returns the next backoff, of which half is fixed and half is random jitter.
    pub(crate) fn next_pause(&mut self) -> Duration {
        let pause = Backoff::new(PAUSE_MIN, PAUSE_MAX).seeded_delay(self.pauses, self.seed);
        self.pauses += 1;
        pause
    }

    /// Returns the error of a request whose deadline has passed before its next attempt.
    pub(crate) fn expired(&self) -> Error {
        self.error(self.seen.clone().unwrap_or(Reason::Deadline))
    }

    /// Replaces the next step of a write that needs a revision, because the cluster follows another store.
    pub(crate) fn refuse_write(&self, step: RetryStep, refusal: &str) -> RetryStep {
        match self.is_write && !self.is_compaction {
            true => self.give_up(Reason::Following(refusal.to_owned())),
            false => step,
        }
    }

    /// Returns the step that ends the request, with the outcome of its attempts so far.
    pub(crate) fn give_up(&self, reason: Reason) -> RetryStep {
        RetryStep::GiveUp(self.error(reason))
    }

    fn error(&self, reason: Reason) -> Error {
        let outcome = match (self.is_write, self.unknown) {
            (false, _) => Outcome::Read,
            (true, false) => Outcome::NotApplied,
            (true, true) if planted::is(planted::UNKNOWN_TOLD_AS_FAILED) => Outcome::NotApplied,
            (true, true) => Outcome::Unknown,
        };
        Error::new(reason, outcome)
    }
}

impl AttemptError {
    /// Whether an overloaded group has refused the attempt.
    pub(crate) fn is_overloaded(&self) -> bool {
        matches!(self, AttemptError::Failure(failure) if failure.is_overloaded())
    }

    /// Whether the node knows of newer accounts than those that have authorized the attempt.
    pub(crate) fn is_outdated_accounts(&self) -> bool {
        matches!(self, AttemptError::Failure(failure) if failure.is_outdated_accounts())
    }

    /// Returns a low-cardinality metric label.
    pub(crate) fn label(&self) -> &'static str {
        match self {
            AttemptError::Failure(failure) => match failure {
                Failure::NotLeader { .. } => "not_leader",
                Failure::Moved { .. } => "moved",
                Failure::Busy(_) => "busy",
                Failure::Unavailable { .. } => "unavailable",
                Failure::NoReplica => "no_replica",
                Failure::Internal(_) => "internal",
                Failure::Rules => "rules",
                Failure::NoSpace(_)
                | Failure::Expired
                | Failure::FutureRevision
                | Failure::Compacted { .. }
                | Failure::Conflict
                | Failure::IdempotencyKeyReused
                | Failure::Invalid(_)
                | Failure::Deadline { .. } => "final",
            },
            AttemptError::Call(CallError::Unreachable { .. }) => "unreachable",
            AttemptError::Call(CallError::Broken { .. }) => "broken",
            AttemptError::Call(CallError::Busy { .. }) => "busy",
            AttemptError::NoAnswer => "no_answer",
            AttemptError::NoGroup => "no_group",
        }
    }
}

pub(crate) fn may_have_been_applied(error: &AttemptError) -> bool {
    match error {
        AttemptError::Failure(failure) => failure.is_unknown(),
        AttemptError::Call(error) => !error.is_unsent(),
        AttemptError::NoAnswer => true,
        AttemptError::NoGroup => false,
    }
}

fn is_key_table_full(error: &AttemptError) -> bool {
    matches!(error, AttemptError::Failure(Failure::Busy(queue)) if queue.ends_with("idempotency keys"))
}

fn final_reason(error: &AttemptError) -> Option<Reason> {
    match error {
        AttemptError::Failure(failure) => match failure {
            Failure::NoSpace(nodes) => Some(Reason::NoSpace(nodes.clone())),
            Failure::Expired => Some(Reason::Expired),
            Failure::FutureRevision => Some(Reason::FutureRevision),
            Failure::Compacted { revision } => Some(Reason::Compacted {
                revision: *revision,
            }),
            Failure::Conflict => Some(Reason::Conflict),
            Failure::IdempotencyKeyReused => Some(Reason::IdempotencyKeyReused),
            Failure::Invalid(why) => Some(Reason::Invalid(why.clone())),
            Failure::Deadline { .. } => Some(Reason::Deadline),
            Failure::Busy(queue) if failure.is_too_many_listings() => {
                Some(Reason::Busy(queue.clone()))
            }
            Failure::NotLeader { .. }
            | Failure::Moved { .. }
            | Failure::Busy(_)
            | Failure::Unavailable { .. }
            | Failure::NoReplica
            | Failure::Internal(_)
            | Failure::Rules => None,
        },
        AttemptError::Call(_) | AttemptError::NoAnswer | AttemptError::NoGroup => None,
    }
}

/// Returns the reason to report if the deadline passes after this error.
fn reason(error: &AttemptError) -> Reason {
    match error {
        AttemptError::Failure(Failure::Busy(what)) => Reason::Busy(what.clone()),
        AttemptError::Failure(failure) => Reason::Unavailable(failure.to_string()),
        AttemptError::Call(error @ CallError::Busy { .. }) => Reason::Busy(error.to_string()),
        AttemptError::Call(error) => Reason::Unavailable(error.to_string()),
        AttemptError::NoAnswer => Reason::Deadline,
        AttemptError::NoGroup => {
            Reason::Unavailable("no group is known to serve the key yet".to_owned())
        }
    }
}

#[cfg(test)]
#[path = "retry_tests.rs"]
mod tests;
