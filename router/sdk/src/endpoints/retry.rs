//! The retry rules of all requests, waits and streams: the section "Failover" in `docs/reference/clients.md`.
//!
//! The Python client has the same rules in `_transport.py`.

use std::time::Duration;

use bytes::Bytes;
use caucus_http_types::problem as reported;
use caucus_sync::Backoff;
use hyper::Method;
use hyper::header::{HeaderValue, RETRY_AFTER};
use hyper::http::response::Parts;
use tokio::time::{Instant, sleep};

use super::error::problem;
use super::{ApiRequest, Endpoints, Error};

/// The pauses between rounds of attempts.
pub(crate) const ROUND_BACKOFF: Backoff =
    Backoff::new(Duration::from_millis(200), Duration::from_secs(2));
pub(super) const UNKNOWN_SUFFIX: &str = "; an earlier attempt may have been applied";
/// The detail of `not_signed_in` for a request that was authenticated before its user changed. Wrong credentials have another.
const LAPSED: &str = "the token is invalid or has expired";

/// The point at which a request starts no further attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RetryLimit {
    /// The client's timeout, extended by the request's wait.
    Timeout,
    Time(Duration),
    Rounds(u32),
    /// No limit.
    Stream,
}

/// A failed attempt at one endpoint.
#[derive(Debug)]
pub(crate) struct EndpointFailure {
    error: Error,
    retry_after: Duration,
    /// Whether the attempt may have been applied, if it was a write.
    is_unknown: bool,
    /// Whether the response has `outcome: not_applied`.
    is_not_applied: bool,
    is_permanent: bool,
}

impl From<Error> for EndpointFailure {
    fn from(error: Error) -> EndpointFailure {
        EndpointFailure {
            retry_after: Duration::ZERO,
            is_unknown: matches!(error, Error::NoAnswer { unsent: false, .. }),
            is_not_applied: false,
            is_permanent: !error.is_retryable(),
            error,
        }
    }
}

impl From<EndpointFailure> for Error {
    fn from(failure: EndpointFailure) -> Error {
        failure.error
    }
}

/// The place of the next attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum RetryRule {
    Never,
    SameNode,
    NextNode,
    EachNodeOnce,
}

impl Endpoints {
    /// Returns the failure that an error response stands for.
    pub(super) fn refusal(&self, head: &Parts, body: &[u8]) -> EndpointFailure {
        let mut problem = problem(head.status, &head.headers, body);
        // A retry presents the password or the certificate again, but a token stays invalid.
        let has_token = |header: &HeaderValue| !header.as_bytes().starts_with(b"Basic ");
        problem.retryable |= problem.code == "not_signed_in"
            && problem.detail.contains(LAPSED)
            && !self.authorization.as_ref().is_some_and(has_token);
        let seconds = head.headers.get(RETRY_AFTER);
        let seconds = seconds.and_then(|value| value.to_str().ok()?.parse::<u32>().ok());
        let is_not_applied = serde_json::from_slice::<reported::ProblemDetails>(body)
            .is_ok_and(|details| details.is_not_applied());
        EndpointFailure {
            retry_after: Duration::from_secs(u64::from(seconds.unwrap_or(0))),
            is_unknown: head.status.is_server_error() && !is_not_applied,
            is_not_applied,
            ..EndpointFailure::from(Error::Refused(problem))
        }
    }
}

impl EndpointFailure {
    pub(super) fn permanent(error: Error) -> EndpointFailure {
        EndpointFailure {
            is_permanent: true,
            ..EndpointFailure::from(error)
        }
    }

    pub(super) fn is_response(&self) -> bool {
        self.error.code().is_some()
    }

    fn is_busy(&self) -> bool {
        self.error.code() == Some("busy")
    }

    fn is_unsent(&self) -> bool {
        matches!(self.error, Error::NoAnswer { unsent: true, .. })
    }

    /// Whether the attempt was not sent, or its response has `outcome: not_applied`.
    pub(super) fn has_no_effect(&self) -> bool {
        self.is_unsent() || self.is_not_applied
    }

    /// Whether the node has responded that a group did not serve the request in time.
    pub(super) fn is_group_unavailable(&self) -> bool {
        matches!(self.error.code(), Some("unavailable" | "deadline"))
    }

    /// With TLS 1.3, the server's rejection of a client certificate arrives as an alert after the handshake.
    fn is_tls(&self) -> bool {
        let causes = ["fatal alert", "peer certificate", "corrupt message"];
        matches!(&self.error, Error::NoAnswer { reason, .. } if causes.iter().any(|cause| reason.contains(*cause)))
    }

    /// Whether a quota or a lease limit is exhausted. Only the detail distinguishes these from the limits that a pause lifts.
    fn is_lasting_limit(&self) -> bool {
        let causes = ["the quota allows at most", "leases per node"];
        matches!(&self.error, Error::Refused(problem) if causes.iter().any(|cause| problem.detail.contains(*cause)))
    }

