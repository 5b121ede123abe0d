//! Typed access to the query parameters that an operation allows.

use std::time::Duration;

use caucus_ring::Revision;
use caucus_router::RouterOptions;
use http::HeaderName;
use http::request::Parts;

use super::lease;
use super::problem::{Code, Problem};
pub use super::query::form_decode;
use super::query::{self, Query};

/// The parameter for the request timeout in seconds.
pub(crate) const TIMEOUT: &str = "timeout";
/// The header for the request timeout in seconds. The `timeout` parameter takes precedence.
const TIMEOUT_HEADER: &str = "caucus-timeout";
static CLIENT_TIMEOUT_HEADER: HeaderName = HeaderName::from_static("caucus-client-timeout-ms");

/// A request extension: the wait at the admission gate, which counts against the client's timeout.
#[derive(Debug, Clone, Copy)]
pub struct AdmissionWait(pub Duration);

/// A query that has passed [`Query::check`].
#[derive(Debug)]
pub struct Params<'a> {
    query: &'a Query,
    allowed: &'a [&'static str],
}

impl Default for Params<'_> {
    fn default() -> Self {
        Params::new(&query::EMPTY, &[])
    }
}

impl<'a> Params<'a> {
    #[inline]
    pub(crate) fn new(query: &'a Query, allowed: &'a [&'static str]) -> Params<'a> {
        Params { query, allowed }
    }

    /// Returns the names of the parameters that the operation allows.
    #[inline]
    pub(crate) fn allowed(&self) -> &'a [&'static str] {
        self.allowed
    }

    /// Returns the decoded bytes of a parameter.
    #[inline]
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.query.find(name)?.value
    }

    /// Returns a parameter as UTF-8 text.
    pub fn text(&self, name: &'static str) -> Result<Option<&str>, Problem> {
        let text = self.get(name).map(std::str::from_utf8).transpose();
        text.map_err(|_| impossible(name, "UTF-8, percent-encoded"))
    }

    /// Returns a parameter without decoding it.
    pub fn raw(&self, name: &str) -> Option<&'a str> {
        Some(self.query.find(name)?.raw.unwrap_or_default())
    }

    /// Parses a boolean flag. A bare name, `=true` and `=1` mean true.
    #[inline]
    pub fn flag(&self, name: &'static str) -> Result<bool, Problem> {
        match self.get(name) {
            None | Some(b"false" | b"0") => Ok(false),
            Some(b"" | b"true" | b"1") => Ok(true),
            Some(_) => Err(impossible(name, "`true` or `false`")),
        }
    }

    /// Parses a number that must be in `range`.
    pub fn number(
        &self,
        name: &'static str,
        range: std::ops::RangeInclusive<usize>,
    ) -> Result<Option<usize>, Problem> {
        let Some(value) = self.get(name) else {
            return Ok(None);
        };
        let number = std::str::from_utf8(value).ok().and_then(|v| v.parse().ok());
        match number {
            Some(number) if range.contains(&number) => Ok(Some(number)),
            Some(_) | None => Err(impossible(
                name,
                &format!("a number from {} to {}", range.start(), range.end()),
            )),
        }
    }

    /// Parses the `lease` parameter.
    pub fn lease(&self) -> Result<Option<u64>, Problem> {
        self.text("lease")?.map(lease::id).transpose()
    }

    /// Parses the revision to read at.
    pub fn revision(&self) -> Result<Option<Revision>, Problem> {
        let range = 1..=usize::MAX >> 1;
        let revision = self.number("revision", range)?;
        Ok(revision.map(|revision| Revision(revision as u64)))
    }

    /// Whether the read must see every revision that any client has observed, across all groups.
    pub fn wants_global(&self) -> Result<bool, Problem> {
        match self.get("consistency") {
            None | Some(b"default" | b"serializable") => Ok(false),
            Some(b"global") => Ok(true),
            Some(_) => Err(impossible(
                "consistency",
                "`default`, `global` or `serializable`",
            )),
        }
    }

    /// Whether the read may be stale, and so needs no quorum.
    #[inline]
    pub fn wants_serializable(&self) -> bool {
        self.get("consistency") == Some(b"serializable")
    }

    /// Returns the request's timeout.
    pub fn timeout(&self, parts: &Parts, options: &RouterOptions) -> Result<Duration, Problem> {
        let header = parts
            .headers
            .get(TIMEOUT_HEADER)
            .map(|value| value.as_bytes());
        let Some(value) = self.get(TIMEOUT).or(header) else {
            return Ok(client_timeout(parts).map_or(options.timeout, |it| it.min(options.timeout)));
        };
        let seconds = std::str::from_utf8(value)
            .ok()
            .and_then(|value| value.parse::<f64>().ok());
        let max = options.timeout_max;
        match seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()) {
            Some(timeout) if !timeout.is_zero() && timeout <= max => Ok(after_wait(parts, timeout)),
            Some(_) | None => Err(impossible(
                TIMEOUT,
                &format!(
                    "a number of seconds, more than 0 and at most {}",
                    max.as_secs_f64()
                ),
            )),
        }
    }
}

