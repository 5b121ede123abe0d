//! Runs the same generated operations against etcd and Caucus, and compares every response.

use caucus_etcd_wire::etcdserverpb::kv_client::KvClient;
use caucus_etcd_wire::etcdserverpb::{DeleteRangeRequest, RangeRequest};
use caucus_etcd_wire::script;
use caucus_tests::{DevCluster, Options};
use tonic::transport::Channel;

use crate::etcd::{channel, node, real_etcd, run};

const SEEDS: std::ops::Range<u64> = 0..12;

#[test]
fn responses_match_etcd() {
    let cluster = DevCluster::start(Options::nodes(3));
    for seed in caucus_sample::of(SEEDS) {
        let Some(etcd) = real_etcd() else { return };
        run(async {
            let theirs = script::run(channel(etcd.address()), seed).await;
            // Use a different node for each script. All nodes serve the same store.
            let other = u32::try_from(seed % 3).expect("the node id fits in a u32") + 1;
            let ours = node(&cluster, other);
            clear(ours.clone()).await;
            let ours = script::run(ours, seed).await;
            if let Some(difference) = script::compare(&theirs, &ours) {
                panic!("{difference}");
            }
        });
    }
}

/// Deletes all keys, because every script starts with an empty store.
async fn clear(channel: Channel) {
    let mut client = KvClient::new(channel);
    let all = DeleteRangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        ..DeleteRangeRequest::default()
    };
    client.delete_range(all).await.expect("a deletion");
    let rest = RangeRequest {
        key: vec![0].into(),
        range_end: vec![0].into(),
        count_only: true,
        ..RangeRequest::default()
    };
    let rest = client.range(rest).await.expect("a count").into_inner();
    assert_eq!(rest.count, 0);
}
