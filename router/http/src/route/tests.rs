use super::*;
use crate::services::TrafficClass;

fn request(method: &str, uri: &str) -> Parts {
    let request = http::Request::builder().method(method).uri(uri).body(());
    request.expect("a request").into_parts().0
}

fn route_of(uri: &str) -> &'static Route {
    route(&request("GET", uri), |_| None)
}

#[test]
fn every_operation_reaches_its_handler() {
    for (service, _, operation) in operations() {
        let uri = operation.path.replace(['{', '}'], "");
        let parts = request(&operation.method.to_uppercase(), &uri);
        let route = route(&parts, |_| None);
        assert_eq!(route.service, service, "{}", operation.id);
        assert_eq!(
            route.is_view(&parts),
            operation.handler.is_some(),
            "{}",
            operation.id
        );
    }
}

/// Dashboards and alerts select these labels.
#[test]
fn metric_labels_are_stable() {
    let released = "auth backup backups barriers batch cluster compact config counters discovery/prometheus elections \
        events groups hot-keys leases locks members node-names nodes openapi.json quotas rebalance restore ring roles \
        routes services slow-requests splits times top topics traffic txn undo users vnodes watch";
    for name in released.split(' ').map(|name| format!("/v1/{name}")) {
        assert!(ROUTES.values().any(|route| route.name == name), "{name}");
    }
}

#[test]
fn only_described_paths_match() {
    for (path, name, is_public) in [
        ("/v1/locks", "/v1/locks", false),
        ("/v1/locks/", "/v1/locks", false),
        ("/v1/locks/a", "/v1/locks", false),
        ("/v1/locks/a/acquire", "/v1/locks", false),
        ("/v1/locks/a/steal", "other", true),
        ("/v1/locks/a/acquire/b", "other", true),
        ("/v1/config/a/b/c/d", "/v1/config", false),
        ("/v1/nodes/1/drain", "/v1/nodes", false),
        ("/v1/nodes/1/explode", "other", true),
        ("/v1/quotas/", "/v1/quotas", false),
        ("/v1/batch/", "other", true),
        ("/v1/users", "/v1/users", false),
        ("/v1/auth/token", "/v1/auth", true),
        ("/v1/docs/docs.js", "/v1/openapi.json", true),
        ("/healthz", "/healthz", true),
        ("/v1/", "other", true),
        ("/", "other", true),
    ] {
        let route = route_of(path);
        assert_eq!((route.name, route.is_public), (name, is_public), "{path}");
    }
}

#[test]
fn an_endpoint_has_the_methods_of_its_most_specific_path() {
    for (path, allow) in [
        ("/v1/groups", Some("GET, POST")),
        ("/v1/nodes/1", Some("GET, DELETE")),
        ("/v1/routes", Some("GET, PUT, DELETE")),
        ("/v1/splits", Some("GET, POST")),
        ("/v1/vnodes/1", Some("GET")),
        ("/v1/vnodes/move", Some("POST")),
        ("/v1/nodes/1/drain/", None),
        ("/v1/nodes/1/explode", None),
    ] {
        assert_eq!(endpoint(path).map(|found| &*found.allow), allow, "{path}");
    }
}

#[test]
fn probes_and_intentional_waits_are_not_timed() {
    for (path, traffic) in [
        ("/v1/kv/a", TrafficClass::Timed),
        ("/v1/locks", TrafficClass::Blocking),
        ("/readyz", TrafficClass::Uncounted),
        ("/v1/traffic", TrafficClass::Admin),
    ] {
        assert_eq!(route_of(path).service.traffic(), traffic, "{path}");
    }
    assert_eq!(GRPC.service.traffic(), TrafficClass::Uncounted);
}
