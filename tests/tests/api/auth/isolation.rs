//! One user cannot affect another's leases or history, or make the node connect to arbitrary addresses. The checks share a node.

use std::io::ErrorKind;
use std::net::TcpListener;

use caucus_tests::http::HttpResponse;
use caucus_tests::process::{Finished, run_at};
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::ConnectResponse;
use caucus_zookeeper_wire::client::Client;
use serde_json::{Value, json};

use super::{enable_auth, request_as};

const ROOT: &str = "root:secret";
/// Ann and Bob each write their own prefix, and share locks and services.
const ANN: &str = "ann:pw";
const BOB: &str = "bob:pw";
/// Eve writes only her own prefix.
const EVE: &str = "eve:pw";

struct AuthNode(DevCluster);

impl AuthNode {
    fn root(&self, args: &str) -> Finished {
        run_at(&self.0.endpoints(), &format!("{args} --user {ROOT}")[..])
    }

    /// Sends a request, given as "METHOD TARGET", as `user`.
    fn send(&self, user: &str, request: &str, body: &Value) -> HttpResponse {
        let request = request.split_once(' ').expect("a method and a target");
        request_as(&mut self.0.client(1), user, request, body)
    }

    #[track_caller]
    fn allowed(&self, user: &str, request: &str, body: &Value) -> Value {
        let response = self.send(user, request, body);
        assert!(
            response.status < 300,
            "{user} {request}: {}",
            response.text()
        );
        serde_json::from_str(&response.text()).unwrap_or_default()
    }

    #[track_caller]
    fn denied(&self, user: &str, request: &str, body: &Value) {
        let response = self.send(user, request, body);
        assert_eq!(
            response.status,
            403,
            "{user} {request}: {}",
            response.text()
        );
    }

    /// Asserts that a user can neither see, renew, revoke nor attach a key to a lease.
    #[track_caller]
    fn cannot_use(&self, user: &str, lease: &str) {
        let (name, null) = (&user[..3], &Value::Null);
        let put = json!({ "put": { "key": format!("/{name}/k"), "value": 1, "lease": lease } });
        let id = u64::from_str_radix(lease, 16)
            .expect("hexadecimal")
            .to_string();
        self.denied(user, &format!("POST /v1/leases/{lease}/keepalive"), null);
        self.denied(
            user,
            "POST /v1/leases/keepalive",
            &json!({ "leases": [lease] }),
        );
        self.denied(
            user,
            &format!("PUT /v1/kv/%2F{name}%2Fk?lease={lease}"),
            &json!(1),
        );
        self.denied(user, "POST /v1/txn", &json!({ "then": [put] }));
        self.denied(user, &format!("DELETE /v1/leases/{lease}"), null);
        self.denied(user, "POST /v3/lease/revoke", &json!({ "ID": id }));
        let listed = self.allowed(user, "GET /v1/leases", null).to_string();
        assert!(!listed.contains(lease), "{listed}");
    }
}

fn lease_of(body: &Value) -> String {
    body["lease"].as_str().expect("a lease").to_owned()
}

#[test]
fn users_are_isolated_from_each_other() {
    // The list excludes the loopback mock below, and no instance has an address inside it.
    let options = Options::nodes(1).set("services.check_networks=127.9.9.9");
    let mut node = AuthNode(DevCluster::start(options));
    let ownerless = lease_of(&node.allowed("", "POST /v1/leases", &json!({ "ttl": 600 })));
    enable_auth(&node.0.endpoints());
    let shared = "--readwrite /@lock/ --readwrite /@service/";
    for (name, more) in [("ann", shared), ("bob", shared), ("eve", "")] {
        let role = format!("role set {name} --readwrite /{name}/* {more}");
        node.root(role.trim_end()).succeeds();
        node.root(&format!("user set {name} --roles {name} --new-password pw"))
            .succeeds();
    }
    let owned = leases_have_owners(&node);
    ownerless_leases_are_protected_by_their_keys(&node, &ownerless);
    a_release_reports_its_real_outcome(&node);
    zookeeper_sessions_are_protected(&node, &owned);
    compaction_is_a_privilege(&node);
    health_checks_stay_inside_the_allowed_networks(&node);
    account_inputs_mean_what_they_say(&node);
    refusals_are_logged(&node);
    idempotency_keys_belong_to_their_user(&node);
    unreadable_keys_are_neither_named_nor_accepted(&node);
    a_recreated_user_inherits_no_lease(&node);
    owners_survive_a_restart(&mut node, &owned);
}

