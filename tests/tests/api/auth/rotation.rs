//! The lifetime of credentials on real nodes: an unchanged password, a rotation, and a sign-out of the console.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;

use caucus_tests::process::run_at;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options};
use serde_json::{Value, json};

use super::{enable_auth, request_as};

/// A header with credentials.
type Credentials = (&'static str, String);

/// Starts a cluster in which `ann` has the password `one`.
fn start(nodes: u32) -> DevCluster {
    let cluster = DevCluster::start(Options::nodes(nodes));
    enable_auth(&cluster.endpoints());
    as_root(&cluster, "role set app --readwrite /app/");
    as_root(
        &cluster,
        "user set ann --roles app --new-password one --sasl",
    );
    cluster
}

fn as_root(cluster: &DevCluster, args: &str) {
    run_at(&cluster.endpoints(), &format!("{args} --user root:secret")).succeeds();
}

fn root_reads(cluster: &DevCluster, path: &str) -> Value {
    let node = &mut cluster.client(1);
    request_as(node, "root:secret", ("GET", path), &Value::Null).json()
}

fn token(cluster: &DevCluster, password: &str) -> Credentials {
    let body = json!({ "user": "ann", "password": password });
    let issued = request_as(
        &mut cluster.client(1),
        "",
        ("POST", "/v1/auth/token"),
        &body,
    )
    .json();
    let token = issued["token"].as_str().expect("a token");
    ("authorization", format!("Bearer {token}"))
}

fn session(cluster: &DevCluster) -> Credentials {
    let body = json!({ "user": "ann", "password": "one" });
    let node = &mut cluster.client(1);
    let opened = request_as(node, "", ("POST", "/v1/auth/session"), &body);
    let cookie = opened.header("set-cookie").expect("a cookie");
    let (pair, _) = cookie.split_once(';').expect("attributes");
    ("cookie", pair.to_owned())
}

fn basic(password: &str) -> Credentials {
    use base64::Engine as _;
    let pair = base64::prelude::BASE64_STANDARD.encode(format!("ann:{password}"));
    ("authorization", format!("Basic {pair}"))
}

#[track_caller]
fn assert_status(cluster: &DevCluster, (name, value): &Credentials, expected: u16) {
    for node in cluster.nodes() {
        let headers = [(*name, value.as_str())];
        let mut client = cluster.client(node);
        let response = client.request("GET", "/v1/auth/permissions", &headers, b"");
        assert_eq!(
            response.expect("a response").status,
            expected,
            "node {node}"
        );
    }
}

struct Watch(BufReader<TcpStream>);

impl Watch {
    fn open(cluster: &DevCluster, node: u32, credentials: &Credentials) -> Watch {
        Watch::of(cluster, node, "/v1/watch?prefix=/app/", credentials)
    }

    fn of(cluster: &DevCluster, node: u32, path: &str, (name, value): &Credentials) -> Watch {
        let mut stream = TcpStream::connect(cluster.address(node)).expect("a connection");
        stream.set_read_timeout(Some(LIMIT)).expect("a timeout");
        let request = format!("GET {path} HTTP/1.0\r\n{name}: {value}\r\n\r\n");
        stream.write_all(request.as_bytes()).expect("a request");
        let mut watch = Watch(BufReader::new(stream));
        watch.reads(" 200 ");
        watch
    }

    #[track_caller]
    fn reads(&mut self, wanted: &str) {
        // Keepalives would otherwise hide a missing line forever.
        let mut lines = (&mut self.0).lines().take(40);
        assert!(
            lines.any(|line| line.expect("a line").contains(wanted)),
            "{wanted}"
        );
    }
}

#[test]
fn an_unchanged_password_changes_nothing() {
    let cluster = start(1);
    let (before, token) = (root_reads(&cluster, "/v1/auth"), token(&cluster, "one"));
    for options in ["", "--sasl", "--roles app", "--keep-old-password 1h"] {
        as_root(
            &cluster,
            &format!("user set ann --new-password one {options}"),
        );
    }
    let sign_in = json!({ "name": "root", "password": "secret" });
    let node = &mut cluster.client(1);
    let root = node.post("/v3/auth/authenticate", &sign_in).json();
    let headers = [("authorization", root["token"].as_str().expect("a token"))];
    let body = br#"{"name": "ann", "password": "one"}"#;
    let changed = node.request("POST", "/v3/auth/user/changepw", &headers, body);
    assert_eq!(changed.expect("a response").status, 200);
    assert_eq!(root_reads(&cluster, "/v1/auth"), before);
    assert_status(&cluster, &token, 200);

    as_root(&cluster, "user set ann --new-password one --no-sasl");
    assert_eq!(root_reads(&cluster, "/v1/users/ann")["sasl"], false);
}

#[test]
fn an_old_password_lapses_on_every_node_without_a_further_change() {
    const ROTATE: &str = "user set ann --new-password two --keep-old-password 1h";
    let cluster = start(3);
    let earlier = token(&cluster, "one");
    let mut watch = Watch::open(&cluster, 2, &earlier);
    // Concurrent runs of one script must not take the new password for the old one.
    let endpoints = &cluster.endpoints();
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| run_at(endpoints, &format!("{ROTATE} --user root:secret")).succeeds());
        }
    });
    let rotated = root_reads(&cluster, "/v1/auth");
    as_root(&cluster, ROTATE);
    assert_eq!(root_reads(&cluster, "/v1/auth"), rotated);
    assert!(root_reads(&cluster, "/v1/users/ann")["old_password_expires"].is_u64());
    let old = [earlier, token(&cluster, "one"), basic("one")];
    let new = [token(&cluster, "two"), basic("two")];
    for credentials in old.iter().chain(&new) {
        assert_status(&cluster, credentials, 200);
    }
    as_root(&cluster, "kv put /app/a delivered");
    watch.reads("delivered");

    as_root(&cluster, "user set ann --keep-old-password 2s");
    let shortened = root_reads(&cluster, "/v1/auth");
    watch.reads("not_signed_in");
    as_root(&cluster, ROTATE);
    assert_eq!(root_reads(&cluster, "/v1/auth"), shortened);
    assert!(root_reads(&cluster, "/v1/users/ann")["old_password_expires"].is_null());
    for (all, status) in [(&old[..], 401), (&new[..], 200)] {
        for credentials in all {
            assert_status(&cluster, credentials, status);
        }
    }

    as_root(
        &cluster,
        "user set ann --new-password three --keep-old-password 1h",
    );
    assert_status(&cluster, &new[0], 200);
    as_root(&cluster, "user set ann --keep-old-password 0");
    assert_status(&cluster, &new[0], 401);
    assert_status(&cluster, &basic("three"), 200);
    let too_long = "user set ann --keep-old-password 31d --user root:secret";
    run_at(endpoints, too_long).fails(1, &["at most 30 days"]);
}

