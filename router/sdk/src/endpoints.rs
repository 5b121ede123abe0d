//! A cluster as its clients see it: a list of endpoints, any of which answers.

mod failover;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use caucus_tls::{ClientFiles, root_cause, trusting_nobody};
use http_body_util::{BodyExt, Full, Limited};
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HeaderMap, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use hyper_rustls::{HttpsConnector, HttpsConnectorBuilder};
use hyper_util::client::legacy::Client;
use hyper_util::client::legacy::connect::HttpConnector;
use hyper_util::rt::{TokioExecutor, TokioTimer};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::Value;
use serde_json::value::RawValue;
use tokio::time::timeout;

use crate::address::{Address, User};
use crate::liveness::{HttpClient, Liveness};

/// An answer larger than this isn't one of Caucus.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// A longer text isn't shown.
const LINE_BYTES_MAX: usize = 200;

/// The reason for leaving an endpoint that fails its probes.
pub(crate) const UNRESPONSIVE: &str = "the node is not responding";

/// An endpoint that can't be one.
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

/// A header whose value can't be one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}: not a header value")]
pub struct BadHeader(String);

/// One request.
#[derive(Debug, Clone)]
pub struct Ask {
    method: Method,
    path: String,
    headers: HeaderMap,
    body: Bytes,
    repeatable: bool,
    wait: Duration,
}

impl Ask {
    /// Without body or headers.
    pub fn new(method: Method, path: String) -> Ask {
        Ask {
            method,
            path,
            headers: HeaderMap::new(),
            body: Bytes::new(),
            repeatable: false,
            wait: Duration::ZERO,
        }
    }

    /// It does the same if it is done twice, so it may be sent again when no answer came.
    #[must_use]
    pub fn repeatable(mut self) -> Ask {
        self.repeatable = true;
        self
    }

    /// The answer may take so much longer: others are waited for.
    #[must_use]
    pub fn wait(mut self, wait: Duration) -> Ask {
        self.wait = wait;
        self
    }

    fn is_repeatable(&self) -> bool {
        self.repeatable || self.method == Method::GET
    }

    /// With a header.
    pub fn header(
        mut self,
        name: hyper::header::HeaderName,
        value: &str,
    ) -> Result<Ask, BadHeader> {
        let value = value.parse().map_err(|_| BadHeader(name.to_string()))?;
        self.headers.insert(name, value);
        Ok(self)
    }

    /// With a body.
    #[must_use]
    pub fn body(mut self, body: impl Into<Bytes>) -> Ask {
        self.body = body.into();
        self
    }
}

/// A reason for a request not to be done.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No answer came.
    #[error("{endpoint}: {reason}")]
    NoAnswer {
        /// The node that was asked.
        endpoint: String,
        /// The cause.
        reason: String,
        /// The request never left.
        unsent: bool,
    },
    /// The answer was a refusal.
    #[error("{0}")]
    Refused(Problem),
}

impl Error {
    /// The code of a refusal.
    pub fn code(&self) -> Option<&str> {
        match self {
            Error::Refused(problem) => Some(&problem.code),
            Error::NoAnswer { .. } => None,
        }
    }

    /// Whether the same may go well later, or elsewhere.
    pub fn is_retryable(&self) -> bool {
        match self {
            Error::Refused(problem) => problem.retryable,
            Error::NoAnswer { .. } => true,
        }
    }
}

/// An error as the API reports it (RFC 9457).
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct Problem {
    /// The problem, for programs.
    pub code: String,
    /// The problem, for people.
    pub detail: String,
    /// Whether the same request can succeed later.
    pub retryable: bool,
}

impl std::fmt::Display for Problem {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.detail.as_str() {
            "" => write!(f, "{}", self.code),
            detail => write!(f, "{}: {detail}", self.code),
        }
    }
}

/// The value of `Authorization` for a user with a password.
pub fn authorization(user: &str, password: &str) -> HeaderValue {
    let pair = BASE64_STANDARD.encode(format!("{user}:{password}"));
    let value = HeaderValue::from_str(&format!("Basic {pair}"));
    let mut value = value.expect("base64 fits into a header");
    value.set_sensitive(true);
    value
}

/// The endpoints of a cluster, and which of them is in use.
#[derive(Debug)]
pub struct Endpoints {
    client: HttpClient,
    bases: Vec<String>,
    liveness: Arc<Liveness>,
    /// The credentials in the URLs.
    url_user: Option<User>,
    current: AtomicUsize,
    timeout: Duration,
    /// What shows who asks, if somebody has to.
    authorization: Option<HeaderValue>,
}

