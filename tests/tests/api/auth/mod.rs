//! Users and permissions on real nodes: through the CLI and etcdctl, on open watches, with client certificates, and for
//! every request type.

mod connections;
mod etcdctl;
mod isolation;
mod key_names;
mod limits;
mod rotation;
mod secrets;
mod table;

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::TcpStream;

use caucus_tests::http::{Client, HttpResponse};
use caucus_tests::process::{run, run_at};
use caucus_tests::wait::{LIMIT, wait_for};
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};

/// Creates the `root` user and enables authentication.
pub(crate) fn enable_auth(endpoints: &str) {
    run_at(
        endpoints,
        "user set root --roles root --new-password secret",
    )
    .succeeds();
    run_at(endpoints, "auth enable").succeeds();
}

/// Sends a request with HTTP Basic authentication.
pub(crate) fn request_as(
    node: &mut Client,
    user: &str,
    (method, target): (&str, &str),
    body: &Value,
) -> HttpResponse {
    use base64::Engine as _;
    let pair = base64::prelude::BASE64_STANDARD.encode(user);
    let authorization = format!("Basic {pair}");
    let mut headers =
        Vec::from_iter((!user.is_empty()).then_some(("authorization", &*authorization)));
    let mut text = String::new();
    if !body.is_null() {
        headers.push(("content-type", "application/json"));
        text = body.to_string();
    }
    let response = node.request(method, target, &headers, text.as_bytes());
    response.expect("the node responds")
}

#[test]
fn roles_are_enforced_on_every_node_and_audited() {
    let cluster = DevCluster::prepare(Options::nodes(3));
    let audit = cluster.dir().join("audit.jsonl");
    let mut cluster = cluster.with(&format!("audit.file={}", audit.display()));
    cluster.up();
    let endpoints = cluster.endpoints();
    run_at(&endpoints, "auth enable").fails(1, &["create the user `root` before enabling"]);
    run_at(&endpoints, "kv put /other/a 1").succeeds();
    enable_auth(&endpoints);

    run_at(&endpoints, "kv get /other/a").fails(1, &["authentication is required"]);
    let as_root = |args: &str| run_at(&endpoints, &format!("{args} --user root:secret")[..]);
    as_root("role set app --readwrite /app/ --read /shared/").succeeds();
    as_root("user set ann --roles app --new-password pw").succeeds();
    // A node that has not yet learned of the new user must still authenticate her.
    for node in cluster.nodes() {
        let node = &mut cluster.client(node);
        let put = request_as(node, "ann:pw", ("PUT", "/v1/kv/%2Fapp%2Fa"), &json!(1));
        assert!(put.status < 300, "{}", put.text());
        let read = request_as(node, "ann:pw", ("GET", "/v1/kv/%2Fapp%2Fa"), &Value::Null);
        assert_eq!(read.status, 200, "{}", read.text());
        let denied = request_as(node, "ann:pw", ("GET", "/v1/kv/%2Fother%2Fa"), &Value::Null);
        denied.assert_problem(403, "permission_denied");
        let wrong = request_as(node, "ann:wp", ("GET", "/v1/kv/%2Fapp%2Fa"), &Value::Null);
        wrong.assert_problem(401, "not_signed_in");
    }
    let batch = json!({"operations": [{"delete": {"key": "/app/a"}}]});
    let batch = request_as(
        &mut cluster.client(1),
        "ann:pw",
        ("POST", "/v1/batch"),
        &batch,
    );
    assert_eq!(batch.status, 200, "{}", batch.text());
    let lock = format!("lock x --endpoints {endpoints} --user ann:pw -- true");
    run(&lock[..]).fails(1, &["permission_denied"]);
    as_root("role set app --readwrite /app/ --readwrite /@lock/x/").succeeds();
    run(&lock[..]).succeeds();

    wait_for("all audit log entries", LIMIT, || {
        let text = std::fs::read_to_string(&audit).ok()?;
        let lines = text
            .lines()
            .map(|line| serde_json::from_str(line).expect("JSON"));
        let lines: Vec<Value> = lines.collect();
        let has = |did: &str, user: &str, result: &str| {
            let mut lines = lines.iter();
            lines.any(|line| line["did"] == did && line["user"] == user && line["result"] == result)
        };
        assert!(!text.contains("secret") && !text.contains("pw"), "{text}");
        let all = has("put", "ann", "done")
            && has("delete", "ann", "done")
            && has("read", "ann", "denied")
            && has("role_set", "root", "done");
        all.then_some(())
    });
}

