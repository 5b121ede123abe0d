//! Strict parsing of query strings: an unknown parameter is an error.

use std::borrow::Cow;
use std::time::Duration;

use caucus_ring::Revision;
use caucus_router::RouterOptions;
use http::HeaderName;
use http::request::Parts;

use super::key::percent_decode;
use super::lease;
use super::problem::{Code, Problem};

/// The header for the request timeout in seconds. The `timeout` parameter takes precedence.
const TIMEOUT_HEADER: &str = "caucus-timeout";
static CLIENT_TIMEOUT_HEADER: HeaderName = HeaderName::from_static("caucus-client-timeout-ms");

/// A request extension: the wait at the admission gate, which counts against the client's timeout.
#[derive(Debug, Clone, Copy)]
pub struct AdmissionWait(pub Duration);

/// The query parameters of one request.
#[derive(Debug, Default)]
pub struct Params<'a> {
    given: Vec<Param<'a>>,
}

#[derive(Debug)]
struct Param<'a> {
    name: &'static str,
    raw: &'a str,
    value: Cow<'a, [u8]>,
}

impl<'a> Params<'a> {
    /// Parses a query string. Only `allowed` names may occur, each at most once.
    pub fn parse(query: Option<&'a str>, allowed: &[&'static str]) -> Result<Params<'a>, Problem> {
        let mut given: Vec<Param<'a>> = Vec::new();
        let pairs = query.unwrap_or("").split('&');
        for pair in pairs.filter(|pair| !pair.is_empty()) {
            let (name, raw) = pair.split_once('=').unwrap_or((pair, ""));
            let Some(name) = allowed.iter().find(|known| **known == name) else {
                return Err(unknown(name, allowed));
            };
            if given.iter().any(|known| known.name == *name) {
                return Err(Problem::new(
                    Code::BadQueryValue,
                    format!("`{name}` is given twice"),
                ));
            }
            given.push(Param {
                name,
                raw,
                value: form_decode(raw)?,
            });
        }
        Ok(Params { given })
    }

    /// Returns the decoded bytes of a parameter.
    #[inline]
    pub fn get(&self, name: &str) -> Option<&[u8]> {
        self.find(name).map(|param| &*param.value)
    }

    /// Returns a parameter as UTF-8 text.
    pub fn text(&self, name: &'static str) -> Result<Option<&str>, Problem> {
        let text = self.get(name).map(std::str::from_utf8).transpose();
        text.map_err(|_| impossible(name, "UTF-8, percent-encoded"))
    }

    /// Returns a parameter without decoding it.
    pub fn raw(&self, name: &str) -> Option<&'a str> {
        self.find(name).map(|param| param.raw)
    }

    #[inline]
    fn find(&self, name: &str) -> Option<&Param<'a>> {
        self.given.iter().find(|param| param.name == name)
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
        let Some(value) = self.get("timeout").or(header) else {
            return Ok(client_timeout(parts).map_or(options.timeout, |it| it.min(options.timeout)));
        };
        let seconds = std::str::from_utf8(value)
            .ok()
            .and_then(|value| value.parse::<f64>().ok());
        let max = options.timeout_max;
        match seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()) {
            Some(timeout) if !timeout.is_zero() && timeout <= max => Ok(after_wait(parts, timeout)),
            Some(_) | None => Err(impossible(
                "timeout",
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
pub fn declared_timeout(parts: &Parts, options: &RouterOptions) -> Option<Duration> {
    let mut pairs = parts.uri.query().unwrap_or_default().split('&');
    let pair = pairs.find(|pair| pair.starts_with("timeout="));
    if pair.is_none() && !parts.headers.contains_key(TIMEOUT_HEADER) {
        return client_timeout(parts);
    }
    let params = Params::parse(pair, &["timeout"]).ok()?;
    params.timeout(parts, options).ok()
}

/// Returns the error for an invalid parameter value.
pub fn impossible(name: &str, wanted: &str) -> Problem {
    Problem::new(Code::BadQueryValue, format!("`{name}` must be {wanted}"))
}

fn unknown(name: &str, allowed: &[&'static str]) -> Problem {
    // Truncate the name, which is arbitrary client input.
    let name: String = name.chars().take(64).collect();
    let allowed = if allowed.is_empty() {
        "none".to_owned()
    } else {
        allowed.join(", ")
    };
    Problem::new(
        Code::UnknownQueryParameter,
        format!("unknown parameter `{name}`; allowed parameters: {allowed}"),
    )
}

/// Decodes a value as HTML forms encode it, where `+` is a space.
pub fn form_decode(value: &str) -> Result<Cow<'_, [u8]>, Problem> {
    if !value.contains('+') {
        return percent_decode(value);
    }
    let spaced = value.replace('+', " ");
    Ok(Cow::Owned(percent_decode(&spaced)?.into_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn code(query: &str) -> Code {
        Params::parse(Some(query), &["a", "b"]).unwrap_err().code
    }

    #[test]
    fn the_timeout_of_a_client_only_shortens_the_default() {
        for (query, sent, expected_ms) in [
            (None, "50", 50),
            (None, "9000", 5000),
            (None, "x", 5000),
            (Some("timeout=7"), "50", 7000),
        ] {
            let request = http::Request::builder().header("caucus-client-timeout-ms", sent);
            let (parts, ()) = request.body(()).unwrap().into_parts();
            let params = Params::parse(query, &["timeout"]).unwrap();
            let timeout = params.timeout(&parts, &RouterOptions::default()).unwrap();
            assert_eq!(timeout.as_millis(), expected_ms);
        }
    }

    #[test]
    fn unknown_repeated_and_malformed_parameters_are_rejected() {
        let params = Params::parse(Some("a=x+%2B%ff&b"), &["a", "b"]).unwrap();
        assert_eq!(params.get("a"), Some(&b"x +\xff"[..]));
        assert_eq!(params.flag("b"), Ok(true));
        assert_eq!(params.get("c"), None);
        assert_eq!(code("c=1"), Code::UnknownQueryParameter);
        assert_eq!(code("a=1&a=2"), Code::BadQueryValue);
        assert_eq!(code("a=%2"), Code::BadPercentEncoding);
        assert!(Params::parse(None, &[]).unwrap().given.is_empty());
    }

    #[test]
    fn out_of_range_values_are_rejected() {
        let params = Params::parse(Some("a=11&b=maybe"), &["a", "b"]).unwrap();
        assert_eq!(params.number("a", 1..=11), Ok(Some(11)));
        assert!(params.number("a", 1..=10).is_err());
        assert!(params.number("b", 1..=10).is_err());
        assert!(params.flag("b").is_err());
    }

    #[test]
    fn text_parameters_must_be_valid_utf8() {
        let params = Params::parse(Some("a=Z%c3%bcrich&b=Z%fcrich"), &["a", "b"]).unwrap();
        assert_eq!(params.text("a"), Ok(Some("Zürich")));
        assert!(params.text("b").is_err());
        assert_eq!(params.text("c"), Ok(None));
    }
}
