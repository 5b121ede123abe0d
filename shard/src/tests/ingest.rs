//! Tests the reads and the leases of a group that follows another store.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::lease_call::Call;
use caucus_api::shard::move_stepped::Result as Stepped;
use caucus_api::shard::{
    Ingest, Lease, LeaseCall, LeaseIds, LeaseNow, LeaseUpdates, MovedLease, Record, Reply, Request,
    SourceChange, StagedChanges, Txn, Unit,
};
use caucus_api::{Failure, IngestStep, ReplyBody, RequestBody, WriteAction};
use caucus_ring::GroupId;
use futures::future::{join_all, join3};
use tokio::time::{Instant, sleep};

use super::oracle::OracleMode;
use super::support::{TestShardCluster, failure, until, value, within};
use super::transactions::{done, is, place, text};

/// Sends a step of driver 1 to group 1.
pub(super) async fn ingest(
    cluster: &TestShardCluster,
    number: u64,
    frontier: u64,
    step: Option<IngestStep>,
) {
    let body = RequestBody::Ingest(Ingest {
        driver: 1,
        number,
        frontier,
        step,
        ..Ingest::default()
    });
    match cluster.call(cluster.request(body)).await.body {
        Some(ReplyBody::Ingested(ingested)) => assert_eq!(ingested.result(), Stepped::Done),
        other => panic!("{other:?}"),
    }
}

async fn following() -> TestShardCluster {
    let cluster = TestShardCluster::one().await;
    ingest(&cluster, 1, 0, Some(IngestStep::Begin(Unit {}))).await;
    cluster
}

/// Stages a put whose value is its revision.
fn stage(revision: u64, key: &Bytes) -> Option<IngestStep> {
    let record = Record {
        mod_revision: revision,
        value: revision.to_string().into(),
        ..Record::default()
    };
    let changes = vec![SourceChange {
        revision,
        key: key.clone(),
        record: Some(record),
        event_order: 0,
    }];
    let through = revision;
    Some(IngestStep::Stage(StagedChanges { through, changes }))
}

async fn call_lessor(cluster: &TestShardCluster, call: Call) -> Reply {
    let body = RequestBody::Lease(LeaseCall { call: Some(call) });
    cluster.call(cluster.request(body)).await
}

async fn leases(cluster: &TestShardCluster, call: Call) -> Vec<LeaseNow> {
    match call_lessor(cluster, call).await.body {
        Some(ReplyBody::Leases(found)) => found.leases,
        other => panic!("{other:?}"),
    }
}

#[tokio::test]
async fn a_read_waits_for_the_staged_batch_but_not_for_later_ones() {
    let cluster = following().await;
    let (key, other) = (cluster.key(1, 0), cluster.key(1, 1));
    ingest(&cluster, 2, 0, stage(5, &key)).await;
    for revision in 5..8 {
        let mut read = cluster.send(1, cluster.get(&key));
        // Unblocked reads complete in order.
        assert_eq!(value(cluster.call(cluster.get(&other)).await), None);
        assert!(read.is_open());
        // The key is locked again by the entry that commits it.
        ingest(&cluster, revision, revision, stage(revision + 1, &key)).await;
        assert_eq!(value(read.reply().await).unwrap(), revision.to_string());
    }
    cluster.end().await;
}

#[tokio::test]
async fn only_a_retry_may_name_a_resolved_revision() {
    let cluster = following().await;
    let key = cluster.key(1, 0);
    ingest(&cluster, 2, 0, stage(5, &key)).await;
    ingest(&cluster, 3, 5, None).await;
    // A recovery has set the frontier back to 3.
    ingest(&cluster, 4, 3, Some(IngestStep::Begin(Unit {}))).await;
    for step in [stage(4, &key), stage(5, &key), Some(IngestStep::Clear(4))] {
        let body = RequestBody::Ingest(Ingest {
            driver: 1,
            number: 5,
            frontier: 3,
            step,
            ..Ingest::default()
        });
        let refused = failure(cluster.call(cluster.request(body)).await);
        assert!(refused.to_string().contains("revision 5"), "{refused}");
    }
    assert_eq!(value(cluster.call(cluster.get(&key)).await).unwrap(), "5");

    ingest(&cluster, 5, 5, stage(6, &key)).await;
    cluster.nodes[&1].shard.published(1).resolve_up_to(6);
    ingest(&cluster, 5, 5, stage(6, &key)).await;
    cluster.end().await;
}

