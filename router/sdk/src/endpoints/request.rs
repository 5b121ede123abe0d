//! The description of a request, independent of the endpoint that receives it.

use std::time::Duration;

use bytes::Bytes;
use hyper::Method;
use hyper::header::{HeaderMap, HeaderName};
use serde::Serialize;

use super::retry::RetryLimit;

/// An invalid header value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}: invalid header value")]
pub struct BadHeader(String);

/// An HTTP request to the cluster.
#[derive(Debug, Clone)]
pub struct ApiRequest {
    pub(super) method: Method,
    pub(super) path: String,
    pub(super) headers: HeaderMap,
    pub(super) body: Bytes,
    repeatable: bool,
    pub(crate) has_key_fallback: bool,
    has_replaceable_key: bool,
    pub(super) wait: Duration,
    /// Whether the request needs a new connection, because the pooled ones may be silent.
    pub(super) avoids_pool: bool,
    /// The key whose hint the request follows.
    pub(super) key: Option<String>,
    /// Whether the response's revision takes the place of its body.
    pub(super) returns_revision: bool,
    pub(super) retry_limit: RetryLimit,
    /// The error code that describes only the responding node.
    pub(super) node_specific: Option<&'static str>,
}

impl ApiRequest {
    /// Creates a request without a body or headers.
    pub fn new(method: Method, path: String) -> ApiRequest {
        ApiRequest {
            method,
            path,
            headers: HeaderMap::new(),
            body: Bytes::new(),
            repeatable: false,
            has_key_fallback: false,
            has_replaceable_key: false,
            wait: Duration::ZERO,
            avoids_pool: false,
            key: None,
            returns_revision: false,
            retry_limit: RetryLimit::Timeout,
            node_specific: None,
        }
    }

    pub(crate) fn post(path: String, json: &impl Serialize) -> ApiRequest {
        let body = serde_json::to_vec(json).expect("the body serializes to JSON");
        ApiRequest::new(Method::POST, path).body(body)
    }

    /// Marks the request as idempotent, so that it is retried after a transient failure.
    #[must_use]
    pub fn repeatable(mut self) -> ApiRequest {
        self.repeatable = true;
        self
    }

    /// Sends the write once without its idempotency key if the group's table of keys is full and no attempt can have been
    /// applied. The key must be newly generated, because another request may have been applied under any other key.
    #[must_use]
    pub fn with_key_fallback(mut self) -> ApiRequest {
        self.has_key_fallback = true;
        self
    }

    /// Replaces the idempotency key after `unavailable` or `deadline` if no attempt can have been applied, for a write whose
    /// key selects the group of its lease or its recorded response. The key must be newly generated.
    #[must_use]
    pub fn with_replaceable_key(mut self) -> ApiRequest {
        self.has_replaceable_key = true;
        self
    }

    /// Returns the request after this number of replacements of its idempotency key, if the request allows them.
    pub(super) fn after_key_replacements(self, count: u32) -> ApiRequest {
        if !self.has_replaceable_key || count == 0 {
            return self;
        }
        let name = HeaderName::from_static("idempotency-key");
        let key = self.headers.get(&name).and_then(|key| key.to_str().ok());
        match key.map(|key| format!("{key}-{count}")) {
            Some(key) => self.own_header(name, &key),
            None => self,
        }
    }

    /// Removes the idempotency key if the request allows that. Returns whether a key was removed.
    pub(super) fn remove_optional_key(&mut self) -> bool {
        let is_removed = self.has_key_fallback && self.headers.remove("idempotency-key").is_some();
        self.repeatable &= !is_removed;
        is_removed
    }

    /// Extends the timeout by `wait`, for a request that blocks on other clients. Heartbeats bound the silence of its
    /// connection.
    #[must_use]
    pub fn wait(mut self, wait: Duration) -> ApiRequest {
        self.wait = wait;
        self
    }

    /// Retries for this time instead of the timeout.
    #[must_use]
    pub fn retry_for(mut self, time: Duration) -> ApiRequest {
        self.retry_limit = RetryLimit::Time(time);
        self
    }

    /// Tries each endpoint up to `rounds` times, however long that takes.
    #[must_use]
    pub fn retry_rounds(mut self, rounds: u32) -> ApiRequest {
        self.retry_limit = RetryLimit::Rounds(rounds);
        self
    }

    /// Returns the first response even if it is a transient error, for a caller that polls or reports outages.
    #[must_use]
    pub fn fail_fast(self) -> ApiRequest {
        self.retry_for(Duration::ZERO)
    }

    /// Names an error code that describes only the responding node, so that each endpoint is tried once.
    #[must_use]
    pub fn node_specific(mut self, code: &'static str) -> ApiRequest {
        self.node_specific = Some(code);
        self
    }

    pub(crate) fn until_stream_closes(mut self) -> ApiRequest {
        self.retry_limit = RetryLimit::Stream;
        self
    }

    pub(crate) fn for_key(mut self, key: &str) -> ApiRequest {
        self.key = Some(key.to_owned());
        self
    }

    /// Makes the header `Caucus-Revision` the result, for a write whose response has no body.
    pub(crate) fn for_revision(mut self) -> ApiRequest {
        self.returns_revision = true;
        self
    }

    pub(super) fn is_repeatable(&self) -> bool {
        self.repeatable || self.method == Method::GET
    }

    /// Sets a header.
    pub fn header(mut self, name: HeaderName, value: &str) -> Result<ApiRequest, BadHeader> {
        // Only the constructors from bytes accept text beyond ASCII.
        let value = value.as_bytes().try_into();
        let value = value.map_err(|_| BadHeader(name.to_string()))?;
        self.headers.insert(name, value);
        Ok(self)
    }

    /// Sets a header whose value this crate has built from digits, letters and punctuation.
    pub(crate) fn own_header(self, name: HeaderName, value: &str) -> ApiRequest {
        self.header(name, value).expect("the header value is valid")
    }

    /// Sets the body.
    #[must_use]
    pub fn body(mut self, body: impl Into<Bytes>) -> ApiRequest {
        self.body = body.into();
        self
    }
}
