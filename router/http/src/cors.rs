//! CORS and protection against cross-site request forgery (CSRF).
//!
//! Without authentication, any client that can reach a node may write, and a browser can reach whatever its user can.
//! Any open web page could therefore make the browser write to the cluster. Browsers send the page's origin, so only
//! pages from configured origins may write or read responses. Other clients do not send these headers and are
//! unaffected.

use http::header::{
    ACCESS_CONTROL_ALLOW_HEADERS, ACCESS_CONTROL_ALLOW_METHODS, ACCESS_CONTROL_ALLOW_ORIGIN,
    ACCESS_CONTROL_EXPOSE_HEADERS, ACCESS_CONTROL_MAX_AGE, ACCESS_CONTROL_REQUEST_HEADERS,
    ACCESS_CONTROL_REQUEST_METHOD, HOST, ORIGIN, VARY,
};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode};

use super::problem::{Code, Problem};
use super::reply::{self, FullResponse};

/// The header in which a browser reports how the page's origin relates to the server. Pages cannot forge it.
const FETCH_SITE: &str = "sec-fetch-site";
/// The wildcard that allows every origin.
const ANY: &str = "*";
const METHODS: &str = "GET, HEAD, PUT, POST, DELETE";
/// The time for which browsers may cache a preflight response, in seconds.
const PREFLIGHT_MAX_AGE_S: &str = "600";

/// The allowed origins: `https://HOST[:PORT]`, or `*` for all.
#[derive(Debug, Clone, Default)]
pub(super) struct AllowedOrigins(Vec<String>);

/// A cross-origin request from an allowed origin.
#[derive(Debug)]
pub(super) struct CrossOriginRequest {
    origin: HeaderValue,
}

impl AllowedOrigins {
    pub(super) fn new(origins: Vec<String>) -> AllowedOrigins {
        AllowedOrigins(origins)
    }

    /// Checks a request's origin. Returns `Some` for an allowed foreign origin, and an error for a write from any other
    /// foreign origin. Reads pass, because the browser hides the response from the page.
    pub(super) fn examine(&self, parts: &Parts) -> Result<Option<CrossOriginRequest>, Problem> {
        let Some(origin) = parts.headers.get(ORIGIN) else {
            return Ok(None);
        };
        if is_own(parts, origin) {
            return Ok(None);
        }
        let is_known = |known: &String| {
            known == ANY || known.as_bytes().eq_ignore_ascii_case(origin.as_bytes())
        };
        if self.0.iter().any(is_known) {
            let origin = origin.clone();
            return Ok(Some(CrossOriginRequest { origin }));
        }
        if matches!(parts.method, Method::GET | Method::HEAD | Method::OPTIONS) {
            return Ok(None);
        }
        let shown = String::from_utf8_lossy(origin.as_bytes());
        Err(Problem::new(
            Code::OtherSite,
            format!("cross-site write rejected: the origin {shown} is not listed in http.origins"),
        ))
    }
}

/// Whether the request is same-origin, like the console's, or was initiated directly by the user.
fn is_own(parts: &Parts, origin: &HeaderValue) -> bool {
    let header_value = parts.headers.get(FETCH_SITE);
    // A proxy may rewrite the host, so trust the browser's header first.
    if header_value
        .is_some_and(|header_value| header_value == "same-origin" || header_value == "none")
    {
        return true;
    }
    let host = match parts.uri.authority() {
        Some(authority) => authority.as_str().as_bytes(),
        None => parts
            .headers
            .get(HOST)
            .map_or(&b""[..], HeaderValue::as_bytes),
    };
    let origin = origin.as_bytes();
    let authority = [&b"http://"[..], b"https://"]
        .iter()
        .find_map(|scheme| origin.strip_prefix(*scheme));
    authority.is_some_and(|authority| authority.eq_ignore_ascii_case(host))
}

