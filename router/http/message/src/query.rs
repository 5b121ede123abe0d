//! The parser of query strings. The dispatcher runs it once for each request.
//!
//! Parsing never fails, because routing and admission precede authentication, and the errors depend on the operation.
//! [`Query::check`] reports them.

use std::borrow::Cow;
use std::ops::Range;

use http::Uri;
use http::uri::PathAndQuery;

use super::key::percent_decode;
use super::params::{Params, TIMEOUT};
use super::problem::{Code, Problem};

/// Bounds the memory of a query. No operation allows as many parameters, so the kept ones already contain an error.
const PAIRS_MAX: usize = 64;

/// The query of a request without parameters.
pub(crate) static EMPTY: Query = Query {
    target: None,
    pairs: Vec::new(),
};

/// The parameters of one request, in their given order.
#[derive(Debug, Clone, Default)]
pub struct Query {
    /// Shares the buffer of the request's URI.
    target: Option<PathAndQuery>,
    pairs: Vec<QueryPair>,
}

#[derive(Debug, Clone)]
struct QueryPair {
    /// The position of `name=value` in the query string.
    span: Range<usize>,
    name_end: usize,
    value: PairValue,
    /// Whether the parameter is a flag that is off, or belongs to the variant of such a flag.
    is_optional: bool,
}

#[derive(Debug, Clone)]
enum PairValue {
    Verbatim,
    Decoded(Vec<u8>),
    Malformed,
}

/// One parameter of a [`Query`].
#[derive(Debug, Clone, Copy)]
pub struct Param<'a> {
    /// The name. Names are never decoded.
    pub name: &'a str,
    /// The value before decoding, or `None` if no `=` follows the name.
    pub raw: Option<&'a str>,
    /// The decoded value, or `None` if its percent-encoding is malformed.
    pub value: Option<&'a [u8]>,
    text: &'a str,
    is_optional: bool,
}

impl Query {
    /// Splits the query string of a URI, and decodes its values.
    pub fn parse(uri: &Uri) -> Query {
        let Some(text) = uri.query() else {
            return Query::default();
        };
        let (mut pairs, mut start) = (Vec::new(), 0);
        for pair in text.split('&') {
            if !pair.is_empty() && pairs.len() < PAIRS_MAX {
                let (name, raw) = pair.split_once('=').unwrap_or((pair, ""));
                pairs.push(QueryPair {
                    span: start..start + pair.len(),
                    name_end: start + name.len(),
                    value: match form_decode(raw) {
                        Ok(Cow::Borrowed(_)) => PairValue::Verbatim,
                        Ok(Cow::Owned(decoded)) => PairValue::Decoded(decoded),
                        Err(_) => PairValue::Malformed,
                    },
                    is_optional: false,
                });
            }
            start += pair.len() + 1;
        }
        let target = uri.path_and_query().cloned();
        Query { target, pairs }
    }

    /// Returns the query string as the client sent it.
    #[inline]
    pub fn text(&self) -> &str {
        let target = self.target.as_ref();
        target.and_then(PathAndQuery::query).unwrap_or_default()
    }

    /// Returns the parameters.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = Param<'_>> {
        self.pairs.iter().map(|pair| pair.param(self.text()))
    }

    /// Returns the first parameter with a name.
    #[inline]
    pub fn find(&self, name: &str) -> Option<Param<'_>> {
        self.iter().find(|param| param.name == name)
    }

    /// Whether a parameter selects its variant of an operation: it is present, and [not disabled](Self::disable_if_off).
    #[inline]
    pub fn selects(&self, name: &str) -> bool {
        self.iter().any(|it| it.name == name && !it.is_optional)
    }

    /// Disables a flag that is off, so that it selects no variant. Every other variant then tolerates the flag and the
    /// parameters in `dependents`.
    pub fn disable_if_off(&mut self, flag: &str, dependents: &[&str]) {
        let is_off = |param: &Param<'_>| param.name == flag && param.is_off();
        if !self.iter().any(|param| is_off(&param)) {
            return;
        }
        for at in 0..self.pairs.len() {
            let param = self.pairs[at].param(self.text());
            let is_optional = is_off(&param) || dependents.contains(&param.name);
            self.pairs[at].is_optional |= is_optional;
        }
    }

    /// Returns the parameters of an operation. Only `allowed` names may occur, each at most once.
    pub fn check<'a>(&'a self, allowed: &'a [&'static str]) -> Result<Params<'a>, Problem> {
        for (at, param) in self.iter().enumerate() {
            if !param.is_optional && !allowed.contains(&param.name) {
                return Err(unknown(param.name, allowed));
            }
            if self.iter().take(at).any(|known| known.name == param.name) {
                let why = format!("`{}` is given twice", param.name);
                return Err(Problem::new(Code::BadQueryValue, why));
            }
            if param.value.is_none() {
                form_decode(param.raw.unwrap_or_default())?;
            }
        }
        Ok(Params::new(self, allowed))
    }

    /// Returns the parameters that identify a recorded write, in a form that their order and encoding do not affect. The
    /// form of a plain parameter is its usual spelling, so most queries equal their [`legacy_form`](Self::legacy_form).
    pub fn canonical_form(&self) -> Vec<Vec<u8>> {
        let params = self.iter().filter(|param| param.name != TIMEOUT);
        let mut form = Vec::from_iter(params.map(|param| param.canonical_form()));
        form.sort_unstable();
        form
    }

    /// Returns the parameters that identify a write whose response release 0.5.0 has recorded.
    pub fn legacy_form(&self) -> Vec<Vec<u8>> {
        let params = self
            .iter()
            .filter(|it| it.name != TIMEOUT || it.raw.is_none());
        params.map(|param| param.text.into()).collect()
    }
}

