//! Endpoint URLs.

use hyper::Uri;
use percent_encoding::percent_decode_str;

/// A parsed endpoint.
pub(crate) struct Address {
    /// `SCHEME://HOST:PORT`, without credentials, so that errors can show it.
    pub(crate) base: String,
    pub(crate) user: Option<UrlCredentials>,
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

/// Returns an endpoint with a scheme. TLS options require TLS: with them, the default scheme is `https`, and `http` is an error.
///
/// # Errors
///
/// The endpoint begins with `http://` despite TLS options. The message never contains the credentials of the URL.
pub fn with_scheme(endpoint: &str, has_tls_options: bool) -> Result<String, String> {
    match endpoint.split_once("://") {
        None if has_tls_options => Ok(format!("https://{endpoint}")),
        None => Ok(format!("http://{endpoint}")),
        Some((scheme, rest)) if has_tls_options && scheme.eq_ignore_ascii_case("http") => {
            let host = rest.rsplit_once('@').map_or(rest, |(_, host)| host);
            Err(format!(
                "the TLS options require https, not `http://{host}`; omit them for a server without TLS"
            ))
        }
        Some((scheme, rest)) => Ok(format!("{}://{rest}", scheme.to_ascii_lowercase())),
    }
}

impl Address {
    /// Parses `[SCHEME://][USER[:PASSWORD]@]HOST:PORT`. An error never contains the credentials.
    pub(crate) fn parse(given: &str, has_tls_options: bool) -> Result<Address, String> {
        let url = with_scheme(given, has_tls_options)?;
        let (scheme, rest) = url.split_once("://").expect("the URL has a scheme");
        let (user, host) = rest.rsplit_once('@').unwrap_or(("", rest));
        // A query or a fragment would replace the path of each request.
        let host = host.split_once(['?', '#']).map_or(host, |(host, _)| host);
        let base = format!("{scheme}://{}", host.trim_end_matches('/'));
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

    #[test]
    fn tls_options_require_tls() {
        let base = |given| Address::parse(given, true).map(|address| address.base);
        for given in ["a:7400", "https://a:7400", "ann:secret@a:7400"] {
            assert_eq!(base(given).unwrap(), "https://a:7400");
        }
        for given in ["http://a:7400", "HTTP://a:7400", "http://ann:secret@a:7400"] {
            let error = base(given).unwrap_err();
            assert!(
                error.contains("require https, not `http://a:7400`"),
                "{error}"
            );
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
