//! The web console: static files embedded in the binary. The console uses only the public API, so this crate only
//! serves the files.
//!
//! | route | |
//! |---|---|
//! | `GET /console` | the HTML page |
//! | `GET /console/{file}` | its assets |
//! | `GET /` | redirects clients that accept HTML to the console, and gives other clients a short index |

mod assets;

use caucus_http_message::problem::{Code, Problem};
use caucus_http_message::reply::{self, FullResponse};
use caucus_http_message::static_file::page_file;
use http::header::{ACCEPT, LOCATION, VARY};
use http::request::Parts;
use http::{HeaderMap, HeaderValue, Method, StatusCode};

use self::assets::ASSETS;

const PATH: &str = "/console";
/// The content security policy. It allows only same-origin scripts and styles, so keys and values cannot inject code.
const POLICY: &str = "default-src 'self'; base-uri 'none'; form-action 'none'; frame-ancestors 'none'; \
                      object-src 'none'; require-trusted-types-for 'script'; trusted-types 'none'";
/// The response to `GET /` for clients other than browsers.
const INDEX: &str = r#"{
  "name": "Caucus",
  "key": "/v1/kv/{key}",
  "keys": "/v1/kv?prefix=/",
  "watch": "/v1/watch?prefix=/",
  "cluster": "/v1/cluster",
  "ring": "/v1/ring",
  "readiness": "/readyz",
  "metrics": "/metrics",
  "console": "/console",
  "docs": "/v1/docs",
  "openapi": "/v1/openapi.json"
}
"#;

/// Whether a request is for the console.
pub fn is_requested(parts: &Parts) -> bool {
    match parts.uri.path() {
        "/" => is_read(parts) || wants_html(&parts.headers),
        path => name(path).is_some(),
    }
}

fn is_read(parts: &Parts) -> bool {
    parts.method == Method::GET || parts.method == Method::HEAD
}

/// Whether the client accepts HTML explicitly. `*/*` does not count.
fn wants_html(headers: &HeaderMap) -> bool {
    let accepted = headers.get_all(ACCEPT).iter();
    let mut accepted = accepted.filter_map(|accepted| accepted.to_str().ok());
    accepted.any(|accepted| accepted.to_ascii_lowercase().contains("text/html"))
}

/// Returns the asset name in a path. The index page has an empty name.
fn name(path: &str) -> Option<&str> {
    let rest = path.strip_prefix(PATH)?;
    match rest {
        "" => Some(""),
        rest => rest.strip_prefix('/'),
    }
}

/// Redirects a browser to the console, and gives other clients the index of routes.
fn root(parts: &Parts) -> FullResponse {
    if wants_html(&parts.headers) {
        let mut response = reply::empty(StatusCode::SEE_OTHER);
        let location = HeaderValue::from_static(PATH);
        response.headers_mut().insert(LOCATION, location);
        return response;
    }
    let json = HeaderValue::from_static("application/json");
    reply::typed(StatusCode::OK, json, INDEX)
}

/// Serves an asset or the root path.
pub fn respond(parts: &Parts) -> Result<FullResponse, Problem> {
    if !is_read(parts) {
        return Err(Problem::method_not_allowed("GET, HEAD"));
    }
    let Some(name) = name(parts.uri.path()) else {
        let mut response = root(parts);
        let headers = response.headers_mut();
        headers.insert(VARY, HeaderValue::from_static("accept"));
        return Ok(response);
    };
    let found = ASSETS.iter().find(|asset| asset.name == name);
    let asset = found.ok_or_else(|| Problem::new(Code::NotFound, "console file not found"))?;
    let headers = &parts.headers;
    Ok(page_file(headers, asset.content_type, asset.bytes, POLICY))
}

#[cfg(test)]
mod tests {
    use http::Request;
    use http::header::{CONTENT_SECURITY_POLICY, ETAG, X_CONTENT_TYPE_OPTIONS};

    use super::*;

    /// The size budget for all console assets.
    const BYTES_MAX: usize = 300 << 10;

    fn parts(method: Method, path: &str, headers: &[(&str, &str)]) -> Parts {
        let mut request = Request::builder().method(method).uri(path);
        for (name, value) in headers {
            request = request.header(*name, *value);
        }
        request.body(()).expect("a request").into_parts().0
    }

    #[test]
    fn only_browsers_are_redirected_to_the_console() {
        for (path, accept, expected) in [
            ("/", "text/html,application/xhtml+xml,*/*;q=0.8", true),
            ("/", "*/*", true),
            ("/", "application/json", true),
            ("/console", "*/*", true),
            ("/console/", "*/*", true),
            ("/console/main.js", "*/*", true),
            ("/consoles", "text/html", false),
            ("/v1/kv", "text/html", false),
        ] {
            let parts = parts(Method::GET, path, &[("accept", accept)]);
            assert_eq!(is_requested(&parts), expected, "{path} {accept}");
        }
        let index = respond(&parts(Method::GET, "/", &[])).expect("the index");
        assert_eq!(index.status(), StatusCode::OK);
        let browser = parts(Method::GET, "/", &[("accept", "text/html")]);
        let response = respond(&browser).expect("a redirect");
        assert_eq!(response.status(), StatusCode::SEE_OTHER);
        assert_eq!(response.headers()[LOCATION], PATH);
    }

    #[test]
    fn assets_are_served_and_revalidated_by_etag() {
        for asset in ASSETS {
            let path = format!("{PATH}/{}", asset.name);
            let first = respond(&parts(Method::GET, &path, &[])).expect("the asset exists");
            assert_eq!(first.status(), StatusCode::OK, "{path}");
            assert_eq!(first.headers()[X_CONTENT_TYPE_OPTIONS], "nosniff");
            assert_eq!(first.headers()[CONTENT_SECURITY_POLICY], POLICY);
            let tag = first.headers()[ETAG].to_str().expect("text");
            let requested = [("if-none-match", tag)];
            let again = respond(&parts(Method::GET, &path, &requested)).expect("the asset exists");
            assert_eq!(again.status(), StatusCode::NOT_MODIFIED, "{path}");
        }
    }

    #[test]
    fn unknown_files_and_methods_are_rejected() {
        for path in [
            "/console/none.js",
            "/console/../lib.rs",
            "/console/assets/main.js",
        ] {
            let refused = respond(&parts(Method::GET, path, &[])).map_err(|problem| problem.code());
            assert_eq!(refused.err(), Some(Code::NotFound), "{path}");
        }
        let refused = respond(&parts(Method::POST, PATH, &[])).map_err(|problem| problem.code());
        assert_eq!(refused.err(), Some(Code::MethodNotAllowed));
    }

    #[test]
    fn every_asset_file_is_embedded() {
        let folder = concat!(env!("CARGO_MANIFEST_DIR"), "/src/assets");
        let files = std::fs::read_dir(folder)
            .expect("failed to read the assets directory")
            .count();
        assert_eq!(files, ASSETS.len());
    }

    #[test]
    fn the_console_fits_its_size_budget() {
        let bytes: usize = ASSETS.iter().map(|asset| asset.bytes.len()).sum();
        assert!(bytes <= BYTES_MAX, "{bytes} bytes");
    }
}
