//! Tests that replies report the work of their reads, even if the response is small.

use bytes::Bytes;
use caucus_api::shard::{Put, RangeRead, Request, Span};
use caucus_api::txn::TxnBuilder;
use caucus_api::{RequestBody, WriteAction};
use caucus_ring::VnodeSet;
use prost::Message;

use super::support::TestShardCluster;
use super::transactions::done;

/// The cost of the keys of [`fill`] is between this and twice as much.
const COST: u64 = 1_000_000;

/// Writes 1,000 keys in a group, and returns a read that counts them.
async fn fill(cluster: &TestShardCluster, group: u32) -> RangeRead {
    let home = cluster.key(group, 0);
    let key = |number: usize| Bytes::from([&home[..], format!("{number:04}").as_bytes()].concat());
    let put = Put {
        value: vec![b'v'; 900].into(),
        ..Put::default()
    };
    let txn = (0..1000).fold(TxnBuilder::new(), |txn, n| txn.put(&key(n), put.clone()));
    let sent = cluster.send(cluster.leader(group).await, in_group(cluster, group, txn));
    assert_eq!(done(sent.reply().await).problem, None);
    let vnodes = VnodeSet::single(cluster.map().vnode(&home));
    RangeRead {
        span: Some(Span {
            start: key(0),
            end: key(1000),
            range: true,
            vnodes: vnodes.to_packed().into(),
        }),
        count_only: true,
        ..RangeRead::default()
    }
}

fn in_group(cluster: &TestShardCluster, group: u32, txn: TxnBuilder) -> Request {
    let write = cluster.write(&cluster.key(group, 0), WriteAction::Txn(txn.build()));
    Request {
        group,
        ..cluster.request(RequestBody::Write(write.encode_to_vec().into()))
    }
}

#[tokio::test]
async fn a_count_costs_its_keys_and_much_more_in_a_write() {
    let cluster = TestShardCluster::one().await;
    let count = fill(&cluster, 1).await;
    let mut listing = cluster.list(b"/", b"0");
    if let Some(RequestBody::List(list)) = &mut listing.body {
        list.count_only = true;
    }
    let listed = cluster.call(listing).await;
    assert_eq!(listed.scanned_bytes / COST, 1);
    let read_only = Request {
        at_least: listed.revision,
        ..in_group(&cluster, 1, TxnBuilder::new().range(count.clone()))
    };
    assert_eq!(cluster.call(read_only).await.scanned_bytes / COST, 1);
    let put = || TxnBuilder::new().put(&cluster.key(1, 0), Put::default());
    let large = cluster
        .call(in_group(&cluster, 1, put().range(count)))
        .await;
    assert!(large.scanned_bytes > 10 * COST);
    let small = cluster.call(in_group(&cluster, 1, put())).await;
    assert!((1..500).contains(&small.scanned_bytes));
    cluster.end().await;
}

#[tokio::test]
async fn a_coordinator_reports_the_cost_of_its_participants() {
    let cluster = TestShardCluster::one().await;
    let (home, count) = (cluster.key(1, 0), fill(&cluster, 2).await);
    let txn = TxnBuilder::new().put(&home, Put::default()).range(count);
    let reply = cluster.call(cluster.over_both(&home, txn.build())).await;
    // The participant reads the range for its vote and for its commit.
    assert!(reply.scanned_bytes > 20 * COST, "{reply:?}");
    cluster.wait_for_transactions().await;
    cluster.end().await;
}
