//! SASL and client certificates, with the Java client and kazoo.

use std::fs;
use std::path::Path;
use std::process::Command;

use caucus_tests::process::{finish, run_at};
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, report_skip};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{Auth, Code, Request, ZkResponse};
use serde_json::json;

use crate::zookeeper::calls::{call, create};
use crate::zookeeper::clients::{PYTHON, java};
use crate::zookeeper::{SESSION_MS, address, real, run};

const JAVA_PROGRAM: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/suites/clients/java/Authentication.java"
);

/// The JAAS sections, each with a user name and a password.
const LOGINS: [(&str, &str, &str); 7] = [
    ("Client", "ann", "secret"),
    ("Other", "jörg", "pässword"),
    ("Admin", "admin", "secret"),
    ("WrongPassword", "ann", "wrong"),
    ("UnknownUser", "nobody", "secret"),
    ("OldPassword", "bob", "old"),
    ("ChangedPassword", "bob", "new"),
];

/// With authentication enabled, a SASL client has the permissions of its user. A new password closes its connection.
const KAZOO_PROGRAM: &str = r#"
import subprocess, sys, threading
from kazoo.client import KazooClient
from kazoo.exceptions import NoAuthError
def is_denied(path):
    try:
        client.get(path)
    except NoAuthError:
        return True
    return False
login = {"mechanism": "DIGEST-MD5", "username": "ann", "password": "secret"}
client = KazooClient(hosts=sys.argv[1], timeout=20, sasl_options=login)
client.start()
assert not is_denied("/ann") and is_denied("/zookeeper")
client.add_auth("digest", "only:for-acls")
assert not is_denied("/ann")
lost = threading.Event()
client.add_listener(lambda state: lost.set() if state == "LOST" else None)
subprocess.run(sys.argv[2:], check=True)
client.exists_async("/ann")
assert lost.wait(60)
client.stop()
"#;

#[test]
fn sasl_and_certificates_authenticate_clients() {
    let Some(jars) = real::jars() else { return };
    let dir = tempfile::tempdir().expect("a directory");
    let (audit, jaas) = (dir.path().join("audit"), dir.path().join("jaas.conf"));
    let backup = dir.path().join("backup").display().to_string();
    let sections = LOGINS.map(|(section, user, password)| {
        let module = "org.apache.zookeeper.server.auth.DigestLoginModule";
        format!("{section} {{ {module} required username=\"{user}\" password=\"{password}\"; }};\n")
    });
    fs::write(&jaas, sections.concat()).expect("failed to write the JAAS file");
    let run_java = |args: &[&str]| {
        let jaas = format!("-Djava.security.auth.login.config={}", jaas.display());
        finish(java(&jars).args([&jaas, JAVA_PROGRAM]).args(args)).succeeds();
    };

    let options = Options::nodes(1).set("zookeeper.required_auth_schemes=sasl");
    let options = options.set("zookeeper.super_users=sasl:admin");
    let cluster = DevCluster::start(options.set(&format!("audit.file={}", audit.display())));
    create_users(&cluster);
    run_java(&[&address(&cluster, 1)]);
    run(invalid_requests_end_the_connection(&address(&cluster, 1)));
    failures_are_recorded(&cluster, &audit);
    run_at(&cluster.endpoints(), &["backup", "create", &backup]).succeeds();
    kazoo_has_the_permissions_of_its_user(&cluster);
    drop(cluster);

    let (cluster, certificates) = restore_with_mutual_tls(&backup);
    run_java(&[&address(&cluster, 1), &certificates]);
}

fn create_users(cluster: &DevCluster) {
    let caucus = |args: &str| run_at(&cluster.endpoints(), args);
    for args in [
        "user add ann --sasl --new-password secret",
        "user set jörg --sasl --new-password pässword",
        "user set admin --sasl --new-password secret",
        "user set bob --sasl --new-password old",
        "user set bob --new-password new",
    ] {
        caucus(args).succeeds();
    }
    caucus("user set ann --sasl").assert_stderr(2, &["--new-password"]);
    assert_eq!(
        caucus("user get ann -o json").json(),
        json!({ "name": "ann", "has_password": true, "roles": [], "sasl": true })
    );
    assert_eq!(caucus("user get bob -o json").json()["sasl"], false);
}

