//! Endpoint URLs.

use hyper::Uri;
use percent_encoding::percent_decode_str;

/// A parsed endpoint.
pub(crate) struct Address {
    /// `SCHEME://HOST:PORT`, without credentials, so that errors can show it.
    pub(crate) base: String,
    pub(crate) user: Option<UrlCredentials>,
    /// Whether the scheme `https` is only a preference, because the endpoint was given without a scheme.
    pub(crate) is_tls_optional: bool,
    /// A defect that does not make the endpoint unusable.
    pub(crate) warning: Option<String>,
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
    pub(crate) fn parse(given: &str, prefers_tls: bool) -> Result<Address, String> {
        let (scheme, rest) = given.split_once("://").unwrap_or(("http", given));
        let (user, host) = rest.rsplit_once('@').unwrap_or(("", rest));
        // A query or a fragment would replace the path of each request.
        let host = host.split_once(['?', '#']).map_or(host, |(host, _)| host);
        let mut base = format!("{scheme}://{}", host.trim_end_matches('/'));
        let is_valid = |uri: &Uri| {
            let is_http = matches!(uri.scheme_str(), Some("http" | "https"));
            is_http && uri.host().is_some() && uri.path() == "/"
        };
        let Some(uri) = base.parse().ok().filter(is_valid) else {
            let shown = if user.is_empty() { given } else { &base };
            return Err(format!(
                "`{shown}` is not http://HOST:PORT or https://HOST:PORT"
            ));
        };
        let host = uri.host().unwrap_or_default();
        let is_tls = uri.scheme_str() == Some("https");
        let port = uri.port_u16().unwrap_or(if is_tls { 443 } else { 80 });
        let has_port = uri
            .authority()
            .is_some_and(|it| it.as_str().len() > host.len() + 1);
        // The text of an invalid port may be a password whose `@HOST` is missing.
        let warning = (has_port && uri.port_u16().is_none())
            .then(|| format!("the endpoint {host} has an invalid port; using port {port}"));
        let is_tls_optional = prefers_tls && !given.contains("://");
        if is_tls_optional {
            base = format!("https://{host}:{port}");
        }
        let malformed = || {
            format!("the user name and password in the URL of {base} must be percent-encoded UTF-8")
        };
        let user = match user {
            "" => None,
            user => Some(UrlCredentials::parse(user).ok_or_else(malformed)?),
        };
        Ok(Address {
            base,
            user,
            is_tls_optional,
            warning,
        })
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
            assert_eq!(Address::parse(given, false).unwrap().base, "http://a:7400");
        }
    }

    /// A list with such an endpoint works through its other endpoints.
    #[test]
    fn an_invalid_port_is_accepted_with_a_warning() {
        let warning = |given| Address::parse(given, false).unwrap().warning;
        let expected = "the endpoint a has an invalid port; using port 443";
        assert_eq!(warning("https://a:74000").unwrap(), expected);
        for valid in ["a", "a:", "a:7400", "[::1]", "[::1]:7400"] {
            assert_eq!(warning(valid), None, "{valid}");
        }
    }

    #[test]
    fn fuzz_endpoint_urls() {
        let corpus = ["https://ann:p%40ss@[::1]:7400/", "node-1:7400"];
        caucus_fuzz::Fuzzer::new(corpus).run_text(|text| Address::parse(text, true).is_ok());
    }
}
