//! Requests that follow a hint, and the probes that identify the endpoints.

use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use http_body_util::{BodyExt as _, Limited};
use hyper::{HeaderMap, Method};
use tokio::time::{Instant, timeout};

use super::{ANSWER_BYTES_MAX, ApiRequest, EndpointFailure, Endpoints};
use crate::dial::HttpClient;
use crate::hints::{HintPolicy, Hints};
use crate::liveness::{FRESH, PROBE_BYTES_MAX};

/// The result of following a hint.
pub(super) enum HintedAttempt {
    /// The hinted node has responded.
    Answered(Result<Bytes, EndpointFailure>),
    /// The request must go to the endpoint in use. The hinted node may have executed it if `is_sent`.
    Unanswered { is_sent: bool },
}

fn lock(hints: &Mutex<Hints>) -> MutexGuard<'_, Hints> {
    hints.lock().expect("the mutex is not poisoned")
}

/// Probes an endpoint without credentials, and returns the ID of its node.
async fn probe(client: &HttpClient, base: &str) -> Option<u32> {
    let url = format!("{base}/healthz").parse().ok()?;
    let (head, body) = client.get(url).await.ok()?.into_parts();
    // Reading the body returns the connection to the pool.
    Limited::new(body, PROBE_BYTES_MAX).collect().await.ok()?;
    let node = head.headers.get(Hints::NODE_HEADER)?;
    node.to_str().ok()?.parse().ok()
}

impl Endpoints {
    /// Sets the endpoints to which key requests follow hints. The default is [`HintPolicy::Configured`].
    #[must_use]
    pub fn with_hints(self, policy: HintPolicy) -> Endpoints {
        let hints = Arc::new(Mutex::new(Hints::new(&self.bases, policy)));
        Endpoints { hints, ..self }
    }

    pub(super) fn suspend_hints(&self, index: usize) {
        lock(&self.hints).suspend(index, Instant::now());
    }

    /// Stores the hint of a response, and starts the probes that it requires.
    pub(super) fn learn_hint(&self, index: usize, request: &ApiRequest, headers: &HeaderMap) {
        let hint = headers.get(Hints::HINT_HEADER).map(|hint| hint.to_str());
        let (Some(key), Some(Ok(hint))) = (&request.key, hint) else {
            return;
        };
        let mut hints = lock(&self.hints);
        for endpoint in hints.learn(key.as_bytes(), hint, index, Instant::now()) {
            let (client, base) = (self.client.clone(), hints.base(endpoint));
            let hints = self.hints.clone();
            tokio::spawn(async move {
                let node = timeout(Hints::PROBE_TIMEOUT, probe(&client, &base)).await;
                lock(&hints).identify(endpoint, node.ok().flatten());
            });
        }
    }

    /// Sends a repeatable request to the hinted endpoint of its key, unless that endpoint is in use.
    pub(super) async fn follow_hint(&self, request: &ApiRequest) -> HintedAttempt {
        let key = request.key.as_ref().filter(|_| request.is_repeatable());
        let index = key.and_then(|key| lock(&self.hints).route(key.as_bytes()));
        let Some(index) = index.filter(|index| *index != self.in_use()) else {
            return HintedAttempt::Unanswered { is_sent: false };
        };
        let mut is_sent = false;
        let limit = Hints::REQUEST_TIMEOUT.min(self.timeout);
        let exchange = self.hinted_exchange(index, request, limit, &mut is_sent);
        match timeout(limit, exchange).await {
            Ok(Some(outcome)) => HintedAttempt::Answered(outcome),
            Ok(None) | Err(_) => {
                self.suspend_hints(index);
                HintedAttempt::Unanswered { is_sent }
            }
        }
    }

    /// Returns `None` if the connection or the node fails.
    async fn hinted_exchange(
        &self,
        index: usize,
        request: &ApiRequest,
        limit: Duration,
        is_sent: &mut bool,
    ) -> Option<Result<Bytes, EndpointFailure>> {
        let (base, responded) = {
            let mut hints = lock(&self.hints);
            (hints.base(index), *hints.responded(index))
        };
        // A frozen node executes a buffered write when it resumes, so a write is only sent to a node that responds.
        if request.method != Method::GET && responded.is_none_or(|at| at.elapsed() >= FRESH) {
            probe(&self.client, &base).await?;
        }
        let http_request = self.http_request(&base, request, Some(limit)).ok()?;
        *is_sent = true;
        let response = self.client.request(http_request).await;
        let response = response.inspect_err(|error| *is_sent = !error.is_connect());
        let (head, body) = response.ok()?.into_parts();
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
        let body = body.ok()?.to_bytes();
        if head.status.is_server_error() {
            return None;
        }
        *lock(&self.hints).responded(index) = Some(Instant::now());
        self.learn_hint(index, request, &head.headers);
        Some(match head.status.is_success() {
            true => Ok(body),
            false => Err(self.refusal(&head, &body)),
        })
    }
}
