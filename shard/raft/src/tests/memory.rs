//! Compares the live heap of a follower with its budget.
//!
//! The allocator counts for each thread. These tests use a single-threaded runtime and the memory engine, so the count
//! covers the whole replica and no other test.

use std::sync::Arc;

use bytes::Bytes;
use caucus_engine::memory::MemoryEngine;
use caucus_fuzz::LiveHeap;
use caucus_peer::{Lane, Service};
use futures::FutureExt;
use futures::future::BoxFuture;
use prost::Message;

use super::contradiction::{LEADER, NODE, TO, membership, request};
use super::support::{LogFixture, append, contents, entry, settle, until, within};
use super::support_cluster::RaftTestCluster;
use crate::net::CALLS_PENDING_MAX;
use crate::types::{EntryPayload, Payload};
use crate::wire::{self, AppendResult, LogId, WireEntry};

/// The term in which the follower starts.
const TERM: u64 = 2;

/// Starts a follower that has only entry 0, and returns a link to it.
async fn follower(engine: &MemoryEngine) -> (RaftTestCluster, Lane) {
    let mut cluster = RaftTestCluster::new();
    cluster.start(NODE, Arc::new(engine.clone())).await.unwrap();
    let lane = cluster.lane(NODE).await;
    let mut first = request((TERM, LEADER));
    first.entries.push(WireEntry {
        membership: Some(membership()),
        ..WireEntry::default()
    });
    let result = send(&lane, Service::RaftAppend, &first).await;
    assert_eq!(result, AppendResult::Matched);
    (cluster, lane)
}

/// Returns the append of one command. All entries after entry 0 have the leader's term.
fn append_of(term: u64, index: u64, bytes: usize) -> wire::AppendRequest {
    let mut message = request((term, LEADER));
    message.prev = Some(match index - 1 {
        0 => LogId::default(),
        index => LogId { term, index },
    });
    let command = vec![7; bytes];
    message.entries.push((&entry(term, index, &command)).into());
    message
}

/// Queues a message immediately, and returns the wait for its result.
fn send(
    lane: &Lane,
    service: Service,
    message: &wire::AppendRequest,
) -> BoxFuture<'static, AppendResult> {
    let response = lane.request(service, message.encode_to_vec().into());
    let response = within("a response", response.unwrap());
    response
        .map(|body| {
            wire::AppendResponse::decode(body.unwrap())
                .unwrap()
                .result()
        })
        .boxed()
}

/// Waits until the follower has received all earlier frames, and its tasks block.
async fn delivered(lane: &Lane) {
    let response = lane.request(Service::RaftBlank, TO.encode_to_vec().into());
    within("the delivery", response.unwrap()).await.unwrap();
    settle().await;
}

/// Lets the leader of `term` resend its backlog on many streams while the follower's disk hangs.
async fn resend_backlog(term: u64) {
    const BACKLOG_BYTES: usize = 2 << 20;
    let engine = MemoryEngine::new();
    let (cluster, lane) = follower(&engine).await;
    engine.hold_syncs();
    let heap = LiveHeap::start();
    let mut results = Vec::new();
    for stream in 1..=10 {
        for index in 1..=4 {
            let mut message = append_of(term, index, BACKLOG_BYTES / 4);
            message.stream = stream;
            results.push(send(&lane, Service::RaftAppend, &message));
        }
        delivered(&lane).await;
        // The log or the core has one copy, and the current stream may have another.
        let bytes = heap.growth_bytes();
        assert!(
            bytes < 3 * BACKLOG_BYTES,
            "{bytes} bytes at stream {stream}"
        );
    }
    let current = results.split_off(results.len() - 4);
    for superseded in results {
        assert_eq!(superseded.await, AppendResult::Unavailable);
    }
    engine.release_syncs();
    for result in current {
        assert_eq!(result.await, AppendResult::Matched);
    }
    cluster.end().await;
}

#[tokio::test]
async fn resent_appends_stay_within_the_budget_while_an_append_hangs() {
    resend_backlog(TERM).await;
}

#[tokio::test]
async fn resent_appends_stay_within_the_budget_while_a_vote_hangs() {
    resend_backlog(TERM + 1).await;
}

