//! Tests of the open records, the keepalives and the revocation of leases.

use std::time::Duration;

use bytes::Bytes;
use caucus_api::shard::lease_call::Call;
use caucus_api::shard::{
    LeaseCall, LeaseIds, LeaseStep, Put, Request, RequestId, TxnDone, Write, move_call,
};
use caucus_api::txn::{TxnBuilder, lease_step};
use caucus_api::{Failure, LeaseStepKind, ReplyBody, RequestBody, WriteAction};
use prost::Message;
use tokio::time::{Instant, sleep};

use super::oracle::OracleMode;
use super::other_groups::OPERATIONS_MAX;
use super::support::{TestShardCluster, failure, outcome, until, within};
use super::transactions::done;

const SECOND: Duration = Duration::from_secs(1);

impl TestShardCluster {
    /// Returns a lease ID whose home is `group`.
    pub(super) fn lease_id(&self, group: u32, number: usize) -> u64 {
        let map = self.map();
        let is_at_home = |id: &u64| map.owner(map.ring().lease_vnode(*id)).0 == group;
        (1..100_000).filter(is_at_home).nth(number).unwrap()
    }

    /// Executes an internal transaction on node 1.
    pub(super) async fn execute_in(&self, group: u32, txn: TxnBuilder) {
        self.leader(group).await;
        let write = Write {
            id: Some(RequestId::default()),
            ..self.write(&Bytes::new(), WriteAction::Own(txn.build()))
        };
        let request = self.request(RequestBody::Write(write.encode_to_vec().into()));
        let reply = self.send(1, Request { group, ..request }).reply().await;
        assert_eq!(done(reply).problem, None);
    }

    /// Grants a lease in group 1, and attaches keys of that group.
    pub(super) async fn grant_with_keys(&self, lease: u64, keys: &[Bytes]) {
        self.execute_in(1, TxnBuilder::new().grant(lease, 600))
            .await;
        for key in keys {
            let put = Put {
                lease,
                ..Put::default()
            };
            self.execute_in(1, TxnBuilder::new().put(key, put)).await;
        }
    }

    /// Begins to end leases as one batch, and returns the number of keys in the first deletion that fits.
    async fn first_deletion_size(&self, leases: &[u64]) -> usize {
        let steps = leases
            .iter()
            .map(|id| lease_step(LeaseStepKind::Begin, *id));
        let txn = steps.fold(TxnBuilder::new(), TxnBuilder::lease);
        self.execute_in(1, txn).await;
        let size = || *self.reach.first_txn_size.lock().unwrap();
        until("the deletion", || size().is_some()).await;
        size().unwrap()
    }
}

