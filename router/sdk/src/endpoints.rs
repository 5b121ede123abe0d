//! The endpoints of a cluster, any of which can serve a request.

mod error;
mod failover;
mod heartbeat;
mod hinted;
mod request;
mod retry;

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use caucus_tls::{ClientFiles, config_without_roots, root_cause};
use futures::future::BoxFuture;
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderValue};
use hyper::http::uri::InvalidUri;
use hyper::{Method, Request, Response};
use hyper_rustls::HttpsConnector;
use hyper_util::client::legacy::Client;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use rustls::ClientConfig;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::sync::watch;
use tokio::time::timeout;

pub(crate) use self::error::none_if;
pub use self::error::{Error, Problem};
pub use self::request::{ApiRequest, BadHeader};
pub use self::retry::BatchRetries;
pub(crate) use self::retry::{EndpointFailure, ROUND_BACKOFF, RetryState};
use crate::address::{Address, UrlCredentials};
use crate::dial::{Dialer, HttpClient};
use crate::hints::{HintPolicy, Hints};
use crate::liveness::EndpointLiveness;

/// The maximum response size.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The limit of the HTTP library.
const URL_BYTES_MAX: usize = 65_534;
const URL_TOO_LONG: &str =
    "a key, a name or a parameter is too long for a URL; a key may have at most 4096 bytes";

/// An invalid endpoint or TLS configuration.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct BadEndpoint {
    message: String,
    is_tls: bool,
}

impl BadEndpoint {
    fn address(message: impl Into<String>) -> BadEndpoint {
        BadEndpoint {
            message: message.into(),
            is_tls: false,
        }
    }

    /// Whether the cause is a certificate, key or CA file, and not an address.
    pub fn is_tls(&self) -> bool {
        self.is_tls
    }
}

/// Returns the `Authorization` header value for a user name and password.
pub fn authorization(user: &str, password: &str) -> HeaderValue {
    let pair = BASE64_STANDARD.encode(format!("{user}:{password}"));
    let value = HeaderValue::from_str(&format!("Basic {pair}"));
    let mut value = value.expect("base64 is a valid header value");
    value.set_sensitive(true);
    value
}

/// The endpoints of a cluster, and which of them is in use.
#[derive(Debug)]
pub struct Endpoints {
    client: HttpClient,
    /// Opens a new connection for each request.
    unpooled: HttpClient,
    /// The warnings about the addresses, until a function receives them.
    address_warnings: Vec<String>,
    bases: Vec<String>,
    liveness: Arc<EndpointLiveness>,
    hints: Arc<Mutex<Hints>>,
    /// The credentials in the URLs.
    url_user: Option<UrlCredentials>,
    current: AtomicUsize,
    timeout: Duration,
    waits_for_cluster: bool,
    /// The `Authorization` header, if credentials are configured.
    authorization: Option<HeaderValue>,
    warn: fn(&str),
    report_failover: fn(&Error),
    /// Each receiver belongs to a watch that is reading its start revision.
    starting_watches: watch::Sender<()>,
}

impl Endpoints {
    /// Creates the endpoints without connecting. `timeout` applies to each request. White space around an endpoint and
    /// empty entries are ignored, so a configured list may end with a comma. Credentials in a URL
    /// (`http://USER:PASSWORD@HOST:PORT`) apply to all endpoints.
    pub fn new(bases: &[String], timeout: Duration) -> Result<Endpoints, BadEndpoint> {
        Endpoints::with_tls(bases, timeout, &ClientFiles::default())
    }

    /// Like `new`, with the CA and client certificate files for TLS. New connections use renewed files. If any file is
    /// given, an endpoint without a scheme uses TLS, and one with `http://` is an error.
    pub fn with_tls(
        bases: &[String],
        timeout: Duration,
        files: &ClientFiles,
    ) -> Result<Endpoints, BadEndpoint> {
        Endpoints::with_tls_loader(bases, timeout, files, &|| files.reloading_config())
    }

