//! Tests that the OpenAPI document and the dispatcher have the same routes.

use std::collections::BTreeSet;

use caucus_api::Failure;

use crate::support::FrontendServer;

/// Fills each parameter of a path template with a value.
fn filled(path: &str) -> String {
    let mut filled = String::new();
    let mut parts = path.split('{');
    filled.push_str(parts.next().unwrap_or_default());
    for part in parts {
        let (name, rest) = part.split_once('}').expect("the brace is closed");
        filled.push_str(match name {
            "lease" | "node" | "group" | "vnode" => "1",
            "file" => "docs.js",
            "path" => "name%2Fname",
            _ => "name",
        });
        filled.push_str(rest);
    }
    filled
}

/// Whether a path matches a path template.
fn is_one(described: &str, path: &str) -> bool {
    let (described, path) = (described.split('/'), path.split('/'));
    described.clone().count() == path.clone().count()
        && described
            .zip(path)
            .all(|(named, segment)| named.starts_with('{') || named == segment)
}

#[tokio::test]
async fn each_path_allows_the_described_methods() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    let described = client.get("/v1/openapi.json").await.json();
    let paths = described["paths"]
        .as_object()
        .expect("the document has paths");
    assert!(paths.len() > 60, "{} paths", paths.len());
    // A path below a key is also a key.
    for path in paths.keys().filter(|path| !path.contains("{key}/")) {
        let requested = filled(path);
        let response = client.send("PATCH", &requested, &[], "").await;
        response.is_problem(405, "method_not_allowed");
        let allowed = response
            .header("allow")
            .expect("the response has an Allow header")
            .split(", ");
        // HEAD is implied by GET and is not described.
        let allowed = allowed.filter(|method| *method != "HEAD");
        let allowed: BTreeSet<String> = allowed.map(str::to_lowercase).collect();
        // A literal segment can also match another route's name parameter.
        let meant = paths.iter().filter(|(known, _)| is_one(known, &requested));
        let meant: Vec<_> = meant.flat_map(|(_, methods)| methods.as_object()).collect();
        let methods: BTreeSet<String> = meant.iter().flat_map(|all| all.keys().cloned()).collect();
        assert!(allowed.is_subset(&methods), "{path}: {allowed:?}");
        assert!(meant.len() > 1 || allowed == methods, "{path}: {allowed:?}");
    }
}

/// Sends each common method to each path. A handler must accept exactly the described methods.
#[tokio::test]
async fn exactly_the_described_operations_have_handlers() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    let described = client.get("/v1/openapi.json").await.json();
    let paths = described["paths"]
        .as_object()
        .expect("the document has paths");
    // Every request to a group fails immediately, so no handler waits or changes anything.
    let failure = Failure::Invalid("a test".to_owned());
    server.groups.fail(vec![Some(failure); 10_000]);
    let mut mismatches = Vec::new();
    for (path, operations) in paths {
        let requested = filled(path);
        for method in ["get", "put", "post", "delete"] {
            // A literal segment can also match another route's name parameter.
            let is_described = paths
                .iter()
                .any(|(known, all)| is_one(known, &requested) && all.get(method).is_some());
            let stream = &operations[method]["responses"]["200"]["content"]["text/event-stream"];
            let query = match path.starts_with("/v1/") {
                // A stream never ends, so its handler must reject the request.
                true if !stream.is_null() => "?unknown",
                true => "?timeout=0.05",
                false => "",
            };
            let target = format!("{requested}{query}");
            let response = client.send(&method.to_uppercase(), &target, &[], "").await;
            let is_rejected = response.status == 405
                || response.status == 404 && response.json()["code"] == "not_found";
            // A path below a key is also a key, and `/v1/kv?key64=` has the methods of a key.
            let is_key = path.contains("{key}/") || path == "/v1/kv";
            let is_wrong = match operations.get(method) {
                Some(_) => is_rejected,
                None => !is_rejected && !is_described && !is_key,
            };
            if is_wrong {
                mismatches.push(format!("{method} {path}: {}", response.status));
            }
        }
    }
    assert_eq!(mismatches, Vec::<String>::new());
}

#[tokio::test]
async fn undescribed_paths_return_404() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    let described = client.get("/v1/openapi.json").await.json();
    let paths = described["paths"]
        .as_object()
        .expect("the document has paths");
    let segments = paths.keys().flat_map(|path| path.split('/'));
    let segments: BTreeSet<&str> = segments
        .filter(|word| !word.is_empty() && !word.starts_with('{'))
        .collect();
    // Every segment after `{key}` or `{path}` is part of that parameter.
    let whole = |path: &&String| {
        path.starts_with("/v1/") && !path.contains("{key}") && !path.contains("{path}")
    };
    for path in paths.keys().filter(whole) {
        for word in &segments {
            let longer = format!("{}/{word}", filled(path));
            if !paths.keys().any(|known| is_one(known, &longer)) {
                let response = client.send("GET", &longer, &[], "").await;
                response.is_problem(404, "not_found");
            }
        }
    }
}

#[tokio::test]
async fn documentation_is_revalidated_by_etag() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    for path in ["/v1/openapi.json", "/v1/docs", "/v1/docs/docs.js"] {
        let first = client.get(path).await;
        assert_eq!(first.status, 200, "{path}");
        let known = format!("if-none-match: {}", first.header("etag").expect("an ETag"));
        let again = client.send("GET", path, &[&known], "").await;
        assert_eq!(
            (again.status.as_u16(), again.body.len()),
            (304, 0),
            "{path}"
        );
    }
    let page = client.get("/v1/docs").await;
    let policy = page.header("content-security-policy").expect("a policy");
    assert!(policy.starts_with("default-src 'none'") && !policy.contains("unsafe"));
    let other = client.get("/v1/docs/other.js").await;
    other.is_problem(404, "not_found");
}
