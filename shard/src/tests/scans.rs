//! Tests that long scans go through the scan budget and stop when their caller cancels them.

use std::sync::Arc;

use bytes::Bytes;
use caucus_api::shard::{History, Put, RangeRead, Request, Requests, SessionProgress, Span};
use caucus_api::txn::TxnBuilder;
use caucus_api::{Failure, Groups, ReplyTo, RequestBody, ScanGuard, WriteAction};
use caucus_peer::{Frame, Handler, Link, ServerOptions, Service, serve};
use caucus_ring::VnodeSet;
use prost::Message;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, oneshot};
use tokio_util::sync::CancellationToken;

use super::support::{
    NAME, TestShardCluster, failure, keys, outcome, peers, within, without_oracle_timeout,
};
use super::transactions::{done, values};
use crate::{Options, Server};

#[tokio::test]
async fn a_listing_beyond_the_inline_budget_is_complete_on_every_path() {
    let cluster = TestShardCluster::one().await;
    let (value, mut revision) = ("x".repeat(300 << 10).leak(), 0);
    for number in 0..4 {
        let put = cluster.put(&cluster.key(1, number), value);
        revision = outcome(cluster.call(put).await).revision;
    }
    for (revision, any_replica) in [(0, false), (revision, false), (revision, true)] {
        let mut request = cluster.list(b"/", b"0");
        request.any_replica = any_replica;
        if let Some(RequestBody::List(list)) = &mut request.body {
            list.revision = revision;
        }
        assert_eq!(keys(cluster.call(request).await).len(), 4);
    }
    cluster.end().await;
}

#[tokio::test]
async fn a_large_range_in_a_transaction_needs_the_scan_budget() {
    // Without threads, the scan budget admits nothing.
    for long_reads_max in [0, 1] {
        let options = Options {
            long_reads_max,
            ..without_oracle_timeout()
        };
        let cluster = TestShardCluster::start(1, options).await;
        let home = cluster.key(1, 0);
        let key =
            |number: usize| Bytes::from([&home[..], format!("{number:04}").as_bytes()].concat());
        let put = Put {
            value: vec![b'v'; 900].into(),
            ..Put::default()
        };
        let fill = (0..1000).fold(TxnBuilder::new(), |txn, n| txn.put(&key(n), put.clone()));
        let request = |txn: TxnBuilder| {
            let write = cluster.write(&home, WriteAction::Txn(txn.build()));
            cluster.request(RequestBody::Write(write.encode_to_vec().into()))
        };
        let at_least = done(cluster.call(request(fill)).await).revision;
        let read = |keys: usize| {
            let span = Span {
                start: key(0),
                end: key(keys),
                range: true,
                vnodes: VnodeSet::single(cluster.map().vnode(&home))
                    .to_packed()
                    .into(),
            };
            let range = RangeRead {
                span: Some(span),
                ..RangeRead::default()
            };
            // Like a router, name a granted revision, at which the transaction reads without a log entry.
            Request {
                at_least,
                ..request(TxnBuilder::new().range(range))
            }
        };
        assert_eq!(values(&done(cluster.call(read(10)).await))[0].len(), 10);
        let mut large = read(1000);
        if long_reads_max == 0 {
            large.deadline_ms = 1000;
            let failure = failure(cluster.call(large).await);
            let is_late = matches!(failure, Failure::Deadline { .. });
            assert!(failure.is_too_many_listings() || is_late, "{failure:?}");
        } else {
            assert_eq!(values(&done(cluster.call(large).await))[0].len(), 1000);
        }
        cluster.end().await;
    }
}

#[tokio::test]
async fn a_cancelled_scan_leaves_the_queue() {
    // Without threads, a scan waits until its deadline, which is later than the limit of this test.
    let options = Options {
        long_reads_max: 0,
        ..without_oracle_timeout()
    };
    let cluster = TestShardCluster::start(1, options).await;
    let history = cluster.request(RequestBody::History(History {
        key: cluster.key(1, 0),
        ..History::default()
    }));
    let (reply, mut response) = oneshot::channel();
    let shard = &cluster.nodes[&cluster.leader(1).await].shard;
    let guard = shard.submit_scan(history, Box::new(|done| _ = reply.send(done)));
    // Point reads bypass the queued scan.
    cluster.call(cluster.get(&cluster.key(1, 0))).await;
    assert!(response.try_recv().is_err());
    drop(guard);
    let reply = within("the cancellation", response).await.unwrap();
    assert_eq!(failure(reply), Failure::Deadline { unknown: false });
    cluster.end().await;
}

/// Groups that never reply, and pass each scan's cancellation token to the test.
struct Endless(mpsc::UnboundedSender<CancellationToken>);

impl Groups for Endless {
    fn submit(&self, request: Request, _: ReplyTo) {
        panic!("not submitted as a scan: {request:?}");
    }

    fn submit_scan(&self, _: Request, _: ReplyTo) -> ScanGuard {
        let gone = CancellationToken::new();
        self.0.send(gone.clone()).unwrap();
        Box::new(gone.drop_guard())
    }

    fn progress(&self, _: SessionProgress) {}
}

struct Ignore;

impl Handler for Ignore {
    fn frame(&self, _: &Arc<Link>, _: Frame) {}
}

#[tokio::test]
async fn a_peer_cancels_a_scan_by_its_call_or_by_closing_the_link() {
    let (tokens, mut scans) = mpsc::unbounded_channel();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let (addr, stop) = (listener.local_addr().unwrap(), CancellationToken::new());
    let options = ServerOptions {
        cluster_name: NAME.to_owned(),
        links_max: 4,
    };
    let server = Server::new(Arc::new(Endless(tokens)));
    let serving = tokio::spawn(serve(listener, options, server, stop.clone()));
    let peer = peers(9).peer(&addr.to_string());
    let link = peer.open(Arc::new(Ignore)).await.unwrap();
    let scan = |call| Request {
        call,
        body: Some(RequestBody::History(History::default())),
        ..Request::default()
    };
    let requests = Requests {
        requests: vec![scan(1), scan(2)],
        progress: None,
        cancelled: vec![1, 77],
    };
    let frame = Frame::new(Service::Shard, 0, requests.encode_to_vec().into());
    link.send(frame).await.unwrap();
    let first = within("a scan", scans.recv()).await.unwrap();
    let second = within("a scan", scans.recv()).await.unwrap();
    within("the cancellation", first.cancelled()).await;
    assert!(!second.is_cancelled());
    link.close();
    within("the end of the link", second.cancelled()).await;
    stop.cancel();
    serving.await.unwrap();
}
