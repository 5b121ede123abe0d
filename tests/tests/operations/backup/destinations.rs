//! Failing backup destinations. Each S3 test uses explicit credentials and its own loopback endpoint.

use std::fs::Permissions;
use std::io::{Read as _, Write as _};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;
use std::thread;

use caucus_tests::metrics::Scrape;
use caucus_tests::process::{Finished, command, finish, run, run_at, wrapped_command};
use caucus_tests::strace::Strace;
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use caucus_tests::{DevCluster, Options, report_skip};

fn list_bucket(endpoint: &str, more: &[(&str, &str)]) -> Finished {
    let mut list = command("backup list s3://bucket/März");
    list.env_clear()
        .env("AWS_ACCESS_KEY_ID", "id\n")
        .env("AWS_SECRET_ACCESS_KEY", "secret\n")
        .env("AWS_ENDPOINT", endpoint)
        .env("AWS_ALLOW_HTTP", "true");
    finish(list.envs(more.iter().copied()))
}

/// Rejects one request as S3 does, and returns the request line and headers.
fn refuse(listener: &TcpListener) -> String {
    listener.set_nonblocking(true).expect("a socket");
    let (mut stream, _) = wait_for("a request", LIMIT, || listener.accept().ok());
    stream.set_read_timeout(Some(LIMIT)).expect("a socket");
    let mut head = Vec::new();
    while !head.ends_with(b"\r\n\r\n") {
        let mut byte = [0];
        stream.read_exact(&mut byte).expect("a request");
        head.extend(byte);
    }
    let body = "<Error><Message>Access Denied</Message></Error>";
    let length = body.len();
    let response = format!("HTTP/1.1 403 Forbidden\r\ncontent-length: {length}\r\n\r\n{body}");
    stream.write_all(response.as_bytes()).expect("a socket");
    String::from_utf8_lossy(&head).into_owned()
}

#[test]
fn s3_errors_name_their_cause() {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("a port").to_string();
    let endpoint = format!("http://{address}");
    let head = thread::scope(|scope| {
        let server = scope.spawn(|| refuse(&listener));
        list_bucket(&endpoint, &[]).fails(1, &["s3://bucket/März", "Access Denied"]);
        server.join().expect("the mock server panicked")
    });
    assert!(head.contains("Credential=id/"), "{head}");
    assert!(head.contains("prefix=M%C3%A4rz"), "{head}");
    list_bucket(&address, &[]).fails(2, &["AWS_ENDPOINT", "https://HOST"]);

    let empty = tempfile::tempdir().expect("a folder");
    let no_roots = [("SSL_CERT_DIR", empty.path().to_str().expect("a path"))];
    list_bucket(&endpoint, &no_roots).fails(2, &["No CA certificates"]);
}

/// Waits until a backup fails on the only node, and returns the logged cause.
fn failure(cluster: &DevCluster) -> String {
    let line = wait_for("a backup to fail", LIMIT, || {
        let log = cluster.log_output(1);
        let line = log.lines().find(|line| line.contains("backup failed"));
        line.map(str::to_owned)
    });
    let metrics = Scrape::of(&mut cluster.client(1));
    assert!(metrics.sum("caucus_backup_failures_total", &[]) >= 1.0);
    assert!(metrics.sum("caucus_backup_success_time_seconds", &[]) > 0.0);
    run_at(&cluster.endpoints(), "kv put /served 1").succeeds();
    line
}

#[test]
fn an_archive_makes_its_file_private() {
    let cluster = DevCluster::start(Options::nodes(1));
    let file = tempfile::tempfile().expect("a file");
    let readable = Permissions::from_mode(0o644);
    file.set_permissions(readable).expect("the mode is set");
    let mut create = command("backup create -");
    create.env("CAUCUS_ENDPOINTS", cluster.endpoints());
    create.stdout(file.try_clone().expect("a descriptor"));
    assert!(create.output().expect("the command runs").status.success());
    let mode = file
        .metadata()
        .expect("the file exists")
        .permissions()
        .mode();
    assert_eq!(mode & 0o777, 0o600);
}

