//! A follower of etcd has etcd's keys and events, serves etcd's clients, and reports what blocks a promotion.

use caucus_etcd_wire::etcdserverpb::AlarmType;
use caucus_etcd_wire::etcdserverpb::alarm_request::AlarmAction;
use caucus_tests::runbook::Runbook;
use caucus_tests::stream::NdjsonMessages;
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, kv, parts};
use serde_json::json;

use super::etcd_cluster::{EtcdCluster, plain_etcd};
use super::store::{EtcdApi, delete_op, put_op};
use super::{
    DIRECTORIES, MIGRATION_GUIDE, await_phase, await_promotable, await_same_keys, await_status,
    follow, follower_of, key, run,
};

const LARGE_BYTES: usize = 1_200_000;

#[test]
fn a_follower_mirrors_etcd_and_serves_its_clients() {
    let Some(etcd) = plain_etcd(1) else { return };
    let copied = write_all_kinds(&etcd.api(0), "old");
    let cluster = follower_of(&etcd, 3);
    parts!(
        keys_and_events_are_those_of_etcd(&etcd, &cluster, copied),
        a_repeated_compaction_reaches_the_copy_before_its_response(&etcd, &cluster),
        requests_are_forwarded_and_reads_are_linearizable(&etcd, &cluster),
        a_watch_moves_between_the_sides(&etcd, &cluster),
        blockers_abort_a_promotion(&etcd, &cluster),
        stopping_leaves_etcd_in_charge(&etcd, &cluster),
    );
}

/// Writes several versions, large values, leased keys and transactions across groups. Returns the last revision.
fn write_all_kinds(api: &EtcdApi, name: &str) -> i64 {
    for version in 0..3 {
        api.put(&key(0, "versions"), &format!("{name} {version}"));
    }
    for directory in 0..3 {
        let large = key(directory, &format!("{name}-large"));
        api.put(&large, &"x".repeat(LARGE_BYTES));
    }
    let [kept, revoked] = [3600, 3600].map(|ttl| api.grant(ttl));
    for (lease, suffix) in [(0, "plain"), (kept, "kept"), (revoked, "revoked")] {
        // The order of the operations differs from that of their keys.
        let put = |directory| put_op(&key(directory, &format!("{name}-{suffix}")), "1", lease);
        api.txn((0..DIRECTORIES).rev().map(put));
    }
    api.revoke(revoked);
    let plain = |directory| key(directory, &format!("{name}-plain"));
    api.txn([delete_op(&plain(9)), put_op(&plain(2), "", 0)]);
    api.put(&plain(9), "created again")
}

fn keys_and_events_are_those_of_etcd(etcd: &EtcdCluster, cluster: &DevCluster, copied: i64) {
    let (source, copy) = (etcd.api(0), EtcdApi::at(&cluster.address(1)));
    assert!(copy.keys() == source.keys(), "the copy differs");
    let mut live = EtcdApi::at(&cluster.address(2)).watch(copied + 1);
    let last = write_all_kinds(&source, "new");
    let expected = EtcdApi::events(&etcd.address(0), copied + 1, last);
    assert!(live.through(last) == expected, "the live events differ");
    let replayed = EtcdApi::events(&cluster.address(3), copied + 1, last);
    assert!(replayed == expected, "the replayed events differ");
    for revision in [copied, copied + 2, last - 2, last] {
        let [found, wanted] = [&copy, &source].map(|api| api.try_keys(revision).expect("keys"));
        assert!(found == wanted, "revision {revision} differs");
    }
    run(cluster, "follow verify").succeeds();

    source.compact(last);
    wait_until("the compaction to reach the follower", LIMIT, || {
        let read = copy.try_keys(last - 1);
        read.is_err_and(|error| error.message().contains("compacted"))
    });
}

fn a_repeated_compaction_reaches_the_copy_before_its_response(
    etcd: &EtcdCluster,
    cluster: &DevCluster,
) {
    let (source, copy) = (etcd.api(0), EtcdApi::at(&cluster.address(1)));
    let [first, second] = ["1", "2"].map(|value| source.put(&key(0, "versions"), value));
    source.compact(second);
    for result in [copy.try_compact(second), copy.try_keys(first).map(drop)] {
        let error = result.expect_err("etcd has compacted the revision");
        assert!(error.message().contains("compacted"), "{error}");
    }
}