/// Revoking a permission ends an open watch: no further events arrive, and the client receives the reason.
#[test]
fn watch_ends_when_its_permission_is_revoked() {
    let cluster = DevCluster::start(Options::nodes(1));
    let endpoints = cluster.endpoints();
    enable_auth(&endpoints);
    let as_root = |args: &str| run_at(&endpoints, &format!("{args} --user root:secret")[..]);
    as_root("role set app --read /app/").succeeds();
    as_root("user set ann --roles app --new-password pw").succeeds();

    let mut stream = TcpStream::connect(cluster.address(1)).expect("failed to connect to the node");
    let request = "GET /v1/watch?prefix=/app/&initial HTTP/1.0\r\nhost: a\r\nauthorization: Basic YW5uOnB3\r\n\r\n";
    stream
        .write_all(request.as_bytes())
        .expect("failed to send the request");
    let mut lines = BufReader::new(stream.try_clone().expect("a copy")).lines();
    let mut until = |wanted: &str| loop {
        let line = lines
            .next()
            .expect("the stream ended unexpectedly")
            .expect("failed to read a line");
        assert!(!line.contains("hidden"), "{line}");
        if line.contains(wanted) {
            return;
        }
    };
    as_root("kv put /app/a shown").succeeds();
    until("shown");
    as_root("role set app --read /other/").succeeds();
    as_root("kv put /app/a hidden").succeeds();
    until("permission_denied");
    let mut rest = String::new();
    for line in lines {
        rest += &line.expect("failed to read a line");
    }
    assert!(!rest.contains("hidden"), "{rest}");
    _ = stream.read(&mut [0]);
}

/// A watch without a start revision first reads the current revision.
#[test]
fn sdk_watch_needs_permission_only_on_its_prefix() {
    let cluster = DevCluster::start(Options::nodes(1));
    let endpoints = cluster.endpoints();
    enable_auth(&endpoints);
    let as_root = |args: &str| run_at(&endpoints, &format!("{args} --user root:secret")[..]);
    as_root("role set app --readwrite /app/").succeeds();
    as_root("user set ann --roles app --new-password pw").succeeds();

    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    runtime.block_on(async {
        let endpoints = caucus_sdk::Endpoints::new(&[endpoints], LIMIT).expect("an address");
        let client = caucus_sdk::Client::of(endpoints.signed_in("ann", "pw"));
        let mut watch = client.watch("/app/", None);
        let writes = async {
            for value in 0..300 {
                client.put("/app/a", &json!(value)).await.expect("a write");
                tokio::time::sleep(LIMIT / 300).await;
            }
        };
        tokio::select! {
            next = watch.next() => assert_eq!(next.expect("a change")["changes"][0]["key"], "/app/a"),
            () = writes => panic!("the watch delivered no change"),
        }
    });
}

#[test]
fn revoked_token_identifies_no_user() {
    let cluster = DevCluster::start(Options::nodes(1));
    let endpoints = cluster.endpoints();
    enable_auth(&endpoints);
    let as_root = |args: &str| run_at(&endpoints, &format!("{args} --user root:secret")[..]);
    let node = &mut cluster.client(1);
    for revocation in ["user set ann --new-password other", "user delete ann"] {
        as_root("user set ann --roles root --new-password pw").succeeds();
        let credentials = json!({ "user": "ann", "password": "pw" });
        let issued = request_as(node, "", ("POST", "/v1/auth/token"), &credentials).json();
        let bearer = format!("Bearer {}", issued["token"].as_str().expect("a token"));
        let mut identity = || {
            let response = node.request("GET", "/v1/auth", &[("authorization", &bearer)], b"");
            let state = response.expect("the node responds").json();
            json!([state["user"], state["duty"]])
        };
        assert_eq!(identity(), json!(["ann", "admin"]));
        as_root(revocation).succeeds();
        assert_eq!(identity(), json!([null, "none"]), "{revocation}");
    }
}

#[test]
fn missing_key_suggests_only_an_existing_readable_key() {
    let cluster = DevCluster::start(Options::nodes(1));
    let endpoints = cluster.endpoints();
    for command in [
        "kv put /app/x 1",
        "kv put /app/secret 1",
        "role set app --read app/ --read /app/x",
        "user set ann --roles app --new-password pw",
    ] {
        run_at(&endpoints, command).succeeds();
    }
    enable_auth(&endpoints);
    let node = &mut cluster.client(1);
    for (key, is_suggested) in [("app/secret", false), ("app/x", true), ("app/xy", false)] {
        let target = format!("/v1/kv/{key}");
        let missing = request_as(node, "ann:pw", ("GET", &target), &Value::Null);
        missing.assert_problem(404, "key_not_found");
        let text = missing.text();
        assert_eq!(text.contains(&format!("`/{key}`")), is_suggested, "{text}");
    }
}