fn leases_have_owners(node: &AuthNode) -> String {
    let null = &Value::Null;
    let lease = lease_of(&node.allowed(ANN, "POST /v1/leases", &json!({ "ttl": 600 })));
    let renew = format!("POST /v1/leases/{lease}/keepalive");
    node.cannot_use(EVE, &lease);
    // A lock's key names its lease.
    let forged = json!({ "key": format!("/@lock/x/{lease}"), "token": 0 });
    assert!(node.send(BOB, "POST /v1/locks/x/release", &forged).status >= 400);
    node.allowed(ANN, &renew, null);
    node.allowed(
        ANN,
        &format!("PUT /v1/kv/%2Fann%2Fk?lease={lease}"),
        &json!(1),
    );
    node.cannot_use(EVE, &lease);
    node.allowed(ROOT, &renew, null);
    let renewed = node.allowed(
        ANN,
        "POST /v1/leases/keepalive",
        &json!({ "leases": ["1", lease] }),
    );
    assert_eq!(
        (&renewed["leases"][0]["ttl"], &renewed["leases"][1]["ttl"]),
        (&json!(0), &json!(600))
    );
    assert!(
        node.allowed(ANN, "GET /v1/leases", null)
            .to_string()
            .contains(&lease)
    );
    node.allowed(ANN, "DELETE /v1/kv/%2Fann%2Fk", null);
    lease
}

fn ownerless_leases_are_protected_by_their_keys(node: &AuthNode, lease: &str) {
    node.allowed(
        ANN,
        &format!("PUT /v1/kv/%2Fann%2Fold?lease={lease}"),
        &json!(1),
    );
    node.cannot_use(EVE, lease);
    assert!(
        node.allowed(ANN, "GET /v1/leases", &Value::Null)
            .to_string()
            .contains(lease)
    );
    node.allowed(ANN, &format!("DELETE /v1/leases/{lease}"), &Value::Null);
}

fn a_release_reports_its_real_outcome(node: &AuthNode) {
    let null = &Value::Null;
    let acquire = |user| node.allowed(user, "POST /v1/locks/y/acquire", &json!({ "ttl": 600 }));
    let held = acquire(BOB);
    let lease = lease_of(&held);
    node.cannot_use(EVE, &lease);
    // Ann may write the lock's key, but Bob could not revoke a lease with her key.
    node.denied(
        ANN,
        &format!("PUT /v1/kv/%2Fann%2Fk?lease={lease}"),
        &json!(1),
    );
    node.allowed(
        ROOT,
        &format!("PUT /v1/kv/%2Froot%2Fk?lease={lease}"),
        &json!(1),
    );
    let release = json!({ "key": held["key"], "token": held["token"] });
    node.allowed(BOB, "POST /v1/locks/y/release", &release);
    node.allowed(ROOT, "GET /v1/kv/%2Froot%2Fk", null);
    // Write permission on a lock's keys still allows a forced release.
    let lease = lease_of(&acquire(ANN));
    node.allowed(BOB, &format!("DELETE /v1/locks/y/holders/{lease}"), null);
}

