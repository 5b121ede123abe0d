//! Requests that only real etcd and HTTP/2 clients send: etcd's Go client and etcdctl, in the latest and an old
//! version, and connections at the protocol's limits.

mod go;
mod http2;
mod limits;
mod object_storage;
mod robustness;
mod snapshot;

use std::path::PathBuf;
use std::process::Command;

use caucus_tests::{DevCluster, Options, SecureCluster, report_skip};

/// Runs a program to completion. Panics with its output lines that start with `FAILED`.
fn run(command: &mut Command) {
    let done = command.output().expect("failed to start the program");
    let (out, err) = (
        String::from_utf8_lossy(&done.stdout),
        String::from_utf8_lossy(&done.stderr),
    );
    let failed: Vec<&str> = out
        .lines()
        .filter(|line| line.starts_with("FAILED"))
        .collect();
    assert!(failed.is_empty(), "{}", failed.join("\n"));
    assert!(done.status.success(), "{out}{err}");
}

/// Builds the Go test program and the latest etcdctl.
fn programs() -> Result<(PathBuf, PathBuf), String> {
    let checks = go::program("suites/clients", ".")?;
    Ok((
        checks,
        go::program("suites/clients", "go.etcd.io/etcd/etcdctl/v3")?,
    ))
}

#[test]
fn go_client_and_etcdctl_work() {
    let (checks, etcdctl) = match programs() {
        Ok(built) => built,
        Err(why) => return report_skip(&why),
    };
    let cluster = DevCluster::start(Options::nodes(3));
    run(Command::new(checks)
        .args(["-endpoints", &cluster.endpoints()])
        .arg("-etcdctl")
        .arg(etcdctl));
}

/// Runs the same checks over TLS as an authenticated user.
#[test]
fn go_client_works_with_tls_and_auth() {
    let (checks, etcdctl) = match programs() {
        Ok(built) => built,
        Err(why) => return report_skip(&why),
    };
    let guarded = SecureCluster::start(3);
    run(Command::new(checks)
        .args([
            "-endpoints",
            &guarded.endpoints,
            "-user",
            SecureCluster::ROOT,
        ])
        .arg("-cacert")
        .arg(&guarded.ca)
        .arg("-etcdctl")
        .arg(etcdctl)
        .env("ETCDCTL_USER", SecureCluster::ROOT)
        .env("ETCDCTL_CACERT", &guarded.ca));
}

#[test]
fn old_client_without_a_valid_authority_is_served() {
    let old = match go::program("suites/clients/old", ".") {
        Ok(built) => built,
        Err(why) => return report_skip(&why),
    };
    let cluster = DevCluster::start(Options::nodes(3));
    run(Command::new(old).arg(cluster.endpoints()));
}
