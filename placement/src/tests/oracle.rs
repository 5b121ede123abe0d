//! Tests the oracle on real Raft groups.

use std::sync::Arc;

use caucus_accounts::{FollowCommand, FollowEnvelope, Following};
use caucus_api::placement::{FollowMap, GrantRequest, LastGranted};
use caucus_api::shard::EarlyGrant;
use caucus_api::{PlacementRequestBody, PlacementResponseBody};
use caucus_engine::memory::MemoryEngine;
use caucus_node_client::PlacementClient;
use caucus_ring::Revision;
use caucus_sync::watch;
use tokio::sync::{Semaphore, oneshot};

use super::cluster::{
    LIMIT, PlacementTestNode, call_placement, client, leader, log, map_at, register, replica,
    start, start_serving,
};
use crate::catalog::Command;
use crate::oracle::{OracleError, OracleRequest};

/// The number of blocks that each client requests sequentially.
const ROUNDS: u32 = 200;

async fn block(client: &PlacementClient, count: u32) -> u64 {
    let body = PlacementRequestBody::GrantRequest(GrantRequest {
        count,
        ..GrantRequest::default()
    });
    match call_placement(client, body).await {
        PlacementResponseBody::Granted(granted) => {
            assert_eq!(granted.count, count);
            granted.first
        }
        other => panic!("{other:?}"),
    }
}