fn zookeeper_sessions_are_protected(node: &AuthNode, other_lease: &str) {
    let address = node.0.address(1);
    let (host, port) = address.rsplit_once(':').expect("a host and a port");
    let address = format!("{host}:{}", port.parse::<u16>().expect("a port") + 2);
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let client = runtime
        .block_on(Client::open(&address, 40_000))
        .expect("a session");
    node.cannot_use(EVE, &format!("{:016x}", client.session().session));

    // A connect request with a wrong password must not renew the lease that it names.
    let remaining = || {
        let lease = node.allowed(ANN, &format!("GET /v1/leases/{other_lease}"), &Value::Null);
        lease["rest"].as_f64().expect("seconds")
    };
    wait_until("the lease's remaining TTL to decrease", LIMIT, || {
        remaining() < 599.0
    });
    let before = remaining();
    let forged = ConnectResponse {
        session: i64::from_str_radix(other_lease, 16).expect("hexadecimal"),
        ..client.session().clone()
    };
    let resumed = runtime.block_on(Client::resume(&address, 40_000, Some((&forged, 0))));
    assert_eq!(resumed.expect("a response").session().timeout_ms, 0);
    assert!(remaining() <= before);
}

fn compaction_is_a_privilege(node: &AuthNode) {
    let revision = || json!({ "revision": node.allowed(EVE, "POST /v1/leases", &json!({ "ttl": 1 }))["revision"] });
    let set = |flag: &str| {
        node.root(&format!("role set eve -o json {flag}--readwrite /eve/"))
            .json()
    };
    node.denied(EVE, "POST /v1/compact", &revision());
    node.denied(EVE, "POST /v3/kv/compaction", &revision());
    for flag in ["--compact ", ""] {
        assert_eq!(set(flag)["privileges"], json!(["compact"]));
        node.allowed(EVE, "POST /v1/compact", &revision());
    }
    assert_eq!(set("--no-compact ")["privileges"], json!([]));
    node.denied(EVE, "POST /v1/compact", &revision());
}

fn health_checks_stay_inside_the_allowed_networks(node: &AuthNode) {
    let mock = TcpListener::bind("127.0.0.1:0").expect("a port");
    mock.set_nonblocking(true).expect("a socket");
    let port = mock.local_addr().expect("an address").port();
    for (id, address, check) in [
        ("a", "127.0.0.1", json!({ "tcp": port, "interval": 1 })),
        ("b", "localhost", json!({ "http": "/", "interval": 1 })),
    ] {
        let instance =
            json!({ "address": address, "port": port, "check": check, "critical_after": 600 });
        node.allowed(ANN, &format!("PUT /v1/services/web/{id}"), &instance);
        wait_until("the health check to be rejected", LIMIT, || {
            let shown = node.allowed(ANN, &format!("GET /v1/services/web/{id}"), &Value::Null);
            let shown = shown.to_string();
            shown.contains("no evidence: check refused")
                && shown.contains("is outside services.check_networks")
        });
        // The node's index entry is attached to the instance's lease, and must not block its removal.
        node.allowed(ANN, &format!("DELETE /v1/services/web/{id}"), &Value::Null);
    }
    assert_eq!(
        mock.accept().expect_err("no connection").kind(),
        ErrorKind::WouldBlock
    );
}

fn account_inputs_mean_what_they_say(node: &AuthNode) {
    for (call, name) in [("changepw", "ann"), ("add", "new")] {
        let body = json!({ "name": name, "hashedPassword": "JDJhJDEw" });
        let response = node.send(ROOT, &format!("POST /v3/auth/user/{call}"), &body);
        assert!(
            response.text().contains("hashedPassword is not supported"),
            "{}",
            response.text()
        );
    }
    assert_eq!(
        node.send("ann:", "GET /v1/leases", &Value::Null).status,
        401
    );

    let file = node.0.dir().join("password");
    let utf16 = "\u{feff}wide\r\n".encode_utf16().flat_map(u16::to_le_bytes);
    std::fs::write(&file, utf16.collect::<Vec<u8>>()).expect("a file");
    let set = |roles: &str| {
        let file = file.to_str().expect("the path is valid UTF-8");
        let args = [
            "user",
            "set",
            "kim",
            "--roles",
            roles,
            "--new-password-from",
            file,
            "--user",
            ROOT,
        ];
        run_at(&node.0.endpoints(), &args[..])
    };
    set("ann, absent").fails(1, &["no such role: `absent`"]);
    set("ann, eve").succeeds();
    node.allowed("kim:wide", "PUT /v1/kv/%2Feve%2Fk", &json!(1));
}