impl Endpoints {
    /// Ready to send; nothing is connected yet. `timeout`: of one request. Spaces around an endpoint don't matter, and
    /// empty ones are left out: a list from a configuration may end in a comma. Credentials in a URL
    /// (`http://USER:PASSWORD@HOST:PORT`) apply to all endpoints.
    pub fn new(bases: &[String], timeout: Duration) -> Result<Endpoints, BadEndpoint> {
        Endpoints::with_tls(bases, timeout, &ClientFiles::default())
    }

    /// The same with files for `https://`: whom to trust, and what to show.
    pub fn with_tls(
        bases: &[String],
        timeout: Duration,
        files: &ClientFiles,
    ) -> Result<Endpoints, BadEndpoint> {
        let bases = bases.iter().map(|base| base.trim());
        let addresses = bases.filter(|base| !base.is_empty()).map(Address::parse);
        let addresses = addresses.collect::<Result<Vec<_>, _>>();
        let addresses = addresses.map_err(BadEndpoint::address)?;
        if addresses.is_empty() {
            let wanted = "no endpoint is given; one is http://HOST:PORT";
            return Err(BadEndpoint::address(wanted));
        }
        let mut users = addresses.iter().filter_map(|address| address.user.as_ref());
        let url_user = users.next().cloned();
        if users.any(|user| Some(user) != url_user.as_ref()) {
            return Err(BadEndpoint::address(
                "the URLs contain different credentials",
            ));
        }
        let bases: Vec<String> = addresses.into_iter().map(|address| address.base).collect();
        let client = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .build(connector(&bases, files)?);
        let header =
            |user: &User| authorization(&user.name, user.password.as_deref().unwrap_or(""));
        Ok(Endpoints {
            liveness: Arc::new(Liveness::new(client.clone(), &bases)),
            client,
            bases,
            current: AtomicUsize::new(0),
            timeout,
            authorization: url_user.as_ref().map(header),
            url_user,
        })
    }

    /// The same for a user with a password: sent with each request, so that it counts on any node.
    #[must_use]
    pub fn signed_in(self, user: &str, password: &str) -> Endpoints {
        let authorization = Some(authorization(user, password));
        Endpoints {
            authorization,
            ..self
        }
    }

    /// The user name and password in the URLs, if any.
    pub fn url_credentials(&self) -> Option<(&str, Option<&str>)> {
        let user = self.url_user.as_ref()?;
        Some((&user.name, user.password.as_deref()))
    }

    /// Their number.
    #[expect(clippy::len_without_is_empty, reason = "there is always one")]
    pub fn len(&self) -> usize {
        self.bases.len()
    }

    /// Whether one says that it serves.
    pub async fn is_ready(&self, index: usize) -> bool {
        let ask = Ask::new(Method::GET, "/readyz".to_owned());
        self.attempt(index, &ask).await.is_ok()
    }

    /// The endpoint in use.
    pub fn in_use(&self) -> usize {
        self.current.load(Ordering::Relaxed)
    }

    /// Goes on to the next endpoint, unless somebody else did so already.
    pub fn leave(&self, index: usize) {
        self.switch(index, (index + 1) % self.bases.len());
    }

    fn switch(&self, from: usize, to: usize) {
        let (done, failed) = (Ordering::Relaxed, Ordering::Relaxed);
        let _ = self.current.compare_exchange(from, to, done, failed);
    }

    pub(crate) fn liveness(&self) -> &Arc<Liveness> {
        &self.liveness
    }

    /// An endpoint as it is written.
    pub fn base(&self, index: usize) -> &str {
        &self.bases[index]
    }

    fn no_answer(&self, index: usize, reason: String, unsent: bool) -> Error {
        Error::NoAnswer {
            endpoint: self.bases[index].clone(),
            reason,
            unsent,
        }
    }

    /// Asks one endpoint once.
    pub async fn attempt(&self, index: usize, ask: &Ask) -> Result<Bytes, Error> {
        self.in_time(index, ask, self.exchange(index, ask)).await
    }

    async fn exchange(&self, index: usize, ask: &Ask) -> Result<Bytes, Error> {
        let answer = self.begin(index, ask).await?;
        self.whole(index, answer.into_body()).await
    }

    fn unresponsive(&self, index: usize, unsent: bool) -> Error {
        self.no_answer(index, UNRESPONSIVE.to_owned(), unsent)
    }

    /// Asks the endpoint in use, once, for an answer that is read as it comes.
    pub async fn stream(&self, ask: &Ask) -> Result<Incoming, Error> {
        Ok(self.open(ask).await?.into_body())
    }

    /// The same with what stands before it.
    pub async fn open(&self, ask: &Ask) -> Result<Response<Incoming>, Error> {
        self.open_at(self.in_use(), ask).await
    }

