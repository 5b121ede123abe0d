//! Migration in both directions: the latest etcd restores a snapshot of Caucus, and Caucus imports a snapshot of etcd.

use std::path::{Path, PathBuf};
use std::process::Command;

use caucus_tests::process::{ChildProcess, run_at};
use caucus_tests::wait::{LIMIT, wait_for};
use caucus_tests::{DevCluster, Options, ports, report_skip};
use serde_json::Value;

use super::go;

/// Runs a command and returns its standard output.
fn stdout_of(program: &Path, args: &str) -> String {
    let done = Command::new(program).args(args.split_whitespace()).output();
    let done = done.expect("failed to start the program");
    let error = String::from_utf8_lossy(&done.stderr);
    assert!(done.status.success(), "{args}: {error}");
    String::from_utf8_lossy(&done.stdout).into_owned()
}

/// The binaries of the latest etcd.
struct Programs {
    etcdctl: PathBuf,
    etcdutl: PathBuf,
    etcd: PathBuf,
}

impl Programs {
    fn build() -> Result<Programs, String> {
        let of_servers =
            |name: &str| go::program("bench/etcd", &format!("go.etcd.io/etcd/{name}/v3"));
        Ok(Programs {
            etcdctl: go::program("suites/clients", "go.etcd.io/etcd/etcdctl/v3")?,
            etcdutl: of_servers("etcdutl")?,
            etcd: of_servers("server")?,
        })
    }

    /// Runs `etcdctl` against a server.
    fn run_etcdctl(&self, endpoints: &str, args: &str) -> String {
        stdout_of(&self.etcdctl, &format!("--endpoints {endpoints} {args}"))
    }

    fn listed(&self, endpoints: &str) -> Value {
        let response = self.run_etcdctl(endpoints, "get --from-key \u{1} -w json");
        let mut response: Value = serde_json::from_str(&response).expect("JSON");
        response["kvs"].take()
    }

    /// Starts an etcd server from a snapshot. Returns the process and its address.
    fn restore(&self, folder: &Path, saved: &str) -> (ChildProcess, String) {
        let data = folder.join("data").display().to_string();
        let port = ports::free_base(1);
        let [client, peer] = [port, port + 1].map(|port| format!("http://127.0.0.1:{port}"));
        let member = format!(
            "--name one --data-dir {data} --initial-cluster one={peer} --initial-advertise-peer-urls {peer}"
        );
        stdout_of(&self.etcdutl, &format!("snapshot restore {saved} {member}"));
        let serve = format!(
            "{member} --listen-peer-urls {peer} --listen-client-urls {client} --advertise-client-urls {client}"
        );
        let mut etcd = Command::new(&self.etcd);
        etcd.args(serve.split_whitespace());
        let etcd = ChildProcess::start(etcd, folder, "etcd");
        wait_for("etcd to become ready", LIMIT, || {
            let mut run_command = Command::new(&self.etcdctl);
            let done = run_command
                .args(["--endpoints", &client, "get", "a"])
                .output();
            done.is_ok_and(|done| done.status.success()).then_some(())
        });
        (etcd, client)
    }
}

#[test]
fn snapshots_round_trip_with_the_latest_etcd() {
    let programs = match Programs::build() {
        Ok(programs) => programs,
        Err(why) => return report_skip(&why),
    };
    let cluster = DevCluster::start(Options::nodes(3));
    let endpoints = cluster.endpoints();
    let run_command = |args: &str| programs.run_etcdctl(&endpoints, args);
    let lease = run_command("lease grant 1000");
    let lease = lease
        .split_whitespace()
        .nth(1)
        .expect("the output contains the lease id")
        .to_owned();
    let node = &mut cluster.client(1);
    for number in 0..300 {
        node.put(&format!("/v1/kv/%2Fmany%2F{number}"), &number.into())
            .done();
    }
    for number in (0..300).step_by(3) {
        node.delete(&format!("/v1/kv/%2Fmany%2F{number}")).done();
    }
    run_command(&format!("put /leased 1 --lease {lease}"));
    run_command("put /many/1 again");
    run_at(
        &endpoints,
        &["kv", "put", "/large", &"x".repeat(100_000)][..],
    )
    .succeeds();

    let folder = tempfile::tempdir().expect("a folder");
    let saved = folder.path().join("saved.db").display().to_string();
    // etcdctl requires a single endpoint for a snapshot.
    programs.run_etcdctl(&cluster.address(2), &format!("snapshot save {saved}"));
    let status = stdout_of(
        &programs.etcdutl,
        &format!("snapshot status {saved} -w json"),
    );
    let status: Value = serde_json::from_str(&status).expect("JSON");
    assert_eq!(status["totalKey"], 202, "{status}");
    let (_etcd, etcd) = programs.restore(folder.path(), &saved);
    let ours = programs.listed(&endpoints);
    assert_eq!(ours.as_array().map(Vec::len), Some(202));
    let theirs = programs.listed(&etcd);
    assert!(theirs == ours, "{theirs:#}");
    let alive = programs.run_etcdctl(&etcd, &format!("lease timetolive {lease} --keys"));
    assert!(alive.contains("/leased"), "{alive}");
    back(&programs, &etcd, folder.path());
}

/// Imports a snapshot of etcd, which also contains history.
fn back(programs: &Programs, etcd: &str, folder: &Path) {
    programs.run_etcdctl(etcd, "put /many/1 third");
    programs.run_etcdctl(etcd, "del /many/2");
    let saved = folder.join("back.db").display().to_string();
    programs.run_etcdctl(etcd, &format!("snapshot save {saved}"));
    let cluster = DevCluster::start(Options::nodes(1));
    let endpoints = cluster.endpoints();
    let import = format!("import etcd --snapshot {saved} -o json");
    let imported = run_at(&endpoints, &import[..]).json();
    let (from, before) = (
        imported["revisions_from"].as_u64(),
        imported["revision"].as_u64(),
    );
    assert!(from > before, "{imported}");
    let bare = |mut listed: Value| {
        for pair in listed.as_array_mut().expect("keys") {
            let pair = pair.as_object_mut().expect("an object");
            // Everything except the revisions is unchanged.
            pair.retain(|name, _| !name.ends_with("_revision"));
        }
        listed
    };
    let there = bare(programs.listed(etcd));
    assert!(bare(programs.listed(&endpoints)) == there, "{there:#}");
    run_at(&endpoints, &import[..]).fails(1, &["already contains keys"]);
}