#[tokio::test]
async fn pending_heartbeats_and_votes_are_limited_while_a_vote_hangs() {
    let engine = MemoryEngine::new();
    let (cluster, lane) = follower(&engine).await;
    engine.hold_syncs();
    let heartbeat = || send(&lane, Service::RaftHeartbeat, &request((TERM + 1, LEADER)));
    let pending: Vec<_> = (0..CALLS_PENDING_MAX).map(|_| heartbeat()).collect();
    assert_eq!(heartbeat().await, AppendResult::Unavailable);
    let vote = wire::VoteRequest {
        to: TO,
        ..wire::VoteRequest::default()
    };
    let response = cluster.call(NODE, Service::RaftVote, &vote).await;
    assert_eq!(wire::VoteResponse::decode(response).unwrap().vote, None);
    engine.release_syncs();
    for result in pending {
        assert_eq!(result.await, AppendResult::Matched);
    }
    assert_eq!(heartbeat().await, AppendResult::Matched);
    cluster.end().await;
}

#[tokio::test]
async fn an_ended_stream_rejects_further_appends() {
    let (cluster, lane) = follower(&MemoryEngine::new()).await;
    let gap = send(&lane, Service::RaftAppend, &append_of(TERM, 5, 1));
    assert_eq!(gap.await, AppendResult::Conflict);
    settle().await;
    let next = send(&lane, Service::RaftAppend, &append_of(TERM, 1, 1));
    assert_eq!(next.await, AppendResult::Unavailable);
    cluster.end().await;
}

#[tokio::test]
async fn an_idle_stream_does_not_retain_a_removed_replica() {
    let (cluster, _lane) = follower(&MemoryEngine::new()).await;
    let node = &cluster.nodes[&NODE];
    let inbox = node.host.inbox();
    let receiver = Arc::downgrade(&inbox.find(TO).unwrap());
    inbox.remove(TO.group, TO.replica);
    until("the end of the stream", || receiver.strong_count() == 0).await;
    cluster.end().await;
}

#[tokio::test]
async fn a_superseded_snapshot_transfer_does_not_end_its_successor() {
    let (cluster, _lane) = follower(&MemoryEngine::new()).await;
    for sequence in [0, 1, 0, 1] {
        let chunk = wire::SnapshotChunk {
            to: TO,
            vote: request((TERM, LEADER)).vote,
            sequence,
            ..wire::SnapshotChunk::default()
        };
        let response = cluster.call(NODE, Service::RaftSnapshot, &chunk).await;
        let response = wire::SnapshotResponse::decode(response).unwrap();
        assert!(response.accepted, "{}", response.reason);
        settle().await;
    }
    cluster.end().await;
}

#[tokio::test]
async fn mixed_value_sizes_stay_within_the_budget() {
    let (cluster, lane) = follower(&MemoryEngine::new()).await;
    let mut large = append_of(TERM, 1, 64_000);
    large.to.group += 1;
    let heap = LiveHeap::start();
    for index in 1..=100 {
        let other_group = send(&lane, Service::RaftAppend, &large);
        let bytes = [1, 5000][index as usize % 2];
        let small = send(&lane, Service::RaftAppend, &append_of(TERM, index, bytes));
        assert_eq!(other_group.await, AppendResult::Unavailable);
        assert_eq!(small.await, AppendResult::Matched);
    }
    let bytes = heap.growth_bytes();
    assert!(bytes < cluster.options.tail_bytes_max, "{bytes} bytes");
    cluster.end().await;
}

#[tokio::test]
async fn a_cached_command_does_not_pin_its_source_buffer() {
    let rig = LogFixture::memory(&MemoryEngine::new());
    let mut log = rig.log(1);
    let buffer = Bytes::from(b"a command and others".to_vec());
    let mut sliced = entry(1, 0, b"");
    sliced.payload = EntryPayload::Normal(Payload(buffer.slice(2..9)));
    let done = append(&mut log, vec![sliced]).await;
    within("the append", done).await.unwrap();
    assert!(buffer.is_unique());
    assert_eq!(contents(&mut log).await, [(1, 0, "command".into())]);
}
