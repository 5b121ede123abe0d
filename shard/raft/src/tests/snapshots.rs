//! Tests of replicas that are too far behind the log and receive a snapshot.

use std::sync::Arc;

use caucus_engine::memory::MemoryEngine;
use caucus_engine::{Engine, Space, keys};

use super::support::{rocks, until};
use super::support_cluster::{GROUP, RaftTestCluster, commands, replica};

/// Purges a node's log down to a few entries.
async fn trim(cluster: &RaftTestCluster, node: u32) {
    let group = &cluster.nodes[&node].group;
    let (before, cut) = group.log.purgeable(100 << 10);
    assert!(before > 300 << 10 && cut.is_some());
    let short = async {
        // This takes two rounds: the first records a snapshot, and a later one purges the entries that it covers.
        while group.log.purgeable(0).0 > 250 << 10 {
            group.trim_log(200 << 10, 100 << 10).await;
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    super::support::within("a purge", short).await;
}

fn storage_ids(engine: &Arc<dyn Engine>, upto: keys::StorageId) -> Vec<keys::StorageId> {
    let used = |id: &keys::StorageId| {
        let range = keys::prefix_range(*id);
        let (start, end) = (&range.start, &range.end);
        let direction = caucus_engine::Direction::Forward;
        let mut scan = engine.scan(Space::State, start, end, direction).unwrap();
        scan.next().unwrap().is_some()
    };
    (1..upto).filter(used).collect()
}

/// Each round finds more new entries than may be kept, so the purge point is always beyond the last snapshot.
#[tokio::test]
async fn fast_growing_log_is_still_purged() {
    const ROUNDS: usize = 20;
    let (cluster, leader) = RaftTestCluster::three().await;
    for round in 1..=ROUNDS {
        cluster.propose(leader, commands("a", 200, 1000)).await;
        cluster.agree(200 * round as u64).await;
        let group = &cluster.nodes[&leader].group;
        group.trim_log(100 << 10, 50 << 10).await;
    }
    let group = &cluster.nodes[&leader].group;
    let short = async {
        while group.log.purgeable(0).0 > 1 << 20 {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    };
    super::support::within("a purge", short).await;
}

/// The entries after a snapshot are retained until its transfer ends. Otherwise a busy group would have to send
/// snapshots repeatedly.
#[tokio::test]
async fn entries_after_a_snapshot_in_transfer_are_retained() {
    let (cluster, leader) = RaftTestCluster::three().await;
    let group = &cluster.nodes[&leader].group;
    let sending = group.log.needed.behind(replica(3), 10);
    for round in 1..=5 {
        cluster.propose(leader, commands("a", 200, 1000)).await;
        cluster.agree(200 * round).await;
        group.trim_log(100 << 10, 50 << 10).await;
    }
    assert!(group.log.purgeable(0).0 > 900 << 10);
    // A snapshot that is larger than the log raises the limit.
    sending.set_sent_bytes(10 << 20);
    for _ in 0..5 {
        group.trim_log(50 << 10, 25 << 10).await;
        tokio::time::sleep(std::time::Duration::from_millis(20)).await;
    }
    assert!(group.log.purgeable(0).0 > 900 << 10);
    sending.set_sent_bytes(0);
    // Retention is bounded: a log that exceeds a multiple of its limit is purged.
    super::support::within("a purge", async {
        while group.log.purgeable(0).0 > 500 << 10 {
            group.trim_log(50 << 10, 25 << 10).await;
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
    })
    .await;
    drop(sending);
    cluster.end().await;
}

async fn a_new_replica(engines: [Arc<dyn Engine>; 3]) {
    let mut cluster = RaftTestCluster::new();
    // Use small chunks, so that the snapshot needs hundreds of them.
    cluster.options.snapshot_chunk_bytes = 4 << 10;
    let [one, two, three] = engines;
    cluster.start(1, one).await.unwrap();
    cluster.start(2, two).await.unwrap();
    cluster.initialize().await;
    let leader = cluster.leader().await;
    cluster.propose(leader, commands("a", 1000, 1000)).await;
    cluster.agree(1000).await;
    trim(&cluster, 1).await;
    trim(&cluster, 2).await;
    cluster.start(3, three.clone()).await.unwrap();
    let first = cluster.nodes[&3].initial_storage;
    cluster.propose(leader, commands("b", 100, 10)).await;
    let state = cluster.agree(1100).await;
    let storage = cluster.nodes[&3].group.view().storage();
    assert_ne!(storage, first, "the state arrived as a snapshot");
    assert_eq!(
        storage_ids(&three, storage + 10),
        [storage],
        "no other storage remains"
    );
    let key = |index: u64| keys::current(storage, 0, &index.to_be_bytes());
    let some = three.get(Space::State, &key(state.index)).unwrap();
    assert!(some.is_some());
    // The replica then works normally, across a restart and as the leader.
    let engine = cluster.stop(3).await;
    cluster.propose(leader, commands("c", 10, 10)).await;
    cluster.start(3, engine).await.unwrap();
    cluster.agree(1110).await;
    cluster.transfer(leader, 3).await;
    until("node 3 becomes the leader", || {
        cluster.nodes[&3].group.leadership().here
    })
    .await;
    assert_eq!(cluster.leader().await, 3);
    assert_eq!(cluster.propose(3, commands("d", 1, 10)).await, [1111]);
    cluster.agree(1111).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_replica_receives_a_snapshot_on_the_memory_engine() {
    let engine = || -> Arc<dyn Engine> { Arc::new(MemoryEngine::new()) };
    a_new_replica([engine(), engine(), engine()]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_replica_receives_a_snapshot_on_rocksdb() {
    let directory = tempfile::tempdir().unwrap();
    let engine = |node: &str| rocks(&directory.path().join(node));
    a_new_replica([engine("1"), engine("2"), engine("3")]).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn lagging_replica_receives_a_snapshot() {
    let (mut cluster, leader) = RaftTestCluster::three().await;
    cluster.propose(leader, commands("a", 50, 10)).await;
    cluster.agree(50).await;
    let away = leader % 3 + 1;
    let before = cluster.nodes[&away].group.view().storage();
    let engine = cluster.stop(away).await;
    cluster.propose(leader, commands("b", 500, 1000)).await;
    cluster.agree(550).await;
    for node in (1..=3).filter(|node| *node != away) {
        trim(&cluster, node).await;
    }
    cluster.start(away, engine.clone()).await.unwrap();
    cluster.agree(550).await;
    let node = &cluster.nodes[&away];
    assert_ne!(node.group.view().storage(), before);
    // The old state is removed together with its pointer.
    let used = storage_ids(&engine, node.group.view().storage() + 10);
    assert_eq!(used, [node.group.view().storage()]);
    assert_eq!(node.host.stored(), [(GROUP, replica(away))]);
    let leader = cluster.leader().await;
    cluster.propose(leader, commands("c", 5, 10)).await;
    cluster.agree(555).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn stopped_replica_on_a_running_node_gets_no_snapshot_until_it_responds() {
    let (mut cluster, leader) = RaftTestCluster::three().await;
    cluster.propose(leader, commands("a", 50, 10)).await;
    cluster.agree(50).await;
    let away = leader % 3 + 1;
    cluster.nodes[&away].host.stop(GROUP, replica(away)).await;
    cluster.propose(leader, commands("b", 500, 1000)).await;
    trim(&cluster, leader).await;
    let second = std::time::Duration::from_secs(1);
    tokio::time::sleep(cluster.options.contact_timeout() + second).await;
    let refused = cluster.nodes[&away].snapshot_chunks();
    tokio::time::sleep(second).await;
    assert_eq!(cluster.nodes[&away].snapshot_chunks(), refused);

    let engine = cluster.stop(away).await;
    cluster.start(away, engine).await.unwrap();
    cluster.agree(550).await;
    assert!(cluster.nodes[&away].snapshot_chunks() > 0);
    cluster.end().await;
}
