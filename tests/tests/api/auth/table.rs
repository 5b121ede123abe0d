//! The permission tables of `docs/operate/security.md`: every request has a row, and fails without the documented permission.

use std::collections::BTreeMap;

use caucus_tests::process::run_at;
use caucus_tests::{DevCluster, Options, sources};
use serde_json::{Value, json};

use super::{enable_auth, request_as};

/// Maps each request in the first column to the requirement in the second.
fn documented() -> BTreeMap<String, String> {
    let page = sources::root().join("docs/operate/security.md");
    let page = std::fs::read_to_string(page).expect("failed to read docs/operate/security.md");
    let mut found = BTreeMap::new();
    for line in page.lines().filter(|line| line.starts_with("| `")) {
        let columns: Vec<&str> = line.trim_matches('|').split(" | ").collect();
        let [what, needs] = columns[..] else {
            continue;
        };
        // Every second fragment is between backticks.
        for code in what.split('`').skip(1).step_by(2) {
            // `GET PUT /v1/…` denotes two requests.
            let (methods, path) = match code.rsplit_once(' ') {
                Some((methods, path)) => (methods, format!(" {path}")),
                None => (code, String::new()),
            };
            for method in methods.split(' ') {
                let name = format!("{method}{path}");
                let before = found.insert(name.clone(), needs.trim().to_owned());
                assert_eq!(before, None, "{name} is listed twice");
            }
        }
    }
    found
}

/// Returns the request types of a protobuf file, each prefixed with `before`.
fn requests(file: &str, before: &str) -> Vec<String> {
    let text = std::fs::read_to_string(sources::root().join(file))
        .expect("failed to read the protobuf file");
    let (_, rest) = text
        .split_once("message Request {")
        .expect("the file defines Request");
    let (_, rest) = rest
        .split_once("oneof body {")
        .expect("Request has a oneof body");
    let (kinds, _) = rest.split_once("  }").expect("the oneof is closed");
    let kinds = kinds.lines().filter(|line| line.ends_with(';'));
    let name = |line: &str| Some(format!("{before}{}", line.split_whitespace().nth(1)?));
    kinds.filter_map(name).collect()
}

#[test]
fn every_peer_request_is_documented() {
    let documented = documented();
    let mut all = requests("shard/foundation/api/proto/shard.proto", "shard.");
    all.extend(requests(
        "shard/foundation/api/proto/placement.proto",
        "placement.",
    ));
    let services = (0..=u8::MAX).filter_map(caucus_peer::Service::from_number);
    all.extend(services.map(|service| format!("{service:?}")));
    assert!(all.len() > 30, "{all:?}");
    for name in all {
        assert!(
            documented.contains_key(&name),
            "`{name}` has no row in docs/operate/security.md"
        );
    }
}

#[test]
fn every_http_operation_enforces_its_documented_permission() {
    let documented = documented();
    let cluster = DevCluster::start(Options::nodes(1));
    let endpoints = cluster.endpoints();
    enable_auth(&endpoints);
    run_at(
        &endpoints,
        "user set bare --new-password pw --user root:secret",
    )
    .succeeds();
    let node = &mut cluster.client(1);

    let described = node.get("/v1/openapi.json").json();
    let paths = described["paths"].as_object().expect("paths");
    let mut count = 0;
    for (path, methods) in paths {
        for (method, operation) in methods.as_object().expect("methods") {
            let name = format!("{} {path}", method.to_uppercase());
            let needs = documented.get(&name);
            let needs =
                needs.unwrap_or_else(|| panic!("`{name}` has no row in docs/operate/security.md"));
            let target = path.replace("{key}", "a").replace(['{', '}'], "");
            let bodies = operation["requestBody"]["content"].as_object();
            let body = bodies.and_then(|bodies| bodies.values().next());
            let body = body.map_or(Value::Null, |body| match &body["example"] {
                Value::Null => json!({}),
                example => example.clone(),
            });
            let status = |node: &mut _, user| {
                let response = request_as(node, user, (&method.to_uppercase(), &target), &body);
                // A batch reports a result for each operation.
                match path == "/v1/batch" && response.text().contains("permission_denied") {
                    true => 403,
                    false => response.status,
                }
            };
            let (stranger, bare) = (status(node, ""), status(node, "bare:pw"));
            match &needs[..] {
                // The example's password belongs to no user.
                "nothing" if method == "post" => assert_eq!(stranger, 401, "{name}"),
                "nothing" => assert!(![401, 403].contains(&stranger), "{name}: {stranger}"),
                "a user" => assert!(
                    stranger == 401 && ![401, 403].contains(&bare),
                    "{name}: {stranger} {bare}"
                ),
                _ => assert!(
                    stranger == 401 && (400..500).contains(&bare),
                    "{name}: {stranger} {bare}"
                ),
            }
            count += 1;
        }
    }
    assert!(count > 50, "{count}");
}

/// Tests etcd's API through its gateway, which calls the same methods.
#[test]
fn every_etcd_call_enforces_its_documented_permission() {
    let documented = documented();
    let cluster = DevCluster::start(Options::nodes(1));
    let endpoints = cluster.endpoints();
    enable_auth(&endpoints);
    run_at(
        &endpoints,
        "user set bare --new-password pw --user root:secret",
    )
    .succeeds();
    let node = &mut cluster.client(1);

    let mut calls = BTreeMap::new();
    for file in sources::all() {
        if !file.path.starts_with("router/etcd/wire/proto/") {
            continue;
        }
        let mut service = "";
        for line in file.text.lines().map(str::trim) {
            if let Some(name) = line.strip_prefix("service ") {
                service = name.trim_end_matches([' ', '{']);
            } else if let Some(call) = line.strip_prefix("rpc ") {
                let (name, rest) = call.split_once('(').expect("the rpc has a request type");
                calls.insert(format!("{service}.{name}"), rest.contains("stream "));
            }
        }
    }
    assert!(calls.len() > 40, "{calls:?}");
    let gateway = sources::root().join("router/etcd/wire/src/gateway/mod.rs");
    let gateway = std::fs::read_to_string(gateway).expect("failed to read the gateway's source");
    let plain = |name: &str| name.replace(['_', '.', ':'], "").to_lowercase();
    for (name, is_stream) in calls {
        let needs = documented.get(&name);
        let needs =
            needs.unwrap_or_else(|| panic!("`{name}` has no row in docs/operate/security.md"));
        let is_it = |line: &&str| {
            line.split(" => ")
                .nth(1)
                .is_some_and(|call| plain(call.trim_end_matches(',')) == plain(&name))
        };
        let Some(line) = gateway.lines().find(is_it).filter(|_| !is_stream) else {
            continue;
        };
        let target = line.split('"').nth(1).expect("a path");
        // Include a key for the calls that require one.
        let read = json!([{ "requestRange": { "key": "YQ==" } }]);
        let body = json!({ "key": "YQ==", "name": "YQ==", "success": read, "failure": read });
        let mut response_for = |user| {
            let response = request_as(node, user, ("POST", target), &body);
            (response.status, response.text())
        };
        let (stranger, bare) = (response_for(""), response_for("bare:pw"));
        match &needs[..] {
            "nothing" => assert!(
                !stranger.1.contains("user name is empty"),
                "{name}: {stranger:?}"
            ),
            "a user" => assert!(
                stranger.1.contains("user name is empty") && !bare.1.contains("permission denied"),
                "{name}: {stranger:?} {bare:?}"
            ),
            _ => assert!(
                stranger.0 >= 400 && bare.0 >= 400,
                "{name}: {stranger:?} {bare:?}"
            ),
        }
    }
}
