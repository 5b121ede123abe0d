//! Tests of transactions in which group 2 only contributes a small read to the response.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caucus_api::shard::range_read::{Order, Target};
use caucus_api::shard::{Compact, RangeRead, Remove, Request, Span, Txn, Write};
use caucus_api::txn::below;
use caucus_api::{Failure, RequestBody, TxnOp, WriteAction};
use caucus_ring::{GroupId, Vnode, VnodeMove, VnodeSet};
use caucus_sync::atomic::{AtomicU64, Ordering};
use prost::Message;

use super::support::{TestShardCluster, failure, outcome, until};
use super::transactions::{done, operation, place, text, values, version_is};

/// Starts a cluster in which group 2 holds the oldest key of the prefix.
async fn start() -> TestShardCluster {
    let cluster = TestShardCluster::one().await;
    let put = cluster.put_of(2, &cluster.key(2, 0), "holder");
    outcome(cluster.send(cluster.leader(2).await, put).reply().await);
    cluster
}

fn prefix(cluster: &TestShardCluster) -> Span {
    let span = below(&Bytes::from_static(b"/dir/"));
    let vnodes = cluster.map().route_range(&span.start, &span.end);
    Span {
        vnodes: vnodes.to_packed().into(),
        ..span
    }
}

fn oldest_key(cluster: &TestShardCluster) -> RangeRead {
    RangeRead {
        span: Some(prefix(cluster)),
        limit: 1,
        order: Order::Ascend as i32,
        target: Target::Create as i32,
        ..RangeRead::default()
    }
}

/// Builds a transaction like that of Go's `concurrency.Mutex`, for a key of group 1.
fn mutex(cluster: &TestShardCluster, number: usize, read: RangeRead) -> Txn {
    let (key, read) = (cluster.key(1, number), operation(TxnOp::Range(read)));
    Txn {
        compares: vec![version_is(&key, 0)],
        then: vec![place(&key, "waiter"), read.clone()],
        otherwise: vec![read],
    }
}

fn lock_request(cluster: &TestShardCluster) -> Request {
    cluster.over_both(&cluster.key(1, 0), mutex(cluster, 0, oldest_key(cluster)))
}

/// Executes a transaction, and returns the number of writes that group 2 receives.
async fn writes_to_reader(cluster: &TestShardCluster, txn: Txn, fingerprint: u64) -> u64 {
    let writes = Arc::new(AtomicU64::new(0));
    let counted = writes.clone();
    cluster.reach.gate(move |group, body| {
        let is_write = group == 2 && matches!(body, RequestBody::Write(_));
        counted.fetch_add(u64::from(is_write), Ordering::Relaxed);
        true
    });
    let Some(RequestBody::Write(encoded)) = cluster.over_both(&cluster.key(1, 0), txn).body else {
        panic!("the request must be a write");
    };
    let write = Write {
        fingerprint,
        ..Write::decode(encoded).unwrap()
    };
    let request = cluster.request(RequestBody::Write(write.encode_to_vec().into()));
    let response = done(cluster.call(request).await);
    assert_eq!(values(&response)[0][0], Bytes::from("holder"));
    cluster.wait_for_transactions().await;
    writes.load(Ordering::Relaxed)
}