    /// Like `with_tls`, with a function that builds the TLS configuration. All endpoints use TLS.
    pub fn with_tls_config(
        bases: &[String],
        timeout: Duration,
        tls_config: &dyn Fn() -> Result<ClientConfig, caucus_tls::Error>,
    ) -> Result<Endpoints, BadEndpoint> {
        Endpoints::build(bases, timeout, tls_config, true)
    }

    /// Like `with_tls`, with a function that loads `files`, for a caller that caches the configuration.
    pub fn with_tls_loader(
        bases: &[String],
        timeout: Duration,
        files: &ClientFiles,
        load: &dyn Fn() -> Result<ClientConfig, caucus_tls::Error>,
    ) -> Result<Endpoints, BadEndpoint> {
        Endpoints::build(bases, timeout, load, *files != ClientFiles::default())
    }

    fn build(
        bases: &[String],
        timeout: Duration,
        tls_config: &dyn Fn() -> Result<ClientConfig, caucus_tls::Error>,
        has_tls_options: bool,
    ) -> Result<Endpoints, BadEndpoint> {
        let bases = bases.iter().map(|base| base.trim());
        let parse = |base| Address::parse(base, has_tls_options);
        let addresses = bases.filter(|base| !base.is_empty()).map(parse);
        let addresses = addresses.collect::<Result<Vec<_>, _>>();
        let addresses = addresses.map_err(BadEndpoint::address)?;
        if addresses.is_empty() {
            let wanted = "no endpoint given; expected http://HOST:PORT";
            return Err(BadEndpoint::address(wanted));
        }
        let mut users = addresses.iter().filter_map(|address| address.user.as_ref());
        let url_user = users.next().cloned();
        if users.any(|user| Some(user) != url_user.as_ref()) {
            return Err(BadEndpoint::address(
                "the URLs contain different credentials",
            ));
        }
        // Loading the system's trusted CAs is slow, so skip it without `https:` endpoints.
        let uses_tls = |address: &Address| address.base.starts_with("https:");
        let tls = if addresses.iter().any(uses_tls) {
            tls_config()
        } else {
            config_without_roots()
        };
        let tls = tls.map_err(|error| BadEndpoint {
            message: error.to_string(),
            is_tls: true,
        })?;
        let connector = HttpsConnector::from((Dialer, tls));
        let warnings = addresses
            .iter()
            .filter_map(|address| address.warning.clone());
        let address_warnings = warnings.inspect(|text| tracing::warn!("{text}")).collect();
        let bases: Vec<String> = addresses.into_iter().map(|address| address.base).collect();
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .build(connector.clone());
        let unpooled = Client::builder(TokioExecutor::new())
            .pool_max_idle_per_host(0)
            .build(connector);
        let header = |user: &UrlCredentials| {
            authorization(&user.name, user.password.as_deref().unwrap_or(""))
        };
        Ok(Endpoints {
            liveness: Arc::new(EndpointLiveness::new(client.clone(), &bases)),
            hints: Arc::new(Mutex::new(Hints::new(&bases, HintPolicy::default()))),
            client,
            unpooled,
            address_warnings,
            bases,
            current: AtomicUsize::new(0),
            timeout,
            waits_for_cluster: false,
            authorization: url_user.as_ref().map(header),
            url_user,
            warn: |_| {},
            report_failover: |_| {},
            starting_watches: watch::Sender::new(()),
        })
    }

    /// Sets a user name and password. They are sent with each request, so that they work on any node.
    #[must_use]
    pub fn signed_in(self, user: &str, password: &str) -> Endpoints {
        let authorization = Some(authorization(user, password));
        Endpoints {
            authorization,
            ..self
        }
    }

    /// Replaces the credentials with a token.
    #[must_use]
    pub fn with_token(self, mut token: HeaderValue) -> Endpoints {
        token.set_sensitive(true);
        Endpoints {
            authorization: Some(token),
            ..self
        }
    }

