//! Tests of membership changes during a change of leaders.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use caucus_engine::memory::MemoryEngine;
use caucus_peer::Service;

use super::support::{until, within};
use super::support_cluster::{GROUP, RaftTestCluster, commands, replica};
use crate::Options;
use crate::wire::{self, LogId, WireEntry};

/// The voters before and after node 4 replaces node 3.
const OLD: [u32; 3] = [1, 2, 3];
const NEW: [u32; 3] = [1, 2, 4];

/// Starts a node whose log holds these memberships. The first two are committed.
async fn start_with_log(cluster: &mut RaftTestCluster, node: u32, log: &[&[[u32; 3]]]) {
    let engine = Arc::new(MemoryEngine::new());
    cluster.start(node, engine).await.unwrap();
    if node != 2 {
        cluster.nodes[&node].group.stop_campaigning();
    }
    let id = |index: u64| LogId {
        term: index.min(1),
        index,
    };
    let voters = |nodes: &[u32; 3]| wire::Voters {
        replicas: nodes.map(replica).to_vec(),
    };
    let entry = |(index, sets): (u64, &&[[u32; 3]])| WireEntry {
        log_id: id(index),
        command: None,
        membership: Some(wire::Membership {
            configs: sets.iter().map(voters).collect(),
            nodes: sets.concat().iter().map(|n| (replica(*n), *n)).collect(),
            log_id: None,
        }),
    };
    let append = wire::AppendRequest {
        to: wire::To {
            group: GROUP,
            replica: replica(node),
        },
        vote: wire::Vote {
            term: 1,
            replica: 1,
            committed: true,
        },
        entries: (0..).zip(log).map(entry).collect(),
        commit: Some(id(1)),
        ..wire::AppendRequest::default()
    };
    cluster.call(node, Service::RaftAppend, &append).await;
}

/// Node 1 has appended the new membership, and node 2 is elected without it. If node 2 returned to the old membership at
/// once, nodes 2 and 3 would be a quorum, and so would nodes 1 and 4.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_leader_commits_an_entry_before_it_changes_the_membership() {
    let mut cluster = RaftTestCluster::new();
    cluster.options = Options::default();
    start_with_log(&mut cluster, 1, &[&[OLD], &[OLD, NEW], &[NEW]]).await;
    let first = cluster.stop(1).await;
    for node in [4, 3, 2] {
        start_with_log(&mut cluster, node, &[&[OLD], &[OLD, NEW]]).await;
        // Node 4 votes, but misses the entries of the new leader.
        cluster.nodes[&4].drop_appends(true);
    }
    let leader = cluster.nodes[&2].group.clone();
    until("node 2 to lead", || leader.members().is_some()).await;
    let seen = leader.members().unwrap();
    assert!(seen.is_joint && seen.is_committed, "{seen:?}");
    let old = BTreeSet::from(OLD.map(replica));
    let undo = async {
        // A new leader accepts no entry until a quorum has acknowledged it.
        while leader.set_voters(old.clone(), &seen).await.is_err() {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let undone = tokio::time::timeout(Duration::from_secs(1), undo).await;
    assert!(undone.is_err(), "the change must wait for node 4");
    assert_eq!(leader.log_end().membership_index, 1);

    // Nodes 1 and 4 continue with the new membership, and node 2 has committed nothing that contradicts it.
    let second = cluster.stop(2).await;
    cluster.stop(3).await;
    cluster.start(1, first).await.unwrap();
    let leader = cluster.nodes[&1].group.clone();
    until("node 1 to lead", || leader.leadership().here).await;
    cluster.nodes[&4].drop_appends(false);
    cluster.start(2, second).await.unwrap();
    cluster.nodes[&2].group.stop_campaigning();
    assert_eq!(cluster.leader().await, 1);
    cluster.propose(1, commands("a", 1, 1)).await;
    cluster.agree(1).await;

    // A leader with a committed entry changes the membership.
    let (voters, seen) = ([1, 4].map(replica).into(), leader.members().unwrap());
    let changed = within("the change", leader.set_voters(voters, &seen)).await;
    assert_eq!(changed, Ok(()));
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_change_needs_a_fresh_response_from_a_quorum_of_the_new_voters() {
    let (mut cluster, leader) = RaftTestCluster::three().await;
    cluster.await_responsive(leader).await;
    let group = cluster.nodes[&leader].group.clone();
    let (stopped, running) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    cluster.stop(stopped).await;
    let seen = group.members().unwrap();
    for (other, is_accepted) in [(stopped, false), (running, true)] {
        let voters = BTreeSet::from([leader, other].map(replica));
        let changed = within("the response", group.set_voters(voters, &seen)).await;
        assert_eq!(changed.is_ok(), is_accepted, "{changed:?}");
    }
    cluster.end().await;
}