fn requests_are_forwarded_and_reads_are_linearizable(etcd: &EtcdCluster, cluster: &DevCluster) {
    let source = etcd.api(0);
    let nodes = Vec::from_iter(
        cluster
            .nodes()
            .map(|node| EtcdApi::at(&cluster.address(node))),
    );
    for number in 0..30 {
        let (key, node) = (key(number, "register"), &nodes[number % nodes.len()]);
        for (writer, reader) in [(&source, node), (node, &source), (node, &nodes[0])] {
            let revision = writer.put(&key, &number.to_string());
            assert_eq!(reader.get(&key).map(|kv| kv.mod_revision), Some(revision));
        }
    }
    let (lease, leased) = (nodes[0].grant(600), key(3, "forwarded"));
    nodes[1].txn([put_op(&leased, "1", lease)]);
    assert_eq!(source.get(&leased).map(|kv| kv.lease), Some(lease));
    assert_eq!(nodes[2].keep_alive(lease).expect("a keepalive"), 600);
    nodes[2].revoke(lease);
    assert_eq!((source.get(&leased), nodes[0].get(&leased)), (None, None));

    let rejected = kv::put_once(&mut cluster.client(1), &leased, &json!(1), &[]);
    let rejected = rejected.expect("the node responds");
    rejected.assert_problem(503, "following");
    assert_eq!(rejected.json()["outcome"], "not_applied");
}

fn a_watch_moves_between_the_sides(etcd: &EtcdCluster, cluster: &DevCluster) {
    let source = etcd.api(0);
    let write = |round: usize| {
        let put = |directory| put_op(&key(directory, "moving"), &round.to_string(), 0);
        source.txn((0..DIRECTORIES).map(put))
    };
    let first = write(0);
    let (mut events, mut next) = (Vec::new(), first);
    for round in 1..=4 {
        let address = [etcd.address(0), cluster.address(2)][round % 2].clone();
        let mut watch = EtcdApi::at(&address).watch(next);
        let last = write(round);
        events.extend(watch.through(last));
        next = last + 1;
        // This write falls between two watches.
        write(round);
    }
    assert_eq!(events.len(), 8 * DIRECTORIES);
    assert_eq!(events, EtcdApi::events(&etcd.address(0), first, next - 1));
}

fn blockers_abort_a_promotion(etcd: &EtcdCluster, cluster: &DevCluster) {
    let source = etcd.api(0);
    let assert_blocked_by = |cause: &str| {
        await_status(cluster, cause, |status| {
            status["blockers"].to_string().contains(cause)
        });
        run(cluster, "follow promote --yes").assert_stderr(1, &[cause]);
        await_phase(cluster, "following");
    };
    await_promotable(cluster);

    let long = key(0, &"k".repeat(5000));
    source.put(&long, "1");
    assert_blocked_by("longer than 4 KiB");
    let compared = run(cluster, "follow verify");
    assert_eq!(compared.code, Some(1), "{compared:?}");
    assert!(compared.stdout.contains("missing"), "{compared:?}");
    source.txn([delete_op(&long)]);
    await_promotable(cluster);

    let watch = etcd.api(0).watch(0);
    assert_blocked_by("--ignore-clients");
    drop(watch);
    await_promotable(cluster);

    source.alarm(AlarmAction::Activate, AlarmType::Nospace);
    assert_blocked_by("alarm");
    source.alarm(AlarmAction::Deactivate, AlarmType::Nospace);
    await_promotable(cluster);
    assert!(!source.has_alarm());
}

fn stopping_leaves_etcd_in_charge(etcd: &EtcdCluster, cluster: &DevCluster) {
    let (source, copy) = (etcd.api(0), EtcdApi::at(&cluster.address(1)));
    let before = source.put(&key(0, "stop"), "1");
    let mut etcd_watch = EtcdApi::at(&cluster.address(2)).watch(before);
    etcd_watch.through(before);
    let mut http_watch = NdjsonMessages::open(&cluster.address(2), "/v1/watch?prefix=/idle/");
    let mut runbook = Runbook::section_of(MIGRATION_GUIDE, "Abandoning a migration");
    runbook.run_next_on(cluster).succeeds();
    await_phase(cluster, "stopped");
    assert_eq!(source.put(&key(0, "stop"), "2"), before + 1);
    copy.assert_rejects_writes("stopped following");
    assert!(copy.try_keys(0).is_err(), "a stale copy is served");
    let error = etcd_watch.error();
    assert!(error.message().contains("stopped following"), "{error:?}");
    let end = http_watch.expect_next();
    assert_eq!(end["event"], "end", "{end}");
    assert_eq!(end["code"], "following", "{end}");
    assert_eq!(http_watch.message().expect("the stream is readable"), None);

    follow(cluster, etcd, "--wait").succeeds();
    await_same_keys(&source, &copy);
    run(cluster, "follow verify").succeeds();
}