#[tokio::test]
async fn an_unregistered_open_record_is_closed_after_its_lease_ends() {
    let cluster = TestShardCluster::one().await;
    let [alive, ended] = [0, 1].map(|number| cluster.lease_id(2, number));
    for id in [alive, ended] {
        cluster
            .execute_in(2, TxnBuilder::new().grant(id, 600))
            .await;
        let open = lease_step(LeaseStepKind::Open, id);
        cluster.execute_in(1, TxnBuilder::new().lease(open)).await;
    }
    cluster.execute_in(2, TxnBuilder::new().drop(ended)).await;
    let published = cluster.nodes[&1].shard.published(1);
    until("the sweep", || published.leases().all_opened() == [alive]).await;
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_revocation_waits_for_the_deletion_of_a_copied_key() {
    let cluster = TestShardCluster::one().await;
    let (lease, key) = (cluster.lease_id(1, 0), cluster.key(1, 0));
    let open = lease_step(LeaseStepKind::Open, lease);
    let register = LeaseStep {
        group: 2,
        ..lease_step(LeaseStepKind::Register, lease)
    };
    let put = Put {
        lease,
        ..Put::default()
    };
    for (group, txn) in [
        (1, TxnBuilder::new().grant(lease, 600)),
        (2, TxnBuilder::new().lease(open)),
        (1, TxnBuilder::new().lease(register)),
        (1, TxnBuilder::new().put(&key, put)),
    ] {
        cluster.execute_in(group, txn).await;
    }
    // As during a move, the deletion succeeds although the home group keeps its copy.
    let deletion = &cluster.reach.next_txn;
    *deletion.lock().unwrap() = Some(TxnDone {
        revision: 77,
        ..TxnDone::default()
    });
    let call = Some(Call::Revoke(lease));
    let request = cluster.request(RequestBody::Lease(LeaseCall { call }));
    let mut revocation = cluster.send(1, request);
    until("the deletion", || deletion.lock().unwrap().is_none()).await;
    sleep(Duration::from_millis(300)).await;
    assert!(revocation.is_open());
    cluster.execute_in(1, TxnBuilder::new().remove(&key)).await;
    assert_eq!(outcome(revocation.reply().await).revision, 77);
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn an_oversized_batch_does_not_split_a_lease_that_fits() {
    let cluster = TestShardCluster::one().await;
    let leases = [0, 1].map(|number| cluster.lease_id(1, number));
    let keys = Vec::from_iter((0..=OPERATIONS_MAX).map(|number| cluster.key(1, number)));
    cluster.grant_with_keys(leases[0], &keys[1..]).await;
    cluster.grant_with_keys(leases[1], &keys[..1]).await;
    assert_eq!(cluster.first_deletion_size(&leases).await, OPERATIONS_MAX);
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn the_end_of_a_lease_deletes_a_moving_key_once() {
    let cluster = TestShardCluster::one().await;
    let (map, keys) = (cluster.map(), [cluster.key(1, 0)]);
    let mut ids = (0..1000).map(|number| cluster.lease_id(1, number));
    let lease = ids
        .find(|id| map.ring().lease_vnode(*id) != map.locate(&keys[0]).0)
        .unwrap();
    cluster.grant_with_keys(lease, &keys).await;
    // Both groups store the key until the destination takes its vnode.
    let take = Some(move_call::Call::Take(1));
    cluster
        .reach
        .gate(move |_, body| !matches!(body, RequestBody::Move(it) if it.call == take));
    cluster.start_move(1, &keys[0]);
    let [source, target] = [1, 2].map(|group| cluster.nodes[&1].shard.published(group));
    until("the freeze", || !source.view().moves.frozen.is_empty()).await;
    assert_eq!(target.leases().with_keys(), [lease]);
    assert_eq!(cluster.first_deletion_size(&[lease]).await, 1);
    cluster.end().await;
}

impl TestShardCluster {
    fn lease_request(&self, call_of: fn(LeaseIds) -> Call, id: u64) -> Request {
        let call = Some(call_of(LeaseIds { ids: vec![id] }));
        self.request(RequestBody::Lease(LeaseCall { call }))
    }

    /// Grants a lease in group 1, and waits until the leader times it.
    async fn timed_lease(&self, ttl_s: u64) -> u64 {
        let id = self.lease_id(1, 0);
        self.execute_in(1, TxnBuilder::new().grant(id, ttl_s)).await;
        self.remaining_ttl(id).await;
        id
    }

    /// Returns `None` if the lease has expired.
    async fn remaining_ttl(&self, id: u64) -> Option<Duration> {
        let lookups = async {
            loop {
                let reply = self.call(self.lease_request(Call::Show, id)).await;
                if let Some(ReplyBody::Leases(shown)) = reply.body {
                    let lease = shown.leases.first();
                    return lease.map(|lease| Duration::from_millis(lease.rest_ms));
                }
                sleep(Duration::from_millis(5)).await;
            }
        };
        within("the lessor", lookups).await
    }
}

#[tokio::test]
async fn a_keepalive_extends_its_lease_without_a_confirmation() {
    let cluster = TestShardCluster::one().await;
    let id = cluster.timed_lease(600).await;
    sleep(SECOND / 10).await;
    // The task that would confirm the keepalive belongs to a runtime that never runs.
    let idle = tokio::runtime::Builder::new_current_thread().build();
    let (idle, sent_at) = (idle.unwrap(), Instant::now());
    let entered = idle.enter();
    let mut reply = cluster.send(1, cluster.lease_request(Call::KeepAlive, id));
    drop(entered);
    let remaining = cluster.remaining_ttl(id).await.unwrap();
    assert!(reply.is_open());
    idle.shutdown_background();
    assert!(remaining + sent_at.elapsed() >= Duration::from_millis(599_999));
    cluster.end().await;
}

#[tokio::test(start_paused = true)]
async fn a_keepalive_that_times_out_still_clears_the_checkpoint() {
    let mut cluster = TestShardCluster::one().await;
    let id = cluster.timed_lease(30).await;
    let published = cluster.nodes[&1].shard.published(1);
    let checkpoint_ms = || published.leases().get(id).unwrap().rest_ms;
    sleep(16 * SECOND).await;
    assert!(checkpoint_ms() > 0);
    // The renewal queues behind a write that waits for its revision.
    cluster.oracle.set(OracleMode::Hold);
    let put = cluster.send(1, cluster.put(&cluster.key(1, 0), "v"));
    let held = within("the request", cluster.oracle_requests.recv()).await;
    let keepalive = Request {
        deadline_ms: 100,
        ..cluster.lease_request(Call::KeepAlive, id)
    };
    let failed = failure(cluster.call(keepalive).await);
    assert!(matches!(failed, Failure::Deadline { .. }), "{failed:?}");
    cluster.oracle.set(OracleMode::Grant);
    held.unwrap().grant();
    outcome(put.reply().await);
    sleep(SECOND).await;
    assert_eq!(checkpoint_ms(), 0);
    cluster.end().await;
}
