use super::*;

fn request(method: &str, uri: &str) -> Parts {
    let request = http::Request::builder().method(method).uri(uri).body(());
    request.expect("a request").into_parts().0
}

fn route_of(uri: &str) -> &'static Route {
    RoutingTable::get().route(&request("GET", uri), &Query::default(), |_| None)
}

#[test]
fn every_operation_reaches_its_handler() {
    for ((service, ..), operation) in operations() {
        let (id, uri) = (operation.id, operation.path.replace(['{', '}'], ""));
        let parts = request(&operation.method.to_uppercase(), &uri);
        let route = RoutingTable::get().route(&parts, &Query::default(), |_| None);
        assert_eq!(route.service, service, "{id}");
        assert_eq!(route.is_view(&parts), operation.serving.is_view, "{id}");
        let is_in_table = [Service::Plain, Service::Recipe, Service::Operator].contains(&service);
        assert_eq!(operation.serving.handler.is_some(), is_in_table, "{id}");
        if is_in_table {
            let (serving, values) = route.select(&parts).expect(id);
            assert_eq!(serving.query, operation.serving.query, "{id}");
            let names = operation.path.split(['{', '}']).skip(1).step_by(2);
            assert!(values.iter().filter(|it| !it.is_empty()).eq(names), "{id}");
        }
    }
}

/// Returns the path parameters of a request, or the detail of its problem.
fn selected(method: &str, uri: &str) -> String {
    let parts = request(method, uri);
    match RoutingTable::get()
        .route(&parts, &Query::default(), |_| None)
        .select(&parts)
    {
        Ok((_, values)) => values.join(","),
        Err(problem) => problem.to_string(),
    }
}

#[test]
fn literal_segments_hide_ids_but_not_names() {
    for (method, uri, expected) in [
        ("GET", "/v1/members/a/watch", "a,"),
        ("PUT", "/v1/members/a/watch", "a,watch"),
        ("GET", "/v1/locks//", ","),
        (
            "PATCH",
            "/v1/members/a/watch",
            "this route supports only PUT, DELETE",
        ),
        ("DELETE", "/v1/services/a%2Fb/watch", "a/b,watch"),
        (
            "GET",
            "/v1/leases/keepalive",
            "this route supports only POST",
        ),
        ("GET", "/v1/vnodes/move", "this route supports only POST"),
    ] {
        assert_eq!(selected(method, uri), expected, "{method} {uri}");
    }
}

#[test]
fn head_and_trailing_slashes_depend_on_the_route() {
    for (method, uri, expected) in [
        ("HEAD", "/v1/nodes/%31", "1,"),
        ("HEAD", "/v1/locks/a", "this route supports only GET"),
        ("POST", "/v1/ring", "this route supports only GET, HEAD"),
        ("POST", "/v1/cluster", "this route supports only GET"),
        ("POST", "/v1/locks/a/acquire/", "a,"),
        ("GET", "/v1/backup/", ","),
        ("GET", "/v1/nodes/", "there is no route `/v1/nodes/`"),
        ("GET", "/v1/auth/", "there is no route `/v1/auth/`"),
        ("POST", "/v1/nodes/1/drain/", "this route supports only GET"),
    ] {
        assert_eq!(selected(method, uri), expected, "{method} {uri}");
    }
}

/// Dashboards and alerts select these labels.
#[test]
fn metric_labels_are_stable() {
    let released = "auth backup backups barriers batch cluster compact config counters discovery/prometheus elections \
        events groups hot-keys leases locks members node-names nodes openapi.json quotas rebalance restore ring roles \
        routes services slow-requests splits times top topics traffic txn undo users vnodes watch";
    for name in released.split(' ').map(|name| format!("/v1/{name}")) {
        let mut routes = RoutingTable::get().0.values();
        assert!(routes.any(|route| route.name == name), "{name}");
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
        let endpoint = route_of(path).endpoint(path, "GET");
        assert_eq!(endpoint.map(|found| &*found.allow), allow, "{path}");
    }
}

#[test]
fn probes_and_intentional_waits_are_not_timed() {
    for (path, traffic) in [
        ("/v1/kv/a", TrafficClass::Timed),
        ("/v1/locks", TrafficClass::Blocking),
        ("/readyz", TrafficClass::Uncounted),
        ("/v1/traffic", TrafficClass::Uncounted),
    ] {
        assert_eq!(route_of(path).traffic, traffic, "{path}");
    }
    assert_eq!(GRPC.traffic, TrafficClass::Uncounted);
}
