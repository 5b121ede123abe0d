//! Protection against DNS rebinding.
//!
//! The owner of a web page can point the page's host name at a node. The browser then treats the node as the page's own
//! origin, so CORS does not apply, and only the host of the request reveals the page. A request over TLS is safe, because
//! the node has no certificate for that name, and so is a request that needs credentials.

use caucus_access::Accessor;
use http::Version;
use http::header::HOST;
use http::request::Parts;

use crate::problem::{Code, Problem};
use crate::route::Route;
use crate::services::Service;

/// The paths that load balancers and scrapers request under any name. They return no keys.
const PROBES: [&str; 3] = ["/healthz", "/readyz", "/metrics"];

/// Whether a plaintext request would use anonymous access under a host name that is not the node's.
#[inline]
pub(crate) fn is_foreign(client: &Accessor, route: &Route, parts: &Parts) -> bool {
    // A browser uses HTTP/2 only over TLS, but a page can send the content type of gRPC over HTTP/1.1.
    if route.service == Service::Grpc && parts.version >= Version::HTTP_2 {
        return false;
    }
    let is_own = || {
        host(parts).is_none_or(|host| client.policy().is_own_host(&String::from_utf8_lossy(host)))
    };
    let is_probe = || match route.service {
        Service::Grpc => false,
        Service::Gateway => !parts.uri.path().starts_with("/v3"),
        _ => PROBES.contains(&parts.uri.path()),
    };
    !is_own() && client.has_anonymous_access() && !is_probe()
}

/// Returns the `:authority` of HTTP/2 or of an absolute URL, or else the `Host` header.
fn host(parts: &Parts) -> Option<&[u8]> {
    match parts.uri.authority() {
        Some(authority) => Some(authority.as_str().as_bytes()),
        None => Some(parts.headers.get(HOST)?.as_bytes()),
    }
}

/// Returns the error for a request that [`is_foreign`].
pub(crate) fn refusal(parts: &Parts) -> Problem {
    const SHOWN_BYTES_MAX: usize = 260;
    let host = host(parts).unwrap_or_default();
    let host = host[..host.len().min(SHOWN_BYTES_MAX)].escape_ascii();
    let why = format!(
        "anonymous request rejected: the host {host} is not a name of this node; add the name to security.host_names, or use the node's address"
    );
    Problem::new(Code::OtherSite, why)
}
