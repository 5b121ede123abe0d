//! A promotion moves the writes from etcd to exactly one follower, and loses none.

use caucus_tests::process::{self, ChildProcess};
use caucus_tests::runbook::Runbook;
use caucus_tests::wait::{LIMIT, Stopwatch, wait_until};
use caucus_tests::{DevCluster, kv};
use serde_json::json;

use super::etcd_cluster::{EtcdCluster, plain_etcd, restore_program};
use super::store::{EtcdApi, put_op};
use super::writers::{KeyWriters, Repeater};
use super::{
    DIRECTORIES, MIGRATION_GUIDE, await_phase, await_promotable, await_status, bank, driver,
    follower_of, key, run,
};

/// etcd's error for a write behind the fence.
const FENCED: &str = "corrupt cluster";
const SHORT_TTL_S: i64 = 8;

/// Grants a lease with a key in every directory.
fn grant_with_keys(api: &EtcdApi, ttl_s: i64) -> i64 {
    let lease = api.grant(ttl_s);
    let put = |directory| put_op(&key(directory, &format!("lease-{lease}")), "1", lease);
    api.txn((0..DIRECTORIES).map(put));
    lease
}

fn count_attached(api: &EtcdApi, lease: i64) -> usize {
    api.keys().iter().filter(|kv| kv.lease == lease).count()
}

#[test]
fn a_planned_promotion_fails_no_request_and_keeps_the_leases() {
    let Some(mut etcd) = plain_etcd(1) else {
        return;
    };
    let source = etcd.api(0);
    let copied_lease = grant_with_keys(&source, 3600);
    let cluster = follower_of(&etcd, 3);
    let copy = EtcdApi::at(&cluster.address(1));
    let short_lease = grant_with_keys(&copy, SHORT_TTL_S);
    let keepalives = Repeater::start(&cluster.address(2), move |api, _| {
        api.keep_alive(short_lease)
    });
    let first = copy.put(&key(0, "marker"), "first");
    let mut watch = EtcdApi::at(&cluster.address(3)).watch(first + 1);
    let writers = KeyWriters::start(cluster.nodes().map(|node| cluster.address(node)));
    writers.await_progress();

    await_promotable(&cluster);
    let status = run(&cluster, "follow promote --yes -o json").json();
    assert_eq!(status["phase"], "primary", "{status}");
    assert_eq!(status["promotions"], 1, "{status}");
    source.assert_rejects_writes(FENCED);
    let last_of_etcd = source.keys().iter().map(|kv| kv.mod_revision).max();
    writers.await_progress();
    etcd.kill_all();
    writers.await_progress();
    keepalives.await_progress();
    assert_eq!(count_attached(&copy, short_lease), DIRECTORIES);
    let (ttls, errors) = keepalives.finish();
    assert!(errors.is_empty(), "{errors:?}");
    assert!(ttls.iter().all(|ttl| *ttl == SHORT_TTL_S), "{ttls:?}");
    let errors = writers.finish(&copy);
    assert!(errors.is_empty(), "{errors:?}");

    let last = copy.put(&key(0, "last"), "1");
    assert!(Some(last) > last_of_etcd);
    let mut written = copy.keys();
    written.retain(|kv| kv.mod_revision > first);
    written.sort_by_key(|kv| kv.mod_revision);
    let events = watch.through(last).into_iter();
    let mut watched = Vec::from_iter(events.filter_map(|event| event.kv));
    // The short lease may have expired by now, and a deletion has no version.
    watched.retain(|kv| kv.version > 0);
    assert!(watched == written, "the watch has lost or repeated events");

    kv::put(&mut cluster.client(2), &key(0, "http"), &json!(1));
    wait_until("the lease's keys to expire", LIMIT, || {
        count_attached(&copy, short_lease) == 0
    });
    assert_eq!(count_attached(&copy, copied_lease), DIRECTORIES);
    roll_back(&mut etcd, &cluster);
    copy.revoke(copied_lease);
    assert_eq!(count_attached(&copy, copied_lease), 0);
}

/// Replaces etcd's data with a snapshot of the cluster, as the guide describes.
fn roll_back(etcd: &mut EtcdCluster, cluster: &DevCluster) {
    etcd.destroy();
    let mut runbook = Runbook::section_of(MIGRATION_GUIDE, "Rolling back");
    let endpoint = "https://10.0.0.1:7400 --cacert ca.crt --user root";
    runbook.replace(endpoint, &format!("http://{}", cluster.address(1)));
    runbook.replace("etcdutl", &restore_program());
    runbook.replace("/var/lib/etcd-restored", &etcd.data_dir(0));
    runbook.run_next_on(cluster).succeeds();
    etcd.start_stopped();
    let (restored, keys) = (etcd.api(0), EtcdApi::at(&cluster.address(1)).keys());
    assert!(restored.keys() == keys, "the restored keys differ");
    let revision = restored.put(&key(0, "restored"), "1");
    assert!(keys.iter().all(|kv| kv.mod_revision < revision));
}

