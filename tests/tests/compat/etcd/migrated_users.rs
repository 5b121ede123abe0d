//! Users, roles and the authentication setting move from etcd to Caucus and back.

use std::path::Path;

use caucus_tests::process::{self, ChildProcess, Finished, run_at};
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, ports, programs, report_skip};

use crate::etcd::real_etcd;
use crate::etcd::tool::ETCDCTL;

fn etcdctl(address: &str, args: &str) -> Finished {
    let mut command = process::command_of(Path::new(ETCDCTL), &[], &[]);
    command.args([
        "--endpoints",
        address,
        "--command-timeout",
        "60s",
        "--dial-timeout",
        "60s",
    ]);
    process::finish(command.args(args.split_whitespace()))
}

/// Checks that only `ann` can read `/app/a`, with her etcd password, and that she can read nothing else.
fn assert_protected(address: &str) {
    let value = etcdctl(
        address,
        "get /app/a --print-value-only --user ann:ann-password",
    );
    assert_eq!(value.succeeds().trim(), "1");
    etcdctl(address, "get /other --user ann:ann-password").assert_stderr(1, &["permission denied"]);
    etcdctl(address, "get /app/a").assert_stderr(1, &["user name is empty"]);
    let wrong = etcdctl(address, "get /app/a --user ann:wrong");
    assert!(
        wrong.stderr.contains("authentication failed"),
        "{}",
        wrong.stderr
    );
}

/// Starts etcd from a snapshot, and returns the process and its address.
fn restore_etcd(dir: &Path, snapshot: &str) -> (ChildProcess, String) {
    let port = ports::free_base(1);
    let [client, peer] = [port, port + 1].map(|port| format!("http://127.0.0.1:{port}"));
    let member = format!(
        "--name one --data-dir {} --initial-cluster one={peer} --initial-advertise-peer-urls {peer}",
        dir.join("etcd").display()
    );
    etcdctl(&client, &format!("snapshot restore {snapshot} {member}")).succeeds();
    let serve = format!(
        "{member} --listen-peer-urls {peer} --listen-client-urls {client} --advertise-client-urls {client}"
    );
    let mut command = process::command_of(Path::new("etcd"), &[], &[]);
    command.args(serve.split_whitespace());
    let etcd = ChildProcess::start(command, dir, "etcd");
    wait_until("etcd to accept root", LIMIT, || {
        etcdctl(&client, "user list --user root:root-password").code == Some(0)
    });
    (etcd, client)
}

#[test]
fn users_survive_an_import_and_a_rollback() {
    if let Err(why) = programs::require(&[ETCDCTL]) {
        return report_skip(&why);
    }
    let Some(etcd) = real_etcd() else { return };
    let dir = tempfile::tempdir().expect("a folder");
    let [from_etcd, from_caucus] =
        ["etcd.db", "caucus.db"].map(|name| dir.path().join(name).display().to_string());
    for command in [
        "put /app/a 1",
        "role add app",
        "role grant-permission app readwrite /app/ --prefix",
        "user add ann:ann-password",
        "user grant-role ann app",
        "user add root:root-password",
        "auth enable",
        &format!("snapshot save {from_etcd} --user root:root-password"),
    ] {
        etcdctl(etcd.address(), command).succeeds();
    }
    let live = format!("--from {} --from-user root:root-password", etcd.address());
    for source in [live, format!("--snapshot {from_etcd}")] {
        let cluster = DevCluster::start(Options::nodes(1));
        let run = |args: &str| run_at(&cluster.endpoints(), args);
        run(&format!("import etcd {source} --dry-run")).succeeds();
        run("kv list /").succeeds();
        run(&format!("import etcd {source}")).succeeds();
        assert_protected(&cluster.address(1));
        run("user set bob --new-password argon --user root:root-password").succeeds();
        let save = format!("snapshot save {from_caucus} --user root:root-password");
        etcdctl(&cluster.address(1), &save).succeeds();
        wait_until("the warning about bob", LIMIT, || {
            cluster.log_output(1).contains("Argon2")
        });
    }
    let (_etcd, address) = restore_etcd(dir.path(), &from_caucus);
    assert_protected(&address);
    assert_ne!(
        etcdctl(&address, "get /app/a --user bob:argon").code,
        Some(0)
    );
    etcdctl(
        &address,
        "user grant-role bob app --user root:root-password",
    )
    .succeeds();
}
