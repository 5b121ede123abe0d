//! Routing rules can change while the cluster is serving. A change that would make keys unreachable is rejected.

use caucus_tests::http::Client;
use caucus_tests::process::run;
use caucus_tests::stream::NdjsonMessages;
use caucus_tests::{DevCluster, Options, kv};
use serde_json::{Value, json};

/// Returns the distinct groups that own the keys of one directory.
fn groups(client: &mut Client, prefix: &str) -> Vec<u64> {
    let places = (0..20).map(|number| {
        let place = client.get(&format!("/v1/ring?key={prefix}{number}"));
        place.done()["group"].as_u64().expect("a group")
    });
    let mut groups: Vec<u64> = places.collect();
    groups.sort_unstable();
    groups.dedup();
    groups
}

fn value(client: &mut Client, key: &str) -> Value {
    kv::get(client, key).expect("the key exists")["value"].clone()
}

#[test]
fn a_rule_spreads_a_directory_that_has_no_keys_yet() {
    let cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(1);
    let mut seen = NdjsonMessages::open(&cluster.address(2), "/v1/watch?prefix=/jobs/");
    let empty = client.get("/v1/routes").done();
    assert_eq!(empty, json!({ "version": 0, "routes": [] }));
    assert_eq!(groups(&mut client, "/jobs/").len(), 1);
    kv::put(&mut client, "/kept/1", &json!("a"));

    let route = "/v1/routes?prefix=/jobs/";
    let set = client.put(route, &json!({ "rule": "key" })).done();
    let jobs = json!({ "prefix": "/jobs/", "rule": "key" });
    assert_eq!(set, json!({ "version": 1, "routes": [jobs] }));
    assert!(groups(&mut client, "/jobs/").len() > 1);

    // An existing watch receives the keys from all groups, and a listing includes them.
    let keys: Vec<String> = (10..30).map(|number| format!("/jobs/{number}")).collect();
    let mut other = cluster.client(3);
    for key in &keys {
        kv::put(&mut other, key, &json!(1));
    }
    let mut received = Vec::new();
    while received.len() < keys.len() {
        let message = seen.expect_next();
        let changes = message["changes"].as_array().into_iter().flatten();
        received.extend(changes.map(|change| change["key"].as_str().expect("a key").to_owned()));
    }
    assert_eq!(received, keys);
    let listed = client.get("/v1/kv?prefix=/jobs/").done();
    let listed = listed["items"].as_array().expect("items").len();
    assert_eq!(listed, keys.len());
    assert_eq!(value(&mut client, "/kept/1"), json!("a"));
    refused(&mut client, route);
    commands(&cluster);
}

fn refused(client: &mut Client, route: &str) {
    let response = client.delete(route);
    assert_eq!(response.problem_code(), "prefix_not_empty");
    let kept = json!({ "rule": "key" });
    let response = client.put("/v1/routes?prefix=/kept/", &kept);
    assert_eq!(response.problem_code(), "prefix_not_empty");
    // No key has moved, and requests still succeed.
    assert_eq!(value(client, "/kept/1"), json!("a"));
    kv::put(client, "/kept/2", &json!("b"));
    for (path, body, code) in [
        ("?prefix=/a", json!({ "rule": "key" }), "invalid_request"),
        (
            "?prefix=/a/",
            json!({ "rule": "segments" }),
            "invalid_request",
        ),
        ("?prefix=/a/", json!({ "rule": "all" }), "malformed_json"),
        ("", json!({ "rule": "key" }), "key_empty"),
        (
            "?prefix=/a/&if_version=0",
            json!({ "rule": "key" }),
            "other_version",
        ),
    ] {
        let response = client.put(&format!("/v1/routes{path}"), &body);
        assert_eq!(response.problem_code(), code, "{path} {body}");
    }
}

fn commands(cluster: &DevCluster) {
    let endpoints = format!("http://{}", cluster.address(2));
    let caucus = |args: &[&str]| {
        let place = ["--endpoints", &endpoints, "-o", "json"];
        let done = run(&[&place[..], args].concat());
        let response: Value = serde_json::from_str(&done.stdout).unwrap_or_default();
        (done.code, response)
    };
    let (code, set) = caucus(&["route", "set", "/tenants/", "segments", "3"]);
    assert_eq!(code, Some(0), "{set}");
    let tenants = json!({ "prefix": "/tenants/", "rule": "segments", "segments": 3 });
    assert_eq!(set["routes"][1], tenants);
    let (code, removed) = caucus(&["route", "remove", "/tenants/"]);
    assert_eq!(
        (code, removed["routes"].as_array().map(Vec::len)),
        (Some(0), Some(1))
    );
    assert_eq!(caucus(&["route", "remove", "/jobs/"]).0, Some(1));
    assert_eq!(caucus(&["route", "set", "/a/", "segments"]).0, Some(2));
}