    /// Whether the group has no room for an idempotency key, and none of the router's attempts can have been applied.
    pub(super) fn is_key_refused(&self) -> bool {
        let cause = "queue of idempotency keys";
        self.is_not_applied
            && matches!(&self.error, Error::Refused(problem) if problem.code == "busy" && problem.detail.contains(cause))
    }

    fn rule(&self, request: &ApiRequest) -> RetryRule {
        let has_key = request.headers.contains_key("idempotency-key");
        let outlasts_conflicts = request.retry_limit != RetryLimit::Timeout || has_key;
        // A step of a restore or an undo may need the space that an earlier step has freed, and usage is measured late.
        let is_single_call = match request.retry_limit {
            RetryLimit::Timeout => true,
            RetryLimit::Time(_) => has_key,
            RetryLimit::Rounds(_) | RetryLimit::Stream => false,
        };
        match self.error.code() {
            code @ Some(_) if code == request.node_specific => RetryRule::EachNodeOnce,
            _ if self.is_permanent => RetryRule::Never,
            // These errors are the result of the call.
            Some("not_acquired" | "no_leader" | "begun" | "age_unknown") => RetryRule::Never,
            Some("conflict" | "in_progress") if !outlasts_conflicts => RetryRule::Never,
            Some("limit_reached") if is_single_call && self.is_lasting_limit() => RetryRule::Never,
            // A failover must not evade a rate limit, which each node enforces separately.
            Some("limit_reached" | "429 Too Many Requests") => RetryRule::SameNode,
            _ => RetryRule::NextNode,
        }
    }
}

/// The retries of a batch, whose operations fail separately. All requests share one limit, which each progress restarts.
#[derive(Debug)]
pub struct BatchRetries<'a> {
    endpoints: &'a Endpoints,
    state: RetryState,
}

impl<'a> BatchRetries<'a> {
    /// Starts the limit.
    pub fn new(endpoints: &'a Endpoints) -> BatchRetries<'a> {
        let state = RetryState {
            is_batch: true,
            ..RetryState::new()
        };
        BatchRetries { endpoints, state }
    }

    /// Like [`Endpoints::send`], but also retries a request that is not [repeatable](ApiRequest::repeatable), and waits for a
    /// cluster that accepts no connections yet.
    pub async fn send(&mut self, request: &ApiRequest) -> Result<Bytes, Error> {
        self.endpoints
            .send_with(&mut self.state, || request.clone())
            .await
    }

    /// Applies the rules to an error within a response. Returns when the next attempt is due, or with the final error.
    pub async fn failed(&mut self, request: &ApiRequest, error: Error) -> Result<(), Error> {
        let index = self.endpoints.in_use();
        self.state
            .failed(self.endpoints, index, request, error.into())
            .await
    }

    /// Records that an operation has succeeded.
    pub fn record_progress(&mut self) {
        self.state.restart();
    }

    /// Returns the number of retries.
    pub fn count(&self) -> u64 {
        self.state.count
    }
}

/// The failed attempts of one request or stream.
#[derive(Debug)]
pub(crate) struct RetryState {
    started: Instant,
    failures: usize,
    /// The number of retries, including those before a restart.
    count: u64,
    is_batch: bool,
    /// The failures that indicate a wrong address or certificate.
    rejections: usize,
    backoff: Backoff,
    /// Whether an earlier attempt may have been applied.
    pub(super) is_unknown: bool,
    /// The last error of an attempt that was sent, which explains more than a later refused connection.
    last_sent: Option<Error>,
}

impl RetryState {
    pub(crate) fn new() -> RetryState {
        RetryState {
            started: Instant::now(),
            failures: 0,
            count: 0,
            is_batch: false,
            rejections: 0,
            backoff: ROUND_BACKOFF,
            is_unknown: false,
            last_sent: None,
        }
    }

    /// Restarts the limit and the pauses.
    pub(super) fn restart(&mut self) {
        *self = RetryState {
            count: self.count,
            is_batch: self.is_batch,
            ..RetryState::new()
        };
    }

    /// Applies the rules to a failure at endpoint `index`. Returns when the next attempt is due, or with the final error.
    pub(crate) async fn failed(
        &mut self,
        endpoints: &Endpoints,
        index: usize,
        request: &ApiRequest,
        failure: EndpointFailure,
    ) -> Result<(), Error> {
        let rule = failure.rule(request);
        if matches!(rule, RetryRule::NextNode | RetryRule::EachNodeOnce) {
            endpoints.leave(index);
        }
        let Some(pause) = self.pause(endpoints, request, &failure, rule) else {
            return Err(self.final_error(request, failure));
        };
        let is_reported =
            request.retry_limit == RetryLimit::Stream || rule == RetryRule::EachNodeOnce;
        if is_reported && !failure.is_permanent {
            (endpoints.report_failover)(&failure.error);
        }
        self.count += 1;
        self.is_unknown |= failure.is_unknown;
        if !failure.is_unsent() {
            self.last_sent = Some(failure.error);
        }
        sleep(pause).await;
        Ok(())
    }

