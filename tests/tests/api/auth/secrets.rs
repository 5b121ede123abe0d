//! Secrets are never printed, and TLS errors name their file and their cause.

use std::path::Path;
use std::process::Command;

use caucus_tests::process::{command, finish, run};
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, programs, report_skip};

const SECRET: &str = "MIGHhunter2";

#[test]
fn commands_do_not_print_secrets() {
    let pem = format!("-----BEGIN PRIVATE KEY-----\n{SECRET}\n-----END PRIVATE KEY-----");
    for (assignment, expected) in [
        (
            format!("zookeeper.super_digest=super:{SECRET}"),
            "super:<redacted>",
        ),
        (
            format!("zookeeper.superdigest=super:{SECRET}"),
            "unknown field",
        ),
        (
            format!("traces.endpoint=http://ann:{SECRET}@127.0.0.1:1"),
            "ann:<redacted>@127.0.0.1:1",
        ),
        (
            format!("traces.endpoint=ftp://ann:a/{SECRET}@127.0.0.1:1"),
            "ann:<redacted>@127.0.0.1:1",
        ),
        (
            format!("tls.peer_key={pem}"),
            "tls.peer_key: the value is PEM data",
        ),
        (format!("tls.kye={pem}"), "unknown field"),
        ("services.check_networks=10.0.0.1/8".to_owned(), "host bits"),
    ] {
        let done = run(&[
            "config",
            "check",
            "--data-dir=/srv/data",
            "--set",
            "node.id=1",
            "--set",
            &assignment,
        ][..]);
        let output = done.stdout + &done.stderr;
        assert!(
            output.contains(expected) && !output.contains(SECRET),
            "{output}"
        );
    }
    let help = finish(command("kv list --help").env("CAUCUS_KEY", &pem)).succeeds();
    assert!(!help.contains(SECRET), "{help}");
}

fn openssl(dir: &Path, args: &str) {
    finish(
        Command::new("openssl")
            .current_dir(dir)
            .args(args.split(' ')),
    )
    .succeeds();
}

/// Creates the files that common tutorials produce: a self-signed CA certificate for the node, client certificates, and
/// a version 1 CRL.
fn tutorial_files(dir: &Path) {
    let key = "-newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes";
    let host = "-subj /CN=localhost -addext subjectAltName=DNS:localhost,IP:127.0.0.1";
    openssl(
        dir,
        &format!("req -x509 {key} -keyout ca.key -out ca.crt {host}"),
    );
    std::fs::write(dir.join("v3"), "basicConstraints=CA:FALSE").expect("a file");
    for name in ["root", "nobody", "revoked"] {
        openssl(
            dir,
            &format!("req {key} -keyout {name}.key -out {name}.csr -subj /CN={name}"),
        );
        let sign = "-CA ca.crt -CAkey ca.key -CAcreateserial -extfile v3";
        openssl(
            dir,
            &format!("x509 -req -in {name}.csr -out {name}.crt {sign}"),
        );
    }
    let config = "[ca]\ndefault_ca=c\n[c]\ndatabase=index\ncertificate=ca.crt\nprivate_key=ca.key\ndefault_md=sha256\ndefault_crl_days=1\n";
    std::fs::write(dir.join("config"), config).expect("a file");
    std::fs::write(dir.join("index"), "").expect("a file");
    openssl(dir, "ca -config config -revoke revoked.crt");
    openssl(dir, "ca -config config -gencrl -out crl");
}

#[test]
fn tutorial_certificates_work_and_refusals_are_explained() {
    if let Err(why) = programs::require(&["openssl"]) {
        return report_skip(&why);
    }
    let dir = tempfile::tempdir().expect("a directory");
    tutorial_files(dir.path());
    let path = |name: &str| dir.path().join(name).display().to_string();
    let mut options = Options::nodes(1);
    for (field, file) in [
        ("cert", "ca.crt"),
        ("key", "ca.key"),
        ("client_ca", "ca.crt"),
        ("client_crl", "crl"),
    ] {
        options = options.set(&format!("tls.{field}={}", path(file)));
    }
    let mut cluster = DevCluster::prepare(options);
    cluster.try_up();
    let endpoints = cluster.endpoints().replace("http://", "https://");
    let caucus = |name: &str, args: &str| {
        let (ca, name) = (path("ca.crt"), path(name));
        run(&format!(
            "{args} --endpoints {endpoints} --cacert {ca} --cert {name}.crt --key {name}.key"
        )[..])
    };
    wait_until("the node to become ready", LIMIT, || {
        caucus("root", "kv put a 1").code == Some(0)
    });
    // `ring show` has its own `--key`.
    let (ca, root) = (path("ca.crt"), path("root"));
    let tls = format!("--endpoints {endpoints} --cacert {ca} --cert {root}.crt");
    run(&format!("{tls} --key {root}.key ring show --key /a/b")).succeeds();
    run(&format!("ring show --key /a/b {tls} --tls-key {root}.key")).succeeds();
    caucus("root", "user set root --roles root").succeeds();
    caucus("root", "auth enable").succeeds();

    caucus("nobody", "kv get a").fails(1, &["`nobody` of the client certificate is not a user"]);
    assert_ne!(caucus("revoked", "kv get a").code, Some(0));
    for reason in [
        "`nobody` of the client certificate",
        "certificate was revoked",
    ] {
        wait_until(reason, LIMIT, || cluster.log_output(1).contains(reason));
    }

    // The version field is `[0] { INTEGER 2 }`; 0 means version 1.
    openssl(dir.path(), "x509 -in root.crt -outform DER -out old.crt");
    let mut der = std::fs::read(path("old.crt")).expect("a file");
    let version = der.windows(5).position(|bytes| bytes == [0xa0, 3, 2, 1, 2]);
    der[version.expect("a version") + 4] = 0;
    std::fs::write(path("old.crt"), der).expect("a file");
    std::fs::copy(path("root.key"), path("old.key")).expect("a file");
    let expected = format!(
        "error: {}: the certificate cannot be used: it is X.509 version 1",
        path("old.crt")
    );
    caucus("old", "kv get a").fails(2, &[&expected]);
}
