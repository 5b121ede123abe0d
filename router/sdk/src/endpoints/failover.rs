//! Requests that fail over between endpoints.

use std::collections::VecDeque;
use std::future::pending;
use std::time::Duration;

use bytes::Bytes;
use caucus_http_types::leases::LeaseAlive;
use caucus_sync::Backoff;
use futures::stream::{FuturesUnordered, StreamExt as _};
use hyper::body::Incoming;
use hyper::{Method, Response};
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};

use super::heartbeat::BlockingCall;
use super::hinted::HintedAttempt;
use super::{ApiRequest, EndpointFailure, Endpoints, Error, RetryState};
use crate::clock;
use crate::liveness::{ISOLATED, UNRESPONSIVE};

/// The longest wait for a keepalive response before another endpoint is tried as well.
const HEDGE_DELAY_MAX: Duration = Duration::from_secs(1);
/// The shortest wait before an ordinary request goes to a single endpoint again. A node's default timeout is 5 s.
const RESEND_DELAY_MIN: Duration = Duration::from_secs(6);
/// The longest pause after a keepalive has failed at all endpoints.
const KEEPALIVE_PAUSE: Duration = Duration::from_millis(100);

/// The result of sending a request to one endpoint.
enum FailoverAttempt {
    /// The endpoint responded, or the connection failed.
    Ended(Result<Bytes, EndpointFailure>),
    /// The client stopped waiting.
    Abandoned(Error),
}

impl Endpoints {
    /// Sends a request, and retries transient failures at the endpoints in turn until the timeout passes. A request that
    /// was already sent is repeated only if it is a read or [repeatable](ApiRequest::repeatable).
    pub async fn send(&self, request: &ApiRequest) -> Result<Bytes, Error> {
        self.send_each(|| request.clone()).await
    }

    /// Like [`send`](Self::send). `build` is called again after each attempt that a node has refused or may still be
    /// executing. After a broken or silent connection, and after a node that has sent heartbeats fails, the same request is
    /// sent again.
    pub async fn send_each(&self, build: impl FnMut() -> ApiRequest) -> Result<Bytes, Error> {
        self.send_with(&mut RetryState::new(), build).await
    }

    pub(super) async fn send_with(
        &self,
        retries: &mut RetryState,
        mut build: impl FnMut() -> ApiRequest,
    ) -> Result<Bytes, Error> {
        let mut request = build();
        if request.method != Method::GET && !self.starting_watches.is_closed() {
            _ = timeout(self.timeout, self.starting_watches.closed()).await;
            retries.restart();
        }
        let (mut is_key_removed, mut may_be_applied, mut replacements) = (false, false, 0);
        let mut call = BlockingCall::default();
        loop {
            let hinted = self.follow_hint(&request).await;
            let index = self.in_use();
            let attempt = match hinted {
                HintedAttempt::Answered(outcome) => FailoverAttempt::Ended(outcome),
                HintedAttempt::Unanswered { is_sent } => {
                    retries.is_unknown |= is_sent;
                    let is_unknown = &mut retries.is_unknown;
                    self.monitored_attempt(index, &request, &mut call, is_unknown)
                        .await
                }
            };
            let (rebuilds, failure) = match attempt {
                FailoverAttempt::Ended(Ok(body)) => return Ok(body),
                FailoverAttempt::Ended(Err(failure)) => (failure.is_response(), failure),
                // A node that sends heartbeats leaves a queue entry to the repeated request, which keeps its position.
                FailoverAttempt::Abandoned(error) => (!call.has_heartbeat(), error.into()),
            };
            call.end_attempt(!rebuilds);
            // A full table also refuses the retry of an applied write, so every earlier outcome must be known.
            if failure.is_key_refused() && !retries.is_unknown && request.remove_optional_key() {
                is_key_removed = true;
                retries.restart();
                continue;
            }
            may_be_applied |= retries.is_unknown || !failure.has_no_effect();
            replacements += u32::from(failure.is_group_unavailable() && !may_be_applied);
            retries.failed(self, index, &request, failure).await?;
            if rebuilds && !is_key_removed {
                request = build().after_key_replacements(replacements);
            }
        }
    }