async fn invalid_requests_end_the_connection(address: &str) {
    let sasl = |token: &'static [u8]| Request::Sasl(Some(token.into()));
    let without_certificate = Request::Auth(Auth {
        scheme: "x509".to_owned(),
        ..Auth::default()
    });
    for (is_challenged, request, code) in [
        (false, sasl(b"\x60\x0b\x06\x09"), Code::AuthFailed),
        (false, without_certificate, Code::AuthFailed),
        (false, Request::Ping, Code::AuthRequired),
        (true, create("/early", 0), Code::AuthRequired),
        (true, sasl(b"username=\"ann"), Code::AuthRequired),
    ] {
        let mut client = Client::open(address, SESSION_MS).await.expect("a session");
        if is_challenged {
            let challenge = call(&mut client, sasl(b"")).await;
            assert!(matches!(challenge, Ok(ZkResponse::SaslToken(Some(_)))));
        }
        let response = call(&mut client, request.clone()).await;
        assert_eq!(response, Err(code), "{request:?}");
        assert!(client.event().await.is_err(), "{request:?}");
    }
}

fn failures_are_recorded(cluster: &DevCluster, audit: &Path) {
    wait_until("the log and the audit log", LIMIT, || {
        let log = cluster.log_output(1);
        let audit = fs::read_to_string(audit).unwrap_or_default();
        let denial = [r#""sign_in""#, r#""ann""#, r#""denied""#];
        let is_denial = |line: &str| denial.iter().all(|part| line.contains(part));
        log.contains("Kerberos (GSSAPI) is not supported")
            && log.contains("the user has no SASL credential")
            && audit.lines().any(is_denial)
    });
}

fn kazoo_has_the_permissions_of_its_user(cluster: &DevCluster) {
    let imports = ["-c", "import kazoo, puresasl"];
    let has = Command::new(PYTHON).args(imports).output();
    if !has.is_ok_and(|done| done.status.success()) {
        return report_skip("python3-kazoo is not installed");
    }
    let endpoints = cluster.endpoints();
    for args in [
        "user set root --roles root --new-password secret",
        "role set app --readwrite /@zk/main/ann",
        "user set ann --roles app",
        "auth enable",
    ] {
        run_at(&endpoints, args).succeeds();
    }
    let mut python = Command::new(PYTHON);
    python.args(["-c", KAZOO_PROGRAM, &address(cluster, 1)]);
    python.arg(caucus_tests::process::caucus());
    python.args(["--endpoints", &endpoints, "--user", "root:secret"]);
    finish(python.args(["user", "set", "ann", "--sasl", "--new-password", "new"])).succeeds();
}

/// Returns the cluster and the directory with its certificates, which include key stores for Java.
fn restore_with_mutual_tls(backup: &str) -> (DevCluster, String) {
    let mut options = Options::nodes(1).set("zookeeper.required_auth_schemes=x509");
    options.args.push("--tls".to_owned());
    let cluster = DevCluster::prepare(options.set("zookeeper.super_users=x509:CN=node"));
    let node = cluster.node_dir(1);
    let dir = node.parent().expect("a parent").display();
    let mut cluster = cluster.with(&format!("tls.client_ca={dir}/ca.crt"));
    cluster.up();
    for name in ["client", "node"] {
        let read = |suffix| fs::read(format!("{dir}/{name}.{suffix}")).expect("a PEM file");
        let store = ["key", "crt"].map(read).concat();
        fs::write(format!("{dir}/{name}.pem"), store).expect("failed to write a key store");
    }
    let endpoints = cluster.endpoints().replace("http://", "https://");
    let tls = format!("--cacert {dir}/ca.crt --cert {dir}/client.crt --key {dir}/client.key");
    run_at(&endpoints, &format!("restore {backup} {tls}")).succeeds();
    (cluster, dir.to_string())
}
