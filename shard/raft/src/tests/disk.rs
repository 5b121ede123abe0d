//! Replicas on faulty disks: one that loses acknowledged writes, and slow ones.

use std::sync::Arc;
use std::time::Duration;

use caucus_engine::Engine;
use caucus_engine::memory::MemoryEngine;

use super::support::until;
use super::support_cluster::{GROUP, RaftTestCluster, commands, replica};
use super::support_disk::BadDisk;
use crate::log::Marks;
use crate::{HostError, Options};

/// The lost entries are newer than the mark. Under the same leader, the follower stops and stays stopped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_that_lost_its_log_tail_stops() {
    let (mut cluster, leader, engines) = RaftTestCluster::three_with_engines().await;
    cluster.propose(leader, commands("a", 20, 10)).await;
    cluster.agree(20).await;
    let term = cluster.nodes[&leader].group.leadership().term;
    let away = leader % 3 + 1;
    let engine = &engines[away as usize - 1];
    cluster.stop(away).await;
    cluster.start(away, BadDisk::lying(engine)).await.unwrap();
    cluster.propose(leader, commands("b", 20, 10)).await;
    cluster.agree(40).await;
    cluster.stop(away).await;

    let directory = tempfile::tempdir().unwrap();
    let marks = directory.path().join("SYNCED");
    cluster.marks = Some(marks.clone());
    let engine = Arc::new(engine.crash());
    cluster.start(away, engine.clone()).await.unwrap();
    let group = cluster.nodes[&away].group.clone();
    let confirmed = cluster.nodes[&leader].group.progress().last;
    until("the replica stops", || group.progress().stopped.is_some()).await;
    let corrupt = cluster.nodes[&away].host.corrupt_replicas();
    assert!(corrupt[0].reason.contains("quarantined"), "{corrupt:?}");
    assert_eq!(cluster.nodes[&away].host.failure(), None);
    assert_eq!(cluster.nodes[&leader].host.corrupt_replicas(), []);
    until("the mark includes the lost entry", || {
        let marks = Marks::open(Some(marks.clone())).unwrap();
        let mark = marks.get(GROUP, replica(away));
        let last = mark.and_then(|mark| mark.last);
        last.is_some_and(|last| last.index == confirmed)
    })
    .await;
    cluster.stop(away).await;
    match cluster.start(away, engine).await {
        Err(HostError::Quarantined { group, .. }) => assert_eq!(group, GROUP),
        Err(other) => panic!("{other}"),
        Ok(()) => panic!("the quarantined replica restarted"),
    }
    // The leader is unaffected.
    assert_eq!(cluster.propose(leader, commands("c", 1, 10)).await, [41]);
    let leadership = cluster.nodes[&leader].group.leadership();
    assert!(leadership.here && leadership.term == term, "{leadership:?}");
    cluster.end().await;
}

/// The sync latency, which exceeds the default leader lease. A vote takes up to two syncs.
const SYNC: Duration = Duration::from_millis(800);

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_stays_available_with_two_slow_disks_of_three() {
    let mut cluster = RaftTestCluster::new();
    cluster.options = Options::default();
    let mut disks: Vec<Arc<dyn Engine>> = vec![Arc::new(MemoryEngine::new())];
    disks.extend((0..2).map(|_| BadDisk::slow(&MemoryEngine::new(), SYNC) as Arc<dyn Engine>));
    for (node, disk) in (1..).zip(&disks) {
        cluster.start(node, disk.clone()).await.unwrap();
    }
    cluster.initialize().await;
    let mut leader = cluster.leader().await;
    let mut count = 0;
    for without_leader in [false, true] {
        if without_leader {
            let disk = cluster.stop(leader).await;
            let next = cluster.leader().await;
            cluster.start(leader, disk).await.unwrap();
            leader = next;
        }
        let term = cluster.nodes[&leader].group.leadership().term;
        for _ in 0..5 {
            // This panics if any proposal is rejected.
            cluster.propose(leader, commands("a", 10, 10)).await;
            count += 10;
        }
        let now = cluster.nodes[&leader].group.leadership();
        assert!(now.here && now.term == term, "{now:?}, elected in {term}");
    }
    cluster.agree(count).await;
    cluster.end().await;
}
