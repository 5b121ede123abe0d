//! Tests of replicas on nodes that are short of disk space, and of the stop reasons that replicas report.

use std::time::Duration;

use bytes::Bytes;
use caucus_engine::{Error, SpaceState};

use super::support::{Tape, until, within};
use super::support_cluster::{GROUP, RaftTestCluster, commands, replica};

fn others(node: u32) -> [u32; 2] {
    [node % 3 + 1, (node + 1) % 3 + 1]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_short_of_space_transfers_its_leadership_while_a_quorum_has_room() {
    let (cluster, low, engines) = RaftTestCluster::three_with_engines().await;
    let set = |node: u32, space| engines[node as usize - 1].set_space(space);
    cluster.propose(low, commands("a", 5, 10)).await;
    set(low, SpaceState::Low);
    let group = &cluster.nodes[&low].group;
    until("the transfer", || !group.leadership().here).await;
    let next = cluster.leader().await;
    assert_ne!(next, low);
    let group = &cluster.nodes[&next].group;
    until("the report", || group.space().short_nodes == [low]).await;
    assert_eq!(group.space().quorum, SpaceState::Ok);
    // The old leader alone completes the quorum, and a voter that has not responded yet ranks below it.
    cluster.await_responsive(next).await;
    let last = group
        .transfer_targets()
        .pop()
        .expect("there are two transfer targets");
    assert_eq!((last.node, last.space), (low, SpaceState::Low));

    // Without a quorum with room, the leader reports both nodes.
    let third = 6 - low - next;
    set(third, SpaceState::Low);
    until("the second report", || {
        group.space().quorum == SpaceState::Low
    })
    .await;
    assert_eq!(group.space().short_nodes, [low.min(third), low.max(third)]);
    set(low, SpaceState::Ok);
    until("space to be available again", || {
        group.space().quorum == SpaceState::Ok
    })
    .await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replication_to_a_full_disk_pauses_unless_the_quorum_needs_it() {
    let (cluster, leader, engines) = RaftTestCluster::three_with_engines().await;
    let set = |node: u32, space| engines[node as usize - 1].set_space(space);
    let [full, third] = others(leader);
    let group = &cluster.nodes[&leader].group;
    let is_paused = || group.space_reports.is_paused(replica(full));
    set(full, SpaceState::Full);
    until("the pause", is_paused).await;
    let before = group.progress().last;
    cluster.propose(leader, commands("a", 20, 10)).await;
    // Several heartbeats and retries pass in this time.
    tokio::time::sleep(Duration::from_millis(500)).await;
    assert!(cluster.nodes[&full].group.progress().last <= before);

    // Deletes and compaction need every replica when the quorum is short.
    set(third, SpaceState::Low);
    cluster.agree(20).await;
    set(third, SpaceState::Ok);
    until("the second pause", is_paused).await;
    cluster.propose(leader, commands("b", 20, 10)).await;
    set(full, SpaceState::Ok);
    cluster.agree(40).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_replica_stopped_by_a_full_disk_restarts_when_there_is_room() {
    let (mut cluster, leader, engines) = RaftTestCluster::three_with_engines().await;
    cluster.propose(leader, commands("a", 20, 10)).await;
    cluster.agree(20).await;
    let engine = &engines[leader as usize - 1];
    let (host, group) = {
        let node = &cluster.nodes[&leader];
        (node.host.clone(), node.group.clone())
    };
    let context = "simulated".to_owned();
    engine.fail_next_write(Error::NoSpace { context });
    let term = group.leadership().term;
    let proposed = group.propose(term, Bytes::from_static(b"b")).await;
    let _ = within("a response", proposed.unwrap()).await;
    until("the stop", || group.progress().stopped.is_some()).await;
    engine.set_space(SpaceState::Full);
    let reason =
        "no space left for storage: simulated; the replica restarts when disk space is freed";
    assert_eq!(group.progress().stopped.as_deref(), Some(reason));
    assert_eq!(host.failure(), None, "the node keeps running");
    assert_eq!(host.restartable(), []);

    engine.set_space(SpaceState::Ok);
    within("the announcement", host.restart_due()).await;
    assert_eq!(host.restartable(), [(GROUP, replica(leader))]);
    assert!(host.release(GROUP, replica(leader)).await);
    let (tape, taped) = Tape::new();
    let started = host.start(GROUP, replica(leader), Box::new(tape)).await;
    let node = cluster.nodes.get_mut(&leader).unwrap();
    (node.group, node.taped) = (started.unwrap(), taped);
    let next = cluster.leader().await;
    // The other two may have received the command that failed here.
    let numbers = cluster.propose(next, commands("c", 1, 10)).await;
    assert!(numbers == [21] || numbers == [22], "{numbers:?}");
    cluster.agree(numbers[0]).await;
    cluster.end().await;
}
