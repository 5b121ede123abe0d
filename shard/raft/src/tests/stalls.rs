//! Tests of leaders whose disk hangs, or that cannot reach the oracle.

use std::time::Duration;

use bytes::Bytes;

use super::support::{until, within};
use super::support_cluster::{RaftTestCluster, commands};
use crate::StallCause;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_whose_disk_hangs_is_replaced() {
    let (cluster, hung, engines) = RaftTestCluster::three_with_engines().await;
    let (group, engine) = (&cluster.nodes[&hung].group, &engines[hung as usize - 1]);
    let term = group.leadership().term;
    engine.hold_syncs();
    let _pending = group.propose(term, Bytes::from_static(b"a")).await;
    let successor = || {
        cluster
            .nodes
            .iter()
            .find(|(_, it)| it.group.leadership().here && it.group.leadership().term > term)
    };
    until("a successor", || successor().is_some()).await;
    let (next, node) = successor().expect("the successor leads");
    assert!(!group.leadership().here && group.confirm().await.is_err());
    let stall = group.stall_within(Duration::MAX).expect("a stall");
    assert_eq!(stall.cause, StallCause::Disk);
    within("its quorum", async {
        while node.group.confirm().await.is_err() {}
    })
    .await;
    assert_eq!(cluster.propose(*next, commands("b", 1, 10)).await, [2]);
    engine.release_syncs();
    cluster.agree(2).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_stays_while_all_disks_hang() {
    let (cluster, leader, engines) = RaftTestCluster::three_with_engines().await;
    cluster.propose(leader, commands("a", 1, 10)).await;
    cluster.agree(1).await;
    let group = &cluster.nodes[&leader].group;
    let before = group.leadership();
    engines.iter().for_each(|engine| engine.hold_syncs());
    let pending = group.propose(before.term, Bytes::from_static(b"b")).await;
    let mut is_stalled = group.watch_stalled();
    drop(within("the stall", is_stalled.wait_for(|it| *it)).await);
    // Several heartbeats pass between the recoveries of the followers and of the leader.
    let followers = (1..).zip(&engines).filter(|(node, _)| *node != leader);
    followers.for_each(|(_, engine)| engine.release_syncs());
    tokio::time::sleep(Duration::from_millis(500)).await;
    engines[leader as usize - 1].release_syncs();
    assert!(within("the reply", pending.unwrap()).await.is_ok());
    drop(within("the end of the stall", is_stalled.wait_for(|it| !*it)).await);
    assert_eq!(group.leadership(), before);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_that_cannot_reach_the_oracle_is_replaced() {
    let (cluster, leader) = RaftTestCluster::three().await;
    let node = &cluster.nodes[&leader];
    node.host.note_oracle(false);
    until("the leader to step aside", || !node.group.leadership().here).await;
    assert_ne!(cluster.leader().await, leader);
    let stall = node.group.stall_within(Duration::MAX).expect("a stall");
    assert_eq!(stall.cause, StallCause::Oracle);
    cluster.end().await;
}
