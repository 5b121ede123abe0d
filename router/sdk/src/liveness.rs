//! Detects endpoints that are frozen, unreachable or isolated from their cluster.
//!
//! A frozen endpoint neither responds nor closes its connections. A timeout cannot tell it from a slow request, a wait for a
//! lock or a quiet watch, so the client probes `/healthz` on another connection. An endpoint counts as unresponsive only
//! while another endpoint responds: a client with a slow network, or without an alternative, keeps waiting.
//!
//! An isolated node responds and sends heartbeats, but fails a readiness check. It counts as isolated only while another
//! endpoint passes the same check, so a cluster without a quorum still receives the requests that need none.

use std::future::pending;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use caucus_sync::Backoff;
use futures::future::{join, select_all};
use futures::stream::{FuturesUnordered, StreamExt as _};
use http_body_util::{BodyExt as _, Limited};
use hyper::StatusCode;
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::dial::HttpClient;

/// The time for which a response proves that its endpoint is alive.
pub(crate) const FRESH: Duration = Duration::from_secs(1);
/// The interval between probes during a long wait.
const INTERVAL: Duration = Duration::from_secs(3);
/// The time that an endpoint has to respond before the others are probed.
const GRACE: Duration = Duration::from_secs(1);
/// A probe is repeated on a new connection after this time.
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause after a failed probe.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
pub(crate) const PROBE_BYTES_MAX: usize = 4096;
/// The interval between readiness probes, and their timeout. A node needs up to 1 s to find that it is not ready.
const READINESS_INTERVAL: Duration = Duration::from_secs(2);
/// The time for which a write relies on a failed readiness probe, so that the outage of one group delays few writes.
const FAILURE_AGE_MAX: Duration = Duration::from_secs(10);
/// The comparisons in a row that confirm a lost group. An election can end between the probes of one comparison.
const CONFIRMATIONS: usize = 2;

pub(crate) const UNRESPONSIVE: &str = "the node is not responding";
pub(crate) const ISOLATED: &str = "the node is not ready";

/// The groups that a ready node must reach.
#[derive(Debug, Clone, Copy)]
enum ReadinessScope {
    /// An isolated node fails within about 6 s. This check also distinguishes nodes while a group has no quorum.
    AnyGroup,
    /// A node fails at once without the placement leader, and within 2 s without one of the data groups.
    AllGroups,
}

/// The time and the result of the last readiness probe. The lock is held during a probe.
type LastReadiness = Arc<tokio::sync::Mutex<Option<(Instant, Option<bool>)>>>;

/// The last response of each endpoint, shared by all requests and streams of a client.
#[derive(Debug, Clone)]
pub(crate) struct EndpointLiveness {
    client: HttpClient,
    endpoints: Arc<[Endpoint]>,
}

#[derive(Debug)]
struct Endpoint {
    base: String,
    responded: Mutex<Option<Instant>>,
    /// Held during a probe, so that concurrent requests share one.
    probing: Arc<tokio::sync::Mutex<()>>,
    any_group: LastReadiness,
    all_groups: LastReadiness,
}

impl EndpointLiveness {
    pub(crate) fn new(client: HttpClient, bases: &[String]) -> EndpointLiveness {
        let endpoint = |base: &String| Endpoint {
            base: base.clone(),
            any_group: LastReadiness::default(),
            all_groups: LastReadiness::default(),
            responded: Mutex::default(),
            probing: Arc::default(),
        };
        EndpointLiveness {
            client,
            endpoints: bases.iter().map(endpoint).collect(),
        }
    }

    /// Records that data has arrived from an endpoint.
    pub(crate) fn record(&self, index: usize) {
        *self.responded(index) = Some(Instant::now());
    }

    /// Whether any endpoint has ever responded.
    pub(crate) fn has_responded(&self) -> bool {
        (0..self.endpoints.len()).any(|index| self.responded(index).is_some())
    }

    /// An endpoint that refuses connections is not unresponsive, because a request to it fails at once.
    pub(crate) async fn is_unresponsive(&self, index: usize) -> bool {
        if self.endpoints.len() == 1 {
            return false;
        }
        tokio::select! {
            biased;
            _ = self.probe(index) => false,
            () = self.alternative(index) => true,
        }
    }

    /// Whether a write that is sent only once should go to another endpoint.
    pub(crate) async fn prefers_another(&self, index: usize) -> bool {
        if self.endpoints.len() == 1 {
            return false;
        }
        let check = |scope| Box::pin(self.is_isolated(index, scope, FAILURE_AGE_MAX));
        let (any, all) = tokio::join!(
            check(ReadinessScope::AnyGroup),
            check(ReadinessScope::AllGroups)
        );
        any || all
    }

