//! State writes bypass the WAL, so changes lost in a crash are reapplied from the Raft log.

use std::sync::Arc;
use std::time::Duration;

use caucus_engine::memory::MemoryEngine;
use caucus_engine::{Engine, Error, Space, WriteBatch, keys};

use super::support::{META_TAPED, until, within};
use super::support_cluster::{GROUP, RaftTestCluster, commands, replica};
use crate::HostError;
use crate::log::Marks;
use crate::state::applied;

/// The number of commands in a node's engine.
fn stored(cluster: &RaftTestCluster, node: u32) -> u64 {
    let node = &cluster.nodes[&node];
    let key = keys::meta(node.group.view().storage(), META_TAPED);
    let stored = node.engine.get(Space::State, &key).unwrap();
    stored.map_or(0, |bytes| {
        u64::from_be_bytes(bytes[..8].try_into().unwrap())
    })
}

/// Simulates a power loss on all nodes and leaves them stopped.
async fn lose_power(cluster: &mut RaftTestCluster, engines: &[MemoryEngine]) -> Vec<MemoryEngine> {
    let left = engines.iter().map(MemoryEngine::crash).collect();
    for node in 1..=3 {
        cluster.stop(node).await;
    }
    left
}

/// The logs are purged repeatedly, including long after the last flush.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_retains_entries_that_the_state_has_not_flushed() {
    let (mut cluster, mut leader, mut engines) = RaftTestCluster::three_with_engines().await;
    let mut count = 0;
    for life in 1..=3 {
        for _ in 0..8 {
            cluster.propose(leader, commands("a", 50, 1000)).await;
            count += 50;
            cluster.agree(count).await;
            for node in cluster.nodes.values() {
                node.group.trim_log(100 << 10, 20 << 10).await;
            }
        }
        // None of these commands is flushed.
        cluster.propose(leader, commands("b", 30, 10)).await;
        count += 30;
        cluster.agree(count).await;
        for node in cluster.nodes.values() {
            let flushed = applied::flushed(node.group.view()).unwrap();
            assert!(flushed.last.unwrap().index < node.taped.borrow().index);
            node.group.trim_log(1, 0).await;
        }
        let short = || {
            let mut nodes = cluster.nodes.values();
            nodes.all(|node| node.group.log.purgeable(0).0 < 300 << 10)
        };
        until("the logs to be purged", short).await;
        cluster.propose(leader, commands("c", 20, 10)).await;
        count += 20;
        engines = lose_power(&mut cluster, &engines).await;
        for (node, engine) in (1..).zip(&engines) {
            cluster.start(node, Arc::new(engine.clone())).await.unwrap();
            assert!(stored(&cluster, node) < count, "crash {life}");
        }
        leader = cluster.leader().await;
        cluster.agree(count).await;
    }
    cluster.end().await;
}

/// Followers apply entries late, but a confirmed leader has applied them all.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_leader_has_all_acknowledged_writes_in_its_engine() {
    let (cluster, mut leader) = RaftTestCluster::three().await;
    for round in 1..=6 {
        cluster.propose(leader, commands("a", 10, 10)).await;
        assert_eq!(stored(&cluster, leader), 10 * round);
        let next = leader % 3 + 1;
        let group = &cluster.nodes[&next].group;
        until("the next leader to catch up", || {
            group.log.last() == cluster.nodes[&leader].group.log.last()
        })
        .await;
        cluster.transfer(leader, next).await;
        let confirmed = async { while group.confirm().await.is_err() {} };
        within("the next leader", confirmed).await;
        assert_eq!(stored(&cluster, next), 10 * round);
        leader = cluster.leader().await;
    }
    cluster.end().await;
}

/// Entries known to be committed are reapplied without a leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn isolated_replica_reapplies_committed_entries_after_a_crash() {
    let directory = tempfile::tempdir().unwrap();
    let marks = |node: u32| directory.path().join(node.to_string());
    let mut cluster = RaftTestCluster::new();
    let engines: Vec<_> = (1..=3).map(|_| MemoryEngine::new()).collect();
    for (node, engine) in (1..).zip(&engines) {
        cluster.marks = Some(marks(node));
        cluster.start(node, Arc::new(engine.clone())).await.unwrap();
    }
    cluster.initialize().await;
    let leader = cluster.leader().await;
    cluster.propose(leader, commands("a", 50, 10)).await;
    let all = cluster.agree(50).await;
    until("the mark to be written", || {
        let written = Marks::open(Some(marks(1))).unwrap();
        let mark = written.get(GROUP, replica(1));
        mark.is_some_and(|mark| mark.committed == all.index)
    })
    .await;
    let left = lose_power(&mut cluster, &engines).await;
    cluster.marks = Some(marks(1));
    cluster.start(1, Arc::new(left[0].clone())).await.unwrap();
    until("the state to be written", || stored(&cluster, 1) == 50).await;
    assert!(!cluster.nodes[&1].group.leadership().here);
    cluster.end().await;
}

/// A full disk has no space for a flush, and needs the space that the log uses.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn log_is_purged_up_to_the_last_flush_when_flushes_fail() {
    let (cluster, leader, engines) = RaftTestCluster::three_with_engines().await;
    cluster.propose(leader, commands("a", 50, 10_000)).await;
    cluster.agree(50).await;
    let engine = &engines[leader as usize - 1];
    engine.flush().unwrap();
    cluster.propose(leader, commands("b", 1, 100_000)).await;
    let log = &cluster.nodes[&leader].group.log;
    within("the log to be purged", async {
        while log.purgeable(0).0 > 200 << 10 {
            let context = "simulated".to_owned();
            engine.fail_next_flush(Error::NoSpace { context });
            cluster.nodes[&leader].group.trim_log(1, 0).await;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    cluster.end().await;
}

/// Purged entries cannot be reapplied to a state that has lost them, and must not be skipped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn state_that_ends_before_its_log_begins_is_rejected() {
    let (mut cluster, leader, _) = RaftTestCluster::three_with_engines().await;
    cluster.propose(leader, commands("a", 50, 10_000)).await;
    cluster.agree(50).await;
    let behind = leader % 3 + 1;
    let group = cluster.nodes[&behind].group.clone();
    within("the log to be purged", async {
        while group.log.purgeable(0).0 > 200 << 10 {
            group.trim_log(1, 0).await;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    })
    .await;
    let storage = group.view().storage();
    let engine = cluster.stop(behind).await;
    let mut batch = WriteBatch::new();
    batch.delete_range(Space::State, keys::prefix_range(storage));
    engine.write(batch).unwrap();
    let refused = cluster.start(behind, engine).await;
    assert!(matches!(refused, Err(HostError::Quarantined { .. })));
    cluster.end().await;
}
