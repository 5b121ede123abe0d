//! History: its size, and its compaction by the configured retention or by age.

mod holds;

use std::time::Duration;

use caucus_tests::metrics::Scrape;
use caucus_tests::process::run_at;
use caucus_tests::wait::{LIMIT, Stopwatch, wait_for, wait_until};
use caucus_tests::{DevCluster, Options, kv};
use serde_json::{Value, json};

#[test]
fn retention_keeps_the_configured_number_of_revisions() {
    let cluster = DevCluster::start(Options::nodes(3).set("history.keep_revisions=50"));
    let mut client = cluster.client(1);
    let first = kv::put(&mut client, "/past/a/key", &json!(0));
    let first = first["revision"].as_u64().expect("a number");
    for n in 1..200 {
        kv::put(&mut client, "/past/a/key", &json!(n));
    }
    let mut read = |revision: u64| {
        let target = format!("{}?revision={revision}", kv::path("/past/a/key"));
        client.get(&target)
    };
    wait_until("reads of old revisions to be rejected", LIMIT, || {
        read(first).status == 410
    });
    assert_eq!(read(first).problem_code(), "compacted");
    let latest = kv::get(&mut cluster.client(2), "/past/a/key").expect("a record");
    assert_eq!(latest["value"], json!(199));
    let newest = latest["revision"].as_u64().expect("a number");
    assert_eq!(
        read(newest - 1).json()["value"],
        json!(198),
        "the revision is within the retention"
    );
    // On every node, the group's replica removes the records that can no longer be read.
    for node in cluster.nodes() {
        let mut client = cluster.client(node);
        wait_until("overwritten records to be removed", LIMIT, || {
            let removed = Scrape::of(&mut client).sum("caucus_shard_compacted_records_total", &[]);
            removed >= 100.0
        });
    }
}

#[test]
fn automatic_compaction_pauses_while_a_group_is_unavailable() {
    let options = Options::nodes(3).set("history.keep_revisions=5");
    let mut cluster = DevCluster::start(options.set("cluster.replication=1"));
    let mut client = cluster.client(1);
    let is_on_node_1 = |key: &String| {
        let group = client.get(&format!("/v1/ring?key={key}")).done()["group"].clone();
        client.get(&format!("/v1/groups/{group}")).done()["replicas"][0]["node"] == 1
    };
    let mut keys = (0..100).map(|number| format!("/past/{number}/key"));
    let key = keys.find(is_on_node_1).expect("a key on node 1");
    cluster.kill(3);
    let first = kv::put(&mut client, &key, &json!(0))["revision"].clone();
    for number in 1..20 {
        kv::put(&mut client, &key, &json!(number));
    }
    wait_until("compaction to pause", 2 * LIMIT, || {
        let mut logs = [1, 2].into_iter().map(|node| cluster.log_output(node));
        logs.any(|log| log.contains("compaction is paused"))
    });
    let target = format!("{}?revision={first}", kv::path(&key));
    assert_eq!(client.get(&target).done()["value"], 0);
    cluster.revive(3);
    wait_until("compaction to resume", 2 * LIMIT, || {
        client.get(&target).status == 410
    });
}

#[test]
fn compaction_by_age_keeps_newer_history() {
    let mut cluster = DevCluster::start(Options::nodes(1));
    let (endpoints, mut client) = (cluster.endpoints(), cluster.client(1));
    let compact = |keep: &str| run_at(&endpoints, &["compact", "--keep", keep, "-o", "json"]);
    let revision = |written: Value| written["revision"].as_u64().expect("a number");
    let status_at = |cluster: &DevCluster, revision: u64| {
        let target = format!("{}?revision={revision}", kv::path("/a/key"));
        cluster.client(1).get(&target).status
    };
    let first = revision(kv::put(&mut client, "/a/key", &json!(1)));
    let since_first = Stopwatch::start();
    let second = revision(kv::put(&mut client, "/a/key", &json!(2)));

    compact("1h").fails(1, &["age_unknown", "nothing was compacted", "retry in"]);
    assert_eq!(status_at(&cluster, first), 200);
    let done = wait_for("the first value to be two seconds old", LIMIT, || {
        let response = client
            .post("/v1/compact", &json!({"keep_seconds": 2}))
            .json();
        (response["compacted"].as_u64() >= Some(second)).then_some(response)
    });
    assert!(since_first.elapsed() >= Duration::from_secs(2));
    assert!(done["kept_seconds"].as_u64() >= Some(2), "{done}");
    assert_eq!(status_at(&cluster, first), 410);
    wait_until("nothing to be left to discard", LIMIT, || {
        compact("2s").json()["advanced"] == false
    });

    let both = json!({"revision": second, "keep_seconds": 0});
    assert_eq!(
        client.post("/v1/compact", &both).problem_code(),
        "invalid_request"
    );
    assert_eq!(compact("1").code, Some(2));

    // A restarted node does not guess an age beyond the samples.
    kv::put(&mut client, "/a/key", &json!(3));
    cluster.kill(1);
    cluster.revive(1);
    cluster.await_ready(1);
    let two_endpoints = format!("{endpoints},{endpoints}");
    run_at(&two_endpoints, "compact --keep 1h")
        .assert_stderr(1, &["age_unknown", "trying another node"]);
    assert_eq!(status_at(&cluster, second), 200);
    assert_eq!(compact("0s").json()["advanced"], true);
    assert_eq!(status_at(&cluster, second), 410);
}

#[test]
fn metrics_report_history_and_live_data_separately() {
    const MIB: f64 = 1_048_576.0;
    // With this little memory, memtables are flushed after 1 MiB. The estimates cover only flushed data.
    let cluster = DevCluster::start(Options::nodes(1).set("node.memory_bytes=16777216"));
    let mut client = cluster.client(1);
    let metric = |name| Scrape::of(&mut cluster.client(1)).sum(name, &[]);
    assert_eq!(metric("caucus_node_memory_bytes"), 16.0 * MIB);
    assert_eq!(
        metric("caucus_engine_block_cache_capacity_bytes"),
        4.0 * MIB
    );
    assert_eq!(metric("caucus_node_history_retention"), 0.0);
    // The value does not compress well.
    let words = (1..4000_u64).map(|n| format!("{:x}", n.wrapping_mul(0x9e37_79b9_7f4a_7c15)));
    let value = json!(words.collect::<String>());
    for n in 0..10 {
        kv::put(&mut client, &format!("/a/{n}"), &value);
    }
    wait_until("history to reach the data files", LIMIT, || {
        for _ in 0..20 {
            kv::put(&mut client, "/a/key", &value);
        }
        metric("caucus_engine_history_bytes") > 3.0 * MIB
    });
    let live = metric("caucus_engine_live_bytes");
    assert!(live > 0.2 * MIB && live < 2.0 * MIB, "{live}");
}
