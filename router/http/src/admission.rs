//! Classifies native requests for the node's admission gate.

use caucus_access::{AdmissionClass, AdmissionTimeout};
use caucus_router::{Error, Outcome, Reason, RouterOptions};
use http::request::Parts;
use http::{HeaderName, Method, Response, StatusCode};

use crate::params::declared_timeout;
use crate::problem::Problem;
use crate::query::Query;
use crate::route::{AUTH, Route};
use crate::services::{Service, TrafficClass};

static GRPC_STATUS: HeaderName = HeaderName::from_static("grpc-status");

pub(crate) fn classify(
    route: &Route,
    parts: &Parts,
    query: &Query,
    options: &RouterOptions,
) -> AdmissionClass {
    if is_liveness(route, parts) {
        return AdmissionClass::Priority;
    }
    if route.is_long(parts, query) || route.name == AUTH || route.service == Service::Unknown {
        return AdmissionClass::Blocking;
    }
    match route.traffic {
        TrafficClass::Timed | TrafficClass::Blocking => {
            let declared = declared_timeout(query, parts, options).map(AdmissionTimeout::Declared);
            AdmissionClass::Ordinary(declared.or(Some(AdmissionTimeout::Assumed(options.timeout))))
        }
        TrafficClass::Uncounted => AdmissionClass::Priority,
    }
}

/// Whether a request renews, withdraws or releases something that the client holds in a recipe.
pub(crate) fn is_liveness(route: &Route, parts: &Parts) -> bool {
    if route.service != Service::Recipe {
        return false;
    }
    if parts.method == Method::DELETE {
        let recipe = parts.uri.path().split('/').nth(2);
        return matches!(recipe, Some("leases" | "locks" | "members" | "services"));
    }
    !parts.method.is_safe()
        && matches!(
            route.verb(parts),
            Some(
                "keepalive"
                    | "heartbeat"
                    | "maintenance"
                    | "release"
                    | "resign"
                    | "leave"
                    | "check"
            )
        )
}

/// Whether a response counts as throughput. Only a failed gRPC call has its status in the headers.
pub(crate) fn is_served<B>(response: &Response<B>) -> bool {
    let status = response.status();
    !status.is_server_error()
        && status != StatusCode::TOO_MANY_REQUESTS
        && !response.headers().contains_key(&GRPC_STATUS)
}

pub(crate) fn overloaded(method: &Method) -> Problem {
    let outcome = match method.is_safe() {
        true => Outcome::Read,
        false => Outcome::NotApplied,
    };
    let reason = Reason::Busy("the node is overloaded".to_owned());
    Problem::from(Error { reason, outcome })
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use AdmissionClass::{Blocking, Ordinary, Priority};

    use super::*;
    use crate::params::AdmissionWait;
    use crate::route::RoutingTable;

    fn request(line: &str) -> Parts {
        let (method, uri) = line.split_once(' ').unwrap();
        let request = http::Request::builder().method(method).uri(uri);
        request.body(()).unwrap().into_parts().0
    }

    #[test]
    fn streams_wait_and_liveness_requests_have_priority() {
        let options = RouterOptions::default();
        let assumed = Ordinary(Some(AdmissionTimeout::Assumed(options.timeout)));
        let declared = Ordinary(Some(AdmissionTimeout::Declared(Duration::from_secs(2))));
        for (line, class) in [
            ("PUT /v1/kv/keepalive", assumed),
            ("GET /v1/kv?prefix=a&timeout=2", declared),
            ("POST /v1/txn?timeout=never", assumed),
            ("POST /v1/leases", assumed),
            ("GET /v1/config/app/db?timeout=2", declared),
            ("GET /v1/config/app/db?watch=false", assumed),
            ("GET /v1/services/web", assumed),
            ("PUT /v1/members/nodes/watch", assumed),
            ("POST /v1/topics/jobs/messages", assumed),
            ("PUT /v1/topics/release", assumed),
            ("PUT /v1/services/web/heartbeat", assumed),
            ("POST /v1/members/maintenance", assumed),
            ("PUT /v1/services/web/a/maintenance", Priority),
            ("POST /v1/services/web/a/heartbeat", Priority),
            ("GET /v1/watch", Blocking),
            ("GET /v1/config/app/db?watch", Blocking),
            ("GET /v1/members/nodes/watch", Blocking),
            ("POST /v1/topics/jobs/consumers/all/fetch", Blocking),
            ("GET /v1/discovery/prometheus", Blocking),
            ("POST /v1/undo", Blocking),
            ("POST /v1/locks/release/acquire", Blocking),
            ("POST /v1/locks/a/release/", Priority),
            ("POST /v1/leases/keepalive", Priority),
            ("DELETE /v1/leases/1", Priority),
            ("GET /readyz", Priority),
        ] {
            let parts = request(line);
            let mut query = Query::parse(&parts.uri);
            let route = RoutingTable::get().route(&parts, &query, |_| None);
            route.disable_flags(&parts.method, &mut query);
            assert_eq!(classify(route, &parts, &query, &options), class, "{line}");
        }
    }

    #[test]
    fn the_wait_counts_against_a_declared_timeout() {
        let mut parts = request("GET /v1/kv/a?timeout=3");
        parts
            .extensions
            .insert(AdmissionWait(Duration::from_secs(1)));
        let left = declared_timeout(&Query::parse(&parts.uri), &parts, &RouterOptions::default());
        assert_eq!(left, Some(Duration::from_secs(2)));
    }
}
