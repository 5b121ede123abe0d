//! Tests of one replica and scripted leaders, some of which have lost committed entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caucus_engine::keys;
use caucus_engine::memory::MemoryEngine;
use caucus_peer::Service;
use prost::Message;

use super::support::{entry, until};
use super::support_cluster::{GROUP, RaftTestCluster, replica};
use crate::wire::{self, LogId, WireEntry};
use crate::{HostError, ProtectionCause};

pub(super) const NODE: u32 = 1;
/// The replica that leads term 2.
pub(super) const LEADER: u64 = 7;
pub(super) const TO: wire::To = wire::To {
    group: GROUP,
    replica: 101,
};

/// A message of a leader. Log IDs are pairs of term and index.
#[derive(Debug, Clone, Copy)]
enum LeaderMessage {
    /// The previous entry, and the term and command of the entry after it.
    Append((u64, u64), u64, &'static str),
    /// The previous entry and the committed one.
    Heartbeat(Option<(u64, u64)>, (u64, u64)),
    /// The end of an empty snapshot.
    Snapshot((u64, u64)),
}

fn id((term, index): (u64, u64)) -> LogId {
    LogId { term, index }
}

pub(super) fn request((term, replica): (u64, u64)) -> wire::AppendRequest {
    let committed = true;
    wire::AppendRequest {
        to: TO,
        vote: wire::Vote {
            term,
            replica,
            committed,
        },
        ..wire::AppendRequest::default()
    }
}

/// The replica is a learner, so it starts no elections.
pub(super) fn membership() -> wire::Membership {
    let replicas = vec![LEADER];
    wire::Membership {
        configs: vec![wire::Voters { replicas }],
        nodes: BTreeMap::from([(LEADER, 7), (replica(NODE), NODE)]),
        log_id: None,
    }
}

/// Starts a replica with entries 1 and 2 of term 1, and entries 3 to 6 of term 2. Only entry 6 is not committed.
async fn start(mut cluster: RaftTestCluster) -> RaftTestCluster {
    let engine = Arc::new(MemoryEngine::new());
    cluster.start(NODE, engine).await.unwrap();
    let mut append = request((2, LEADER));
    append.entries.push(WireEntry {
        membership: Some(membership()),
        ..WireEntry::default()
    });
    for (index, term) in (1..).zip([1, 1, 2, 2, 2, 2]) {
        append.entries.push((&entry(term, index, b"old")).into());
    }
    append.commit = Some(id((2, 5)));
    cluster.call(NODE, Service::RaftAppend, &append).await;
    cluster.agree(5).await;
    cluster
}

/// Returns whether the replica has processed the message, with any result.
async fn send(cluster: &RaftTestCluster, leader: (u64, u64), sent: LeaderMessage) -> bool {
    let mut append = request(leader);
    append.stream = 1;
    let service = match sent {
        LeaderMessage::Append(prev, term, command) => {
            append.prev = Some(id(prev));
            append.entries = vec![(&entry(term, prev.1 + 1, command.as_bytes())).into()];
            Service::RaftAppend
        }
        LeaderMessage::Heartbeat(prev, commit) => {
            (append.prev, append.commit) = (prev.map(id), Some(id(commit)));
            Service::RaftHeartbeat
        }
        LeaderMessage::Snapshot(last) => {
            let chunk = snapshot(append.vote, id(last));
            let body = cluster.call(NODE, Service::RaftSnapshot, &chunk).await;
            return wire::SnapshotResponse::decode(body).unwrap().accepted;
        }
    };
    let body: Bytes = cluster.call(NODE, service, &append).await;
    wire::AppendResponse::decode(body).unwrap().result() != wire::AppendResult::Unavailable
}

fn snapshot(vote: wire::Vote, last: LogId) -> wire::SnapshotChunk {
    let end = wire::SnapshotEnd {
        applied: wire::Applied {
            last: Some(last),
            membership: membership(),
        },
        pairs: 0,
        is_disputed: false,
        hash: xxhash_rust::xxh3::Xxh3::new().digest(),
    };
    wire::SnapshotChunk {
        to: TO,
        vote,
        end: Some(end),
        ..wire::SnapshotChunk::default()
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_stops_if_a_leader_contradicts_its_committed_log() {
    use LeaderMessage::{Append, Heartbeat, Snapshot};
    let cases = [
        // The first entry of a leader with a shorter log.
        ((3, 8), Append((2, 3), 3, "new")),
        ((3, 8), Append((2, 4), 3, "new")),
        ((3, 8), Append((3, 5), 3, "new")),
        ((3, 8), Heartbeat(None, (3, 4))),
        ((3, 8), Heartbeat(Some((3, 4)), (3, 9))),
        // A leader that has none of the entries of term 2.
        ((3, 8), Append((1, 3), 1, "new")),
        ((3, 8), Append((1, 9), 3, "new")),
        // A second election in term 2.
        ((2, 8), Heartbeat(None, (1, 2))),
        ((2, LEADER), Append((2, 3), 2, "new")),
        ((3, 8), Snapshot((3, 5))),
        ((3, 8), Snapshot((1, 4))),
        ((3, 8), Snapshot((1, 9))),
    ];
    for (leader, sent) in cases {
        let cluster = start(RaftTestCluster::new()).await;
        assert!(!send(&cluster, leader, sent).await, "{sent:?}");
        let node = &cluster.nodes[&NODE];
        let reason = node.group.progress().stopped.expect("a stopped replica");
        assert!(reason.contains("have lost writes"), "{sent:?}: {reason}");
        assert_eq!(node.host.contradicted_replicas(), [(GROUP, TO.replica)]);
        assert_eq!(node.group.log.last(), Some(id((2, 6))), "{sent:?}");
        assert!(node.group.is_corrupt(), "the replica must serve no reads");
        assert_eq!(node.host.failure(), None);
        cluster.end().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_follows_any_leader_that_raft_allows() {
    use LeaderMessage::{Append, Heartbeat, Snapshot};
    let cases = [
        // A new leader replaces the uncommitted entry, repeats a committed one, probes, or knows an earlier commit.
        ((3, 8), Append((2, 5), 3, "new")),
        ((3, 8), Append((1, 2), 2, "old")),
        ((3, 8), Append((3, 9), 3, "new")),
        ((3, 8), Heartbeat(None, (1, 2))),
        ((3, 8), Snapshot((2, 4))),
        // A deposed leader.
        ((1, 8), Append((1, 2), 1, "new")),
    ];
    for (leader, sent) in cases {
        let cluster = start(RaftTestCluster::new()).await;
        assert!(send(&cluster, leader, sent).await, "{sent:?}");
        assert_eq!(cluster.nodes[&NODE].group.progress().stopped, None);
        cluster.end().await;
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn contradicted_replica_stays_stopped_and_is_never_deleted() {
    let (mut cluster, directory) = (RaftTestCluster::new(), tempfile::tempdir().unwrap());
    cluster.marks = Some(directory.path().join("SYNCED"));
    let mut cluster = start(cluster).await;
    // The replica remembers its commit across a restart.
    let engine = cluster.stop(NODE).await;
    cluster.start(NODE, engine).await.unwrap();
    assert!(!send(&cluster, (3, 8), LeaderMessage::Append((2, 4), 3, "new")).await);

    let node = &cluster.nodes[&NODE];
    node.host.quarantine_diverged(&node.group, 5).await;
    assert!(!node.host.wipe(GROUP, TO.replica).await.unwrap());
    let engine = cluster.stop(NODE).await;
    let host = cluster.open_host(NODE, engine.clone()).unwrap().0;
    assert_eq!(host.contradicted_replicas(), [(GROUP, TO.replica)]);
    assert!(!host.wipe(GROUP, TO.replica).await.unwrap());
    until("the measurement", || host.set_aside_bytes() > 0).await;
    host.discard_set_aside().await.unwrap();
    assert_eq!(host.stored(), [(GROUP, TO.replica)]);
    host.shutdown().await;
    match cluster.start(NODE, engine).await {
        Err(HostError::Quarantined { reason, .. }) => assert!(reason.contains("have lost")),
        other => panic!("{other:?}"),
    }
}

/// A replica that was stopped during a group recovery may have more entries than the survivor.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn group_recovery_is_not_reported_as_lost_writes() {
    let cluster = start(RaftTestCluster::new()).await;
    let sent = LeaderMessage::Append((2, 3), 1_000_003, "new");
    assert!(!send(&cluster, (1_000_004, 8), sent).await);
    let host = &cluster.nodes[&NODE].host;
    until("the quarantine", || !host.corrupt_replicas().is_empty()).await;
    assert_eq!(host.contradicted_replicas(), []);
    assert!(host.wipe(GROUP, TO.replica).await.unwrap());
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn protected_replica_is_set_aside_and_measured() {
    let cluster = start(RaftTestCluster::new()).await;
    let host = &cluster.nodes[&NODE].host;
    let protected = host.protect((GROUP, TO.replica), ProtectionCause::Recovery, true);
    protected.await.unwrap();
    assert!(!host.wipe(GROUP, TO.replica).await.unwrap());
    assert!(host.stored().is_empty());
    until("the measurement", || host.set_aside_bytes() > 0).await;
    host.discard_set_aside().await.unwrap();
    assert!(host.set_aside_copies().is_empty());
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn replica_that_missed_a_mismatch_learns_of_it_from_a_snapshot() {
    for is_disputed in [false, true] {
        let cluster = start(RaftTestCluster::new()).await;
        let mut chunk = snapshot(request((2, LEADER)).vote, id((2, 9)));
        let end = chunk.end.as_mut().unwrap();
        let pair = wire::Pair {
            // The record of the applied position, without its storage id.
            key: keys::meta(0, 1).slice(4..),
            value: end.applied.encode_to_vec().into(),
        };
        let mut hash = xxhash_rust::xxh3::Xxh3::new();
        for part in [&pair.key, &pair.value] {
            hash.update(&(part.len() as u64).to_le_bytes());
            hash.update(part);
        }
        (end.pairs, end.hash, end.is_disputed) = (1, hash.digest(), is_disputed);
        chunk.pairs.push(pair);
        cluster.call(NODE, Service::RaftSnapshot, &chunk).await;
        let node = &cluster.nodes[&NODE];
        assert_eq!(node.host.set_aside_copies().len(), usize::from(is_disputed));
        assert_eq!(node.group.is_disputed(), is_disputed);
        cluster.end().await;
    }
}