#[test]
fn a_schedule_without_a_key_adds_nothing_to_encrypted_backups() {
    let dir = tempfile::tempdir().expect("a folder");
    let at = |name: &str| dir.path().join(name).display().to_string();
    let (to, key) = (at("backups"), at("key"));
    std::fs::write(&key, "k".repeat(32)).expect("failed to write the file");
    let lost = DevCluster::start(Options::nodes(1));
    run_at(
        &lost.endpoints(),
        &format!("backup create {to} --key-file {key}"),
    )
    .succeeds();
    drop(lost);
    // An empty cluster would skip its backup.
    let mut cluster = DevCluster::start(Options::nodes(1));
    run_at(&cluster.endpoints(), "kv put /a 1").succeeds();
    cluster.down();
    let mut cluster = cluster.with(&format!("backup.to={to}"));
    cluster.up();
    assert!(failure(&cluster).contains("backup.unencrypted = true"));
}

#[test]
fn backup_errors_do_not_stop_or_block_a_node() {
    let dir = tempfile::tempdir().expect("a folder");
    let at = |name: &str| dir.path().join(name).display().to_string();
    let to = |name: &str| Options::nodes(1).set(&format!("backup.to={}", at(name)));
    std::fs::write(at("file"), "").expect("failed to write the file");
    assert!(failure(&DevCluster::start(to("file/below"))).contains("Not a directory"));

    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("a port").to_string();
    let bucket = Options::nodes(1)
        .set("backup.to=s3://bucket/caucus")
        .env("AWS_ACCESS_KEY_ID", "id")
        .env("AWS_SECRET_ACCESS_KEY", "secret")
        .env("AWS_ENDPOINT", &address);
    assert!(failure(&DevCluster::start(bucket)).contains("AWS_ENDPOINT"));

    let with_key = |name: &str| to("backups").set(&format!("backup.key_file={}", at(name)));
    let cluster = DevCluster::start(with_key("missing"));
    assert!(failure(&cluster).contains("backup.key_file"));
    let listed = cluster.client(1).get("/v1/backups").done();
    assert_eq!(listed["backups"].as_array().map(Vec::len), Some(0));
    let cause = listed["failure"].as_str().unwrap_or_default();
    assert!(cause.contains("backup.key_file"), "{listed}");
    drop(cluster);

    // Opening a FIFO blocks forever, as a hung file server does.
    finish(Command::new("mkfifo").arg(at("hung"))).succeeds();
    let mut cluster = DevCluster::start(with_key("hung"));
    wait_until("the node to start a backup", LIMIT, || {
        Scrape::of(&mut cluster.client(1)).sum("caucus_backup_success_time_seconds", &[]) > 0.0
    });
    run_at(&cluster.endpoints(), "kv put /served 1").succeeds();
    cluster.down();
}

#[test]
fn folder_destination_works_without_hard_links() {
    if !Strace::is_available() {
        return report_skip("strace is not installed");
    }
    let cluster = DevCluster::start(Options::nodes(1));
    let folder = cluster.dir().join("backups").display().to_string();
    let strace = "strace -f -o /dev/null -e trace=linkat -e inject=linkat:error=EPERM";
    let strace: Vec<String> = strace.split(' ').map(str::to_owned).collect();
    let endpoints = cluster.endpoints();
    let create = ["backup", "create", &folder, "--endpoints", &endpoints];
    finish(&mut wrapped_command(&strace, &create)).succeeds();
    run(&format!("backup verify {folder}")).succeeds();
}

#[test]
fn invalid_destination_errors_suggest_a_fix() {
    let dir = tempfile::tempdir().expect("a folder");
    std::fs::write(dir.path().join("caucus.tar"), "").expect("failed to write the file");
    let run = |args: &str| finish(command(args).current_dir(dir.path()));
    run("restore caucus.tar").fails(2, &["tar -xf"]);
    run("backup list s3:/bucket/x").fails(2, &["`://`"]);
    run("backup create ~/backups --endpoints http://127.0.0.1:0").fails(2, &["expands `~`"]);
    assert_eq!(std::fs::read_dir(dir.path()).expect("a folder").count(), 1);
}