    /// Completes with the reason when an endpoint with an open request can no longer serve.
    pub(crate) async fn failure(&self, index: usize) -> &'static str {
        if self.endpoints.len() == 1 {
            return pending().await;
        }
        sleep(FRESH).await;
        // The boxes keep the future of each request small.
        tokio::select! {
            () = Box::pin(self.silence(index)) => UNRESPONSIVE,
            () = Box::pin(self.isolation(index, ReadinessScope::AnyGroup, 0)) => ISOLATED,
            () = Box::pin(self.isolation(index, ReadinessScope::AllGroups, CONFIRMATIONS)) => ISOLATED,
        }
    }

    async fn isolation(&self, index: usize, scope: ReadinessScope, confirmations: usize) {
        loop {
            let mut is_isolated = self.is_isolated(index, scope, FRESH).await;
            for _ in 0..confirmations {
                is_isolated = is_isolated && self.is_isolated(index, scope, Duration::ZERO).await;
            }
            if is_isolated {
                return;
            }
            sleep(READINESS_INTERVAL).await;
        }
    }

    async fn is_isolated(&self, index: usize, scope: ReadinessScope, age_max: Duration) -> bool {
        if self.is_ready(index, scope, age_max).await != Some(false) {
            return false;
        }
        let mut others = FuturesUnordered::new();
        for offset in 1..self.endpoints.len() {
            others.push(self.is_ready((index + offset) % self.endpoints.len(), scope, age_max));
        }
        while let Some(is_ready) = others.next().await {
            if is_ready == Some(true) {
                return true;
            }
        }
        false
    }

    /// Returns `None` if the endpoint does not respond. A proxy that hides the route counts as ready.
    /// An earlier result counts for `age_max`, but a success for no longer than [`FRESH`].
    async fn is_ready(
        &self,
        index: usize,
        scope: ReadinessScope,
        age_max: Duration,
    ) -> Option<bool> {
        let (endpoint, called) = (&self.endpoints[index], Instant::now());
        let (last, path) = match scope {
            ReadinessScope::AnyGroup => (&endpoint.any_group, "/readyz"),
            ReadinessScope::AllGroups => (&endpoint.all_groups, "/readyz/linearizable_read"),
        };
        let mut last = Arc::clone(last).lock_owned().await;
        if let Some((at, is_ready)) = *last
            && called < at + age_max
            && (is_ready != Some(true) || called < at + FRESH)
        {
            return is_ready;
        }
        let liveness = self.clone();
        let probe = async move {
            let status = timeout(READINESS_INTERVAL, liveness.status(index, path)).await;
            let is_ready = status.ok().flatten().map(|it| !it.is_server_error());
            *last = Some((Instant::now(), is_ready));
            is_ready
        };
        run_probe(probe).await
    }

    async fn silence(&self, index: usize) {
        loop {
            tokio::select! {
                biased;
                () = self.response(index) => {}
                () = self.alternative(index) => return,
            }
            sleep(INTERVAL).await;
        }
    }

    /// Completes when the grace period has passed and another endpoint responds.
    async fn alternative(&self, index: usize) {
        sleep(GRACE).await;
        let others = (0..self.endpoints.len()).filter(|other| *other != index);
        select_all(others.map(|other| Box::pin(self.response(other)))).await;
    }

    /// Probes an endpoint until it responds.
    async fn response(&self, index: usize) {
        while timeout(PROBE_TIMEOUT, self.probe(index)).await != Ok(true) {
            sleep(Backoff::jitter(RETRY_PAUSE)).await;
        }
    }

    /// Whether an endpoint has just responded, or responds to a probe with any status.
    async fn probe(&self, index: usize) -> bool {
        let is_fresh = || self.responded(index).is_some_and(|at| at.elapsed() < FRESH);
        if is_fresh() {
            return true;
        }
        let endpoint = &self.endpoints[index];
        let probing = Arc::clone(&endpoint.probing).lock_owned().await;
        if is_fresh() {
            return true;
        }
        let liveness = self.clone();
        let probe = async move {
            let status = liveness.status(index, "/healthz").await;
            drop(probing);
            status
        };
        run_probe(probe).await.is_some()
    }

    async fn status(&self, index: usize, path: &str) -> Option<StatusCode> {
        let url = format!("{}{path}", self.endpoints[index].base);
        let url: hyper::Uri = url.parse().ok()?;
        let response = self.client.get(url).await.ok()?;
        let status = response.status();
        self.record(index);
        // Reading the body returns the connection to the pool.
        let body = Limited::new(response.into_body(), PROBE_BYTES_MAX);
        _ = body.collect().await;
        Some(status)
    }

    fn responded(&self, index: usize) -> MutexGuard<'_, Option<Instant>> {
        let responded = self.endpoints[index].responded.lock();
        responded.expect("the mutex is not poisoned")
    }
}

/// Runs a probe that holds a lock, for up to [`READINESS_INTERVAL`] even without its caller. The lock passes to the caller
/// that is closest to its deadline. If that deadline cancelled the probe, no probe would finish under a steady load.
fn run_probe<T: Send + 'static>(
    probe: impl Future<Output = Option<T>> + Send + 'static,
) -> impl Future<Output = Option<T>> {
    let (mut sender, receiver) = oneshot::channel::<Option<T>>();
    tokio::spawn(async move {
        let result = tokio::select! {
            biased;
            result = probe => result,
            _ = join(sender.closed(), sleep(READINESS_INTERVAL)) => return,
        };
        // The caller may have left.
        _ = sender.send(result);
    });
    async move { receiver.await.ok().flatten() }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use tokio::net::TcpListener;

    use super::*;
    use crate::Endpoints;

    #[tokio::test]
    async fn probes_outlive_their_callers() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let base = format!("http://{}", listener.local_addr().unwrap());
        let endpoints = Endpoints::new(&[base], PROBE_TIMEOUT).unwrap();
        let liveness = endpoints.liveness();
        let readiness = liveness.is_ready(0, ReadinessScope::AnyGroup, FRESH);
        assert_eq!(readiness.now_or_never(), None);
        assert_eq!(liveness.probe(0).now_or_never(), None);

        let endpoint = &liveness.endpoints[0];
        assert!(endpoint.probing.try_lock().is_err());
        drop(listener);
        assert!(endpoint.any_group.lock().await.is_some());
    }
}
