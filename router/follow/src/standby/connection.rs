//! Requests to a primary's endpoints, with failover, and the classification of their errors.

use std::fmt::Display;
use std::sync::MutexGuard;
use std::time::Duration;

use bytes::Bytes;
use caucus_sdk::{ApiRequest, Endpoints, Error, encoded};
use caucus_sync::Mutex;
use caucus_tls::ClientPem;
use http_body_util::BodyExt as _;
use hyper::Method;
use hyper::body::Incoming;
use prost::Message;
use serde::Deserialize;
use tokio::time::timeout;

use crate::{SourceError, SourceOptions};

/// The timeout of a request, and of the start of a stream. A demotion may take 8 s.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The error code for a request that names another history than the primary's.
const OTHER_HISTORY: &str = "stale_plan";
/// The remedy for a source below the lowest supported format level.
pub(super) const UPGRADE_REMEDY: &str =
    "upgrade the source's nodes, and run `caucus cluster upgrade` there";

/// The endpoints of a primary. The password accompanies each request, so there is no token that could expire.
pub(super) struct PrimaryConnection {
    endpoints: Endpoints,
    /// The ID in the last head, or empty. Reads name it, so that no data of another cluster or generation arrives.
    history: Mutex<String>,
}

/// A streaming response, and the index of its endpoint.
pub(super) struct PrimaryResponse {
    body: Incoming,
    endpoint: usize,
}

impl PrimaryConnection {
    pub(super) fn new(options: &SourceOptions) -> Result<PrimaryConnection, SourceError> {
        let refused = |why: &str| Err(SourceError::Refused(why.to_owned()));
        let pem = ClientPem {
            ca: &options.ca,
            certificate: &options.certificate,
            key: &options.key,
        };
        let endpoints = if pem == ClientPem::default() {
            Endpoints::new(&options.endpoints, REQUEST_TIMEOUT)
        } else {
            Endpoints::with_tls_config(&options.endpoints, REQUEST_TIMEOUT, &|| pem.config())
        };
        let mut endpoints = endpoints.map_err(|error| SourceError::Refused(error.to_string()))?;
        // The URLs appear in the status, and in the errors that clients receive.
        if endpoints.url_credentials().is_some() {
            return refused("the source's URLs must not contain credentials: use `--from-user`");
        }
        if !options.user.is_empty() {
            endpoints = endpoints.signed_in(&options.user, &options.password);
        }
        Ok(PrimaryConnection {
            endpoints,
            history: Mutex::default(),
        })
    }

    /// Returns `http` or `https`.
    pub(super) fn scheme(&self) -> &str {
        self.endpoints.base(0).split(':').next().unwrap_or_default()
    }

    pub(super) fn expect_history(&self, id: String) {
        *self.history() = id;
    }

    /// Returns the query parameter that names the expected history.
    pub(super) fn history_param(&self) -> String {
        format!("history_id={}", encoded(&self.history()))
    }

    fn history(&self) -> MutexGuard<'_, String> {
        self.history.lock().expect("the mutex is not poisoned")
    }

    /// Returns the format level of the primary's cluster.
    pub(super) async fn format_level(&self) -> Result<u32, SourceError> {
        #[derive(Deserialize)]
        struct ClusterLevel {
            level: u32,
        }

        let request = ApiRequest::new(Method::GET, "/v1/cluster".to_owned()).fail_fast();
        let endpoint = self.endpoints.in_use();
        let response = self.endpoints.send_for::<ClusterLevel>(&request).await;
        let cluster = response.map_err(|error| self.failed(endpoint, &error))?;
        Ok(cluster.level)
    }

    pub(super) async fn get<R: Message + Default>(&self, route: &str) -> Result<R, SourceError> {
        self.send(request(Method::GET, route)).await
    }

    /// Sends an idempotent request.
    pub(super) async fn post<R: Message + Default>(
        &self,
        route: &str,
        body: Vec<u8>,
    ) -> Result<R, SourceError> {
        let request = request(Method::POST, route).body(body).repeatable();
        self.send(request).await
    }

    async fn send<R: Message + Default>(&self, request: ApiRequest) -> Result<R, SourceError> {
        let endpoint = self.endpoints.in_use();
        let response = self.endpoints.send(&request).await;
        R::decode(response.map_err(|error| self.failed(endpoint, &error))?).map_err(malformed)
    }

    /// Starts a stream at the first endpoint that serves it.
    pub(super) async fn open(&self, route: &str) -> Result<PrimaryResponse, SourceError> {
        let (request, mut left) = (request(Method::GET, route), self.endpoints.len());
        loop {
            left -= 1;
            let endpoint = self.endpoints.in_use();
            let opened = self.endpoints.stream(&request).await;
            match opened.map_err(|error| self.failed(endpoint, &error)) {
                Err(SourceError::Unavailable(_)) if left > 0 => {}
                opened => return opened.map(|body| PrimaryResponse { body, endpoint }),
            }
        }
    }

    /// Returns the next bytes of a stream. Every stream ends with a marker, so the end of the body is an error.
    pub(super) async fn receive(
        &self,
        response: &mut PrimaryResponse,
        silence_max: Duration,
    ) -> Result<Bytes, SourceError> {
        let why = match timeout(silence_max, response.body.frame()).await {
            Ok(Some(Ok(frame))) => return Ok(frame.into_data().unwrap_or_default()),
            Ok(Some(Err(error))) => error.to_string(),
            Ok(None) => "the node has closed the stream".to_owned(),
            Err(_) => format!("no data within {silence_max:?}"),
        };
        self.endpoints.leave(response.endpoint);
        let url = self.endpoints.base(response.endpoint);
        Err(SourceError::Unavailable(format!("{url}: {why}")))
    }

    fn failed(&self, endpoint: usize, error: &Error) -> SourceError {
        if error.code() == Some(OTHER_HISTORY) {
            // The driver compares the next head with its state. Any other reader must not keep an outdated ID.
            self.history().clear();
        }
        let error = classify(error);
        if let SourceError::Unavailable(_) = error {
            // A node that is cut off from its cluster still responds.
            self.endpoints.leave(endpoint);
        }
        error
    }
}

fn request(method: Method, route: &str) -> ApiRequest {
    // The driver reports each outage, and schedules the retries.
    ApiRequest::new(method, format!("/v1/standby/{route}")).fail_fast()
}

pub(super) fn malformed(defect: impl Display) -> SourceError {
    SourceError::Unavailable(format!("its response is malformed: {defect}"))
}

pub(super) fn classify(error: &Error) -> SourceError {
    let Error::Refused(problem) = error else {
        return SourceError::Unavailable(error.to_string());
    };
    let detail = &problem.detail;
    SourceError::Refused(match problem.code.as_str() {
        "compacted" => return SourceError::Compacted,
        _ if problem.retryable => return SourceError::Unavailable(problem.to_string()),
        "not_found" | "mixed_versions" => {
            format!("the source is too old to have a standby: {UPGRADE_REMEDY}")
        }
        "not_signed_in" | "permission_denied" => format!(
            "the source requires a user with the `admin` privilege and read permission on all keys: {detail}"
        ),
        // The code of another server's response is its HTTP status.
        code if code.starts_with(|first: char| first.is_ascii_digit()) => {
            format!("the source is not a Caucus cluster: it responds with {problem}")
        }
        _ => detail.clone(),
    })
}