    /// Returns the pause before the next attempt, or `None` if the request has failed.
    fn pause(
        &mut self,
        endpoints: &Endpoints,
        request: &ApiRequest,
        failure: &EndpointFailure,
        rule: RetryRule,
    ) -> Option<Duration> {
        self.failures += 1;
        let has_untried = self.failures < endpoints.len();
        let ends_round = match rule {
            RetryRule::Never => return None,
            RetryRule::EachNodeOnce => return has_untried.then_some(Duration::ZERO),
            RetryRule::SameNode => true,
            RetryRule::NextNode => self.failures.is_multiple_of(endpoints.len()),
        };
        if endpoints.awaits_first_response() && request.retry_limit == RetryLimit::Timeout {
            self.started = Instant::now();
        }
        let awaits_cluster = endpoints.waits_for_cluster
            || self.is_batch
            || request.retry_limit == RetryLimit::Stream;
        self.rejections +=
            usize::from(failure.is_tls() || (failure.is_unsent() && !awaits_cluster));
        let is_misconfigured =
            !has_untried && self.rejections == self.failures && !endpoints.liveness.has_responded();
        let has_no_effect = failure.is_unsent() || (failure.is_busy() && failure.is_not_applied);
        let is_safe = self.is_batch || request.is_repeatable() || has_no_effect;
        if is_misconfigured || !is_safe {
            return None;
        }
        let pause = match ends_round {
            true => self.backoff.next_delay().max(failure.retry_after),
            false => Duration::ZERO,
        };
        // An overloaded cluster needs a pause after every refusal. That pause never costs a request its next attempt.
        if failure.is_busy() || rule == RetryRule::SameNode {
            let longer = pause.max(Backoff::jitter_above(failure.retry_after));
            if self.is_within_limit(endpoints, request, longer) {
                return Some(longer);
            }
        }
        let is_within_limit = self.is_within_limit(endpoints, request, pause);
        (is_within_limit || (has_untried && !failure.is_response())).then_some(pause)
    }

    /// Whether the request may start an attempt after this pause.
    fn is_within_limit(
        &self,
        endpoints: &Endpoints,
        request: &ApiRequest,
        pause: Duration,
    ) -> bool {
        let due = self.started.elapsed() + pause;
        match request.retry_limit {
            RetryLimit::Timeout if endpoints.awaits_first_response() => true,
            RetryLimit::Timeout => due < endpoints.timeout.saturating_add(request.wait),
            RetryLimit::Time(time) => due < time,
            RetryLimit::Rounds(rounds) => self.backoff.retries() < rounds,
            RetryLimit::Stream => true,
        }
    }

    fn final_error(&mut self, request: &ApiRequest, failure: EndpointFailure) -> Error {
        let earlier = self.last_sent.take().filter(|_| failure.is_unsent());
        let mut error = earlier.unwrap_or(failure.error);
        if self.is_unknown && request.method != Method::GET {
            match &mut error {
                Error::NoAnswer { unsent, .. } => *unsent = false,
                Error::Refused(problem) => problem.detail += UNKNOWN_SUFFIX,
            }
        }
        error
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::endpoints::Problem;

    /// Returns the pauses, in seconds, of many reads whose first of two endpoints responds with `Retry-After: 100`.
    fn first_pauses(code: &str, timeout_s: u64) -> BTreeSet<u64> {
        let urls = ["127.0.0.1:1".to_owned(), "127.0.0.1:2".to_owned()];
        let endpoints = Endpoints::new(&urls, Duration::from_secs(timeout_s)).unwrap();
        let request = ApiRequest::new(Method::GET, "/v1/kv/a".to_owned());
        let problem = Problem {
            code: code.to_owned(),
            detail: String::new(),
            retryable: true,
        };
        let failure = EndpointFailure {
            retry_after: Duration::from_secs(100),
            ..EndpointFailure::from(Error::Refused(problem))
        };
        let rule = failure.rule(&request);
        let pause = |_| RetryState::new().pause(&endpoints, &request, &failure, rule);
        (0..200)
            .map(pause)
            .map(|it| it.unwrap().as_secs())
            .collect()
    }

    #[test]
    fn a_refusal_pauses_for_retry_after_with_jitter() {
        for code in ["busy", "limit_reached"] {
            let pauses = first_pauses(code, 1000);
            assert!(pauses.len() > 10, "{code}: {pauses:?}");
            assert!(pauses.iter().all(|it| (100..=150).contains(it)));
        }
    }

    #[test]
    fn jitter_delays_no_failover_and_costs_no_attempt() {
        assert_eq!(first_pauses("unavailable", 1000), BTreeSet::from([0]));
        assert_eq!(first_pauses("busy", 50), BTreeSet::from([0]));
        let pauses = first_pauses("limit_reached", 125);
        assert!(pauses.iter().all(|it| (100..125).contains(it)));
    }
}
