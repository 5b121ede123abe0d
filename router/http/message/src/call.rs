//! The request that a handler receives, and parsing helpers.

use std::fmt::Display;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_access::{Accessor, AuthAction};
use caucus_accounts::ClusterPrivilege;
use caucus_http_types::backup::ScheduledBackups;
use caucus_router::IdempotencyKey;
use futures::future::BoxFuture;
use http::Method;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use serde::de::DeserializeOwned;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::idempotency::WriteIdentity;
use crate::key::percent_decode;
use crate::params::Params;
use crate::payload::Payload;
use crate::problem::{Code, Problem, invalid};
use crate::query::Query;
use crate::{body, media};

/// The maximum length of the name of a lock, counter, topic or other recipe object.
const NAME_BYTES_MAX: usize = 255;

/// The query parameters of most routes.
pub const TIMEOUT: &[&str] = &["timeout"];

/// The maximum wait of one request, in seconds.
pub const WAIT_S_MAX: f64 = 3600.0;

/// Renders the body of `/metrics` for a scraper; `None` is one without credentials.
pub type MetricsText = Arc<dyn Fn(Option<&Accessor>) -> String + Send + Sync>;

/// Returns the status of the cluster's scheduled backups, as the body of `GET /v1/backups`.
pub type Backups =
    Arc<dyn Fn() -> BoxFuture<'static, Result<ScheduledBackups, String>> + Send + Sync>;

/// A request to a service of the native API.
pub struct HttpCall<'a> {
    /// The frontend of the request's principal.
    pub accessor: &'a Accessor,
    /// The method, the URI and the headers.
    pub parts: &'a Parts,
    /// The unread body.
    pub payload: &'a mut Payload,
    /// The whole query.
    pub query: &'a Query,
    /// The query parameters that the operation declares. They are empty for a handler that checks the query itself.
    pub params: &'a Params<'a>,
    /// The end of the timeout in `params`, or of the default timeout.
    pub deadline: Instant,
    /// Signals the node's shutdown, which ends streams and waits.
    pub shutdown: &'a CancellationToken,
    /// The data sources of the views.
    pub views: &'a ViewSources,
}

/// The data sources of the views. Only a handler that is registered with `Operation::shows` may read them.
pub struct ViewSources {
    /// The frontend of the system principal.
    pub system: Accessor,
    /// Renders the node's metrics.
    pub metrics_text: MetricsText,
    /// Lists the scheduled backups; `None` if the cluster makes none.
    pub backups: Option<Backups>,
}

impl<'a> HttpCall<'a> {
    /// Returns the HTTP method.
    pub fn method(&self) -> &Method {
        &self.parts.method
    }