impl CrossOriginRequest {
    /// Returns the response to a CORS preflight, or `None` for any other request.
    pub(super) fn permit(&self, parts: &Parts) -> Option<FullResponse> {
        let is_preflight = parts.method == Method::OPTIONS
            && parts.headers.contains_key(ACCESS_CONTROL_REQUEST_METHOD);
        is_preflight.then(|| {
            let mut response = reply::empty(StatusCode::NO_CONTENT);
            let headers = response.headers_mut();
            headers.insert(
                ACCESS_CONTROL_ALLOW_METHODS,
                HeaderValue::from_static(METHODS),
            );
            headers.insert(
                ACCESS_CONTROL_MAX_AGE,
                HeaderValue::from_static(PREFLIGHT_MAX_AGE_S),
            );
            if let Some(wanted) = parts.headers.get(ACCESS_CONTROL_REQUEST_HEADERS) {
                headers.insert(ACCESS_CONTROL_ALLOW_HEADERS, wanted.clone());
            }
            response
        })
    }

    /// Adds the CORS headers that let the page read the response.
    pub(super) fn show(self, headers: &mut HeaderMap) {
        headers.insert(ACCESS_CONTROL_ALLOW_ORIGIN, self.origin);
        headers.insert(ACCESS_CONTROL_EXPOSE_HEADERS, HeaderValue::from_static(ANY));
        headers.append(VARY, HeaderValue::from_static("origin"));
    }
}

#[cfg(test)]
mod tests {
    use http::Request;

    use super::*;

    fn requested(method: &str, headers: &[(&str, &str)]) -> Parts {
        let mut request = Request::builder().method(method).uri("/v1/txn");
        for (name, value) in [("host", "Node1:7400")].iter().chain(headers) {
            request = request.header(*name, *value);
        }
        request.body(()).expect("a request").into_parts().0
    }

    #[test]
    fn only_writes_from_unlisted_origins_are_rejected() {
        let sites = AllowedOrigins::new(vec!["https://ops.example.org".to_owned()]);
        for (method, headers, writes) in [
            ("POST", &[][..], true),
            ("POST", &[("origin", "http://node1:7400")], true),
            ("POST", &[("origin", "http://node1:7401")], false),
            ("POST", &[("origin", "http://node1")], false),
            ("POST", &[("origin", "null")], false),
            ("DELETE", &[("origin", "https://evil.example.org")], false),
            ("GET", &[("origin", "https://evil.example.org")], true),
            ("POST", &[("origin", "https://ops.example.org")], true),
            (
                "POST",
                &[
                    ("origin", "https://proxy.example.org"),
                    ("sec-fetch-site", "same-origin"),
                ],
                true,
            ),
            (
                "POST",
                &[
                    ("origin", "https://evil.example.org"),
                    ("sec-fetch-site", "cross-site"),
                ],
                false,
            ),
        ] {
            let examined = sites.examine(&requested(method, headers));
            assert_eq!(examined.is_ok(), writes, "{method} {headers:?}");
        }
    }

    #[test]
    fn an_allowed_origin_gets_preflight_and_cors_headers() {
        let requested = requested(
            "OPTIONS",
            &[
                ("origin", "https://ops.example.org"),
                ("access-control-request-method", "PUT"),
                ("access-control-request-headers", "content-type"),
            ],
        );
        let nobody = AllowedOrigins::default().examine(&requested);
        assert!(matches!(nobody, Ok(None)));
        let everybody = AllowedOrigins::new(vec![ANY.to_owned()]);
        let cross_origin = everybody
            .examine(&requested)
            .ok()
            .flatten()
            .expect("a guest");
        let mut response = cross_origin
            .permit(&requested)
            .expect("a preflight response");
        cross_origin.show(response.headers_mut());
        let header_value = |name: &str| response.headers()[name].to_str().expect("text").to_owned();
        assert_eq!(response.status(), StatusCode::NO_CONTENT);
        assert_eq!(
            header_value("access-control-allow-origin"),
            "https://ops.example.org"
        );
        assert_eq!(header_value("access-control-allow-headers"), "content-type");
        assert!(header_value("access-control-allow-methods").contains("PUT"));
        assert_eq!(header_value("vary"), "origin");
    }
}