#[tokio::test(start_paused = true)]
async fn a_reader_receives_no_write() {
    let cluster = start().await;
    let txn = mutex(&cluster, 0, oldest_key(&cluster));
    assert_eq!(writes_to_reader(&cluster, txn, 0).await, 0);
    // The recipes send idempotency keys, and read aside.
    let aside = RangeRead {
        aside: true,
        ..oldest_key(&cluster)
    };
    let txn = mutex(&cluster, 1, aside);
    assert_eq!(writes_to_reader(&cluster, txn, 7).await, 0);
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn other_accesses_keep_their_prepare() {
    let cluster = start().await;
    let small = oldest_key(&cluster);
    let mut compared = mutex(&cluster, 0, small.clone());
    compared.compares.push(version_is(&cluster.key(2, 0), 1));
    let mut deleting = mutex(&cluster, 1, small.clone());
    deleting.otherwise.push(operation(TxnOp::Remove(Remove {
        span: Some(prefix(&cluster)),
        ..Remove::default()
    })));
    let with = |number, limit, revision| {
        let read = RangeRead {
            limit,
            revision,
            ..small.clone()
        };
        mutex(&cluster, number, read)
    };
    let put = cluster.put(&cluster.key(1, 9), "later");
    let past = outcome(cluster.call(put).await).revision as i64;
    for (name, txn, fingerprint) in [
        ("comparison", compared, 0),
        ("deletion in the other branch", deleting, 0),
        ("historical read", with(2, 1, past), 0),
        ("no limit", with(3, 0, 0), 0),
        ("large sum of limits", with(4, 9, 0), 0),
        ("idempotency key", with(5, 1, 0), 7),
    ] {
        let writes = writes_to_reader(&cluster, txn, fingerprint).await;
        assert_eq!(writes, 2, "{name}");
    }
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn an_unavailable_reader_prevents_the_commit() {
    let cluster = start().await;
    cluster.reach.gate(|group, _| group != 2);
    let request = Request {
        deadline_ms: 2_000,
        ..lock_request(&cluster)
    };
    let failed = failure(cluster.call(request).await);
    let is_definite = matches!(
        failed,
        Failure::Unavailable { unknown: false, .. } | Failure::Deadline { unknown: false }
    );
    assert!(is_definite, "{failed:?}");
    assert_eq!(cluster.read_of(1, &cluster.key(1, 0)).await, None);
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_failed_read_never_yields_a_partial_result() {
    let cluster = start().await;
    let is_read = |body: &RequestBody| matches!(body, RequestBody::Evaluate(it) if it.responses);
    cluster.reach.gate(move |_, body| !is_read(body));
    let request = Request {
        deadline_ms: 2_000,
        ..lock_request(&cluster)
    };
    let failed = failure(cluster.call(request.clone()).await);
    let is_unknown = matches!(
        failed,
        Failure::Unavailable { unknown: true, .. } | Failure::Deadline { unknown: true }
    );
    assert!(is_unknown, "{failed:?}");
    assert_eq!(cluster.read_of(1, &cluster.key(1, 0)).await, text("waiter"));

    // The retry shows the reader as of the commit.
    cluster.reach.open();
    let node = cluster.leader(2).await;
    let put = cluster.put_of(2, &cluster.key(2, 0), "later");
    let later = outcome(cluster.send(node, put).reply().await).revision;
    let again = done(cluster.call(request.clone()).await);
    assert_eq!(again.path, [true]);
    assert_eq!(values(&again), [[Bytes::from("holder")]]);

    // The coordinator has not stored its own share as the result.
    let mut compact = cluster.request(RequestBody::Compact(Compact {
        revision: later,
        ..Compact::default()
    }));
    compact.group = 2;
    outcome(cluster.send(node, compact).reply().await);
    let last = done(cluster.call(request).await);
    assert!(last.forgotten && last.responses.is_empty(), "{last:?}");
    assert_eq!(last.path, [true]);
    cluster.wait_for_transactions().await;
    cluster.end().await;
}

/// Moves the vnode of a key from group 2 to group 1, and returns a request with the resulting shares.
async fn move_to_coordinator(cluster: &TestShardCluster, key: &Bytes, request: Request) -> Request {
    let map = cluster.map();
    let moved = map.locate(key).0;
    let pending = VnodeMove {
        from: GroupId(2),
        to: GroupId(1),
        vnodes: VnodeSet::from_iter([moved]).into(),
        is_flipped: false,
    };
    let mut content = map.content().clone();
    content.pending.moves = BTreeMap::from([(1, pending)]);
    cluster.publish_map(content);
    let target = cluster.nodes[&1].shard.published(1);
    until("the move", || target.view().taken == 1).await;

    let Some(RequestBody::Write(encoded)) = request.body else {
        panic!("the request must be a write");
    };
    let mut write = Write::decode(encoded).unwrap();
    let Some(WriteAction::Prepare(prepare)) = &mut write.action else {
        panic!("the request must be a cross-group transaction");
    };
    let owner = |vnode: Vnode| match vnode == moved {
        true => 1,
        false => map.owner(vnode).0,
    };
    for participant in &mut prepare.participants {
        let all = map.ring().iter();
        let share: VnodeSet = all.filter(|it| owner(*it) == participant.group).collect();
        participant.vnodes = share.to_packed().into();
    }
    cluster.request(RequestBody::Write(write.encode_to_vec().into()))
}

#[tokio::test]
async fn a_move_between_the_commit_and_the_read_hides_no_key() {
    let cluster = start().await;
    let is_read = |body: &RequestBody| matches!(body, RequestBody::Evaluate(it) if it.responses);
    let request = lock_request(&cluster);
    let reads = Arc::new(AtomicU64::new(0));
    let counted = reads.clone();
    cluster.reach.gate(move |_, body| {
        counted.fetch_add(u64::from(is_read(body)), Ordering::Relaxed);
        !is_read(body)
    });
    let mut first = cluster.send(1, request.clone());
    until("the deferred read", || reads.load(Ordering::Relaxed) > 0).await;
    cluster.reach.open();
    let holder = cluster.key(2, 0);
    let rerouted = move_to_coordinator(&cluster, &holder, request.clone()).await;
    outcome(cluster.call(cluster.put(&holder, "later")).await);
    assert!(first.is_open());

    // The former owner refuses to respond without the moved keys.
    let stale = failure(cluster.call(request).await);
    assert!(matches!(stale, Failure::Moved { .. }), "{stale:?}");

    // The new owner shows them as of the commit.
    let again = done(cluster.call(rerouted).await);
    assert_eq!(again.path, [true]);
    assert_eq!(values(&again), [[Bytes::from("holder")]]);
    cluster.end().await;
}