async fn last_granted(client: &PlacementClient) -> u64 {
    match call_placement(
        client,
        PlacementRequestBody::LastGranted(LastGranted::default()),
    )
    .await
    {
        PlacementResponseBody::LastGranted(last) => last.revision,
        other => panic!("{other:?}"),
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn restarted_replica_resumes_above_its_ceiling() {
    let engine = MemoryEngine::new();
    let members = start_serving(std::slice::from_ref(&engine)).await;
    let client_before = client(&members);
    assert_eq!(last_granted(&client_before).await, 1);
    assert_eq!(block(&client_before, 5).await, 2);
    assert_eq!(block(&client_before, 1).await, 7);
    assert_eq!(last_granted(&client_before).await, 7);
    // The block exceeds the remaining revisions, so it waits for a raise.
    assert_eq!(block(&client_before, 500_000).await, 8);
    for member in members.into_values() {
        let mut leadership = member.group.watch_leadership();
        member.stop().await;
        let ended = leadership.wait_for(|leadership| !leadership.here);
        ended
            .await
            .expect("a stopped replica is no longer the leader");
    }

    let members = start(&[engine], 1).await;
    let client = client(&members);
    let last = last_granted(&client).await;
    assert!(last >= 500_007, "{last}");
    assert_eq!(block(&client, 1).await, last + 1);
    let catalog = members[&1].placement.view().catalog();
    assert_eq!(
        catalog.epoch().0,
        2,
        "the cluster was initialized and raised exactly once"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn early_grant_needs_two_voters_in_the_oracles_term() {
    let engines: Vec<MemoryEngine> = (0..3).map(|_| MemoryEngine::new()).collect();
    let members = start_serving(&engines).await;
    let client = client(&members);
    // An early grant fails until all replicas know the leader, and during an election.
    let complete_both = async || loop {
        let before = block(&client, 1).await;
        let leading = leader(&members).await;
        let (oracle, follower) = (
            &members[&leading].placement,
            &members[&(leading % 3 + 1)].placement,
        );
        let offers = oracle
            .offer_early_grant(true)
            .zip(follower.offer_early_grant(false));
        if let Some((revision, vote)) = offers
            && let Some(first) = follower.complete_early_grant(&revision)
            && let Some(second) = oracle.complete_early_grant(&vote)
        {
            assert!(
                before < first && first < second,
                "{before} {first} {second}"
            );
            return [(follower, revision), (oracle, vote)];
        }
    };
    let halves = tokio::time::timeout(LIMIT, complete_both()).await;
    for (receiver, offer) in halves.expect("no early grant succeeded") {
        let of_earlier_term = EarlyGrant {
            term: offer.term - 1,
            ..offer.clone()
        };
        assert_eq!(receiver.complete_early_grant(&of_earlier_term), None);
        let without_quorum = EarlyGrant {
            replicas: vec![replica(9)],
            ..offer
        };
        assert_eq!(receiver.complete_early_grant(&without_quorum), None);
    }
}

/// Requests blocks sequentially and returns them in order. Each request consumes a permit.
async fn request_blocks(
    client: PlacementClient,
    count: u32,
    granted: Arc<watch::Sender<u32>>,
    permits: Arc<Semaphore>,
) -> Vec<(u64, u64)> {
    let mut blocks = Vec::new();
    for _ in 0..ROUNDS {
        permits.acquire().await.unwrap().forget();
        let first = block(&client, count).await;
        blocks.push((first, first + u64::from(count) - 1));
        granted.send_modify(|granted| *granted += 1);
    }
    blocks
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn grants_increase_across_leader_changes() {
    let engines: Vec<MemoryEngine> = (0..3).map(|_| MemoryEngine::new()).collect();
    let mut members = start_serving(&engines).await;
    let (granted, mut progress) = watch::channel(0);
    let granted = Arc::new(granted);
    // The permits reserve requests for each leader, however late this thread is scheduled.
    let permits = Arc::new(Semaphore::new(ROUNDS as usize * 3 / 2));
    let requesters: Vec<_> = [1, 7, 30_000]
        .into_iter()
        .map(|count| request_blocks(client(&members), count, granted.clone(), permits.clone()))
        .map(tokio::spawn)
        .collect();

    // Stop the leader midway. The quorum needs two of three nodes, so the next leader stays up and transfers leadership
    // instead.
    progress
        .wait_for(|granted| *granted >= ROUNDS / 2)
        .await
        .unwrap();
    let leading = leader(&members).await;
    members.remove(&leading).unwrap().stop().await;
    let at = *progress.borrow() + ROUNDS / 2;
    permits.add_permits(ROUNDS as usize);
    progress.wait_for(|granted| *granted >= at).await.unwrap();
    let leading = leader(&members).await;
    let other = *members.keys().find(|id| **id != leading).unwrap();
    permits.add_permits(ROUNDS as usize / 4);
    let transfer = members[&leading].group.start_transfer(replica(other)).await;
    transfer.unwrap();
    permits.add_permits(ROUNDS as usize);

    let mut all = Vec::new();
    for requester in requesters {
        let blocks = requester.await.unwrap();
        let rise = blocks.windows(2).all(|pair| pair[0].1 < pair[1].0);
        assert!(rise, "a client's grants decreased");
        all.extend(blocks);
    }
    all.sort_unstable();
    let twice = all.windows(2).find(|pair| pair[0].1 >= pair[1].0);
    assert_eq!(twice, None, "a revision was granted twice");
    let last = last_granted(&client(&members)).await;
    assert!(all.last().unwrap().1 <= last);
}

/// A node without a placement replica can learn of a new leader only from its pending map request.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pending_map_request_returns_on_leader_change() {
    let engines: Vec<MemoryEngine> = (0..3).map(|_| MemoryEngine::new()).collect();
    let members = start_serving(&engines).await;
    let first = leader(&members).await;
    let (before, client) = (members[&first].group.leadership().term, client(&members));
    let other = *members.keys().find(|id| **id != first).unwrap();
    let (follower_client, addr) = (client.clone(), members[&other].addr.clone());
    let waiting = tokio::spawn(async move {
        let follow = PlacementRequestBody::FollowMap(FollowMap {
            known_epoch: u64::MAX,
            wait_ms: 60_000,
            term: before + 1,
        });
        follower_client.call_replica(&addr, follow, 2 * LIMIT).await
    });
    let transfer = members[&first].group.start_transfer(replica(other)).await;
    transfer.unwrap();
    let answered = tokio::time::timeout(LIMIT, waiting).await;
    let answered = answered
        .expect("the response arrives before the wait expires")
        .unwrap();
    assert!(matches!(answered, Ok(PlacementResponseBody::Map(none)) if none.map.is_empty()));
    assert!(client.leading().term > before);
    for member in members.into_values() {
        member.stop().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn skipped_revisions_are_never_granted() {
    let engine = MemoryEngine::new();
    let mut last = 0;
    for skip_to in [1 << 50, 7] {
        let members = start_serving(std::slice::from_ref(&engine)).await;
        let client = client(&members);
        let skip = LastGranted {
            skip_to,
            ..LastGranted::default()
        };
        call_placement(&client, PlacementRequestBody::LastGranted(skip)).await;
        let next = block(&client, 1).await;
        assert!(next > last.max(1 << 50), "{next}");
        last = next;
        for member in members.into_values() {
            member.stop().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_store_keeps_its_first_revision_through_elections_until_the_first_grant() {
    let engine = MemoryEngine::new();
    for (is_empty, grants) in [(true, false), (true, false), (true, true), (false, false)] {
        let members = start_serving(std::slice::from_ref(&engine)).await;
        let client = client(&members);
        assert_eq!(last_granted(&client).await == 1, is_empty);
        // This entry gives a raise the time to reach the log.
        log(&members[&1], Command::RaiseCeiling(Revision(0))).await;
        if grants {
            assert_eq!(block(&client, 1).await, 2);
        }
        for member in members.into_values() {
            member.stop().await;
        }
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_term_consumes_no_retained_revisions() {
    let engines = [MemoryEngine::new()];
    let mut members = start(&engines, 1).await;
    let before = client(&members);
    register(&before, &members, 1).await;
    map_at(&before, &members[&1].addr, |map| map.has_owners()).await;
    let first = block(&before, 20).await;
    for _ in 0..3 {
        members.remove(&1).unwrap().stop().await;
        members = start(&engines, 1).await;
        let after = client(&members);
        let newest = last_granted(&after).await;
        assert!(newest > first + 1000, "{newest}");
        let distance = members[&1].placement.view().holds().distance_of(30, newest);
        assert!(newest.saturating_sub(distance) < first, "{distance}");
        block(&after, 1).await;
    }
    members.remove(&1).unwrap().stop().await;
}

async fn log_follow(node: &PlacementTestNode, command: FollowCommand) {
    let (driver, command) = (0, Some(command));
    log(node, Command::Follow(FollowEnvelope { driver, command })).await;
}

async fn is_refused(node: &PlacementTestNode, request: OracleRequest) -> bool {
    let (sender, response) = oneshot::channel();
    let respond = Box::new(move |granted| _ = sender.send(granted));
    node.placement.oracle.request_revisions(request, respond);
    matches!(response.await.unwrap(), Err(OracleError::Unavailable(_)))
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_follower_grants_nothing_and_continues_above_its_frontier() {
    let set = |serial, is_active| {
        FollowCommand::Set(Following {
            serial,
            is_active,
            ..Following::default()
        })
    };
    let engines = [MemoryEngine::new()];
    let mut members = start(&engines, 1).await;
    let (before, node) = (client(&members), &members[&1]);
    register(&before, &members, 1).await;
    let map = map_at(&before, &node.addr, |map| map.has_owners()).await;
    node.placement.pause(true);
    for group in map.groups() {
        log(node, Command::ActivateGroup(group.id)).await;
    }
    assert_eq!(block(&before, 1).await, 2);

    // The revisions that remain below the ceiling are discarded.
    log_follow(node, set(1, true)).await;
    let ceiling = node.placement.view().applied().ceiling.0;
    assert_eq!(last_granted(&before).await, ceiling);
    assert!(is_refused(node, OracleRequest::Block(1)).await);
    assert!(is_refused(node, OracleRequest::SkipTo(ceiling + 1)).await);
    log_follow(node, FollowCommand::Advance(ceiling + 5)).await;
    assert_eq!(last_granted(&before).await, ceiling + 5);

    members.remove(&1).unwrap().stop().await;
    let mut members = start(&engines, 1).await;
    let (after, node) = (client(&members), &members[&1]);
    assert_eq!(last_granted(&after).await, ceiling + 5);
    assert!(is_refused(node, OracleRequest::Block(1)).await);
    // No request reaches the oracle between these two entries.
    log_follow(node, FollowCommand::Advance(ceiling + 9)).await;
    log_follow(node, set(2, false)).await;
    assert_eq!(block(&after, 1).await, ceiling + 10);
    members.remove(&1).unwrap().stop().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_highest_revision_is_granted_once() {
    let members = start_serving(&[MemoryEngine::new()]).await;
    assert_eq!(last_granted(&client(&members)).await, 1);
    let node = &members[&1];
    assert!(!is_refused(node, OracleRequest::SkipTo(u64::MAX - 1)).await);
    assert!(!is_refused(node, OracleRequest::Block(1)).await);
    assert!(is_refused(node, OracleRequest::Block(1)).await);
    for member in members.into_values() {
        member.stop().await;
    }
}
