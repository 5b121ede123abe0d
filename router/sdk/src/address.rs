//! Endpoint URLs.

use hyper::Uri;
use percent_encoding::percent_decode_str;

/// A parsed endpoint.
pub(crate) struct Address {
    /// `SCHEME://HOST:PORT`, without credentials, so that errors can show it.
    pub(crate) base: String,
    pub(crate) user: Option<UrlCredentials>,
}

/// The credentials in a URL.
#[derive(Clone, PartialEq, Eq)]
pub(crate) struct UrlCredentials {
    pub(crate) name: String,
    pub(crate) password: Option<String>,
}

impl std::fmt::Debug for UrlCredentials {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut user = f.debug_struct("User");
        user.field("name", &self.name).finish_non_exhaustive()
    }
}

impl Address {
    /// Parses `[SCHEME://][USER[:PASSWORD]@]HOST:PORT`. An error never contains the credentials.
    pub(crate) fn parse(given: &str) -> Result<Address, String> {
        let (scheme, rest) = given.split_once("://").unwrap_or(("http", given));
        let (user, host) = rest.rsplit_once('@').unwrap_or(("", rest));
        // A query or a fragment would replace the path of each request.
        let host = host.split_once(['?', '#']).map_or(host, |(host, _)| host);
        let base = format!("{scheme}://{}", host.trim_end_matches('/'));
        let uri: Option<Uri> = base.parse().ok();
        let uri = uri.filter(|uri| uri.host().is_some() && uri.path() == "/");
        if !matches!(
            uri.as_ref().and_then(Uri::scheme_str),
            Some("http" | "https")
        ) {
            let shown = if user.is_empty() { given } else { &base };
            return Err(format!(
                "`{shown}` is not http://HOST:PORT or https://HOST:PORT"
            ));
        }
        if user.is_empty() {
            return Ok(Address { base, user: None });
        }
        match UrlCredentials::parse(user) {
            None => Err(format!(
                "the user name and password in the URL of {base} must be percent-encoded UTF-8"
            )),
            user => Ok(Address { base, user }),
        }
    }
}

impl UrlCredentials {
    fn parse(text: &str) -> Option<UrlCredentials> {
        // Each of these ends the host of a URL, so the `@` may be part of a path.
        if text.contains(['/', '?', '#']) {
            return None;
        }
        let decode = |text| Some(percent_decode_str(text).decode_utf8().ok()?.into_owned());
        let (name, password) = match text.split_once(':') {
            Some((name, password)) => (name, Some(decode(password)?)),
            None => (text, None),
        };
        let name = decode(name)?;
        Some(UrlCredentials { name, password })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_query_or_a_fragment_is_dropped() {
        for given in ["a:7400?b", "a:7400/?b=/c#d", "ann:p@a:7400/#keys"] {
            assert_eq!(Address::parse(given).unwrap().base, "http://a:7400");
        }
    }

    /// A list with such an endpoint works through its other endpoints.
    #[test]
    fn an_invalid_port_is_accepted_for_compatibility() {
        assert!(Address::parse("a:74000").is_ok());
    }

    #[test]
    fn fuzz_endpoint_urls() {
        let corpus = ["https://ann:p%40ss@[::1]:7400/", "node-1:7400"];
        caucus_fuzz::Fuzzer::new(corpus).run_text(|text| Address::parse(text).is_ok());
    }
}
