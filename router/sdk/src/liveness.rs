//! Detects endpoints that are frozen or unreachable.
//!
//! Such an endpoint neither responds nor closes its connections. A timeout cannot tell it from a slow request, a wait for a
//! lock or a quiet watch, so the client probes `/healthz` on another connection. An endpoint counts as unresponsive only
//! while another endpoint responds: a client with a slow network, or without an alternative, keeps waiting.

use std::future::pending;
use std::sync::{Mutex, MutexGuard};
use std::time::Duration;

use bytes::Bytes;
use futures::future::select_all;
use http_body_util::{BodyExt as _, Full, Limited};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use tokio::time::{Instant, sleep, timeout};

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

pub(crate) type HttpClient = Client<HttpsConnector<HttpConnector>, Full<Bytes>>;

/// The last response of each endpoint, shared by all requests and streams of a client.
#[derive(Debug)]
pub(crate) struct EndpointLiveness {
    client: HttpClient,
    endpoints: Vec<Endpoint>,
}

#[derive(Debug)]
struct Endpoint {
    url: String,
    responded: Mutex<Option<Instant>>,
    /// Held during a probe, so that concurrent requests share one.
    probing: tokio::sync::Mutex<()>,
}

impl EndpointLiveness {
    pub(crate) fn new(client: HttpClient, bases: &[String]) -> EndpointLiveness {
        let endpoint = |base: &String| Endpoint {
            url: format!("{base}/healthz"),
            responded: Mutex::default(),
            probing: tokio::sync::Mutex::default(),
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

    /// Whether an endpoint is unresponsive now. An endpoint that refuses connections is not: a request to it fails at once.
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

    /// Completes when an endpoint with an open request has become unresponsive.
    pub(crate) async fn failure(&self, index: usize) {
        if self.endpoints.len() == 1 {
            return pending().await;
        }
        sleep(FRESH).await;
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
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Whether an endpoint has just responded, or responds to a probe with any status.
    async fn probe(&self, index: usize) -> bool {
        let is_fresh = || self.responded(index).is_some_and(|at| at.elapsed() < FRESH);
        if is_fresh() {
            return true;
        }
        let endpoint = &self.endpoints[index];
        let _probing = endpoint.probing.lock().await;
        if is_fresh() {
            return true;
        }
        let Ok(url) = endpoint.url.parse() else {
            return false;
        };
        let Ok(response) = self.client.get(url).await else {
            return false;
        };
        self.record(index);
        // Reading the body returns the connection to the pool.
        let body = Limited::new(response.into_body(), PROBE_BYTES_MAX);
        _ = body.collect().await;
        true
    }

    fn responded(&self, index: usize) -> MutexGuard<'_, Option<Instant>> {
        let responded = self.endpoints[index].responded.lock();
        responded.expect("the mutex is not poisoned")
    }
}