fn refusals_are_logged(node: &AuthNode) {
    node.send("ann:hunter2", "GET /v1/leases", &Value::Null);
    let log = wait_for("the rejections to be logged", LIMIT, || {
        let log = node.0.log_output(1);
        log.contains("client refused: authentication failed")
            .then_some(log)
    });
    assert!(
        log.contains("client refused: permission denied") && log.contains("may not use the lease"),
        "{log}"
    );
    assert!(!log.contains("hunter2"), "{log}");
}

fn idempotency_keys_belong_to_their_user(node: &AuthNode) {
    use base64::Engine as _;
    let [first, other, retry] = [ANN, BOB, ANN].map(|user| {
        let basic = format!("Basic {}", base64::prelude::BASE64_STANDARD.encode(user));
        let headers = [
            ("authorization", basic.as_str()),
            ("content-type", "application/json"),
            ("idempotency-key", "same"),
        ];
        let mut client = node.0.client(1);
        let granted = client.request("POST", "/v1/leases", &headers, br#"{"ttl": 600}"#);
        let body: Value = serde_json::from_str(&granted.expect("a response").text()).expect("JSON");
        lease_of(&body)
    });
    assert_ne!(first, other);
    assert_eq!(first, retry);
}

fn unreadable_keys_are_neither_named_nor_accepted(node: &AuthNode) {
    let lease = lease_of(&node.allowed(ANN, "POST /v1/leases", &json!({ "ttl": 600 })));
    node.allowed(
        ANN,
        &format!("PUT /v1/kv/%2Fann%2Fmerger?lease={lease}"),
        &json!(1),
    );
    let shown = node.send(
        EVE,
        &format!("GET /v1/leases/{lease}?keys=true"),
        &Value::Null,
    );
    assert_eq!(shown.status, 403, "{}", shown.text());
    assert!(!shown.text().contains("merger"), "{}", shown.text());
    // The branch that is not taken reads `/ann/k`.
    let read = json!({ "request_range": { "key": "L2Fubi9r", "serializable": true } });
    let txn = json!({ "failure": [read] });
    node.allowed(ANN, "POST /v3/kv/txn", &txn);
    node.denied(EVE, "POST /v3/kv/txn", &txn);
}

fn a_recreated_user_inherits_no_lease(node: &AuthNode) {
    let lease = lease_of(&node.allowed(BOB, "POST /v1/leases", &json!({ "ttl": 600 })));
    let set = "user set bob --roles bob --new-password pw";
    node.root(set).succeeds();
    node.allowed(
        BOB,
        &format!("POST /v1/leases/{lease}/keepalive"),
        &Value::Null,
    );
    node.allowed(ROOT, "DELETE /v1/users/bob", &Value::Null);
    node.root(set).succeeds();
    node.cannot_use(BOB, &lease);
}

fn owners_survive_a_restart(node: &mut AuthNode, lease: &str) {
    node.0.kill(1);
    node.0.revive(1);
    node.cannot_use(EVE, lease);
    node.allowed(ANN, &format!("DELETE /v1/leases/{lease}"), &Value::Null);
}

/// The backup schedule has no client, so it must act as the system.
#[test]
fn scheduled_backups_run_with_authentication_enabled() {
    let mut cluster = DevCluster::start(Options::nodes(1));
    enable_auth(&cluster.endpoints());
    cluster.down();
    let destination = cluster.dir().join("backups");
    let mut cluster = cluster.with(&format!("backup.to={}", destination.display()));
    cluster.up();
    wait_until("a backup to complete", LIMIT, || {
        let mut backups = std::fs::read_dir(&destination)
            .into_iter()
            .flatten()
            .flatten();
        backups.any(|backup| backup.path().join("manifest.json").exists())
    });
}
