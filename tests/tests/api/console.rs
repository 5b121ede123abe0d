//! Tests that run in Node.js: the web console in a real browser, and the etcd client for Node.js.

use std::path::PathBuf;
use std::process::Command;

use caucus_tests::{SecureCluster, process, report_skip, sources};

/// The exit code of `tests/suites/console/run` when npm or the browser is missing.
const MISSING: i32 = 77;

#[test]
fn web_console_works_in_a_browser() {
    run(Command::new(script()).arg(process::caucus()));
}

/// Also tests the client's permissions and the errors that it reports for them.
#[test]
fn nodejs_etcd_client_works_with_tls_and_auth() {
    let guarded = SecureCluster::start(3);
    for args in [
        "role set own --readwrite /own/",
        "user set ann --roles own --new-password pw",
    ] {
        guarded.run(args).succeeds();
    }
    // The client sends its host as the TLS server name, for which Node.js refuses an IP address.
    let endpoints = guarded.endpoints.replace("127.0.0.1", "localhost");
    run(Command::new(script())
        .args(["--etcd3", &endpoints])
        .arg(&guarded.ca)
        .args([SecureCluster::ROOT, "ann:pw"]));
}

fn script() -> PathBuf {
    sources::root().join("tests/suites/console/run")
}

fn run(command: &mut Command) {
    let done = command.output().expect("failed to start the script");
    let output = [done.stdout, done.stderr].concat();
    let output = String::from_utf8_lossy(&output);
    match done.status.code() {
        Some(MISSING) => report_skip(output.trim()),
        code => assert_eq!(code, Some(0), "{output}"),
    }
}
