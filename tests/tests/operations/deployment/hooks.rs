//! The lifecycle hooks against the running nodes of `pods.rs`. `tests/suites/helm/run` tests scale-downs, which need the pods' names.

use std::fs;
use std::process::Command;

use caucus_tests::process::{Finished, finish};
use caucus_tests::wait::{LIMIT, wait_until};
use serde_json::Value;

use super::manifests::pod_hooks;
use super::plain;
use super::pods::LoopbackPods;

/// Runs every hook on a healthy cluster. `root` has a password afterwards.
pub(super) fn check_all(pods: &mut LoopbackPods) {
    check_prepare_volume(pods);
    check_pre_upgrade(pods);
    check_pre_stop(pods);
    check_enable_auth(pods);
}

fn hook(pods: &LoopbackPods, pod: u16, line: &str) -> Finished {
    finish(&mut hook_command(pods, pod, line))
}

fn hook_command(pods: &LoopbackPods, pod: u16, line: &str) -> Command {
    let password = pods.volume(pod).with_file_name("password");
    let mut command = pods.command(pod, line);
    command.args(["--password-file", plain(&password)]);
    command
}

fn pre_upgrade(pods: &LoopbackPods, flags: &str) -> Finished {
    let probes = pods.address(1, 2);
    let line =
        format!("hook pre-upgrade --statefulset=caucus --replicas=3 --probes={probes} {flags}");
    hook(pods, 1, &line)
}

fn check_prepare_volume(pods: &LoopbackPods) {
    let identity = fs::read(pods.volume(3).join("IDENTITY")).expect("the node has started");
    let mut identity: Value = serde_json::from_slice(&identity).expect("the file is JSON");
    let data = pods.volume(3).with_file_name("surplus");
    fs::create_dir(&data).expect("the test directory is writable");
    let member = identity["node"].clone();
    for (pod, node, is_kept) in [
        (4, member, true),
        (3, 99.into(), true),
        (4, 99.into(), false),
    ] {
        identity["node"] = node;
        fs::write(data.join("IDENTITY"), identity.to_string()).expect("failed to write the file");
        let [init, _] = pod_hooks(pod);
        hook(pods, 3, &format!("{init} --data-dir {}", plain(&data))).succeeds();
        assert_eq!(data.exists(), is_kept, "pod {pod}: {identity}");
    }
    assert!(data.with_file_name("surplus.removed/IDENTITY").exists());
}

/// Under Argo CD, only this hook knows the running settings.
fn check_pre_upgrade(pods: &LoopbackPods) {
    pre_upgrade(pods, "").succeeds();
    pre_upgrade(pods, "--peer-tls=accept").fails(1, &["tls.peer.mode is \"only\""]);
    pre_upgrade(pods, "--replication=5").fails(1, &["replication is fixed at 3"]);
}

fn check_pre_stop(pods: &mut LoopbackPods) {
    let [_, stop] = pod_hooks(1);
    let unregistered = format!("{stop} --delay=0s --data-dir=missing");
    hook(pods, 3, &unregistered).assert_stderr(0, &["skipping the quorum check"]);
    hook(pods, 3, &format!("{stop} --delay=0s")).assert_stderr(0, &["is safe to stop"]);
    // Pod 3 holds the reservation.
    let brief = format!("{} --delay=0s", stop.replace("=3600s", "=1s"));
    hook(pods, 1, &brief).assert_stderr(0, &["is not safe to stop", "has ended"]);
    pods.kill(3);
    let stop = stop.replace("=3600s", "=60s");
    check_shutdown(pods, &format!("{stop} --delay=0s --shutdown-wait=0s"));
    // A former placement leader would still give a verdict from its last reports, so pod 1 restarts too.
    pods.kill(1);
    pods.kill(2);
    pods.start(1);
    wait_until("a check without a verdict", LIMIT, || {
        let log = hook(pods, 1, &brief).stderr;
        assert!(!log.contains("is safe to stop"), "{log}");
        log.contains("has no verdict: the placement group has no leader")
    });
    pods.start(2);
    pods.start(3);
    pods.await_ready();
}

/// Pod 3 has stopped, and does not return.
fn check_shutdown(pods: &LoopbackPods, line: &str) {
    std::thread::scope(|scope| {
        for pod in [1, 2] {
            let mut command = hook_command(pods, pod, line);
            scope.spawn(move || {
                finish(&mut command).assert_stderr(0, &["all running nodes are waiting to stop"]);
            });
        }
    });
}

fn check_enable_auth(pods: &LoopbackPods) {
    let file = pods.volume(1).with_file_name("password");
    let store = |text: &str| fs::write(&file, text).expect("failed to write the file");
    store("");
    hook(pods, 1, "hook enable-auth").fails(2, &["password", "empty"]);
    store("a: $b\r\n");
    for _ in 0..2 {
        hook(pods, 1, "hook enable-auth").assert_stderr(0, &["authentication is enabled"]);
    }
    store("wrong");
    hook(pods, 1, "hook enable-auth").fails(1, &["does not hold the password of root"]);
}
