//! Values are stored and returned verbatim through every HTTP endpoint. A value that cannot be preserved is rejected
//! with an error that states the cause.

use caucus_tests::http::{Client, HttpResponse};
use caucus_tests::stream::ResponseLines;
use caucus_tests::wait::LIMIT;
use caucus_tests::{DevCluster, Options, kv};
use serde_json::{Value, json};

/// JSON as a Windows editor indents it, with details that parsers tend to normalize: `1.10` must not become `1.1`, and
/// the field order must not change.
const INDENTED: &str =
    "{\r\n  \"v\": 1.10,\n  \"id\": 12345678901234567890,\r\n  \"a\": \"\\n\"\n}";

fn send(client: &mut Client, (method, target): (&str, &str), body: &[u8]) -> HttpResponse {
    let headers = [("content-type", "application/json")];
    let response = client.request(method, target, &headers, body);
    response.expect("the node responds")
}

#[track_caller]
fn done(client: &mut Client, what: (&str, &str), body: &str) -> String {
    let response = send(client, what, body.as_bytes());
    assert!(
        response.status < 300,
        "{what:?} {body}: {} {}",
        response.status,
        response.text()
    );
    response.text()
}

#[test]
fn values_are_returned_verbatim() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    caucus_tests::parts!(
        everywhere(&mut client),
        a_message_is_a_line(&cluster, &mut client),
        comparisons(&mut client),
        invalid_json_is_rejected(&mut client),
        null_means_default(&mut client),
        fields_are_named(&mut client),
        a_key_called_history(&mut client),
        other_tags(&mut client),
        text_that_libraries_treat_specially(&mut client),
        the_reserved_field_is_refused_in_new_json(&mut client),
        nested_markers_stop_no_node(&mut client),
    );
}

