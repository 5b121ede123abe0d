//! Tests of graceful leadership transfer.

use std::time::Duration;

use bytes::Bytes;
use caucus_sync::atomic::{AtomicBool, Ordering};
use tokio::time::Instant;

use super::support::{TEST_TIMEOUT, until, within};
use super::support_cluster::{RaftTestCluster, commands, replica};
use crate::{Group, ProposeError, TransferError};

/// Proposes commands in the current term until the replica is no longer the leader, and returns the number committed.
async fn propose_on(group: &Group, is_done: &AtomicBool) -> u64 {
    let term = group.leadership().term;
    let mut done = 0;
    while !is_done.load(Ordering::Relaxed) {
        let response = group
            .propose(term, Bytes::from_static(b"on"))
            .await
            .unwrap();
        match response.await {
            Ok(_) => done += 1,
            Err(ProposeError::NotLeader { .. }) => break,
            // Any other error would leave the outcome unknown.
            Err(error) => panic!("after {done} commands: {error}"),
        }
    }
    done
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leadership_transfer_loses_no_command() {
    let (cluster, leader) = RaftTestCluster::three().await;
    let old = &cluster.nodes[&leader];
    let is_done = AtomicBool::new(false);
    let proposing = futures::future::join_all((0..8).map(|_| propose_on(&old.group, &is_done)));
    let giving_up = async {
        let kept = old
            .host
            .transfer_all_leaderships(Instant::now() + TEST_TIMEOUT)
            .await;
        is_done.store(true, Ordering::Relaxed);
        kept
    };
    let (done, kept) = within("another leader", async {
        tokio::join!(proposing, giving_up)
    })
    .await;
    assert_eq!(kept, 0);
    let next = cluster.leader().await;
    assert_ne!(next, leader);
    let done: u64 = done.iter().sum();
    assert_eq!(cluster.propose(next, commands("b", 1, 1)).await, [done + 1]);
    cluster.agree(done + 1).await;
    // The replica no longer campaigns, but can still be a transfer target.
    assert!(old.group.is_campaigning_disabled());
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn transfer_to_a_lagging_voter_is_rejected() {
    let (mut cluster, leader) = RaftTestCluster::three().await;
    let away = leader % 3 + 1;
    cluster.stop(away).await;
    cluster.propose(leader, commands("a", 2000, 1)).await;
    cluster.await_responsive(leader).await;
    let group = &cluster.nodes[&leader].group;
    let term = group.leadership().term;
    let transfer_targets: Vec<u64> = group
        .transfer_targets()
        .iter()
        .map(|transfer_target| transfer_target.replica)
        .collect();
    let there = (1..=3).find(|node| ![leader, away].contains(node)).unwrap();
    assert_eq!(
        transfer_targets,
        [replica(there), replica(away)],
        "the caught-up voter comes first"
    );
    let limit = Duration::from_secs(1);
    for (to, why) in [
        (replica(away), TransferError::Behind),
        (group.replica(), TransferError::NoVoter),
        (7, TransferError::NoVoter),
    ] {
        let handed = within("a response", group.transfer_lead(to, limit)).await;
        assert_eq!(handed, Err(why));
    }
    assert_eq!(cluster.propose(leader, commands("b", 1, 1)).await, [2001]);
    assert_eq!(group.leadership().term, term, "the leader did not change");
    let follower = &cluster.nodes[&there].group;
    let handed = within("a response", follower.transfer_lead(replica(leader), limit)).await;
    assert_eq!(handed, Err(TransferError::NotLeader));
    cluster.end().await;
}

/// Without writes, a stopped voter lags by no entry. Each follower is stopped in turn, so that the tie-break cannot
/// decide the test.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_stopped_voter_of_an_idle_group_is_the_last_transfer_target() {
    let (mut cluster, leader) = RaftTestCluster::three().await;
    let group = cluster.nodes[&leader].group.clone();
    let followers = [leader % 3 + 1, (leader + 1) % 3 + 1];
    for [away, there] in [followers, [followers[1], followers[0]]] {
        let engine = cluster.stop(away).await;
        until("the voter is unresponsive", || {
            !group.keeps_up(replica(away)) && group.keeps_up(replica(there))
        })
        .await;
        let targets = group.transfer_targets();
        let targets: Vec<_> = targets
            .iter()
            .map(|it| (it.node, it.is_responsive))
            .collect();
        assert_eq!(targets, [(there, true), (away, false)]);
        cluster.start(away, engine).await.unwrap();
        until("the voter responds", || group.keeps_up(replica(away))).await;
    }
    cluster.end().await;
}

/// Timers fire in order, so a slow machine cannot fail the test.
#[tokio::test]
async fn a_resignation_ends_at_its_deadline_although_all_voters_lag() {
    let (mut cluster, leader) = RaftTestCluster::three().await;
    let group = cluster.nodes[&leader].group.clone();
    for follower in [leader % 3 + 1, (leader + 1) % 3 + 1] {
        cluster.stop(follower).await;
    }
    let term = group.leadership().term;
    let _uncommitted = group.propose(term, Bytes::from_static(b"on")).await;
    let deadline = Instant::now() + Duration::from_millis(20);
    let late = deadline + Duration::from_millis(200);
    let resigned = tokio::time::timeout_at(late, group.resign_leadership(deadline)).await;
    assert!(resigned.is_ok(), "the resignation overran its deadline");
    cluster.end().await;
}
