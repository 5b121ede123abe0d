//! Tests that overlapping transactions cannot starve a read. The tests act as the coordinator, and group 1 is the participant.

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::shard::lease_call::Call;
use caucus_api::shard::{
    AttachedTo, Commit, Compact, Get, History, LeaseCall, List, Put, Request, Resolve,
};
use caucus_api::txn::TxnBuilder;
use caucus_api::{ReplyBody, RequestBody, WriteAction};
use caucus_state::ReplicaView;

use super::lock_queue::assert_prepared;
use super::support::{PendingTestReply, TestShardCluster, keys, outcome, value};
use super::transactions::text;
use crate::RevisionSource;
use crate::read::ReadRequest;
use crate::read::barrier::{ReadBarrier, ReadStep};

async fn participant() -> TestShardCluster {
    let cluster = TestShardCluster::one().await;
    cluster.block_status_queries();
    cluster
}

fn prepare(cluster: &TestShardCluster, attempt: u64, txn: TxnBuilder) -> PendingTestReply {
    let step = cluster.prepare_step((1, &cluster.key(2, 0)), txn, [attempt; 2], true);
    cluster.send(1, step)
}

async fn lock(cluster: &TestShardCluster, attempt: u64, key: &Bytes) {
    let vote = prepare(cluster, attempt, TxnBuilder::new().add(key, 1));
    assert_prepared(vote.reply().await);
}

async fn grant(cluster: &TestShardCluster) -> u64 {
    cluster.oracle.request_revisions(1).await.unwrap()
}

async fn commit(cluster: &TestShardCluster, attempt: u64, revision: u64) {
    let commit = WriteAction::Commit(Commit {
        attempt,
        revision,
        path: vec![true],
    });
    let step = cluster.step(1, &cluster.key(2, 0), commit);
    cluster.call(step).await;
}

/// Runs two confirmation rounds, after which an earlier read has either finished or met a lock.
async fn assert_waits(cluster: &TestShardCluster, read: &mut PendingTestReply) {
    for _ in 0..2 {
        assert_eq!(cluster.read_of(1, &cluster.key(1, 9)).await, None);
    }
    assert!(read.is_open());
}

async fn blocked(cluster: &TestShardCluster, request: Request) -> PendingTestReply {
    let mut read = cluster.send(1, request);
    assert_waits(cluster, &mut read).await;
    read
}

fn view(cluster: &TestShardCluster) -> Arc<ReplicaView> {
    cluster.nodes[&1].shard.published(1).view()
}

#[tokio::test]
async fn reads_of_a_key_do_not_wait_for_its_next_holder() {
    let cluster = participant().await;
    let key = cluster.key(1, 0);
    lock(&cluster, 1000, &key).await;
    let next = prepare(&cluster, 1001, TxnBuilder::new().add(&key, 1));
    let history = RequestBody::History(History {
        key: key.clone(),
        below: 0,
        limit: 10,
    });
    let history = blocked(&cluster, cluster.request(history)).await;
    let get = blocked(&cluster, cluster.get(&key)).await;
    let revision = grant(&cluster).await;
    commit(&cluster, 1000, revision).await;
    assert_prepared(next.reply().await);
    assert_eq!(value(get.reply().await), text("1"));
    let Some(ReplyBody::Changes(found)) = history.reply().await.body else {
        panic!("the history read failed");
    };
    assert_eq!(found.changes[0].revision, revision);
    cluster.end().await;
}

#[tokio::test]
async fn a_listing_waits_at_most_twice_and_shows_one_revision() {
    let cluster = participant().await;
    let [first, second, third, unlocked] = [0, 1, 2, 3].map(|number| cluster.key(1, number));
    lock(&cluster, 1000, &first).await;
    let mut listing = blocked(&cluster, cluster.list(b"", b"")).await;
    lock(&cluster, 1001, &second).await;
    let (lower, higher) = (grant(&cluster).await, grant(&cluster).await);
    commit(&cluster, 1000, higher).await;
    assert_waits(&cluster, &mut listing).await;
    lock(&cluster, 1002, &third).await;
    let later = cluster.call(cluster.put(&unlocked, "later")).await;
    let omitted = later.position.expect("a write has a position");
    outcome(later);
    commit(&cluster, 1001, lower).await;
    let reply = listing.reply().await;
    assert!(reply.position.is_some_and(|at| at.index < omitted.index));
    let mut expected = vec![first, second];
    expected.sort();
    assert_eq!((reply.revision, keys(reply)), (higher, expected));
    cluster.end().await;
}

