//! Follower mode, with a real etcd or another cluster as the source. `CAUCUS_TEST_ETCD` names another etcd binary than
//! the one on `PATH`.

mod bank;
mod clients;
mod demoted;
mod losses;
mod migration;
mod old_source;
mod promotion;
mod replication;
mod secrets;
mod source_faults;
mod standby;
mod store;
mod writers;

pub(crate) mod etcd_cluster;

use caucus_tests::process::{Finished, run_at};
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use caucus_tests::{DevCluster, Options, kv};
use serde_json::Value;

use self::etcd_cluster::EtcdCluster;
use self::store::EtcdApi;

const MIGRATION_GUIDE: &str = "docs/start/migrate-from-etcd.md";
/// The number of directories that the keys of a test are spread over.
const DIRECTORIES: usize = 16;

/// Returns a key in one of the directories.
fn key(directory: usize, name: &str) -> String {
    format!("/app/{}/{name}", directory % DIRECTORIES)
}

/// Starts an empty cluster whose directories belong to several groups.
pub(crate) fn new_cluster(nodes: u32) -> DevCluster {
    let cluster = DevCluster::start(Options::nodes(nodes).set("cluster.groups=4"));
    run(&cluster, "cluster status --wait --wait-timeout 60").succeeds();
    let group = |directory| {
        let target = format!("/v1/ring?key={}", kv::encoded(&key(directory, "key")));
        cluster.client(1).get(&target).done()["group"].as_u64()
    };
    assert!((1..DIRECTORIES).any(|directory| group(directory) != group(0)));
    cluster
}

/// Starts a cluster, and waits until it has copied etcd.
pub(crate) fn follower_of(etcd: &EtcdCluster, nodes: u32) -> DevCluster {
    let cluster = new_cluster(nodes);
    follow(&cluster, etcd, "--wait").succeeds();
    cluster
}

fn follow(cluster: &DevCluster, etcd: &EtcdCluster, options: &str) -> Finished {
    let command = format!("follow etcd --from {} {options}", etcd.urls());
    run(cluster, &command)
}

/// Runs a command against all nodes.
pub(crate) fn run(cluster: &DevCluster, command: &str) -> Finished {
    run_at(&cluster.endpoints(), &format!("{command} --timeout 60"))
}

/// Polls the output of `follow status -o json` until it meets a condition.
fn await_status_of(
    status: impl Fn() -> Finished,
    what: &str,
    is_met: impl Fn(&Value) -> bool,
) -> Value {
    let mut last = String::new();
    wait_for(what, LIMIT, || {
        let done = status();
        let shown: Value = serde_json::from_str(&done.stdout).unwrap_or_default();
        let summary = ["phase", "problem", "blockers"].map(|name| shown[name].to_string());
        let summary = format!("{} {}", summary.join(" "), done.stderr);
        if summary != last {
            eprintln!("status: {summary}");
            last = summary;
        }
        Some(shown).filter(|shown| shown.is_object() && is_met(shown))
    })
}

fn await_status(cluster: &DevCluster, what: &str, is_met: impl Fn(&Value) -> bool) -> Value {
    await_status_of(|| run(cluster, "follow status -o json"), what, is_met)
}

fn await_phase(cluster: &DevCluster, phase: &str) -> Value {
    await_status(cluster, phase, |status| status["phase"] == phase)
}

/// Waits until the cluster follows its source, and nothing blocks a promotion.
pub(crate) fn await_promotable(cluster: &DevCluster) {
    await_status(cluster, "a follower without blockers", is_promotable);
}

fn is_promotable(status: &Value) -> bool {
    status["phase"] == "following" && status["blockers"].as_array().is_none_or(Vec::is_empty)
}

/// Waits until two stores have the same keys, with the same values, revisions, versions and leases.
fn await_same_keys(source: &EtcdApi, copy: &EtcdApi) {
    wait_until("the copy to equal its source", LIMIT, || {
        let (source, copy) = (source.try_keys(0), copy.try_keys(0));
        source.is_ok_and(|source| copy.is_ok_and(|copy| source == copy))
    });
}

/// Returns the node that runs the follower's driver, which is the placement leader.
pub(crate) fn driver(cluster: &DevCluster) -> u32 {
    wait_for("a placement leader", LIMIT, || {
        let mut client = cluster.client(1);
        let group = client.request("GET", "/v1/groups/0", &[], b"").ok()?;
        u32::try_from(group.json()["leader"].as_u64()?).ok()
    })
}