    /// Checks the query against the parameters that the handler allows.
    pub fn checked_query(&self, allowed: &'a [&'static str]) -> Result<Params<'a>, Problem> {
        self.query.check(allowed)
    }

    /// Returns the end of the timeout in `params`.
    pub fn deadline_of(&self, params: &Params<'_>) -> Result<Instant, Problem> {
        Ok(Instant::now() + self.timeout(params)?)
    }

    /// Returns the timeout in `params` or in the headers, or else the default.
    pub fn timeout(&self, params: &Params<'_>) -> Result<Duration, Problem> {
        params.timeout(self.parts, self.accessor.options())
    }

    /// Checks the query, and returns its parameters with the deadline.
    pub fn query(&self, allowed: &'a [&'static str]) -> Result<(Params<'a>, Instant), Problem> {
        let params = self.checked_query(allowed)?;
        let deadline = self.deadline_of(&params)?;
        Ok((params, deadline))
    }

    /// Returns the media type of the body.
    pub fn content_type(&self) -> Result<&'a str, Problem> {
        let given = self.parts.headers.get(CONTENT_TYPE);
        let text = given.map_or(Ok(media::BYTES), |given| given.to_str());
        text.map_err(|_| Problem::new(Code::BadContentType, "the content type must be ASCII"))
    }

    /// Parses the JSON body. An empty body counts as `{}`.
    pub async fn json<T: DeserializeOwned>(&mut self) -> Result<(T, Bytes), Problem> {
        let body = self.payload.read().await?;
        Ok((body::parse_any(&body)?, body))
    }

    /// Returns the request's idempotency key, scoped to its method and path.
    pub fn idempotency_key(&self, body: &[u8]) -> Result<Option<IdempotencyKey>, Problem> {
        self.idempotency_key_in(&self.path_scope(), self.params, Some(body))
    }

    /// Returns the idempotency key of a write whose scope is not its method and path.
    pub fn idempotency_key_in(
        &self,
        scope: &[&[u8]],
        params: &Params<'_>,
        body: Option<&[u8]>,
    ) -> Result<Option<IdempotencyKey>, Problem> {
        let identity = WriteIdentity {
            scope,
            body,
            params,
            legacy: None,
        };
        identity.key(self.accessor, self.parts)
    }

    /// Returns the idempotency key of a write that has a [legacy fingerprint](WriteIdentity::legacy).
    pub fn idempotency_key_with_legacy(
        &self,
        params: &Params<'_>,
        body: &[u8],
        legacy: &[&[u8]],
    ) -> Result<Option<IdempotencyKey>, Problem> {
        let identity = WriteIdentity {
            scope: &self.path_scope(),
            body: Some(body),
            params,
            legacy: Some(legacy),
        };
        identity.key(self.accessor, self.parts)
    }

    fn path_scope(&self) -> [&'a [u8]; 2] {
        [self.parts.method.as_str(), self.parts.uri.path()].map(str::as_bytes)
    }

    /// Rejects all other methods.
    pub fn only(&self, method: &'static str) -> Result<(), Problem> {
        match self.method() == method {
            true => Ok(()),
            false => Err(Problem::method_not_allowed(method)),
        }
    }
}

/// Checks that the caller has a cluster privilege.
pub async fn require(
    accessor: &Accessor,
    privilege: ClusterPrivilege,
    deadline: Instant,
) -> Result<(), Problem> {
    let action = AuthAction::ClusterPrivilege(privilege);
    Ok(accessor.allow(action, deadline).await?)
}

/// Checks that a number in a request is at least 1 and at most `most`.
pub fn check_count<T: PartialOrd + From<u8> + Display>(
    field: &str,
    count: T,
    most: T,
) -> Result<(), Problem> {
    if count < T::from(1) || count > most {
        let why = format!("`{field}` must be a number from 1 to {most}");
        return Err(invalid(why));
    }
    Ok(())
}

/// Checks the length of a field of a request.
pub fn check_length(field: &str, bytes: usize, most: usize) -> Result<(), Problem> {
    match bytes > most {
        true => Err(invalid(format!("`{field}` may have at most {most} bytes"))),
        false => Ok(()),
    }
}

/// Validates a wait time given in seconds.
pub fn wait(seconds: f64) -> Result<Duration, Problem> {
    let allowed = (0.0..=WAIT_S_MAX).contains(&seconds);
    let wait = Duration::try_from_secs_f64(seconds).ok();
    wait.filter(|_| allowed).ok_or_else(|| {
        invalid(format!(
            "`wait` must be a number of seconds from 0 to {WAIT_S_MAX}"
        ))
    })
}

/// Decodes and validates the name in a path segment.
pub fn name(segment: &str) -> Result<String, Problem> {
    let name = percent_decode(segment)?;
    check_name(&String::from_utf8_lossy(&name))?;
    String::from_utf8(name.into_owned()).map_err(|_| bad_name())
}

/// Validates a name.
pub fn check_name(name: &str) -> Result<(), Problem> {
    let allowed = (1..=NAME_BYTES_MAX).contains(&name.len());
    match allowed && !name.bytes().any(|byte| byte.is_ascii_control()) {
        true => Ok(()),
        false => Err(bad_name()),
    }
}

fn bad_name() -> Problem {
    Problem::new(
        Code::BadName,
        format!("a name must be 1 to {NAME_BYTES_MAX} bytes of UTF-8 without control characters"),
    )
}