#[test]
fn a_sign_out_ends_only_its_session_on_every_node() {
    let cluster = start(3);
    let (ended, other) = (session(&cluster), session(&cluster));
    let mut watches = [1, 2].map(|node| Watch::open(&cluster, node, &ended));
    let mut kept = Watch::open(&cluster, 2, &other);
    for _ in 0..2 {
        let headers = [(ended.0, ended.1.as_str())];
        let mut node = cluster.client(1);
        let response = node.request("DELETE", "/v1/auth/session", &headers, b"");
        assert_eq!(response.expect("a response").status, 204);
    }
    for watch in &mut watches {
        watch.reads("not_signed_in");
    }
    let bearer = ended.1.replace("caucus_session=", "Bearer ");
    assert_status(&cluster, &("authorization", bearer), 401);
    assert_status(&cluster, &ended, 401);
    assert_status(&cluster, &other, 200);
    as_root(&cluster, "kv put /app/a delivered");
    kept.reads("delivered");
}

#[test]
fn the_streams_and_waits_of_a_deleted_user_end() {
    let cluster = start(1);
    as_root(&cluster, "role set app --readwrite /");
    let streams = ["/v1/members/m/watch", "/v1/elections/e/observe"];
    let mut streams = streams.map(|path| Watch::of(&cluster, 1, path, &basic("one")));
    let acquire = ("POST", "/v1/locks/l/acquire");
    let body = json!({ "ttl": 600, "wait": 60 });
    let (mut holder, mut waiter) = (cluster.client(1), cluster.client(1));
    request_as(&mut holder, "root:secret", acquire, &body).done();
    let has_waiter = || root_reads(&cluster, "/v1/locks/l")["waiters"][0].is_object();
    std::thread::scope(|scope| {
        let waiting = scope.spawn(|| request_as(&mut waiter, "ann:one", acquire, &body).status);
        wait_until("the waiter to enter the queue", LIMIT, has_waiter);
        as_root(&cluster, "user delete ann");
        assert_eq!(waiting.join().expect("a response"), 401);
    });
    wait_until("the waiter to leave the queue", LIMIT, || !has_waiter());
    for stream in &mut streams {
        stream.reads("not_signed_in");
    }
}
