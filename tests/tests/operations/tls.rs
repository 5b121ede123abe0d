//! TLS on real nodes: the CLI and etcdctl, certificate rotation, and the rejection of untrusted clients.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use caucus_tests::http::Client;
use caucus_tests::process::{Finished, finish, run};
use caucus_tests::wait::LIMIT;
use caucus_tests::{DevCluster, Options, programs, report_skip};
use caucus_tls::{ClientFiles, Connector, Identity};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

/// The directory of the files that `caucus dev --tls` generates.
struct Files<'a>(&'a Path);

impl Files<'_> {
    fn path(&self, name: &str) -> String {
        let path = self.0.join(name);
        path.to_str().expect("the path is valid UTF-8").to_owned()
    }

    /// Returns the client flags for these files.
    fn options(&self) -> Vec<String> {
        let named = [
            ("--cacert", "ca.crt"),
            ("--cert", "client.crt"),
            ("--key", "client.key"),
        ];
        let named = named.into_iter();
        named
            .flat_map(|(option, name)| [option.to_owned(), self.path(name)])
            .collect()
    }
}

fn caucus(endpoints: &str, files: &[String], args: &[&str]) -> Finished {
    let mut all = vec!["--endpoints".to_owned(), endpoints.to_owned()];
    all.extend(files.iter().cloned());
    all.extend(args.iter().map(|word| (*word).to_owned()));
    run(&all.iter().map(String::as_str).collect::<Vec<_>>()[..])
}

#[test]
fn cluster_works_with_mutual_tls() {
    let dir = tempfile::tempdir().expect("a directory");
    let mut options = Options::nodes(3).set("tls.client_names=client");
    options.args.push("--tls".to_owned());
    let cluster = DevCluster::prepare(options);
    let data = cluster.node_dir(1);
    let data = data
        .parent()
        .expect("the node directory has a parent")
        .to_owned();
    let files = Files(&data);
    let mut cluster = cluster.with(&format!("tls.client_ca={}", files.path("ca.crt")));
    cluster.up();
    let endpoints = cluster.endpoints().replace("http://", "https://");
    let shown = files.options();

    caucus(&endpoints, &shown, &["kv", "put", "a", "1"]).succeeds();
    assert_eq!(
        caucus(&endpoints, &shown, &["kv", "get", "a"])
            .succeeds()
            .trim(),
        "1"
    );
    caucus(&endpoints, &shown, &["ready"]).succeeds();
    let doctor = caucus(&endpoints, &shown, &["doctor", "--watch", "1"]);
    assert!(
        doctor.stdout.contains("no node certificate expires soon"),
        "{doctor:?}"
    );
    let source = [
        ("--from-cacert", "ca.crt"),
        ("--from-cert", "client.crt"),
        ("--from-key", "client.key"),
    ];
    let source = source.map(|(option, name)| format!("{option}={}", files.path(name)));
    let from = format!("--from={endpoints}");
    let mut args = vec!["import", "etcd", &from, "-o", "json"];
    args.extend(source.iter().map(String::as_str));
    let copied = caucus(&endpoints, &shown, &args).succeeds();
    assert!(copied.contains("\"copied\": 1"), "{copied}");
    through_etcdctl(&endpoints, &files);
    outsiders(&cluster, &endpoints, &files, dir.path());
    new_certificates(&cluster, &files);
    renewed_under_load(&endpoints, &files);
}

/// Certificate rotation fails no request, on existing or new connections.
fn renewed_under_load(endpoints: &str, files: &Files<'_>) {
    let shown = files.options();
    // The load gets its own files, because it could read a new certificate with the old key.
    let copies = tempfile::tempdir().expect("a directory");
    for name in ["ca.crt", "client.crt", "client.key"] {
        std::fs::copy(files.path(name), copies.path().join(name)).expect("the file exists");
    }
    std::thread::scope(|scope| {
        let load = scope.spawn(|| {
            let args = [
                "bench",
                "mixed",
                "--clients",
                "8",
                "--keys",
                "500",
                "--duration",
                "6",
                "-o",
                "json",
            ];
            caucus(endpoints, &Files(copies.path()).options(), &args).json()
        });
        let mut renewed = 0;
        while !load.is_finished() {
            run(&["cert", "--dir", &files.path("")][..]).succeeds();
            caucus(endpoints, &shown, &["kv", "get", "a"]).succeeds();
            renewed += 1;
        }
        let load = load.join().expect("the benchmark thread panicked");
        assert!(
            renewed > 1 && load["operations"].as_u64() > Some(100),
            "{load}"
        );
        assert_eq!(load["errors"], 0, "{load}");
    });
}