    /// Lets a program start while its cluster is down: the timeout applies only once a node has responded. Until then,
    /// only a TLS failure at every endpoint or a call's own limit, such as the wait for a lock, ends the retries.
    #[must_use]
    pub fn wait_for_cluster(mut self) -> Endpoints {
        self.waits_for_cluster = true;
        self
    }

    fn awaits_first_response(&self) -> bool {
        self.waits_for_cluster && !self.liveness.has_responded()
    }

    /// Sets the function that receives each `Caucus-Warning` header of a response, and the warnings about an invalid port.
    /// The latter are also `tracing` events.
    #[must_use]
    pub fn on_warning(mut self, warn: fn(&str)) -> Endpoints {
        self.address_warnings.drain(..).for_each(|text| warn(&text));
        Endpoints { warn, ..self }
    }

    /// Sets the function that receives the transient errors of streams, and those that are [specific](ApiRequest::node_specific)
    /// to a node.
    #[must_use]
    pub fn on_failover(self, report_failover: fn(&Error)) -> Endpoints {
        Endpoints {
            report_failover,
            ..self
        }
    }

    /// Returns the user name and password in the URLs, if any.
    pub fn url_credentials(&self) -> Option<(&str, Option<&str>)> {
        let user = self.url_user.as_ref()?;
        Some((&user.name, user.password.as_deref()))
    }

