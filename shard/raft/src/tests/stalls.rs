//! Tests of leaders whose disk hangs, that cannot reach the oracle, or whose core fails.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use caucus_peer::{Hello, Peers, TcpNet};

use super::support::{Tape, until, until_some, within};
use super::support_cluster::{GROUP, RaftTestCluster, commands, replica};
use crate::StallCause;
use crate::stall::NodeWaits;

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
    let (next, node) = until_some("a successor", successor).await;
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
    let mut is_stalled = group.watch_unresponsive();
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

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_idle_leader_whose_disk_probe_hangs_is_replaced() {
    let (cluster, leader) = RaftTestCluster::three().await;
    let node = &cluster.nodes[&leader];
    let set_waiting = node.host.disk_probe_hook();
    set_waiting(true);
    until("the leader to step aside", || !node.group.leadership().here).await;
    assert_ne!(cluster.leader().await, leader);
    let stall = node.group.stall_within(Duration::MAX).expect("a stall");
    assert_eq!(stall.cause, StallCause::Disk);
    assert!(node.host.disk_probe_stall().is_some());
    set_waiting(false);
    assert_eq!(node.host.disk_probe_stall(), None);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_whose_core_panics_is_reported_and_restarted() {
    let (mut cluster, leader) = RaftTestCluster::three().await;
    cluster.propose(leader, commands("a", 5, 10)).await;
    cluster.agree(5).await;
    let node = cluster.nodes.get_mut(&leader).unwrap();
    let (group, host) = (node.group.clone(), node.host.clone());
    let _: Result<(), _> = group.raft().with_raft_state(|_| panic!("simulated")).await;
    until("the report", || group.progress().stopped.is_some()).await;
    within("the announcement", host.restart_due()).await;
    assert_eq!(host.restartable(), [(GROUP, replica(leader))]);
    assert!(host.release(GROUP, replica(leader)).await);
    let (tape, taped) = Tape::new();
    let started = host.start(GROUP, replica(leader), Box::new(tape)).await;
    (node.group, node.taped) = (started.unwrap(), taped);
    let next = cluster.leader().await;
    assert_eq!(cluster.propose(next, commands("b", 1, 10)).await, [6]);
    cluster.agree(6).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 3)]
async fn a_core_that_hangs_is_reported_and_fails_the_node() {
    let (cluster, leader) = RaftTestCluster::three().await;
    let node = &cluster.nodes[&(leader % 3 + 1)];
    let (release, released) = std::sync::mpsc::channel::<()>();
    let raft = node.group.raft().clone();
    let hang = move || tokio::task::block_in_place(|| released.recv().is_ok());
    tokio::spawn(async move { raft.with_raft_state(move |_| hang()).await });
    let stall = || node.group.stall_within(Duration::MAX);
    until("the report", || stall().is_some()).await;
    assert_eq!(stall().map(|it| it.cause), Some(StallCause::Core));
    assert_eq!(node.host.failure(), None);
    // Each sample counts as one heartbeat interval.
    let waits = NodeWaits {
        disk: Default::default(),
        disk_probe: Default::default(),
        oracle: Default::default(),
        peers: Peers::new(
            Arc::new(TcpNet::default()),
            Hello::new("test", 9),
            Default::default(),
        ),
    };
    for _ in 0..60_000 / cluster.options.heartbeat_interval_ms + 1 {
        node.group.review_stalls(&waits, &cluster.options);
    }
    let expected = format!("the replica of group {GROUP} hangs");
    assert_eq!(node.host.failure(), Some(expected));
    drop(release);
    until("the recovery", || node.host.failure().is_none()).await;
    cluster.end().await;
}