/// Writes the value through each endpoint and checks the corresponding read.
fn everywhere(client: &mut Client) {
    let (batch, txn) = (
        format!(r#"{{"operations": [{{"put": {{"key": "kept/b", "value": {INDENTED}}}}}]}}"#),
        format!(r#"{{"then": [{{"put": {{"key": "kept/c", "value": {INDENTED}}}}}]}}"#),
    );
    let publication = format!(r#"{{"set": [{{"path": "app/b", "value": {INDENTED}}}]}}"#);
    let messages = format!(r#"{{"messages": [{{"value": {INDENTED}}}]}}"#);
    let metadata = format!(r#"{{"id": "one", "ttl": 600, "metadata": {INDENTED}}}"#);
    let instance = format!(r#"{{"address": "a", "port": 1, "ttl": 600, "metadata": {INDENTED}}}"#);
    let candidacy = format!(r#"{{"ttl": 600, "value": {INDENTED}}}"#);
    for (what, body, shown) in [
        (("PUT", "/v1/kv/kept%2Fa"), INDENTED, "/v1/kv/kept%2Fa"),
        (("POST", "/v1/batch"), &batch, "/v1/kv/kept%2Fb"),
        (("POST", "/v1/txn"), &txn, "/v1/kv?prefix=kept/c"),
        (("PUT", "/v1/config/app/a"), INDENTED, "/v1/config/app/a"),
        (("POST", "/v1/config"), &publication, "/v1/config/app/b"),
        (
            ("POST", "/v1/topics/t/messages"),
            &messages,
            "/v1/topics/t/messages",
        ),
        (("POST", "/v1/members/g"), &metadata, "/v1/members/g"),
        (
            ("PUT", "/v1/services/s/one"),
            &instance,
            "/v1/services/s/one",
        ),
        (
            ("POST", "/v1/elections/e/campaign"),
            &candidacy,
            "/v1/elections/e/leader",
        ),
    ] {
        done(client, what, body);
        let found = done(client, ("GET", shown), "");
        assert!(found.contains(INDENTED), "{shown}: {found}");
    }
    done(client, ("PUT", "/v1/config/app/a"), "1.1");
    done(client, ("PUT", "/v1/config/app/a"), "1.10");
    let diff = done(client, ("GET", "/v1/config/app/a?diff=2..3"), "");
    assert!(diff.contains(r#""from":1.1,"to":1.10"#), "{diff}");
}

/// Reads the lines of a stream up to the first one that contains `last`.
fn lines(cluster: &DevCluster, target: &str, accept: &str, last: &str) -> Vec<String> {
    let headers = [("accept", accept)];
    let stream = ResponseLines::open(&cluster.address(1), ("GET", target), &headers, b"");
    let mut stream = stream.expect("the node responds").expect("a stream");
    stream.set_response_timeout(LIMIT);
    let mut lines: Vec<String> = Vec::new();
    while !lines.last().is_some_and(|line| line.contains(last)) {
        lines.push(stream.expect_line());
    }
    lines
}

fn a_message_is_a_line(cluster: &DevCluster, client: &mut Client) {
    let joined = INDENTED.replace(['\r', '\n'], " ");
    let shown = done(client, ("GET", "/v1/kv/kept%2Fa"), "");
    let record: Value = serde_json::from_str(&shown).expect("JSON");
    let watch = format!("/v1/watch?key=kept/a&from={}", record["revision"]);
    for (target, last) in [
        ("/v1/kv?prefix=kept/", "\"end\":true"),
        (&watch, "kept/a"),
        ("/v1/watch?prefix=kept/&initial", "synced"),
        ("/v1/config/app/?watch", "app/b"),
        ("/v1/topics/t/subscribe?from=first", "offset"),
        ("/v1/members/g/watch", "one"),
        ("/v1/services/s/watch", "one"),
        ("/v1/elections/e/observe", "leader"),
    ] {
        let found = lines(cluster, target, "application/x-ndjson", last);
        assert!(
            found.iter().any(|line| line.contains(&joined)),
            "{target}: {found:#?}"
        );
        for line in found {
            let message: Result<Value, _> = serde_json::from_str(&line);
            assert!(message.is_ok(), "{target}: {line}");
        }
        if target.starts_with("/v1/kv") {
            continue;
        }
        for line in lines(cluster, target, "text/event-stream", last) {
            let known = ["id: ", "event: ", "data: {", ":"];
            let is_field = known.iter().any(|name| line.starts_with(name));
            assert!(line.is_empty() || is_field, "{target}: {line}");
        }
    }
}

/// The value has the private marker of `serde_json` after another field, and its media type has a parameter beyond ASCII.
fn text_that_libraries_treat_specially(client: &mut Client) {
    const VALUE: &str = r#"{"a":1,"$serde_json::private::RawValue":"1"}"#;
    const TYPE: &str = "application/json; name=é";
    let put = format!(r#"{{"key": "special", "value": {VALUE}, "content_type": "{TYPE}"}}"#);
    let txn = format!(r#"{{"then": [{{"put": {put}}}]}}"#);
    done(client, ("POST", "/v1/txn"), &txn);
    let stored = client.get("/v1/kv/special?raw");
    assert_eq!(stored.text(), VALUE);
    assert_eq!(stored.header("content-type"), Some(TYPE));
}

fn the_reserved_field_is_refused_in_new_json(client: &mut Client) {
    const RESERVED: &str = r#"{"$serde_json::private::RawValue":"1"}"#;
    let put = format!(r#"{{"put": {{"key": "refused", "value": {RESERVED}}}}}"#);
    let messages = format!(r#"{{"messages": [{{"value": {RESERVED}}}]}}"#);
    let member = format!(r#"{{"ttl": 600, "metadata": {RESERVED}}}"#);
    for (target, body) in [
        (("PUT", "/v1/kv/refused"), RESERVED),
        (("PUT", "/v1/config/refused/value"), RESERVED),
        (("POST", "/v1/txn"), &format!(r#"{{"then": [{put}]}}"#)),
        (("POST", "/v1/topics/refused/messages"), &messages),
        (("POST", "/v1/members/refused"), &member),
    ] {
        let response = send(client, target, body.as_bytes());
        let text = response.text();
        assert_eq!(response.status, 400, "{target:?}: {text}");
        assert!(text.contains("the reserved field"), "{target:?}: {text}");
    }
}

/// `serde_json` parses the string of a private marker with a new depth limit, so nested markers must not overflow the node's stack.
fn nested_markers_stop_no_node(client: &mut Client) {
    let (open, close) = ("[".repeat(100), "]".repeat(100));
    let wrap = |inner: String, _| {
        let string = json!(format!("{open}{inner}{close}")).to_string();
        // These escapes keep the text from doubling at each level.
        let string = string.replace(r"\\", r"\u005c").replace(r#"\""#, r"\u0022");
        format!(r#"{{"$serde_json::private::RawValue":{string}}}"#)
    };
    let nested = (0..200).fold("0".to_owned(), wrap);
    let body = format!(r#"{{"limit": [], "groups": {nested}}}"#);
    for target in [
        ("POST", "/v3/kv/range"),
        ("POST", "/v1/rebalance/apply"),
        ("POST", "/v1/topics/nested/consumers/one/fetch"),
        ("PUT", "/v1/users/nested"),
    ] {
        let headers = [
            ("Content-Type", "application/json"),
            ("Idempotency-Key", target.1),
        ];
        let response = client.request(target.0, target.1, &headers, body.as_bytes());
        let status = response.expect("the node responds").status;
        assert!((400..500).contains(&status), "{target:?}: {status}");
    }
    done(client, ("PUT", "/v1/config/nested/value"), "1");
    // The store accepts any bytes under this type, and a diff parses them as JSON.
    let file = [("content-type", "text/json")];
    let response = client.request("PUT", "/v1/config/nested/value", &file, nested.as_bytes());
    assert_eq!(response.expect("the node responds").status, 200);
    done(client, ("GET", "/v1/config/nested/value?diff=1..2"), "");
    assert_eq!(client.get("/v1/config/nested/value?raw").text(), nested);
}

/// A compare uses the tokens exactly as they are written in the transaction.
fn comparisons(client: &mut Client) {
    done(client, ("PUT", "/v1/kv/same"), r#"{"v":1.10}"#);
    done(client, ("PUT", "/v1/kv/text"), r#""x""#);
    for (compare, holds) in [
        (r#"{"key": "same", "value": {"v":1.10}}"#, true),
        (r#"{"key": "same", "value": {"v":1.1}}"#, false),
        (r#"{"key": "text", "value": "x"}"#, false),
        (
            r#"{"key": "text", "value": "x", "content_type": "application/json"}"#,
            true,
        ),
        (r#"{"key": "text", "value64": "Ingi"}"#, true),
        (r#"{"key": "text", "version": 1, "value": null}"#, true),
    ] {
        let txn = format!(
            r#"{{"if": [{compare}], "then": [{{"get": {{"key": "same"}}}}], "else": [{{"get": {{"key": "same"}}}}]}}"#
        );
        let response: Value =
            serde_json::from_str(&done(client, ("POST", "/v1/txn"), &txn)).expect("JSON");
        assert_eq!(response["succeeded"], json!(holds), "{compare}");
    }
}

fn invalid_json_is_rejected(client: &mut Client) {
    for bad in [&b"\"Z\xfcrich\""[..], b"\"\\ud800\""] {
        let inside =
            |before: &str, after: &str| [before.as_bytes(), bad, after.as_bytes()].concat();
        let put = r#"{"put": {"key": "bad", "value": "#;
        for (what, body) in [
            (("PUT", "/v1/kv/bad"), bad.to_vec()),
            (("PUT", "/v1/config/app/bad"), bad.to_vec()),
            (("POST", "/v1/topics/bad/message"), bad.to_vec()),
            (
                ("POST", "/v1/txn"),
                inside(&format!(r#"{{"then": [{put}"#), "}}]}"),
            ),
            (
                ("POST", "/v1/config"),
                inside(r#"{"set": [{"path": "app/bad", "value": ["#, "]}]}"),
            ),
            (
                ("POST", "/v1/topics/bad/messages"),
                inside(r#"{"messages": [{"value": "#, "}]}"),
            ),
            (
                ("POST", "/v1/members/bad"),
                inside(r#"{"metadata": ["#, "]}"),
            ),
            (
                ("PUT", "/v1/services/bad/one"),
                inside(r#"{"address": "a", "port": 1, "metadata": ["#, "]}"),
            ),
            (
                ("POST", "/v1/elections/bad/campaign"),
                inside(r#"{"value": "#, "}"),
            ),
        ] {
            let response = send(client, what, &body);
            let text = response.text();
            assert_eq!(response.status, 400, "{what:?}: {text}");
            let named = ["UTF-8", "surrogate"]
                .iter()
                .any(|cause| text.contains(cause));
            assert!(named, "{what:?}: {text}");
        }
    }
    // An invalid JSON value that is stored anyway does not break the listing of adjacent keys.
    done(client, ("PUT", "/v1/kv/odd%2Fa"), "[]");
    let appended = client.request("POST", "/v1/kv/odd%2Fa/append", &[], b"\xff");
    assert_eq!(appended.expect("the node responds").status, 200);
    done(client, ("PUT", "/v1/kv/odd%2Fb"), "2");
    let listed = kv::list(client, "odd/");
    assert_eq!(
        (&listed[0]["value64"], &listed[1]["value"]),
        (&json!("W13/"), &json!(2))
    );
    let raw = client.get("/v1/kv/odd%2Fa?raw");
    assert_eq!(raw.body, b"[]\xff");
    done(client, ("PUT", "/v1/kv/marked"), "\u{feff}{\"a\": 1}");
    let raw = client.get("/v1/kv/marked?raw");
    assert_eq!(raw.body, b"{\"a\": 1}");
}

/// `null` is equivalent to an omitted field wherever the field has a default.
fn null_means_default(client: &mut Client) {
    for (what, body) in COORDINATION.iter().chain(DATA) {
        done(client, *what, body);
    }
}

type Request = ((&'static str, &'static str), &'static str);

const COORDINATION: &[Request] = &[
    (
        ("PUT", "/v1/services/null/a"),
        r#"{"address": "h", "port": 80, "tags": null, "metadata": null, "ttl": null, "check": null, "status": null, "weight": null}"#,
    ),
    (
        ("PUT", "/v1/services/null/a/maintenance"),
        r#"{"reason": null}"#,
    ),
    (
        ("POST", "/v1/services/null/a/heartbeat"),
        r#"{"status": null, "note": null}"#,
    ),
    (
        ("POST", "/v1/locks/null/acquire"),
        r#"{"ttl": null, "wait": null, "kind": null, "permits": null, "owner": null, "delay": null, "lease": null}"#,
    ),
    (
        ("POST", "/v1/elections/null/campaign"),
        r#"{"ttl": null, "wait": null, "value": null, "lease": null}"#,
    ),
    (
        ("POST", "/v1/members/null"),
        r#"{"id": null, "ttl": null, "metadata": null, "lease": null}"#,
    ),
    (("POST", "/v1/barriers/null/wait"), r#"{"wait": null}"#),
    (
        ("POST", "/v1/barriers/null/enter"),
        r#"{"parties": 1, "ttl": null, "wait": null}"#,
    ),
    (("POST", "/v1/counters/null/add"), r#"{"by": null}"#),
    (("POST", "/v1/counters/null/next"), r#"{"count": null}"#),
    (("POST", "/v1/kv/null/increment"), r#"{"by": null}"#),
];

const DATA: &[Request] = &[
    (
        ("POST", "/v1/txn"),
        r#"{"if": null, "then": [{"get": {"key": "a", "prefix": null}}], "else": null}"#,
    ),
    (
        ("POST", "/v1/config"),
        r#"{"author": null, "comment": null, "delete": null, "set": [{"path": "app/null", "value": null, "if_version": null}]}"#,
    ),
    (
        ("PUT", "/v1/config/app?policy"),
        r#"{"versions_max": null, "age_seconds_max": null}"#,
    ),
    (("PUT", "/v1/topics/null"), r#"{"retention": null}"#),
    (
        ("POST", "/v1/topics/null/messages"),
        r#"{"messages": [{"key": null, "value": "a", "value64": null, "content_type": null}]}"#,
    ),
    (
        ("PUT", "/v1/topics/null/consumers/c"),
        r#"{"from": null, "shared": true}"#,
    ),
    (
        ("POST", "/v1/topics/null/consumers/c/fetch"),
        r#"{"member": "m", "count": null, "visible": null, "wait": null}"#,
    ),
    (("POST", "/v1/leases"), r#"{"ttl": 60, "lease": null}"#),
];

fn fields_are_named(client: &mut Client) {
    for (what, body, expected) in [
        (
            ("POST", "/v1/leases"),
            r#"{"ttl": "10s"}"#,
            "`ttl`: a whole number of seconds",
        ),
        (
            ("PUT", "/v1/services/s/a"),
            r#"{"address": "h", "port": "80"}"#,
            "`port`: a whole number from 0 to 65535",
        ),
        (
            ("POST", "/v1/batch"),
            r#"{"operations": [{"get": {"key": 1}}]}"#,
            "`operations[0].get.key`: a string",
        ),
        (
            ("POST", "/v1/locks/l/acquire"),
            r#"{"kind": "mutx"}"#,
            "`kind`: unknown variant `mutx`, expected one of `mutex`",
        ),
    ] {
        let refused = send(client, what, body.as_bytes());
        let detail = refused.json()["detail"]
            .as_str()
            .unwrap_or_default()
            .to_owned();
        assert!(
            refused.status == 400 && detail.starts_with(expected),
            "{detail}"
        );
    }
}

/// A key that ends in `/history` is an ordinary key.
fn a_key_called_history(client: &mut Client) {
    done(client, ("PUT", "/v1/kv/app"), "1");
    done(client, ("PUT", "/v1/kv/app"), "2");
    let plain = "/v1/kv/app/history";
    client.get(plain).assert_problem(404, "key_not_found");
    let paged = client.get("/v1/kv/app/history?limit=9");
    paged.assert_problem(400, "unknown_query_parameter");
    let mut values = |target: &str| -> Value {
        let shown: Value = serde_json::from_str(&done(client, ("GET", target), "")).expect("JSON");
        match shown["changes"].as_array() {
            Some(changes) => changes
                .iter()
                .map(|change| change["value"].clone())
                .collect(),
            None => shown["value"].clone(),
        }
    };
    assert_eq!(values("/v1/kv/app?history"), json!([2, 1]));
    assert_eq!(values("/v1/kv/app?history&limit=1"), json!([2]));
    assert_eq!(values("/v1/kv?key64=YXBw&history"), json!([2, 1]));
    done(client, ("PUT", plain), "\"mine\"");
    let mut values = |target: &str| done(client, ("GET", target), "");
    assert!(values(plain).contains("mine"));
    assert!(values("/v1/kv/app/history?history").contains("mine"));
    let shown = values("/v1/kv/app?history");
    assert!(
        shown.contains("changes") && !shown.contains("mine"),
        "{shown}"
    );
}

/// An ETag that a proxy has modified never matches the stored value.
fn other_tags(client: &mut Client) {
    done(client, ("PUT", "/v1/kv/tagged"), "1");
    for (method, condition, status) in [
        ("GET", "if-none-match", 200),
        ("GET", "if-match", 412),
        ("PUT", "if-match", 412),
        ("PUT", "if-none-match", 200),
    ] {
        let headers = [(condition, "\"42-gzip\""), ("content-type", "text/plain")];
        let response = client.request(method, "/v1/kv/tagged", &headers, b"2");
        let response = response.expect("the node responds");
        assert_eq!(
            response.status,
            status,
            "{method} {condition}: {}",
            response.text()
        );
    }
}
