//! A follower continues through crashes on both sides, and stops if its source is no longer the same.

use std::process::Command;

use caucus_tests::DevCluster;
use caucus_tests::process::{self, finish};
use caucus_tests::wait::{LIMIT, wait_for, wait_until};

use super::etcd_cluster::plain_etcd;
use super::store::{EtcdApi, delete_op};
use super::writers::KeyWriters;
use super::{await_phase, await_same_keys, driver, follow, follower_of, key, run};

#[test]
fn following_continues_through_crashes_and_compaction() {
    let Some(mut etcd) = plain_etcd(3) else {
        return;
    };
    let mut cluster = follower_of(&etcd, 3);
    let (victim, leader) = (driver(&cluster), etcd.leader());
    let (node, member) = (victim % 3 + 1, (leader + 1) % 3);
    let (source, copy) = (etcd.api(member), EtcdApi::at(&cluster.address(node)));
    let mut watch = EtcdApi::at(&cluster.address(node)).watch(2);
    let writers = KeyWriters::start([cluster.address(node), etcd.address(member)]);
    writers.await_progress();

    etcd.kill(leader);
    writers.await_progress();
    cluster.kill(victim);
    writers.await_progress();
    await_same_keys_after(&source, &copy, "with new leaders");
    cluster.revive(victim);
    etcd.kill_all();
    etcd.start_stopped();
    writers.await_progress();
    writers.finish(&copy);
    let last = await_same_keys_after(&source, &copy, "after a restart of etcd");
    let expected = EtcdApi::events(&etcd.address(member), 2, last);
    assert!(watch.through(last) == expected, "the events differ");

    // The compaction discards a deletion that the follower has not seen.
    cluster.kill_all();
    source.txn([delete_op(&key(0, "marker"))]);
    source.put(&key(1, "unseen"), "1");
    source.compact(source.put(&key(1, "unseen"), "2"));
    cluster.up();
    await_same_keys(&source, &copy);
    source.put(&key(2, "after the new copy"), "1");
    await_same_keys(&source, &copy);
    run(&cluster, "follow verify").succeeds();
}

/// Writes a marker, waits until the copy has the source's keys at that revision, and returns the revision.
fn await_same_keys_after(source: &EtcdApi, copy: &EtcdApi, when: &str) -> i64 {
    let put = || source.try_put(&key(0, "marker"), when).ok();
    let revision = wait_for("etcd to accept a write", LIMIT, put);
    let [wanted, found] =
        [source, copy].map(|api| wait_for(when, LIMIT, || api.try_keys(revision).ok()));
    assert!(found == wanted, "the keys differ {when}");
    revision
}

#[test]
fn a_large_backlog_is_copied_instead_of_watched() {
    let Some(etcd) = plain_etcd(1) else { return };
    let (source, marker) = (etcd.api(0), key(0, "marker"));
    let mut cluster = follower_of(&etcd, 1);
    let copy = EtcdApi::at(&cluster.address(1));

    // These few revisions exceed the size of a message, and arrive in fragments.
    cluster.kill_all();
    let (first, large) = (source.put(&marker, "first"), "x".repeat(1_200_000));
    (0..115).for_each(|_| _ = source.put(&marker, &large));
    source.put(&marker, "small");
    cluster.up();
    await_same_keys(&source, &copy);
    copy.try_keys(first).expect("the history is kept");

    cluster.kill_all();
    let load = "bench put --target etcd-grpc --keys 100 --warmup 0s --duration 2s --endpoints";
    while source.put(&marker, "behind") < first + 51_000 {
        process::run(&format!("{load} {}", etcd.address(0))).succeeds();
    }
    let events = || etcd.count("etcd_debugging_mvcc_events_total", &[]);
    let before = events();
    cluster.up();
    await_same_keys(&source, &copy);
    await_same_keys_after(&source, &copy, "after the new copy");
    let sent = events() - before;
    assert!(sent < 10, "etcd has sent {sent} events");
    run(&cluster, "follow verify").succeeds();
}

