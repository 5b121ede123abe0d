//! Tests of overloaded queues. The runtime has one thread, so a group's tasks run only while a test awaits.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::lease_call::Call;
use caucus_api::shard::{
    LeaseCall, LeaseIds, List, Put, Request, RequestId, SessionProgress, Unit, Write,
};
use caucus_api::txn::TxnBuilder;
use caucus_api::{Failure, Groups, ReplyBody, RequestBody, WriteAction};
use caucus_ring::{GroupId, VnodeSet};
use prost::Message;
use tokio::sync::oneshot;
use tokio::time::{Instant, advance};

use super::oracle::OracleMode;
use super::support::{
    TestShardCluster, failure, keys, outcome, until, value, within, without_oracle_timeout,
};
use super::transactions::done;
use crate::Options;
use crate::lease::CALLS_MAX;
use crate::scans::Class;
use crate::write::queue::BACKLOG_WRITES_MIN;

const LATE: Failure = Failure::Deadline { unknown: false };

fn with_timeout(deadline_ms: u32, request: Request) -> Request {
    Request {
        deadline_ms,
        ..request
    }
}

/// Builds a listing that returns one key.
fn listing(cluster: &TestShardCluster, key: &Bytes) -> Request {
    cluster.request(RequestBody::List(List {
        start: key.clone(),
        end: [&key[..], b"~"].concat().into(),
        vnodes: VnodeSet::single(cluster.map().vnode(key))
            .to_packed()
            .into(),
        limit: 1000,
        ..List::default()
    }))
}

#[tokio::test(start_paused = true)]
async fn expired_and_abandoned_reads_are_not_executed() {
    let cluster = TestShardCluster::one().await;
    let key = cluster.key(1, 0);
    outcome(cluster.call(cluster.put(&key, "x")).await);
    let (reply, abandoned) = oneshot::channel();
    let shard = &cluster.nodes[&1].shard;
    drop(shard.submit_scan(listing(&cluster, &key), Box::new(|it| _ = reply.send(it))));
    let expired = [cluster.get(&key), listing(&cluster, &key)]
        .map(|request| cluster.send(1, with_timeout(10, request)));
    let live = cluster.send(1, listing(&cluster, &key));
    advance(Duration::from_millis(20)).await;
    for read in expired {
        assert_eq!(failure(read.reply().await), LATE);
    }
    let abandoned = within("a reply", abandoned).await.unwrap();
    assert_eq!((abandoned.scanned_bytes, failure(abandoned)), (0, LATE));
    assert_eq!(keys(live.reply().await), [key]);
    cluster.end().await;
}

#[tokio::test]
async fn cheap_reads_pass_the_listings_that_exceed_a_round() {
    let options = Options {
        long_reads_max: 1,
        ..without_oracle_timeout()
    };
    let cluster = TestShardCluster::start(1, options).await;
    let [large, small] = [0, 1].map(|number| cluster.key(1, number));
    outcome(
        cluster
            .call(cluster.put(&large, "x".repeat(300 << 10).leak()))
            .await,
    );
    outcome(cluster.call(cluster.put(&small, "x")).await);
    let scans = cluster.nodes[&1].shard.reading(1).scans.clone();
    let thread = scans.admit(Class::Deferred, Instant::now()).await.unwrap();
    let crowd = [(); 10].map(|()| cluster.send(1, listing(&cluster, &large)));
    let cheap = cluster.send(1, listing(&cluster, &small));
    assert!(value(cluster.call(cluster.get(&small)).await).is_some());
    assert_eq!(keys(cheap.reply().await), [small]);
    until("eight deferred listings", || scans.deferred.waiting() == 8).await;
    drop(thread);
    let mut costs = Vec::new();
    for read in crowd {
        let reply = read.reply().await;
        costs.push(reply.scanned_bytes);
        assert_eq!(keys(reply).len(), 1);
    }
    assert_eq!(
        costs, [costs[0]; 10],
        "a deferral must not count toward a user's limit"
    );
    cluster.end().await;
}