    /// Returns the number of endpoints.
    #[expect(
        clippy::len_without_is_empty,
        reason = "there is always at least one endpoint"
    )]
    pub fn len(&self) -> usize {
        self.bases.len()
    }

    /// Whether an endpoint reports that it is ready.
    pub async fn is_ready(&self, index: usize) -> bool {
        let request = ApiRequest::new(Method::GET, "/readyz".to_owned());
        self.attempt(index, &request).await.is_ok()
    }

    /// Returns the index of the endpoint in use.
    pub fn in_use(&self) -> usize {
        self.current.load(Ordering::Relaxed)
    }

    /// Fails over from endpoint `index` to the next one, unless another request has already done so.
    pub fn leave(&self, index: usize) {
        self.suspend_hints(index);
        self.switch(index, (index + 1) % self.bases.len());
    }

    fn switch(&self, from: usize, to: usize) {
        let (done, failed) = (Ordering::Relaxed, Ordering::Relaxed);
        let _ = self.current.compare_exchange(from, to, done, failed);
    }

    pub(crate) fn liveness(&self) -> &Arc<EndpointLiveness> {
        &self.liveness
    }

    /// Returns an endpoint's base URL.
    pub fn base(&self, index: usize) -> &str {
        &self.bases[index]
    }

    fn no_response(&self, index: usize, reason: String, unsent: bool) -> Error {
        Error::NoAnswer {
            endpoint: self.bases[index].clone(),
            reason,
            unsent,
        }
    }

    /// Sends a request to one endpoint, without retries.
    pub async fn attempt(&self, index: usize, request: &ApiRequest) -> Result<Bytes, Error> {
        let exchange = self.exchange(index, request, self.timeout.saturating_add(request.wait));
        Ok(self.in_time(index, request, exchange).await?)
    }

    async fn exchange(
        &self,
        index: usize,
        request: &ApiRequest,
        limit: Duration,
    ) -> Result<Bytes, EndpointFailure> {
        let (head, body) = self.begin(index, request, Some(limit)).await?.into_parts();
        let body = self.whole(index, body).await?;
        Ok(match head.headers.get("caucus-revision") {
            Some(revision) if request.returns_revision => {
                Bytes::copy_from_slice(revision.as_bytes())
            }
            _ => body,
        })
    }

    /// Sends a request to the endpoint in use, without retries, and returns the streaming response body.
    pub async fn stream(&self, request: &ApiRequest) -> Result<Incoming, Error> {
        Ok(self.open(request).await?.into_body())
    }

    /// Like `stream`, but also returns the status and headers.
    pub async fn open(&self, request: &ApiRequest) -> Result<Response<Incoming>, Error> {
        Ok(self.open_at(self.in_use(), request).await?)
    }

    pub(crate) async fn open_at(
        &self,
        index: usize,
        request: &ApiRequest,
    ) -> Result<Response<Incoming>, EndpointFailure> {
        tokio::select! {
            biased;
            outcome = self.in_time(index, request, self.begin(index, request, None)) => outcome,
            reason = self.liveness.failure(index), if request.is_repeatable() => {
                Err(self.no_response(index, reason.to_owned(), false).into())
            }
        }
    }

    async fn in_time<T>(
        &self,
        index: usize,
        request: &ApiRequest,
        exchange: impl Future<Output = Result<T, EndpointFailure>>,
    ) -> Result<T, EndpointFailure> {
        let limit = self.timeout.saturating_add(request.wait);
        match timeout(limit, exchange).await {
            Ok(outcome) => outcome,
            Err(_) => {
                let reason = format!("no response within {limit:?}");
                Err(self.no_response(index, reason, false).into())
            }
        }
    }

    /// `limit` is the time for which the client waits. A stream has none, because its body outlasts the timeout.
    fn http_request(
        &self,
        base: &str,
        http_request: &ApiRequest,
        limit: Option<Duration>,
    ) -> Result<Request<Full<Bytes>>, InvalidUri> {
        let mut request = Request::new(Full::new(http_request.body.clone()));
        *request.method_mut() = http_request.method.clone();
        *request.headers_mut() = http_request.headers.clone();
        if let Some(authorization) = &self.authorization {
            let headers = request.headers_mut();
            headers.insert(AUTHORIZATION, authorization.clone());
        }
        if let Some(limit_ms) = limit.and_then(|it| u64::try_from(it.as_millis()).ok()) {
            let headers = request.headers_mut();
            headers.insert("caucus-client-timeout-ms", HeaderValue::from(limit_ms));
        }
        *request.uri_mut() = format!("{base}{}", http_request.path).parse()?;
        Ok(request)
    }

    fn checked_request(
        &self,
        index: usize,
        http_request: &ApiRequest,
        limit: Option<Duration>,
    ) -> Result<Request<Full<Bytes>>, EndpointFailure> {
        let request = self.http_request(&self.bases[index], http_request, limit);
        request.map_err(|error| {
            let reason = match self.bases[index].len() + http_request.path.len() > URL_BYTES_MAX {
                true => URL_TOO_LONG.to_owned(),
                false => error.to_string(),
            };
            EndpointFailure::permanent(self.no_response(index, reason, true))
        })
    }

    fn http_client(&self, avoids_pool: bool) -> &HttpClient {
        match avoids_pool {
            true => &self.unpooled,
            false => &self.client,
        }
    }

    /// Passes on the hint and the warnings of a response.
    fn observe_head(&self, index: usize, request: &ApiRequest, headers: &HeaderMap) {
        self.learn_hint(index, request, headers);
        let warnings = headers.get_all("caucus-warning").iter();
        warnings.flat_map(HeaderValue::to_str).for_each(self.warn);
    }

    /// Sends a request and returns the response with its body unread.
    fn begin<'a>(
        &'a self,
        index: usize,
        http_request: &'a ApiRequest,
        limit: Option<Duration>,
    ) -> BoxFuture<'a, Result<Response<Incoming>, EndpointFailure>> {
        Box::pin(async move {
            let request = self.checked_request(index, http_request, limit)?;
            let client = self.http_client(http_request.avoids_pool);
            let response = client.request(request).await.map_err(|error| {
                let unsent = error.is_connect();
                self.no_response(index, root_cause(&error), unsent)
            })?;
            self.liveness.record(index);
            self.observe_head(index, http_request, response.headers());
            if response.status().is_success() {
                return Ok(response);
            }
            let (head, body) = response.into_parts();
            let body = self.whole(index, body).await?;
            Err(self.refusal(&head, &body))
        })
    }

    async fn whole(&self, index: usize, body: Incoming) -> Result<Bytes, Error> {
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
        let body = body.map_err(|error| match error.is::<LengthLimitError>() {
            true => Error::response_too_large(),
            false => self.no_response(index, error.to_string(), false),
        })?;
        Ok(body.to_bytes())
    }

    /// Sends a request and parses the JSON response. An empty body is null. [`Value`] stores decimal numbers as floats;
    /// [`send_for_text`](Self::send_for_text) preserves them.
    pub async fn send_for_json(&self, request: &ApiRequest) -> Result<Value, Error> {
        self.read(&self.send(request).await?)
    }

    /// Sends a request and returns the response as raw JSON text. An empty body is null.
    pub async fn send_for_text(&self, request: &ApiRequest) -> Result<Box<RawValue>, Error> {
        self.read(&self.send(request).await?)
    }

    /// Like [`Endpoints::send`], but parses the response as a `T`.
    pub async fn send_for<T: DeserializeOwned>(&self, request: &ApiRequest) -> Result<T, Error> {
        self.read(&self.send(request).await?)
    }

    /// Parses the body of a response.
    pub fn read<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, Error> {
        let body = if body.is_empty() { b"null" } else { body };
        serde_json::from_slice(body).map_err(|error| self.unreadable(&error))
    }

    fn unreadable(&self, error: &serde_json::Error) -> Error {
        let reason = match error.is_data() {
            true => format!("the response has an unexpected format: {error}"),
            false => format!("the response is not valid JSON: {error}"),
        };
        self.no_response(self.in_use(), reason, false)
    }

    /// Returns a field that a response must have. A response without it, such as that of another server, is an error.
    pub fn field<T: DeserializeOwned>(&self, response: &Value, name: &str) -> Result<T, Error> {
        T::deserialize(&response[name]).map_err(|_| {
            let reason = format!("the response has no valid field `{name}`");
            self.no_response(self.in_use(), reason, false)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn normal(base: &str) -> Result<String, String> {
        Address::parse(base, false).map(|address| address.base)
    }

    #[test]
    fn endpoints_are_normalised() {
        assert_eq!(normal("127.0.0.1:7400").unwrap(), "http://127.0.0.1:7400");
        assert_eq!(normal("http://h:1/").unwrap(), "http://h:1");
        assert_eq!(normal("https://h:1/").unwrap(), "https://h:1");
        for bad in ["ftp://h", "http://h/path", ""] {
            assert!(normal(bad).is_err(), "{bad}");
        }
        let of = |list: &str| {
            let bases: Vec<String> = list.split(',').map(str::to_owned).collect();
            Endpoints::new(&bases, Duration::from_secs(1)).map(|endpoints| endpoints.bases)
        };
        assert_eq!(
            of("http://a:1, b:2,, ").unwrap(),
            ["http://a:1", "http://b:2"]
        );
        assert!(of(" ,").is_err());
    }

    #[tokio::test]
    async fn a_key_beyond_the_url_limit_names_the_key_limit() {
        let endpoints = Endpoints::new(&["a:1".to_owned()], Duration::from_secs(1)).unwrap();
        let request = ApiRequest::new(Method::GET, format!("/v1/kv/{}", "k".repeat(100_000)));
        let error = endpoints.attempt(0, &request).await.unwrap_err();
        assert!(error.to_string().ends_with(URL_TOO_LONG), "{error}");
    }

    #[test]
    fn concurrent_failovers_advance_only_once() {
        let urls = ["http://a:1", "http://b:1", "http://c:1"];
        let urls: Vec<String> = urls.iter().map(|url| (*url).to_owned()).collect();
        let endpoints = Endpoints::new(&urls, Duration::from_secs(1)).unwrap();
        endpoints.leave(0);
        endpoints.leave(0);
        assert_eq!(endpoints.in_use(), 1);
        endpoints.leave(1);
        endpoints.leave(2);
        assert_eq!(endpoints.in_use(), 0);
    }
}