impl QueryPair {
    #[inline]
    fn param<'a>(&'a self, query: &'a str) -> Param<'a> {
        let raw = query.get(self.name_end + 1..self.span.end);
        Param {
            name: &query[self.span.start..self.name_end],
            raw,
            value: match &self.value {
                PairValue::Verbatim => Some(raw.unwrap_or_default().as_bytes()),
                PairValue::Decoded(decoded) => Some(decoded),
                PairValue::Malformed => None,
            },
            text: &query[self.span.clone()],
            is_optional: self.is_optional,
        }
    }
}

impl Param<'_> {
    /// Whether the value is `0`, or `false` in any case, as Python's `False` is.
    fn is_off(&self) -> bool {
        let is_off = |value: &[u8]| value == b"0" || value.eq_ignore_ascii_case(b"false");
        self.value.is_some_and(is_off)
    }

    fn canonical_form(&self) -> Vec<u8> {
        let Some(value) = self.value else {
            return self.text.into();
        };
        let mut form = Vec::from(self.name);
        form.extend((!value.is_empty()).then_some(b'='));
        for byte in value {
            // Without these escapes, the result could equal the legacy form of another value.
            match byte {
                b'%' => form.extend(b"%25"),
                b'+' => form.extend(b"%2B"),
                _ => form.push(*byte),
            }
        }
        form
    }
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
pub(crate) mod tests {
    use super::*;

    pub(crate) fn query(text: &str) -> Query {
        Query::parse(&format!("/?{text}").parse().unwrap())
    }

    #[test]
    fn the_first_invalid_parameter_determines_the_error() {
        for (text, code) in [
            ("c=1", Code::UnknownQueryParameter),
            ("c=%2", Code::UnknownQueryParameter),
            ("%61=1", Code::UnknownQueryParameter),
            ("a=1&a=%2&c", Code::BadQueryValue),
            ("a=%2&a=1&c", Code::BadPercentEncoding),
            (&"a&".repeat(1000), Code::BadQueryValue),
            (&("&".repeat(1000) + "c"), Code::UnknownQueryParameter),
        ] {
            let problem = query(text).check(&["a", "b"]).unwrap_err();
            assert_eq!(problem.code, code, "{text}");
        }
    }

    #[test]
    fn only_a_flag_that_is_off_is_disabled() {
        for (text, selects) in [
            ("history", true),
            ("history=", true),
            ("history=yes", true),
            ("history=false&history", true),
            ("history=false", false),
            ("history=%46alse", false),
            ("limit=1&history=0", false),
        ] {
            let mut query = query(text);
            query.disable_if_off("history", &["limit"]);
            assert_eq!(query.selects("history"), selects, "{text}");
            assert_eq!(query.check(&[]).is_err(), selects, "{text}");
        }
    }

    /// Stored records depend on both forms.
    #[test]
    fn the_forms_of_a_query_are_stable() {
        let given = query("b=x+%2b%25%2F&&timeout=1&a=");
        assert_eq!(given.canonical_form(), [&b"a"[..], b"b=x %2B%25/"]);
        assert_eq!(given.legacy_form(), [&b"b=x+%2b%25%2F"[..], b"a="]);
        let respelled = query("a&b=%78%20%2B%25/");
        assert_eq!(respelled.canonical_form(), given.canonical_form());
        let plain = query("force=true&schema&timeout=2");
        assert_eq!(plain.canonical_form(), plain.legacy_form());
    }
}