    /// Like [`send`](Self::send), but returns the response with its body unread.
    pub async fn download(&self, request: &ApiRequest) -> Result<Response<Incoming>, Error> {
        let mut retries = RetryState::new();
        loop {
            let index = self.in_use();
            let failure = match self.open_at(index, request).await {
                Ok(response) => return Ok(response),
                Err(failure) => failure,
            };
            retries.failed(self, index, request, failure).await?;
        }
    }

    /// Delays writes until the result is dropped, but each for no longer than the timeout.
    pub(crate) fn delay_writes(&self) -> watch::Receiver<()> {
        self.starting_watches.subscribe()
    }

    pub(crate) fn timeout(&self) -> Duration {
        self.timeout
    }

    /// Sends a request to one endpoint, and gives up early if that endpoint cannot serve.
    async fn monitored_attempt(
        &self,
        index: usize,
        request: &ApiRequest,
        call: &mut BlockingCall,
        is_unknown: &mut bool,
    ) -> FailoverAttempt {
        let limit = self.timeout.saturating_add(request.wait);
        let timed_out = |limit: Duration, unsent| {
            self.no_response(index, format!("no response within {limit:?}"), unsent)
        };
        let skipped = |reason: &str| {
            FailoverAttempt::Abandoned(self.no_response(index, reason.to_owned(), true))
        };
        let started = Instant::now();
        // A frozen node executes a buffered write when it resumes, so a write is only sent to a node that responds.
        if request.method != Method::GET {
            match timeout(self.timeout, self.liveness.is_unresponsive(index)).await {
                Ok(false) => {}
                Ok(true) => return skipped(UNRESPONSIVE),
                Err(_) => return FailoverAttempt::Abandoned(timed_out(self.timeout, true)),
            }
        }
        // Readiness probes are slow during an outage, and must not use up the timeout of a write that can succeed.
        let left = limit.saturating_sub(started.elapsed());
        if !request.is_repeatable() && self.liveness.prefers_another(index).await {
            return skipped(ISOLATED);
        }
        let may_resend = self.bases.len() == 1 && request.wait.is_zero() && request.is_repeatable();
        let exchange = async {
            match request.wait.is_zero() {
                true => self.exchange(index, request, left).await,
                // The box keeps the future of an ordinary request small.
                false => Box::pin(self.blocking_exchange(index, request, left, call)).await,
            }
        };
        tokio::select! {
            biased;
            outcome = exchange => FailoverAttempt::Ended(outcome),
            () = sleep(left) => FailoverAttempt::Abandoned(timed_out(limit, false)),
            outcome = self.resend(index, request, left, is_unknown), if may_resend => FailoverAttempt::Ended(outcome),
            // Any other request has an unknown outcome once it is abandoned, so it gets its full timeout.
            reason = self.liveness.failure(index), if request.is_repeatable() => {
                FailoverAttempt::Abandoned(self.no_response(index, reason.to_owned(), false))
            }
        }
    }

    /// Sends a second copy of a late request on a new connection, because no probe can reveal a silent connection to a single
    /// endpoint. The first copy stays open, and may cause the refusal of a write, so a write ends only with a success.
    /// The second copy may likewise cause the refusal of the first, so `is_unknown` is set while it may have been applied.
    async fn resend(
        &self,
        index: usize,
        request: &ApiRequest,
        limit: Duration,
        is_unknown: &mut bool,
    ) -> Result<Bytes, EndpointFailure> {
        let delay = RESEND_DELAY_MIN.max(limit / 2);
        sleep(delay).await;
        let mut copy = request.clone();
        copy.avoids_pool = true;
        let was_unknown = std::mem::replace(is_unknown, true);
        let outcome = Box::pin(self.exchange(index, &copy, limit.saturating_sub(delay))).await;
        if outcome.as_ref().is_err_and(EndpointFailure::has_no_effect) {
            *is_unknown = was_unknown;
        }
        match outcome {
            Err(failure) if request.method != Method::GET || !failure.is_response() => {
                pending().await
            }
            outcome => outcome,
        }
    }