/// Neither a Prepare nor an Abort raises the highest revision, so all attempts have the same floor.
#[tokio::test]
async fn aborting_transactions_starve_no_reader() {
    let cluster = participant().await;
    let lease = cluster.lease_id(1, 0);
    let attach = |attempt, number| {
        let put = Put {
            lease,
            ..Put::default()
        };
        let txn = TxnBuilder::new().put(&cluster.key(1, number), put);
        prepare(&cluster, attempt, txn).reply()
    };
    assert_prepared(attach(1001, 0).await);
    let revision = grant(&cluster).await;
    let list = |revision| {
        RequestBody::List(List {
            vnodes: cluster.vnodes(1).to_packed().into(),
            limit: 10,
            revision,
            ..List::default()
        })
    };
    let call = Some(Call::Attached(AttachedTo {
        id: lease,
        ..AttachedTo::default()
    }));
    let mut reads = Vec::new();
    for body in [
        list(0),
        list(revision),
        RequestBody::Lease(LeaseCall { call }),
        RequestBody::Resolve(Resolve { revision }),
        RequestBody::Compact(Compact {
            revision,
            keeps_history: false,
            breaks_pins: false,
        }),
    ] {
        reads.push(blocked(&cluster, cluster.request(body)).await);
    }
    assert_prepared(attach(1000, 1).await);
    cluster.unlock(1, &cluster.key(2, 0), 1001).await;
    for read in reads {
        let body = read.reply().await.body;
        assert!(!matches!(body, Some(ReplyBody::Error(_))), "{body:?}");
    }
    cluster.end().await;
}

#[tokio::test]
async fn a_pinned_revision_respects_floors_compactions_and_moves() {
    let cluster = participant().await;
    let (key, other) = (cluster.key(1, 0), cluster.key(1, 1));
    let arrival = view(&cluster);
    let floor = outcome(cluster.call(cluster.put(&other, "1")).await).revision;
    lock(&cluster, 1000, &key).await;
    let highest = outcome(cluster.call(cluster.put(&other, "2")).await).revision;
    let mut later = ReplicaView::clone(&view(&cluster));

    let get = ReadRequest::Get(Get {
        key,
        ..Get::default()
    });
    let step = ReadBarrier::new(&arrival, 0).advance(&get, &later);
    assert_eq!(step, ReadStep::Read(Some(floor)));
    // A holder also locks its keys of other groups, so its floor can precede the changes of a key that arrives.
    let mut moved = later.clone();
    moved.taken += 1;
    let step = ReadBarrier::new(&arrival, 0).advance(&get, &moved);
    assert_eq!(step, ReadStep::Wait(1000));

    let listing = ReadRequest::List(List::default());
    let mut barrier = ReadBarrier::new(&arrival, 0);
    let pinned = barrier.advance(&listing, &arrival);
    assert_eq!(barrier.advance(&listing, &later), pinned);
    later.history_floor = highest;
    let step = barrier.advance(&listing, &later);
    assert_eq!(step, ReadStep::Read(Some(highest)));
    // Every part of an incoming move replaces the scope.
    later.scope = Arc::default();
    assert_eq!(barrier.advance(&listing, &later), step);
    later.taken += 1;
    assert_eq!(barrier.advance(&listing, &later), ReadStep::Wait(1000));
    cluster.end().await;
}

#[tokio::test]
async fn the_keys_of_a_lease_reflect_a_prepared_removal_or_detach() {
    let cluster = participant().await;
    let (key, lease) = (cluster.key(1, 0), cluster.lease_id(1, 0));
    cluster
        .execute_in(1, TxnBuilder::new().grant(lease, 600))
        .await;
    // The read must not wait for an unrelated key.
    lock(&cluster, 999, &cluster.key(1, 1)).await;
    for (attempt, txn) in [
        (1000, TxnBuilder::new().remove(&key)),
        (1001, TxnBuilder::new().put(&key, Put::default())),
    ] {
        let attach = WriteAction::Put(Put {
            lease,
            ..Put::default()
        });
        outcome(cluster.call(cluster.step(1, &key, attach)).await);
        assert_prepared(prepare(&cluster, attempt, txn).reply().await);
        let call = Some(Call::Attached(AttachedTo {
            id: lease,
            ..AttachedTo::default()
        }));
        let request = cluster.request(RequestBody::Lease(LeaseCall { call }));
        let read = blocked(&cluster, request).await;
        commit(&cluster, attempt, grant(&cluster).await).await;
        let body = read.reply().await.body;
        assert!(
            matches!(&body, Some(ReplyBody::Attached(page)) if page.keys.is_empty()),
            "{body:?}"
        );
    }
    cluster.end().await;
}
