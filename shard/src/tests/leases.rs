//! Tests of the open records and the revocation of leases.

use bytes::Bytes;
use caucus_api::shard::lease_call::Call;
use caucus_api::shard::{LeaseCall, LeaseStep, Put, Request, RequestId, TxnDone, Write};
use caucus_api::txn::{TxnBuilder, lease_step};
use caucus_api::{LeaseStepKind, RequestBody, WriteAction};
use prost::Message;

use super::support::{TestShardCluster, outcome, until, without_oracle_timeout};
use super::transactions::done;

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
    let cluster = TestShardCluster::start_at(13, 1, without_oracle_timeout()).await;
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
    tokio::time::sleep(std::time::Duration::from_millis(300)).await;
    assert!(revocation.is_open());
    cluster.execute_in(1, TxnBuilder::new().remove(&key)).await;
    assert_eq!(outcome(revocation.reply().await).revision, 77);
    cluster.end().await;
}