fn through_etcdctl(endpoints: &str, files: &Files<'_>) {
    const ETCDCTL: &str = "/usr/bin/etcdctl";
    if let Err(why) = programs::require(&[ETCDCTL]) {
        return report_skip(&why);
    }
    let etcdctl = |args: &[&str]| {
        let mut command = Command::new(ETCDCTL);
        command
            .env("ETCDCTL_API", "3")
            .args(["--endpoints", endpoints]);
        finish(command.args(files.options()).args(args)).succeeds()
    };
    assert_eq!(etcdctl(&["get", "a", "--print-value-only"]), "1\n");
    assert!(etcdctl(&["member", "list"]).contains("https://127.0.0.1:"));
}

fn outsiders(cluster: &DevCluster, endpoints: &str, files: &Files<'_>, dir: &Path) {
    let refused = |shown: &[String], why: &str| {
        caucus(endpoints, shown, &["kv", "get", "a"]).fails(1, &[why]);
    };
    refused(&[], "not signed by a trusted CA");
    refused(&files.options()[..2], "requires a client certificate");
    run(&[
        "cert",
        "--dir",
        dir.to_str().expect("the path is valid UTF-8"),
    ][..])
    .succeeds();
    refused(&Files(dir).options(), "not signed by a trusted CA");
    let mut stranger = files.options();
    stranger.truncate(2);
    stranger.extend_from_slice(&Files(dir).options()[2..]);
    refused(
        &stranger,
        "does not trust the CA that signed our certificate",
    );

    let plain = Client::new(&cluster.address(1)).get("/v1/kv/a");
    assert_eq!(
        (plain.status, plain.text().contains("https://")),
        (400, true)
    );
}

/// New certificates apply to new connections. An open connection keeps working.
fn new_certificates(cluster: &DevCluster, files: &Files<'_>) {
    let address = cluster.address(1);
    let runtime = tokio::runtime::Runtime::new().expect("threads");
    runtime.block_on(async {
        let trusted = ClientFiles {
            ca: Some(files.path("ca.crt").into()),
            revoked: None,
            issued: None,
            identity: Some(Identity {
                cert: files.path("client.crt").into(),
                key: files.path("client.key").into(),
            }),
        };
        let connector = Connector::open(trusted, Vec::new()).expect("files");
        let connect = async || {
            let stream = tokio::net::TcpStream::connect(&address)
                .await
                .expect("a node");
            connector
                .connect(&address, stream)
                .await
                .expect("the TLS handshake failed")
        };
        let shown = |stream: &tokio_rustls::client::TlsStream<_>| {
            let (_, session) = stream.get_ref();
            session.peer_certificates().expect("a certificate")[0].to_vec()
        };
        let mut open = connect().await;
        let before = shown(&open);
        run(&["cert", "--dir", &files.path("")][..]).succeeds();
        let limit = tokio::time::Instant::now() + LIMIT;
        while shown(&connect().await) == before {
            assert!(
                tokio::time::Instant::now() < limit,
                "the node still presents the old certificate"
            );
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
        let request = b"GET /v1/kv/a HTTP/1.1\r\nhost: a\r\nconnection: close\r\n\r\n";
        open.write_all(request)
            .await
            .expect("the connection is still open");
        let mut response = Vec::new();
        open.read_to_end(&mut response)
            .await
            .expect("failed to read the response");
        assert!(
            response.starts_with(b"HTTP/1.1 200"),
            "{}",
            String::from_utf8_lossy(&response)
        );
    });
}

#[test]
fn a_signer_that_is_not_a_ca_gets_a_warning() {
    let dir = tempfile::tempdir().expect("failed to create a directory");
    let files = Files(dir.path());
    let generate = || run(&["cert", "--dir", &files.path("")][..]);
    generate().succeeds();
    assert_eq!(generate().stderr, "");
    for (leaf, ca) in [("node.crt", "ca.crt"), ("node.key", "ca.key")] {
        std::fs::rename(files.path(leaf), files.path(ca)).expect("failed to rename a file");
    }
    generate().assert_stderr(0, &["ca.crt is not marked as a CA"]);
}