#[tokio::test]
async fn probes_and_keepalives_pass_full_queues() {
    let options = Options {
        queue_reads_max: 1,
        ..without_oracle_timeout()
    };
    let cluster = TestShardCluster::start(1, options).await;
    let (key, id) = (cluster.key(1, 0), cluster.lease_id(1, 0));
    cluster
        .execute_in(1, TxnBuilder::new().grant(id, 600))
        .await;
    let lease = |call| {
        cluster.send(
            1,
            cluster.request(RequestBody::Lease(LeaseCall { call: Some(call) })),
        )
    };
    let [_, read] = [(); 2].map(|()| cluster.send(1, cluster.get(&key)));
    let probe = cluster.send(1, cluster.list(b"", b"\0"));
    let missing = cluster.lease_id(1, 1);
    for _ in 0..CALLS_MAX {
        lease(Call::Revoke(missing));
    }
    let list = lease(Call::List(Unit {}));
    let keepalive = lease(Call::KeepAlive(LeaseIds { ids: vec![id] }));
    for refused in [read, list] {
        assert!(matches!(failure(refused.reply().await), Failure::Busy(_)));
    }
    assert!(keys(probe.reply().await).is_empty());
    let renewed = keepalive.reply().await.body;
    assert!(matches!(renewed, Some(ReplyBody::Leases(it)) if it.leases.len() == 1));
    cluster.end().await;
}

#[tokio::test]
async fn point_reads_of_recipe_entries_pass_a_full_queue() {
    let options = Options {
        queue_reads_max: 1,
        ..without_oracle_timeout()
    };
    let cluster = TestShardCluster::start(1, options).await;
    let (map, other) = (cluster.map(), cluster.key(1, 0));
    let mut keys = (0..1000).map(|n| Bytes::from(format!("/@service/web{n}/key")));
    let key = keys.find(|key| map.locate(key).1 == GroupId(1)).unwrap();
    let at_least = outcome(cluster.call(cluster.put(&key, "x")).await).revision;
    let txn = WriteAction::Txn(TxnBuilder::new().read(&key).build());
    let txn = cluster.write(&key, txn).encode_to_vec();
    let txn = Request {
        at_least,
        ..cluster.request(RequestBody::Write(txn.into()))
    };
    // The transaction's task queues its read after the gets, and before the group takes them.
    let txn = cluster.send(1, txn);
    let [queued, refused] = [(); 2].map(|()| cluster.send(1, cluster.get(&other)));
    assert!(matches!(failure(refused.reply().await), Failure::Busy(_)));
    assert_eq!(done(txn.reply().await).responses.len(), 1);
    assert_eq!(value(queued.reply().await), None);
    let [_queued, get] = [&other, &key].map(|key| cluster.send(1, cluster.get(key)));
    assert!(value(get.reply().await).is_some());
    cluster.end().await;
}