#[test]
fn a_restored_or_replaced_source_stops_the_follower() {
    let Some(mut etcd) = plain_etcd(1) else {
        return;
    };
    let write = |api: &EtcdApi, count: usize, value: &str| {
        (0..count).for_each(|number| _ = api.put(&key(number, value), value));
    };
    write(&etcd.api(0), 5, "saved");
    let (data, saved) = (etcd.data_dir(0), etcd.path("saved"));
    etcd.kill_all();
    finish(Command::new("cp").args(["-a", &data, &saved])).succeeds();
    etcd.start_stopped();
    write(&etcd.api(0), 5, "lost");
    let cluster = follower_of(&etcd, 1);
    let copy = EtcdApi::at(&cluster.address(1));

    etcd.kill_all();
    std::fs::remove_dir_all(&data).expect("the data directory exists");
    std::fs::rename(&saved, &data).expect("the saved directory exists");
    etcd.start_stopped();
    assert_stops(&cluster, "has been restored");
    follow(&cluster, &etcd, "--discard").assert_stderr(1, &["with a new cluster"]);
    write(&etcd.api(0), 10, "restored");
    follow(&cluster, &etcd, "").assert_stderr(1, &["has been restored", "--discard"]);
    follow(&cluster, &etcd, "--discard --wait").succeeds();
    await_same_keys(&etcd.api(0), &copy);

    etcd.destroy();
    etcd.start_stopped();
    write(&etcd.api(0), 30, "replaced");
    assert_stops(&cluster, "another cluster");
    follow(&cluster, &etcd, "").assert_stderr(1, &["--discard"]);
    follow(&cluster, &etcd, "--discard --wait").succeeds();
    await_same_keys(&etcd.api(0), &copy);
}

#[test]
fn the_deletion_of_an_unknown_key_reveals_a_restored_source() {
    let Some(mut etcd) = plain_etcd(1) else {
        return;
    };
    let cluster = follower_of(&etcd, 1);
    let (data, saved) = (etcd.data_dir(0), etcd.path("saved"));
    etcd.kill_all();
    finish(Command::new("cp").args(["-a", &data, &saved])).succeeds();
    etcd.start_stopped();
    for value in ["1", "2"] {
        etcd.api(0).put(&key(0, "lost"), value);
    }
    await_same_keys(&etcd.api(0), &EtcdApi::at(&cluster.address(1)));
    run(&cluster, "follow stop").succeeds();

    etcd.kill_all();
    std::fs::remove_dir_all(&data).expect("the data directory exists");
    std::fs::rename(&saved, &data).expect("the saved directory exists");
    etcd.start_stopped();
    etcd.api(0).put(&key(0, "lock"), "1");
    etcd.api(0).txn([delete_op(&key(0, "lock"))]);
    follow(&cluster, &etcd, "").succeeds();
    assert_stops(&cluster, "has been restored");
}

#[test]
fn a_token_from_after_the_snapshot_does_not_hide_a_restore() {
    let Some(mut etcd) = plain_etcd(1) else {
        return;
    };
    let cluster = follower_of(&etcd, 1);
    run(&cluster, "follow stop").succeeds();
    etcd.etcdctl(0, "user add root:secret").succeeds();
    etcd.etcdctl(0, "auth enable").succeeds();
    let (data, saved) = (etcd.data_dir(0), etcd.path("saved"));
    etcd.kill_all();
    finish(Command::new("cp").args(["-a", &data, &saved])).succeeds();
    etcd.start_stopped();
    for _ in 0..5 {
        etcd.etcdctl(0, "--user root:secret put /a lost").succeeds();
    }
    follow(&cluster, &etcd, "--from-user root:secret").succeeds();
    let await_output = |command: &str, text: &str| {
        let command = format!("{command} --user root:secret");
        wait_until(text, LIMIT, || {
            run(&cluster, &command).stdout.contains(text)
        });
    };
    await_output("kv get /a", "lost");

    etcd.kill_all();
    std::fs::remove_dir_all(&data).expect("the data directory exists");
    std::fs::rename(&saved, &data).expect("the saved directory exists");
    etcd.start_stopped();
    await_output("follow status -o json", "has been restored");
}

fn assert_stops(cluster: &DevCluster, cause: &str) {
    let status = await_phase(cluster, "stopped");
    assert!(status["problem"].to_string().contains(cause), "{status}");
    EtcdApi::at(&cluster.address(1)).assert_rejects_writes("stopped following");
    run(cluster, "follow promote --yes").assert_stderr(1, &["--force"]);
}
