//! Tests that requests on one connection stay in order, however they are split into entries.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use caucus_api::shard::{Replies, Reply, Requests};
use caucus_peer::{Frame, Handler, Link, Service};
use prost::Message;
use tokio::sync::mpsc;

use crate::Options;

use super::oracle::OracleMode;
use super::support::{
    TestShardCluster, outcome, peers, until, value, within, without_oracle_timeout,
};

const WRITES: usize = 500;
const VALUES: [&str; 3] = [
    "short",
    "a value of some length, for the limit in bytes",
    "",
];

struct ReplyCollector(mpsc::UnboundedSender<Reply>);

impl Handler for ReplyCollector {
    fn frame(&self, _link: &Arc<Link>, frame: Frame) {
        for reply in Replies::decode(frame.body).unwrap().replies {
            // The receiver is gone if the test has failed.
            let _ = self.0.send(reply);
        }
    }
}

async fn writes_of_one_connection(options: Options) {
    let cluster = TestShardCluster::start(1, options).await;
    let key = cluster.key(1, 0);
    let (responses, mut replies) = mpsc::unbounded_channel();
    let peers = peers(9);
    let peer = peers.peer(&cluster.nodes[&1].addr);
    let link = peer
        .open(Arc::new(ReplyCollector(responses)))
        .await
        .unwrap();
    let requests: Vec<_> = (0..WRITES)
        .map(|call| {
            let mut request = cluster.put(&key, VALUES[call % VALUES.len()]);
            request.call = call as u64;
            request
        })
        .collect();
    for some in requests.chunks(7) {
        let frame = Requests {
            requests: some.to_vec(),
            ..Requests::default()
        };
        let body = Bytes::from(frame.encode_to_vec());
        link.send(Frame::new(Service::Shard, 0, body))
            .await
            .unwrap();
    }
    // Two entries are in flight at a time, so replies may be reordered, but revisions may not.
    let mut outcomes = BTreeMap::new();
    while outcomes.len() < WRITES {
        let reply = within("a reply", replies.recv()).await.unwrap();
        let call = reply.call;
        assert_eq!(
            outcomes.insert(call, outcome(reply)),
            None,
            "each request gets one reply"
        );
    }
    let mut last = 0;
    for (call, outcome) in outcomes {
        assert_eq!(outcome.version, 1 + call);
        assert!(outcome.revision > last);
        last = outcome.revision;
    }
    let read = value(cluster.call(cluster.get(&key)).await).unwrap();
    assert_eq!(read, VALUES[(WRITES - 1) % VALUES.len()]);
    link.close();
    peers.close().await;
    cluster.end().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn order_is_kept_in_large_entries() {
    writes_of_one_connection(without_oracle_timeout()).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn order_is_kept_in_entries_with_few_writes() {
    let options = Options {
        batch_writes_max: 3,
        ..without_oracle_timeout()
    };
    writes_of_one_connection(options).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn order_is_kept_in_entries_with_few_bytes() {
    let options = Options {
        batch_bytes_max: 200,
        ..without_oracle_timeout()
    };
    writes_of_one_connection(options).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn order_is_kept_with_one_entry_in_flight() {
    let options = Options {
        batch_writes_max: 5,
        entries_in_flight_max: 1,
        ..without_oracle_timeout()
    };
    writes_of_one_connection(options).await;
}

#[tokio::test]
async fn small_batch_waits_to_grow_while_an_entry_is_in_flight() {
    let options = Options {
        pipelined_writes_min: 3,
        ..without_oracle_timeout()
    };
    let mut cluster = TestShardCluster::start(1, options).await;
    let engine = cluster.nodes[&1].engine.clone();
    engine.hold_syncs();
    let first = cluster.send(1, cluster.put(&cluster.key(1, 0), "x"));
    until("the first write is in the log", || engine.held_syncs() > 0).await;
    cluster.oracle.set(OracleMode::Hold);
    let put = |n| cluster.send(1, cluster.put(&cluster.key(1, n), "x"));
    let (second, third) = (put(1), put(2));
    // This read is sent after both writes, so its reply shows that they have arrived.
    let read = cluster.call(cluster.get(&cluster.key(1, 9))).await;
    assert_eq!(value(read), None);
    let fourth = put(3);
    let request = within("an oracle request", cluster.oracle_requests.recv())
        .await
        .unwrap();
    assert_eq!(
        request.count, 3,
        "the first two writes must wait for the third"
    );
    cluster.oracle.set(OracleMode::Grant);
    request.grant();
    engine.release_syncs();
    for write in [first, second, third, fourth] {
        outcome(write.reply().await);
    }
    // A write does not wait when no entry is in flight.
    outcome(cluster.call(cluster.put(&cluster.key(1, 4), "x")).await);
    cluster.end().await;
}