#[tokio::test]
async fn liveness_writes_pass_a_full_queue_and_take_every_second_place() {
    let options = Options {
        queue_writes_max: 3,
        ..without_oracle_timeout()
    };
    let mut cluster = TestShardCluster::start(1, options).await;
    let key = cluster.key(1, 0);
    cluster.oracle.set(OracleMode::Hold);
    let first = cluster.send(1, cluster.put(&key, "x"));
    let request = within("an oracle request", cluster.oracle_requests.recv()).await;
    let puts = [(); 3].map(|()| cluster.send(1, cluster.put(&key, "x")));
    let steps = [(); 3].map(|()| {
        let txn = TxnBuilder::new().put(&key, Put::default()).build();
        let write = Write {
            id: Some(RequestId::default()),
            ..cluster.write(&Bytes::new(), WriteAction::Own(txn))
        };
        cluster.send(
            1,
            cluster.request(RequestBody::Write(write.encode_to_vec().into())),
        )
    });
    cluster.oracle.set(OracleMode::Grant);
    request.unwrap().grant();
    let mut revisions = vec![outcome(first.reply().await).revision];
    for (step, put) in steps.into_iter().zip(puts) {
        revisions.push(done(step.reply().await).revision);
        revisions.push(outcome(put.reply().await).revision);
    }
    assert!(revisions.is_sorted(), "{revisions:?}");
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn an_overloaded_leader_refuses_puts_without_an_attempt_and_accepts_deletes() {
    let options = Options {
        pipelined_writes_min: 1,
        ..without_oracle_timeout()
    };
    let cluster = TestShardCluster::start(1, options).await;
    let [key, other] = [0, 1].map(|number| cluster.key(1, number));
    let engine = cluster.nodes[&1].engine.clone();
    // Three entries take 200 ms each, and the last one misses its deadline.
    for timeout in [1000, 1000, 100] {
        engine.hold_syncs();
        let put = cluster.send(1, with_timeout(timeout, cluster.put(&key, "x")));
        tokio::time::sleep(Duration::from_millis(200)).await;
        engine.release_syncs();
        put.reply().await;
        // The read waits for the entry.
        cluster.call(cluster.get(&key)).await;
    }
    let queued = [(); 8].map(|()| cluster.send(1, cluster.put(&key, "x")));
    let put = cluster.send(1, with_timeout(100, cluster.put(&other, "x")));
    let delete = cluster.send(1, with_timeout(100, cluster.delete(&key)));
    assert!(failure(put.reply().await).is_overloaded());
    for write in queued.into_iter().chain([delete]) {
        outcome(write.reply().await);
    }
    assert_eq!(value(cluster.call(cluster.get(&other)).await), None);
    cluster.end().await;
}

#[tokio::test]
async fn a_release_passes_a_backlog_but_not_its_own_acquisition() {
    let cluster = TestShardCluster::start(1, without_oracle_timeout()).await;
    let [held, queued, other] = [0, 1, 2].map(|number| cluster.key(1, number));
    let lease = cluster.lease_id(1, 0);
    cluster
        .execute_in(1, TxnBuilder::new().grant(lease, 600))
        .await;
    let acquire = |key: &Bytes| {
        let put = Put {
            lease,
            ..Put::default()
        };
        let write = cluster.write(key, WriteAction::Put(put)).encode_to_vec();
        cluster.send(1, cluster.request(RequestBody::Write(write.into())))
    };
    outcome(acquire(&held).reply().await);
    let [.., last] = [(); BACKLOG_WRITES_MIN].map(|()| cluster.send(1, cluster.put(&other, "x")));
    let acquisition = acquire(&queued);
    let [withdrawal, release] = [&queued, &held].map(|key| cluster.send(1, cluster.delete(key)));
    let mut revisions = Vec::new();
    for write in [release, last, acquisition, withdrawal] {
        revisions.push(outcome(write.reply().await).revision);
    }
    assert!(revisions.is_sorted(), "{revisions:?}");
    assert_eq!(value(cluster.call(cluster.get(&queued)).await), None);
    cluster.end().await;
}

#[tokio::test]
async fn a_backlog_of_abandoned_writes_takes_no_revision() {
    let cluster = TestShardCluster::start(1, without_oracle_timeout()).await;
    let key = cluster.key(1, 0);
    let before = outcome(cluster.call(cluster.put(&key, "x")).await).revision;
    let abandoned = [(); BACKLOG_WRITES_MIN].map(|()| cluster.send(1, cluster.put(&key, "x")));
    let live = cluster.write(&key, WriteAction::Put(Put::default()));
    let id = live.id.unwrap();
    cluster.nodes[&1].shard.progress(SessionProgress {
        session: id.session,
        finished_below: id.sequence,
        stamp: id.stamp,
    });
    let live = cluster.request(RequestBody::Write(live.encode_to_vec().into()));
    let after = outcome(cluster.send(1, live).reply().await).revision;
    assert!(after - before < BACKLOG_WRITES_MIN as u64);
    for write in abandoned {
        assert_eq!(failure(write.reply().await), Failure::Expired);
    }
    cluster.end().await;
}
