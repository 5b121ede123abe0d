//! Tests of the open records of leases.

use bytes::Bytes;
use caucus_api::shard::{Request, RequestId, Write};
use caucus_api::txn::{TxnBuilder, lease_step};
use caucus_api::{LeaseStepKind, RequestBody, WriteAction};
use prost::Message;

use super::support::{TestShardCluster, until};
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
