//! Flags, tolerated mistakes and the identity of a retry, all of which come from one parse of the request.

use caucus_tests::http::{Client, HttpResponse};
use caucus_tests::{DevCluster, Options, kv};
use serde_json::json;

#[test]
fn a_flag_that_is_off_selects_no_other_read() {
    let cluster = DevCluster::start(Options::nodes(1));
    let client = &mut cluster.client(1);
    client.put("/v1/kv/a", &json!(1)).done();
    client.put("/v1/config/app/a", &json!(1)).done();
    for (path, field) in [("/v1/kv/a", "changes"), ("/v1/config/app/a", "versions")] {
        for on in ["history", "history=", "history=true", "history=yes"] {
            let history = client.get(&format!("{path}?{on}")).done();
            assert!(history[field].is_array(), "{on}: {history}");
        }
        for off in ["history=false", "history=False", "limit=5&history=0"] {
            let current = client.get(&format!("{path}?{off}")).done();
            assert_eq!(current["value"], 1, "{off}");
        }
        for (query, code) in [
            ("limit=5", "unknown_query_parameter"),
            ("history=false&x=%", "unknown_query_parameter"),
            ("history=false&history", "bad_query_value"),
        ] {
            let refused = client.get(&format!("{path}?{query}"));
            refused.assert_problem(400, code);
        }
    }
    let off = "watch=false&schema=false&policy=false";
    for path in ["/v1/config/app/a", "/v1/config/app/"] {
        let plain = client.get(path).done();
        assert_eq!(client.get(&format!("{path}?{off}")).done(), plain);
    }
    for write in ["app/a?schema", "app/a?validate"] {
        let refused = client.put(&format!("/v1/config/{write}=false"), &json!({}));
        refused.assert_problem(400, "bad_query_value");
    }
    send(client, "DELETE", "/v1/config/app/a?schema=false", "")
        .assert_problem(400, "bad_query_value");
    client.get("/v1/config/app/a").done();
    // A namespace has no other write, so every value selects the policy.
    for target in ["/v1/config/app?policy=yes", "/v1/config/app?policy=false"] {
        client.put(target, &json!({})).done();
    }
}

#[test]
fn a_streamed_listing_warns_of_an_unknown_consistency() {
    let cluster = DevCluster::start(Options::nodes(1));
    let client = &mut cluster.client(1);
    for (value, warns) in [("global", false), ("strong", true)] {
        let target = format!("/v1/kv?consistency={value}");
        let accept = [("accept", "application/x-ndjson")];
        let stream = client.request("GET", &target, &accept, b"").unwrap();
        assert_eq!(stream.status, 200);
        assert_eq!(stream.header("caucus-warning").is_some(), warns);
    }
    for path in ["/v1/kv", "/v1/kv/a"] {
        let refused = client.get(&format!("{path}?consistency=strong"));
        refused.assert_problem(400, "bad_query_value");
    }
}

fn send(client: &mut Client, method: &str, target: &str, body: &str) -> HttpResponse {
    let sent = client.request(method, target, &[], body.as_bytes());
    sent.expect("a response")
}

#[test]
fn a_malformed_body_is_ignored_unless_it_restricts_the_write() {
    let cluster = DevCluster::start(Options::nodes(1));
    let client = &mut cluster.client(1);
    for target in ["/v1/kv/a", "/v1/config/app/a"] {
        client.put(target, &json!(1)).done();
        for body in [
            r#"{"if_revision": 99,}"#,
            r#"{} {"dry_run": true}"#,
            "{'dry_run': True}",
            "if_version=99",
        ] {
            send(client, "DELETE", target, body).assert_problem(400, "invalid_request");
            client.get(target).done();
        }
        for (body, warns) in [
            ("{", true),
            ("delete it if possible", true),
            (r#"{"dry_run": false,}"#, true),
            ("{}", false),
            ("\n", false),
        ] {
            client.put(target, &json!(1)).done();
            let deleted = send(client, "DELETE", target, body);
            assert_eq!(deleted.header("caucus-warning").is_some(), warns, "{body}");
            assert_eq!(client.get(target).status, 404, "{body}");
        }
    }
    let required = send(client, "POST", "/v1/txn", "{'dry_run': True}");
    required.assert_problem(400, "malformed_json");
}

#[test]
fn a_retry_may_change_its_timeout_and_the_spelling_of_its_query() {
    let cluster = DevCluster::start(Options::nodes(1));
    let client = &mut cluster.client(1);
    kv::put(client, "/a", &json!(1));
    let mut send = |method: &str, path: &str, query: &str| {
        client.send_as("key", (method, &format!("{path}?{query}")), &json!({}))
    };
    for (method, path, [first, retry, other]) in [
        (
            "PUT",
            "/v1/config/app/a",
            [
                "author=a+b&comment=c&timeout=9",
                "timeout=8&comment=%63&author=a%20b",
                "author=c&comment=a+b&timeout=9",
            ],
        ),
        (
            "POST",
            "/v1/topics/t/message",
            ["key=k", "timeout=8&key=%6b", "key=l"],
        ),
    ] {
        let original = send(method, path, first).done();
        assert_eq!(send(method, path, retry).done(), original, "{path}");
        send(method, path, other).assert_problem(422, "idempotency_key_reused");
    }
    // A different recorded write runs, instead of failing.
    let [first, retry, other] = [
        "schema&force=true",
        "timeout=8&force=%74rue&schema=",
        "schema&force=false",
    ]
    .map(|query| send("PUT", "/v1/config/app/b", query).done());
    assert_eq!(retry, first);
    assert_ne!(other, first);
}

#[test]
fn member_writes_with_different_joined_parameters_differ() {
    let cluster = DevCluster::start(Options::nodes(1));
    let client = &mut cluster.client(1);
    for (method, is_named) in [("PUT", true), ("PUT", false), ("DELETE", true)] {
        let group = format!("/v1/members/{method}-{is_named}");
        let member = client.post(&group, &json!({"id": "m", "ttl": 600})).done();
        let joined = member["joined"].as_u64().expect("a revision");
        let mut send = |query: &str| {
            let target = format!("{group}/m?{query}");
            client.send_as("key", (method, &target), &json!({"metadata": 1}))
        };
        let named = format!("joined={joined}");
        let (own, other) = match is_named {
            true => (named.as_str(), ""),
            false => ("", named.as_str()),
        };
        assert_eq!(send(own).status, 204);
        assert_eq!(send(&format!("timeout=8&{own}")).status, 204);
        for query in [other, &format!("joined={}", joined + 1)] {
            send(query).assert_problem(422, "idempotency_key_reused");
        }
    }
}

#[test]
fn the_retries_of_a_departed_member_need_no_history() {
    let cluster = DevCluster::start(Options::nodes(1));
    let client = &mut cluster.client(1);
    let member = json!({"id": "m", "ttl": 600});
    client.post("/v1/members/g", &member).done();
    for _ in 0..2 {
        for method in ["PUT", "DELETE"] {
            let request = (method, "/v1/members/g/m");
            let response = client.send_as("key", request, &json!({"metadata": 1}));
            assert_eq!(response.status, 204, "{method}");
        }
        let written = client.put("/v1/kv/a", &json!(1)).done();
        let compaction = json!({"revision": written["revision"]});
        client.post("/v1/compact", &compaction).done();
    }
}
