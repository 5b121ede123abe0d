//! A follower names what it cannot copy, keeps its quotas, and refuses a proxy.

use caucus_tests::ports;
use caucus_tests::process::{self, ChildProcess};
use caucus_tests::wait::{LIMIT, wait_until};

use super::etcd_cluster::{etcd_program, etcdctl_at, plain_etcd};
use super::store::EtcdApi;
use super::{await_promotable, follow, key, new_cluster, run};

#[test]
fn omitted_users_are_named_and_block_no_scripted_promotion() {
    for is_forced in [false, true] {
        let Some(mut etcd) = plain_etcd(1) else {
            return;
        };
        let add = format!("user add {}:password", "u".repeat(2000));
        etcd.etcdctl(0, &add).succeeds();
        let cluster = new_cluster(1);
        run(&cluster, "quota set /app/ --keys 1").succeeds();
        follow(&cluster, &etcd, "--wait").succeeds();
        let copy = EtcdApi::at(&cluster.address(1));
        for directory in 0..3 {
            copy.put(&key(directory, "beyond-the-quota"), "1");
        }
        await_promotable(&cluster);
        for command in ["follow status -o json", "follow verify -o json"] {
            let warnings = run(&cluster, command).json()["warnings"].to_string();
            assert!(warnings.contains("uuu"), "{warnings}");
        }
        let mut promote = "follow promote --yes";
        if is_forced {
            run(&cluster, "follow stop").succeeds();
            etcd.kill_all();
            promote = "follow promote --force --yes";
        }
        run(&cluster, promote).assert_stderr(0, &["drops the user", "uuu"]);
        assert!(run(&cluster, "quota list").succeeds().contains("/app/"));
    }
}

#[test]
fn a_grpc_proxy_is_refused_at_once() {
    let Some(etcd) = plain_etcd(1) else { return };
    let (cluster, program) = (new_cluster(1), etcd_program().expect("etcd runs"));
    let address = format!("127.0.0.1:{}", ports::free_base(1));
    let mut command = process::command_of(&program, &[], &["grpc-proxy", "start"]);
    command.args([
        format!("--endpoints={}", etcd.address(0)),
        format!("--listen-addr={address}"),
        format!("--advertise-client-url={address}"),
        format!("--data-dir={}", etcd.path("proxy")),
    ]);
    let _proxy = ChildProcess::start(command, cluster.dir(), "proxy");
    wait_until("the proxy to serve", LIMIT, || {
        etcdctl_at(&address, "get ready").code == Some(0)
    });
    for urls in [address.clone(), format!("{address},{}", etcd.urls())] {
        let refused = run(&cluster, &format!("follow etcd --from {urls}"));
        assert!(
            refused.code != Some(0) && refused.stderr.contains("proxy"),
            "{refused:?}"
        );
    }
    // A proxy after the members of the cluster is accepted.
    let command = format!("follow etcd --wait --from {},{address}", etcd.urls());
    run(&cluster, &command).succeeds();
}
