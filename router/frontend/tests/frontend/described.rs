//! Tests that the OpenAPI document and the dispatcher have the same routes.

use std::collections::BTreeSet;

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
        let answer = client.send("PATCH", &requested, &[], "").await;
        answer.is_problem(405, "method_not_allowed");
        let allowed = answer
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
                let answer = client.send("GET", &longer, &[], "").await;
                answer.is_problem(404, "not_found");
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
