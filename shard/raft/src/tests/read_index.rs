//! Tests of which leader a replica supports, and how a leader evaluates the responses.

use caucus_engine::memory::MemoryEngine;
use openraft::storage::RaftLogStorage;

use super::support::{LogFixture, settle, within};
use super::support_cluster::{RaftTestCluster, commands, replica};
use crate::log::LogHandle;
use crate::types::Vote;
use crate::wire;
use crate::{Backing, ConfirmError};

fn vote_for(term: u64, replica: u64) -> Vote {
    let committed = false;
    wire::Vote {
        term,
        replica,
        committed,
    }
    .into()
}

#[tokio::test]
async fn a_vote_counts_before_it_is_durable() {
    let engine = MemoryEngine::new();
    let rig = LogFixture::memory(&engine);
    let mut log = rig.log(1);
    assert!(log.0.supports_leader(1, 1), "nothing was promised yet");
    log.save_vote(&vote_for(4, 1)).await.unwrap();
    assert!(log.0.supports_leader(4, 1) && log.0.supports_leader(5, 3));
    engine.hold_syncs();
    let mut voter = log.clone();
    let mut saved = Box::pin(async move { voter.save_vote(&vote_for(5, 2)).await });
    assert!(futures::poll!(&mut saved).is_pending());
    settle().await;
    assert!(futures::poll!(&mut saved).is_pending());
    let supported = |log: &LogHandle| {
        let queries = [(4, 1), (5, 1), (5, 2), (6, 1)];
        queries.map(|(term, leader)| log.0.supports_leader(term, leader))
    };
    assert_eq!(supported(&log), [false, false, true, true]);
    engine.release_syncs();
    within("the vote", saved).await.unwrap();
    assert_eq!(supported(&log), [false, false, true, true]);
    let rig = LogFixture::memory(&engine.crash());
    assert_eq!(supported(&rig.log(1)), [false, false, true, true]);
}

/// The followers have persisted votes for other candidates, but the leader does not know yet.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn outvoted_leader_cannot_confirm() {
    let (cluster, leader) = RaftTestCluster::three().await;
    cluster.propose(leader, commands("a", 10, 1)).await;
    cluster.agree(10).await;
    let group = &cluster.nodes[&leader].group;
    let term = group.leadership().term;
    let promise = async |node: u32| {
        let mut log = LogHandle(cluster.nodes[&node].group.log.clone());
        let vote = vote_for(term + 1, replica(node));
        log.save_vote(&vote).await.unwrap();
    };
    promise(leader % 3 + 1).await;
    // One vote is not enough to elect another leader.
    let confirmed = within("a confirmation", group.confirm()).await.unwrap();
    assert_eq!(confirmed.term, term);
    promise((leader + 1) % 3 + 1).await;
    let refused = within("a refusal", group.confirm()).await;
    assert_eq!(refused, Err(ConfirmError::NotLeader { leader: None }));
    assert!(
        group.leadership().here,
        "the leader does not know that it was outvoted"
    );
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn follower_backing_replaces_a_round_until_either_replica_votes_again() {
    let (cluster, leader) = RaftTestCluster::three().await;
    cluster.propose(leader, commands("a", 10, 1)).await;
    cluster.agree(10).await;
    let group = &cluster.nodes[&leader].group;
    let confirmed = within("a confirmation", group.confirm()).await.unwrap();
    let follower = &cluster.nodes[&(leader % 3 + 1)].group;
    let mut led = follower.watch_leadership();
    let knows = led.wait_for(|led| led.leader == Some(leader));
    within("the follower to learn its leader", knows)
        .await
        .unwrap();
    let backing = follower.backing().unwrap();
    assert_eq!(group.confirm_by(backing), Some(confirmed));
    assert_eq!(group.backing(), None);
    for replica in [group.replica(), 999] {
        let alone = Backing { replica, ..backing };
        assert_eq!(group.confirm_by(alone), None, "{replica}");
        assert_eq!(
            follower.confirm_by(alone),
            None,
            "a follower cannot confirm"
        );
    }
    let vote = vote_for(confirmed.term + 1, replica((leader + 1) % 3 + 1));
    LogHandle(follower.log.clone())
        .save_vote(&vote)
        .await
        .unwrap();
    assert_eq!(group.confirm_by(follower.backing().unwrap()), None);
    LogHandle(group.log.clone()).save_vote(&vote).await.unwrap();
    assert_eq!(group.confirm_by(backing), None);
    cluster.end().await;
}