#[test]
fn a_promotion_reads_few_ttls_and_shortens_no_lease() {
    const OLD_LEASES: i64 = 200;
    let Some(etcd) = plain_etcd(1) else { return };
    let source = etcd.api(0);
    let attach = |id: i64| source.txn([put_op(&key(id as usize, &format!("lease-{id}")), "1", id)]);
    for id in 1..=OLD_LEASES {
        attach(source.grant_id(id, 600));
    }
    let empty = source.grant(600);
    let cluster = follower_of(&etcd, 1);
    let reads = || {
        etcd.count(
            "grpc_server_handled_total",
            &[("grpc_method", "LeaseTimeToLive")],
        )
    };
    wait_until("the TTLs to be copied", LIMIT, || {
        reads() > OLD_LEASES as u64
    });
    await_promotable(&cluster);

    // The follower's lists show both IDs throughout, unless one falls between these two requests.
    for id in [1, empty] {
        source.revoke(id);
        source.grant_id(id, 3600);
    }
    attach(1);
    let before = reads();
    run(&cluster, "follow promote --yes").succeeds();
    let during = reads() - before;
    assert!(during < 20, "{during} TTLs were read");
    let primary = EtcdApi::at(&cluster.address(1));
    let ttls = [1, empty, 2].map(|id| primary.keep_alive(id).expect("a keepalive"));
    assert_eq!(ttls, [3600, 3600, 600]);
}

/// The simulator repeats this at random moments, with a model of etcd.
#[test]
fn a_forced_promotion_keeps_whole_transfers_and_fences_etcd() {
    let Some(etcd) = plain_etcd(1) else { return };
    let source = etcd.api(0);
    bank::open_accounts(&source);
    let cluster = follower_of(&etcd, 1);
    let addresses = [etcd.address(0), cluster.address(1)];
    let transfers = addresses.map(|address| bank::start_transfers(&address));
    transfers.iter().for_each(Repeater::await_progress);

    run(&cluster, "follow promote --yes --force").succeeds();
    wait_until("the fence", LIMIT, || source.has_alarm());
    source.assert_rejects_writes(FENCED);
    transfers[1].await_progress();
    transfers.into_iter().for_each(|it| drop(it.finish()));
    let last_of_etcd = source.keys().iter().map(|kv| kv.mod_revision).max();
    let accounts = bank::audit(&EtcdApi::at(&cluster.address(1))).expect("the accounts");
    assert!(accounts.iter().map(|kv| kv.mod_revision).max() > last_of_etcd);
}

/// Starts a promotion through one node.
fn start_promotion(cluster: &DevCluster, node: u32) -> ChildProcess {
    let mut command = process::command("follow promote --yes --ignore-clients --timeout 60");
    command.args(["--endpoints", &format!("http://{}", cluster.address(node))]);
    ChildProcess::start(command, cluster.dir(), "promote")
}

#[test]
fn only_one_of_two_followers_takes_over() {
    let Some(etcd) = plain_etcd(1) else { return };
    let source = etcd.api(0);
    let clusters = [follower_of(&etcd, 1), follower_of(&etcd, 1)];
    let writers = KeyWriters::start([etcd.address(0)]);
    writers.await_progress();

    let promotions = clusters.each_ref().map(|it| start_promotion(it, 1));
    let results = promotions.map(|mut it| (it.wait(2 * LIMIT), it.stderr()));
    let (winner, loser) = match (results[0].0, results[1].0) {
        (Some(0), Some(1)) => (&clusters[0], &clusters[1]),
        (Some(1), Some(0)) => (&clusters[1], &clusters[0]),
        _ => panic!("expected one success and one refusal: {results:?}"),
    };
    let primary = EtcdApi::at(&winner.address(1));
    writers.finish(&primary);
    primary.put(&key(0, "winner"), "1");

    // The loser neither lifts the winner's fence nor passes it in a later attempt.
    await_phase(loser, "following");
    let repeated = run(loser, "follow promote --yes --ignore-clients");
    assert_eq!(repeated.code, Some(1), "{repeated:?}");
    await_phase(loser, "following");
    run(loser, "follow stop").succeeds();
    source.assert_rejects_writes(FENCED);
}

#[test]
fn a_promotion_survives_the_crash_of_its_driver() {
    let Some(etcd) = plain_etcd(1) else { return };
    let source = etcd.api(0);
    let lease = grant_with_keys(&source, 3600);
    let mut cluster = follower_of(&etcd, 3);
    let victim = driver(&cluster);
    let node = victim % 3 + 1;
    let writers = KeyWriters::start([cluster.address(node), etcd.address(0)]);
    writers.await_progress();

    let (pid, begun) = (cluster.pid(victim), Stopwatch::start());
    let mut promotion = start_promotion(&cluster, node);
    // The commit point follows the fence within milliseconds, so this loop does not pause.
    while !source.has_alarm() {
        let has_failed = promotion.ended().is_some_and(|status| !status.success());
        let is_over = has_failed || begun.elapsed() > LIMIT;
        assert!(!is_over, "no fence was raised: {}", promotion.stderr());
    }
    process::send(pid, rustix::process::Signal::KILL);
    cluster.kill(victim);
    promotion.wait(2 * LIMIT);
    let settled = await_status(&cluster, "the outcome", |status| {
        status["phase"] == "primary" || status["phase"] == "following"
    });
    if settled["phase"] == "following" {
        assert!(!source.has_alarm(), "{settled}");
        writers.await_progress();
        run(&cluster, "follow promote --yes --ignore-clients").succeeds();
    }

    source.assert_rejects_writes(FENCED);
    cluster.revive(victim);
    let primary = EtcdApi::at(&cluster.address(victim));
    let revision = primary.put(&key(0, "promoted"), "1");
    assert!(source.keys().iter().all(|kv| kv.mod_revision < revision));
    writers.finish(&primary);
    assert_eq!(count_attached(&primary, lease), DIRECTORIES);
    primary.revoke(lease);
    assert_eq!(count_attached(&primary, lease), 0);
}