#[tokio::test]
async fn suspended_leases_neither_expire_nor_renew_and_get_a_full_ttl_at_the_end() {
    let cluster = following().await;
    let map = cluster.map();
    let is_here = |id: &u64| map.owner(map.ring().lease_vnode(*id)) == GroupId(1);
    let ids: Vec<u64> = (1..).filter(is_here).take(2).collect();
    let lease = |id, ttl_s| MovedLease {
        id,
        lease: Some(Lease {
            ttl_s,
            ..Lease::default()
        }),
    };
    let updates = LeaseUpdates {
        leases: vec![lease(ids[0], 1), lease(ids[1], 600)],
    };
    ingest(&cluster, 2, 0, Some(IngestStep::Leases(updates))).await;
    sleep(Duration::from_millis(1500)).await;
    let list = || leases(&cluster, Call::List(Unit {}));
    assert_eq!(list().await.len(), 2);
    let keepalive = || Call::KeepAlive(LeaseIds { ids: vec![ids[1]] });
    let refused = failure(call_lessor(&cluster, keepalive()).await);
    assert!(
        matches!(refused, Failure::Unavailable { .. }),
        "{refused:?}"
    );

    let ended = Instant::now();
    ingest(&cluster, 3, 0, Some(IngestStep::End(Unit {}))).await;
    within("the expiry of the short lease", async {
        while list().await.len() > 1 {
            sleep(Duration::from_millis(20)).await;
        }
    })
    .await;
    assert!(ended.elapsed() >= Duration::from_secs(1));
    let rest = Duration::from_millis(list().await[0].rest_ms + 1);
    assert!(rest + ended.elapsed() >= Duration::from_secs(600));
    assert_eq!(leases(&cluster, keepalive()).await.len(), 1);
    cluster.end().await;
}

/// Repeats Begin in a group until none of its transactions is undecided.
async fn begin_in(cluster: &TestShardCluster, group: u32, frontier: u64) {
    for number in 1.. {
        let body = RequestBody::Ingest(Ingest {
            driver: 1,
            number,
            frontier,
            step: Some(IngestStep::Begin(Unit {})),
            ..Ingest::default()
        });
        let request = Request {
            group,
            ..cluster.request(body)
        };
        match cluster.send(1, request).reply().await.body {
            Some(ReplyBody::Ingested(it)) if it.result() == Stepped::Done => return,
            Some(ReplyBody::Ingested(it)) => assert_eq!(it.result(), Stepped::More),
            other => panic!("{other:?}"),
        }
    }
}

/// Begin waits for a prepared transaction, whose abort is queued behind a write that waits for a revision.
#[tokio::test]
async fn a_deposed_group_fails_its_waiting_writes_and_aborts_its_transactions() {
    let mut cluster = TestShardCluster::one().await;
    let (home, locked, other) = (cluster.key(1, 0), cluster.key(2, 0), cluster.key(2, 1));
    let txn = Txn {
        then: vec![place(&home, "lost"), place(&locked, "lost")],
        ..Txn::default()
    };
    cluster.oracle.set(OracleMode::Hold);
    let _transaction = cluster.send(1, cluster.over_both(&home, txn));
    let attempt_id = within(
        "the request for an attempt ID",
        cluster.oracle_requests.recv(),
    )
    .await;
    cluster.oracle.set(OracleMode::Refuse);
    let frontier = attempt_id.unwrap().grant() + 100;
    let is_prepared = || !cluster.nodes[&1].shard.prepared(2).is_empty();
    until("the participant's Prepare", is_prepared).await;
    let write = cluster.send(1, cluster.put_of(2, &other, "lost"));

    let begins = [1, 2].map(|group| begin_in(&cluster, group, frontier));
    within("Begin in both groups", join_all(begins)).await;
    assert_eq!(failure(write.reply().await), crate::failure::following());
    cluster.wait_for_transactions().await;
    assert_eq!(cluster.read_of(2, &locked).await, None);
    cluster.end().await;
}

/// A crash or a lost message leaves a participant prepared, and the oracle grants nothing before its recovery starts.
#[tokio::test]
async fn a_deposed_group_recovers_its_transactions_without_revisions() {
    for is_decided in [false, true] {
        let mut cluster = TestShardCluster::one().await;
        let (home, locked) = (cluster.key(1, 0), cluster.key(2, 0));
        let txn = Txn {
            then: vec![place(&home, "new"), place(&locked, "new")],
            ..Txn::default()
        };
        let ends = |it: &WriteAction| matches!(it, WriteAction::Commit(_) | WriteAction::Abort(_));
        cluster.reach.gate(move |_, body| !is(body, ends));
        cluster.oracle.set(OracleMode::Hold);
        let transaction = cluster.send(1, cluster.over_both(&home, txn));
        let attempt_id = within("the attempt ID", cluster.oracle_requests.recv()).await;
        let frontier = attempt_id.unwrap().grant() + 100;
        let mut decision = within("the commit revision", cluster.oracle_requests.recv()).await;
        cluster.oracle.set(OracleMode::Refuse);
        if let Some(decision) = decision.take_if(|_| is_decided) {
            decision.grant();
            assert!(done(transaction.reply().await).problem.is_none());
        }

        let [first, second] = [1, 2].map(|group| begin_in(&cluster, group, frontier));
        let refusal = async {
            let coordinator = cluster.nodes[&1].shard.published(1);
            until("the coordinator's Begin", || {
                coordinator.view().is_following
            })
            .await;
            drop(decision);
        };
        within("Begin in both groups", join3(first, second, refusal)).await;
        let expected = text("new").filter(|_| is_decided);
        assert_eq!(cluster.read_of(1, &home).await, expected);
        assert_eq!(cluster.read_of(2, &locked).await, expected);
        cluster.end().await;
    }
}
