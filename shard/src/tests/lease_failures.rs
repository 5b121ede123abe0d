//! Tests of the failures that the task `lease_expiry` counts.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use bytes::Bytes;
use caucus_api::shard::{LeaseStep, Request, RequestId, Write, move_call};
use caucus_api::txn::{TxnBuilder, lease_step};
use caucus_api::{Groups, LeaseStepKind, RequestBody, WriteAction};
use metrics::atomics::AtomicU64;
use metrics::{Counter, Gauge, Histogram, Key, KeyName, Metadata, Recorder, SharedString, Unit};
use prost::Message;
use tokio::time::{Duration, sleep};

use super::support::{TestShardCluster, until};

#[derive(Default)]
struct ExpiryFailures(Arc<AtomicU64>);

impl Recorder for ExpiryFailures {
    fn describe_counter(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_gauge(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn describe_histogram(&self, _: KeyName, _: Option<Unit>, _: SharedString) {}

    fn register_counter(&self, key: &Key, _: &Metadata<'_>) -> Counter {
        match key.labels().any(|it| it.value() == "lease_expiry") {
            true => Counter::from_arc(self.0.clone()),
            false => Counter::noop(),
        }
    }

    fn register_gauge(&self, _: &Key, _: &Metadata<'_>) -> Gauge {
        Gauge::noop()
    }

    fn register_histogram(&self, _: &Key, _: &Metadata<'_>) -> Histogram {
        Histogram::noop()
    }
}

impl TestShardCluster {
    /// Grants a lease in group 1, and registers group 2, so that the lease ends in steps.
    async fn grant_in_two_groups(&self, id: u64) {
        self.grant_with_keys(id, &[]).await;
        self.leader(2).await;
        let register = LeaseStep {
            group: 2,
            ..lease_step(LeaseStepKind::Register, id)
        };
        self.execute_in(1, TxnBuilder::new().lease(register)).await;
    }

    async fn begin_ending(&self, id: u64) {
        let begin = lease_step(LeaseStepKind::Begin, id);
        self.execute_in(1, TxnBuilder::new().lease(begin)).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_lease_that_a_revocation_ends_first_is_no_failure() {
    let failures = ExpiryFailures::default();
    let _recording = metrics::set_default_local_recorder(&failures);
    let cluster = TestShardCluster::one().await;
    let id = cluster.lease_id(1, 0);
    cluster.grant_in_two_groups(id).await;
    let end = TxnBuilder::new().lease(lease_step(LeaseStepKind::End, id));
    let write = Write {
        id: Some(RequestId::default()),
        ..cluster.write(&Bytes::new(), WriteAction::Own(end.build()))
    };
    let end = Request {
        group: 1,
        ..cluster.request(RequestBody::Write(write.encode_to_vec().into()))
    };
    // The revocation's END arrives while the expiry closes the lease in group 2.
    let shard = cluster.nodes[&1].shard.clone();
    cluster.reach.gate(move |group, body| {
        if group == 2 && matches!(body, RequestBody::Write(_)) {
            shard.submit(end.clone(), Box::new(drop));
        }
        true
    });
    cluster.begin_ending(id).await;
    sleep(Duration::from_secs(30)).await;
    let published = cluster.nodes[&1].shard.published(1);
    assert!(published.leases().get(id).is_none());
    assert_eq!(failures.0.load(Relaxed), 0);
    cluster.reach.open();
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn an_unreachable_group_is_a_failure_but_a_move_is_not() {
    let failures = ExpiryFailures::default();
    let _recording = metrics::set_default_local_recorder(&failures);
    let cluster = TestShardCluster::one().await;
    let (map, key) = (cluster.map(), cluster.key(1, 0));
    let id = u64::from(map.ring().vnodes()) + u64::from(map.vnode(&key).0);
    cluster.grant_in_two_groups(id).await;
    let is_take = |body: &RequestBody| matches!(body, RequestBody::Move(it) if it.call == Some(move_call::Call::Take(1)));
    cluster
        .reach
        .gate(move |_, body| matches!(body, RequestBody::Move(_)) && !is_take(body));
    cluster.begin_ending(id).await;
    sleep(Duration::from_secs(3)).await;
    assert!(failures.0.load(Relaxed) > 0);

    cluster.start_move(1, &key);
    let source = cluster.nodes[&1].shard.published(1);
    until("the freeze", || !source.view().moves.frozen.is_empty()).await;
    cluster.publish_move(1, &key, true);
    cluster.reach.gate(move |_, body| !is_take(body));
    // The attempt that the first gate has blocked still fails.
    sleep(Duration::from_secs(20)).await;
    let before = failures.0.load(Relaxed);
    sleep(Duration::from_secs(30)).await;
    assert!(!source.view().moves.frozen.is_empty());
    assert_eq!(failures.0.load(Relaxed), before);
    cluster.end().await;
}