    /// Like [`keep_alive`](Self::keep_alive), but retries transient failures for the time `limit`.
    pub async fn keep_alive_within(
        &self,
        lease: &str,
        ttl: Duration,
        limit: Duration,
    ) -> Result<Bytes, Error> {
        Ok(self.renew(lease, ttl, limit).await?.1)
    }

    /// Also returns the time on the clock of TTLs at which the successful keepalive was sent.
    pub(crate) async fn renew(
        &self,
        lease: &str,
        ttl: Duration,
        limit: Duration,
    ) -> Result<(Duration, Bytes), Error> {
        let started = Instant::now();
        loop {
            let sent = clock::now();
            match self.keep_alive(lease, ttl).await {
                Err(error @ Error::NoAnswer { unsent: true, .. })
                    if !self.waits_for_cluster && !self.liveness.has_responded() =>
                {
                    return Err(error);
                }
                Err(error) if error.is_retryable() && started.elapsed() < limit => {
                    sleep(Backoff::jitter(KEEPALIVE_PAUSE)).await
                }
                outcome => return outcome.map(|body| (sent, body)),
            }
        }
    }

    /// Sends a lease keepalive for a lease with this TTL. Whenever a fraction of the TTL passes without a response, the
    /// keepalive also goes to the next endpoint; the first response counts, and its endpoint is used from then on. A
    /// single endpoint receives the keepalive again, on a new connection.
    pub async fn keep_alive(&self, lease: &str, ttl: Duration) -> Result<Bytes, Error> {
        let path = format!("/v1/leases/{}/keepalive", crate::encoded(lease));
        let request = ApiRequest::new(Method::POST, path);
        let validate = |body: &[u8]| self.read::<LeaseAlive>(body).map(drop);
        self.hedge(&request, ttl, validate).await
    }

    /// Sends a request by the rules of [`keep_alive`](Self::keep_alive). A response counts only if `validate` accepts it.
    pub(crate) async fn hedge(
        &self,
        request: &ApiRequest,
        ttl: Duration,
        validate: impl Fn(&[u8]) -> Result<(), Error>,
    ) -> Result<Bytes, Error> {
        let validate = &validate;
        let attempt = |index, avoids_pool| async move {
            let mut request = request.clone();
            request.avoids_pool = avoids_pool;
            let renewed = self.attempt(index, &request).await.and_then(|body| {
                validate(&body)?;
                Ok(body)
            });
            (index, renewed)
        };
        let (first, count) = (self.in_use(), self.bases.len());
        let mut untried = (1..count).map(|offset| (first + offset) % count);
        let mut failed = VecDeque::new();
        let mut open = FuturesUnordered::new();
        open.push(attempt(first, false));
        // A second request to the same node adds to its load, so a single endpoint has the longer of the two delays.
        let (started, single) = (Instant::now(), (count == 1).then_some(first));
        let delay = match single {
            Some(_) => HEDGE_DELAY_MAX.max(ttl / 6),
            None => HEDGE_DELAY_MAX.min(ttl / 6),
        };
        loop {
            let next = match timeout(delay, open.next()).await {
                Ok(Some((index, Err(error)))) if error.is_retryable() => {
                    failed.push_back(index);
                    match untried.next() {
                        None if open.is_empty() => return Err(error),
                        next => next,
                    }
                }
                Ok(Some((index, outcome))) => {
                    self.switch(first, index);
                    return outcome;
                }
                // A frozen endpoint must not delay the retry at one that has failed.
                _ if started.elapsed() < self.timeout => {
                    untried.next().or_else(|| failed.pop_front()).or(single)
                }
                _ => untried.next(),
            };
            open.extend(next.map(|index| attempt(index, single.is_some())));
        }
    }
}