    pub(crate) async fn open_at(
        &self,
        index: usize,
        ask: &Ask,
    ) -> Result<Response<Incoming>, Error> {
        tokio::select! {
            biased;
            outcome = self.in_time(index, ask, self.begin(index, ask)) => outcome,
            () = self.liveness.failure(index), if ask.is_repeatable() => Err(self.unresponsive(index, false)),
        }
    }

    async fn in_time<T>(
        &self,
        index: usize,
        ask: &Ask,
        exchange: impl Future<Output = Result<T, Error>>,
    ) -> Result<T, Error> {
        let limit = self.timeout + ask.wait;
        match timeout(limit, exchange).await {
            Ok(outcome) => outcome,
            Err(_) => {
                let reason = format!("no answer in {limit:?}");
                Err(self.no_answer(index, reason, false))
            }
        }
    }

    /// Sends a request; the answer's body is still to be read.
    async fn begin(&self, index: usize, ask: &Ask) -> Result<Response<Incoming>, Error> {
        let mut request = Request::new(Full::new(ask.body.clone()));
        *request.method_mut() = ask.method.clone();
        *request.headers_mut() = ask.headers.clone();
        if let Some(authorization) = &self.authorization {
            let headers = request.headers_mut();
            headers.insert(AUTHORIZATION, authorization.clone());
        }
        let uri = format!("{}{}", self.bases[index], ask.path).parse();
        *request.uri_mut() = uri.map_err(|error: hyper::http::uri::InvalidUri| {
            self.no_answer(index, error.to_string(), true)
        })?;
        let answer = self.client.request(request).await.map_err(|error| {
            let unsent = error.is_connect();
            self.no_answer(index, root_cause(&error), unsent)
        })?;
        self.liveness.record(index);
        if answer.status().is_success() {
            return Ok(answer);
        }
        let (head, body) = answer.into_parts();
        let body = self.whole(index, body).await?;
        Err(Error::Refused(problem(head.status, &head.headers, &body)))
    }

    async fn whole(&self, index: usize, body: Incoming) -> Result<Bytes, Error> {
        let body = Limited::new(body, ANSWER_BYTES_MAX).collect().await;
        let body = body.map_err(|error| self.no_answer(index, error.to_string(), false))?;
        Ok(body.to_bytes())
    }

    /// Asks for JSON; an answer without a body is null. Numbers go through a float, as [`Value`] has them;
    /// [`send_for_text`](Self::send_for_text) keeps them.
    pub async fn send_for_json(&self, ask: &Ask) -> Result<Value, Error> {
        self.read(&self.send(ask).await?)
    }

    /// Asks for JSON and keeps it as it is written; an answer without a body is null.
    pub async fn send_for_text(&self, ask: &Ask) -> Result<Box<RawValue>, Error> {
        self.read(&self.send(ask).await?)
    }

    pub(crate) fn read<T: DeserializeOwned>(&self, body: &[u8]) -> Result<T, Error> {
        let body = if body.is_empty() { b"null" } else { body };
        serde_json::from_slice(body).map_err(|error| {
            let reason = format!("the answer is no JSON: {error}");
            self.no_answer(self.in_use(), reason, false)
        })
    }
}

fn problem(status: StatusCode, headers: &HeaderMap, body: &[u8]) -> Problem {
    let is_problem = headers
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind == "application/problem+json");
    let parsed = is_problem
        .then(|| serde_json::from_slice(body).ok())
        .flatten();
    let is_text = headers
        .get(CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"text/plain"));
    parsed.unwrap_or_else(|| Problem {
        code: status.to_string(),
        // A line that somebody on the way has written for people.
        detail: match body.len() <= LINE_BYTES_MAX && is_text {
            true => String::from_utf8_lossy(body).trim().to_owned(),
            false => String::new(),
        },
        // Not from Caucus itself: a proxy, perhaps, that has lost its node.
        retryable: status.is_server_error(),
    })
}

fn connector(
    bases: &[String],
    files: &ClientFiles,
) -> Result<HttpsConnector<HttpConnector>, BadEndpoint> {
    // To read all that a machine trusts takes a while.
    let config = match bases.iter().any(|base| base.starts_with("https:")) {
        true => files.config(),
        false => trusting_nobody(),
    };
    let config = config.map_err(|error| BadEndpoint {
        message: error.to_string(),
        is_tls: true,
    })?;
    let mut plain = HttpConnector::new();
    plain.enforce_http(false);
    Ok(HttpsConnectorBuilder::new()
        .with_tls_config(config)
        .https_or_http()
        .enable_http1()
        .wrap_connector(plain))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn normal(base: &str) -> Result<String, String> {
        Address::parse(base).map(|address| address.base)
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

    #[test]
    fn an_endpoint_is_left_once() {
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
