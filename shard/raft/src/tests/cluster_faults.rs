//! Tests of a three-replica group with stopped, failing or corrupt replicas.

use std::sync::Arc;

use bytes::Bytes;
use caucus_engine::memory::MemoryEngine;
use caucus_engine::{Direction, Engine, Error, Reader as _, Space, WriteBatch, keys};

use super::support::{Tape, until, within};
use super::support_cluster::{GROUP, RaftTestCluster, commands, replica};
use crate::state::Places;
use crate::{ConfirmError, HostError, ProposeError};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn new_leader_is_elected_when_the_leader_stops() {
    let (mut cluster, leader) = RaftTestCluster::three().await;
    cluster.propose(leader, commands("a", 50, 10)).await;
    cluster.agree(50).await;
    let old = cluster.nodes[&leader].group.clone();
    let term = old.leadership().term;
    let engine = cluster.stop(leader).await;
    until("the stopped replica steps down", || !old.leadership().here).await;
    let response = old.propose(term, Bytes::from_static(b"late")).await;
    match response {
        Ok(response) => assert!(within("a response", response).await.is_err()),
        Err(error) => assert!(matches!(error, ProposeError::Stopped(_)), "{error:?}"),
    }
    let confirmed = within("a response", old.confirm()).await;
    assert!(
        matches!(confirmed, Err(ConfirmError::Stopped(_))),
        "{confirmed:?}"
    );
    let next = cluster.leader().await;
    assert!(cluster.nodes[&next].group.leadership().term > term);
    assert_eq!(cluster.propose(next, commands("b", 1, 10)).await, [51]);
    cluster.start(leader, engine).await.unwrap();
    cluster.agree(51).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn nothing_is_confirmed_or_committed_without_a_quorum() {
    let (mut cluster, leader) = RaftTestCluster::three().await;
    cluster.propose(leader, commands("a", 1, 10)).await;
    let state = cluster.agree(1).await;
    let mut engines = Vec::new();
    for node in (1..=3).filter(|node| *node != leader) {
        engines.push((node, cluster.stop(node).await));
    }
    let group = cluster.nodes[&leader].group.clone();
    let term = group.leadership().term;
    let proposed = group.propose(term, Bytes::from_static(b"b")).await.unwrap();
    let confirmed = within("a refusal", group.confirm()).await;
    assert!(
        matches!(
            confirmed,
            Err(ConfirmError::NoQuorum | ConfirmError::NotLeader { .. })
        ),
        "{confirmed:?}"
    );
    assert_eq!(cluster.nodes[&leader].taped.borrow().count, state.count);
    for (node, engine) in engines {
        cluster.start(node, engine).await.unwrap();
    }
    // The proposal is rejected, lost or committed. In each case the replicas agree and the proposer gets a result.
    let answered = within("a response", proposed).await;
    let now = cluster.leader().await;
    let mut count = 1 + u64::from(answered.is_ok());
    if matches!(answered, Err(ProposeError::Unknown)) {
        let group = &cluster.nodes[&now].group;
        within("a confirmation", group.confirm()).await.unwrap();
        count = cluster.nodes[&now].taped.borrow().count;
    }
    cluster.agree(count).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_with_a_failed_disk_is_replaced() {
    let (mut cluster, leader, engines) = RaftTestCluster::three_with_engines().await;
    cluster.propose(leader, commands("a", 20, 10)).await;
    cluster.agree(20).await;
    let engine = &engines[leader as usize - 1];
    engine.fail_next_sync(Error::Io {
        context: "simulated".to_owned(),
    });
    let group = cluster.nodes[&leader].group.clone();
    let term = group.leadership().term;
    let lost = group.propose(term, Bytes::from_static(b"b")).await.unwrap();
    let lost = within("a response", lost).await;
    until("the leader steps down", || !group.leadership().here).await;
    until("the replica stops", || group.progress().stopped.is_some()).await;
    let reason = "storage has failed and must be reopened: storage I/O failed: simulated";
    assert_eq!(
        cluster.nodes[&leader].host.failure().as_deref(),
        Some(reason)
    );
    cluster.stop(leader).await;
    let next = cluster.leader().await;
    let numbers = cluster.propose(next, commands("c", 1, 10)).await;
    // The other two replicas may already have received the failed command.
    assert!(
        numbers == [21] && lost.is_err() || numbers == [22],
        "{numbers:?}"
    );
    cluster.agree(numbers[0]).await;
    // The previously synced data is enough to rejoin.
    let engine = Arc::new(engine.crash());
    cluster.start(leader, engine).await.unwrap();
    cluster.agree(numbers[0]).await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn corrupt_replica_stays_stopped_and_keeps_its_data() {
    let (mut cluster, leader) = RaftTestCluster::three().await;
    cluster.propose(leader, commands("a", 20, 10)).await;
    cluster.agree(20).await;
    let away = leader % 3 + 1;
    let engine = cluster.stop(away).await;
    let places = Places::open(engine.clone()).unwrap();
    let storage = places.of(GROUP, replica(away)).unwrap().log;
    let key = keys::entry(storage, 5);
    let mut record = engine.get(Space::Log, &key).unwrap().unwrap().to_vec();
    *record.last_mut().unwrap() ^= 1;
    let mut batch = WriteBatch::new();
    batch.put(Space::Log, key.clone(), record.clone());
    engine.write(batch).unwrap();
    match cluster.start(away, engine.clone()).await {
        Err(HostError::Quarantined { group, .. }) => assert_eq!(group, GROUP),
        Err(other) => panic!("{other}"),
        Ok(()) => panic!("the corruption was not detected"),
    }
    let kept = engine.get(Space::Log, &key).unwrap().unwrap();
    assert_eq!(kept, record, "the record must not be repaired or removed");
    assert_eq!(cluster.propose(leader, commands("b", 1, 10)).await, [21]);
    cluster.agree(21).await;
    cluster.end().await;
}

/// The corruption may be in history, which clients read but apply never does. Other replicas have it intact.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn leader_that_detects_state_corruption_is_replaced() {
    let (mut cluster, leader, engines) = RaftTestCluster::three_with_engines().await;
    cluster.propose(leader, commands("a", 20, 10)).await;
    let view = cluster.nodes[&leader].group.view().clone();
    let key = keys::meta(view.storage(), u8::MAX);
    let mut batch = WriteBatch::new();
    batch.put(Space::State, key.clone(), Bytes::from_static(b"past"));
    let engine = &engines[leader as usize - 1];
    engine.write(batch).unwrap();
    assert!(engine.corrupt_detectably(Space::State, &key));
    cluster.propose(leader, commands("b", 1, 10)).await;

    let snapshot = view.engine().snapshot();
    let range = keys::prefix_range(view.storage());
    let mut scan = snapshot
        .scan(Space::State, &range.start, &range.end, Direction::Reverse)
        .unwrap();
    let damage = std::iter::from_fn(|| scan.next().transpose()).find_map(Result::err);
    assert!(
        damage
            .expect("the scan reaches the corrupt key")
            .is_corruption()
    );
    let group = cluster.nodes[&leader].group.clone();
    until("the leader steps down", || !group.leadership().here).await;
    until("the replica stops", || group.progress().stopped.is_some()).await;
    let reason = group.progress().stopped.unwrap();
    assert!(reason.starts_with("storage is corrupt: "), "{reason}");
    assert_eq!(cluster.nodes[&leader].host.failure(), None);
    cluster.stop(leader).await;
    let next = cluster.leader().await;
    assert_eq!(cluster.propose(next, commands("c", 1, 10)).await, [22]);
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn quarantine_lasts_until_the_wipe_is_durable() {
    let (mut cluster, engine) = (RaftTestCluster::new(), MemoryEngine::new());
    cluster.start(1, Arc::new(engine.clone())).await.unwrap();
    let (node, id) = (&cluster.nodes[&1], replica(1));
    node.host.quarantine_diverged(&node.group, 0).await;
    let context = "simulated".to_owned();
    engine.fail_next_write(Error::NoSpace { context });
    assert!(node.host.wipe(GROUP, id).await.is_err());
    assert_eq!(node.host.stored(), [(GROUP, id)]);
    let started = node.host.start(GROUP, id, Box::new(Tape::new().0)).await;
    assert!(matches!(started, Err(HostError::Quarantined { .. })));

    assert!(node.host.wipe(GROUP, id).await.unwrap());
    let places = Places::open(Arc::new(engine.crash())).unwrap();
    assert!(places.was_wiped(GROUP, id).unwrap());
    cluster.end().await;
}

/// The replica's disk is slow, so it has many pending writes when it is wiped.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn wiped_replica_performs_no_further_writes() {
    let (mut cluster, leader, engines) = RaftTestCluster::three_with_engines().await;
    cluster.propose(leader, commands("a", 20, 10)).await;
    cluster.agree(20).await;
    let away = leader % 3 + 1;
    let engine = &engines[away as usize - 1];
    let place = Places::open(cluster.nodes[&away].engine.clone()).unwrap();
    let place = place.of(GROUP, replica(away)).unwrap();
    engine.hold_syncs();
    for round in 0..10 {
        cluster.propose(leader, commands("b", 10, round)).await;
    }
    let host = cluster.nodes[&away].host.clone();
    let log = cluster.nodes[&away].group.log.clone();
    until("entries to wait for the disk", || engine.held_syncs() > 0).await;
    let wiping = tokio::spawn({
        let host = host.clone();
        async move { host.wipe(GROUP, replica(away)).await }
    });
    until("the wipe to begin", || {
        wiping.is_finished() || log.broken().is_some()
    })
    .await;
    engine.release_syncs();
    within("the wipe", wiping).await.unwrap().unwrap();
    // The writer runs in order, so all earlier writes are done once this new replica is elected.
    let other = host.start(GROUP + 1, 1, Box::new(Tape::new().0)).await;
    let other = other.unwrap();
    other.initialize([(1, away)].into()).await.unwrap();
    until("another group", || other.leadership().here).await;
    for (space, storage) in [(Space::Log, place.log), (Space::State, place.state)] {
        let left = keys::prefix_range(storage);
        let mut scan = engine
            .scan(space, &left.start, &left.end, Direction::Forward)
            .unwrap();
        assert_eq!(scan.next().unwrap(), None, "{space:?}");
    }
    cluster.stop(away).await;
    cluster.end().await;
}