fn after_wait(parts: &Parts, timeout: Duration) -> Duration {
    let waited = parts.extensions.get::<AdmissionWait>();
    waited.map_or(timeout, |waited| timeout.saturating_sub(waited.0))
}

/// Returns the time for which the client waits. It can only shorten the default timeout, so an invalid value is ignored.
fn client_timeout(parts: &Parts) -> Option<Duration> {
    let value = parts.headers.get(&CLIENT_TIMEOUT_HEADER)?;
    let timeout_ms: u64 = value.to_str().ok()?.parse().ok()?;
    Some(after_wait(parts, Duration::from_millis(timeout_ms.max(1))))
}

/// Returns the timeout that the client has set, if it is valid. The handler reports a malformed one.
pub fn declared_timeout(query: &Query, parts: &Parts, options: &RouterOptions) -> Option<Duration> {
    if query.find(TIMEOUT).is_none() && !parts.headers.contains_key(TIMEOUT_HEADER) {
        return client_timeout(parts);
    }
    valid_timeout(query, parts, options)
}

/// Returns the timeout of a request whose query has not been checked, or `None` if the timeout is malformed.
pub fn valid_timeout(query: &Query, parts: &Parts, options: &RouterOptions) -> Option<Duration> {
    Params::new(query, &[]).timeout(parts, options).ok()
}

/// Returns the error for an invalid parameter value.
pub fn impossible(name: &str, wanted: &str) -> Problem {
    Problem::new(Code::BadQueryValue, format!("`{name}` must be {wanted}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::query::tests::query;

    #[test]
    fn the_timeout_of_a_client_only_shortens_the_default() {
        for (text, sent, expected_ms) in [
            ("", "50", 50),
            ("", "9000", 5000),
            ("", "x", 5000),
            ("timeout=7", "50", 7000),
        ] {
            let request = http::Request::builder().header("caucus-client-timeout-ms", sent);
            let (parts, ()) = request.body(()).unwrap().into_parts();
            let query = query(text);
            let params = query.check(&["timeout"]).unwrap();
            let timeout = params.timeout(&parts, &RouterOptions::default()).unwrap();
            assert_eq!(timeout.as_millis(), expected_ms);
        }
    }

    #[test]
    fn values_are_decoded() {
        let query = query("a=x+%2B%ff&b");
        let params = query.check(&["a", "b"]).unwrap();
        assert_eq!(params.get("a"), Some(&b"x +\xff"[..]));
        assert_eq!(params.flag("b"), Ok(true));
        assert_eq!(params.get("c"), None);
    }

    #[test]
    fn out_of_range_values_are_rejected() {
        let query = query("a=11&b=maybe");
        let params = query.check(&["a", "b"]).unwrap();
        assert_eq!(params.number("a", 1..=11), Ok(Some(11)));
        assert!(params.number("a", 1..=10).is_err());
        assert!(params.number("b", 1..=10).is_err());
        assert!(params.flag("b").is_err());
    }

    #[test]
    fn text_parameters_must_be_valid_utf8() {
        let query = query("a=Z%c3%bcrich&b=Z%fcrich");
        let params = query.check(&["a", "b"]).unwrap();
        assert_eq!(params.text("a"), Ok(Some("Zürich")));
        assert!(params.text("b").is_err());
        assert_eq!(params.text("c"), Ok(None));
    }
}
