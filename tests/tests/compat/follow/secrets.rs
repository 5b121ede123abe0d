//! The credentials for a source can be rotated, and the old ones leave all data directories.

use std::fs;
use std::process::Command;

use caucus_tests::DevCluster;
use caucus_tests::process::{self, finish};
use caucus_tests::wait::{LIMIT, wait_until};

use super::etcd_cluster::{EtcdCluster, etcd_program, etcdctl_at};
use super::{follow, new_cluster, run};

/// Returns the exit code of a search in all files of a cluster: 0 with a match, and 1 without.
fn search(cluster: &DevCluster, secret: &str) -> Option<i32> {
    finish(
        Command::new("grep")
            .args(["-rqF", "--", secret])
            .arg(cluster.dir()),
    )
    .code
}

fn await_erasure(cluster: &DevCluster, secret: &str) {
    wait_until("the erasure of a secret", LIMIT, || {
        search(cluster, secret) == Some(1)
    });
}

#[test]
fn rotated_and_detached_secrets_leave_every_disk() {
    let Some(program) = etcd_program() else {
        return;
    };
    let (mut etcd, mut cluster) = (EtcdCluster::start(program, 1, true), new_cluster(3));
    let [ca, cert, key] = ["ca.crt", "client.crt", "client.key"].map(|name| etcd.path(name));
    let tls = format!("--from-cacert {ca} --from-cert {cert} --from-key {key} --wait");
    let key_line = || {
        let pem = fs::read_to_string(&key).expect("the key exists");
        pem.lines().nth(2).expect("the key is long").to_owned()
    };
    let (old_key, address) = (key_line(), cluster.address(1));
    follow(&cluster, &etcd, &tls).succeeds();
    assert_eq!(search(&cluster, &old_key), Some(0));

    etcd.kill_all();
    process::run(&["cert", "--dir", &etcd.path("next")]).succeeds();
    for name in ["ca.crt", "node.crt", "node.key", "client.crt", "client.key"] {
        fs::rename(etcd.path(&format!("next/{name}")), etcd.path(name)).expect("the file exists");
    }
    etcd.start_stopped();
    // This node misses the rotation.
    cluster.kill(3);
    super::await_phase(&cluster, "following");
    follow(&cluster, &etcd, &tls).succeeds();
    cluster.revive(3);
    await_erasure(&cluster, &old_key);
    etcdctl_at(&address, "put /a 1").succeeds();

    let (first, second) = ("Zq9FirstPassw0rd", "Xw7SecondSecret4");
    for user in [format!("root:{first}"), format!("next:{second}")] {
        etcd.etcdctl(0, &format!("user add {user}")).succeeds();
    }
    etcd.etcdctl(0, "user grant-role next root").succeeds();
    follow(&cluster, &etcd, &format!("{tls} --from-user root:{first}")).succeeds();
    etcd.etcdctl(0, "auth enable").succeeds();
    wait_until("authentication", LIMIT, || {
        run(&cluster, "follow status").code != Some(0)
    });
    let user = format!("--user next:{second}");
    let rotate = |to: &str| {
        follow(
            &cluster,
            &etcd,
            &format!("{tls} {user} --from-user next:{to}"),
        )
    };
    rotate("wrong").assert_stderr(1, &["password"]);
    rotate(second).succeeds();
    await_erasure(&cluster, first);
    etcdctl_at(&address, &format!("put /a 2 {user}")).succeeds();

    run(&cluster, &format!("follow detach --yes {user}")).succeeds();
    await_erasure(&cluster, second);
    await_erasure(&cluster, &key_line());
    etcdctl_at(&address, &format!("put /a 3 {user}")).succeeds();
    etcd.etcdctl(0, &format!("put /a 4 {user}")).succeeds();
}
