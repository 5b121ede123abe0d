//! Watches that require a leader, whose clients prefer failing over to waiting on a node without one.

use futures::FutureExt as _;
use tonic::{Code, Request};

use super::*;

/// Opens a stream with one watch and waits until the watch is created.
async fn open(channel: Channel, wants_leader: bool) -> Streaming<WatchResponse> {
    let create = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(prefix())),
    };
    let request_stream = futures::stream::iter([create]);
    let mut request = Request::new(futures::StreamExt::chain(
        request_stream,
        futures::stream::pending(),
    ));
    if wants_leader {
        let headers = request.metadata_mut();
        headers.insert("hasleader", "true".parse().expect("a value"));
    }
    let responses = WatchClient::new(channel).watch(request).await;
    let mut responses = responses.expect("a stream").into_inner();
    let created = responses.message().await.expect("the stream failed");
    assert!(created.expect("the stream ended unexpectedly").created);
    responses
}

#[test]
fn a_stream_that_requires_a_leader_ends_without_one() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build()
        .expect("a runtime");
    let (mut requires, mut waits) = runtime.block_on(async {
        let channel = node(&cluster, 1);
        let requires = open(channel.clone(), true).await;
        (requires, open(channel, false).await)
    });
    cluster.kill(2);
    cluster.kill(3);
    runtime.block_on(async {
        let ended = tokio::time::timeout(3 * RESPONSE_TIMEOUT, requires.message()).await;
        let status = ended
            .expect("the stream ends")
            .expect_err("the cluster has no leader");
        assert_eq!(status.code(), Code::Unavailable);
        assert_eq!(status.message(), "etcdserver: no leader");
        assert!(
            waits.message().now_or_never().is_none(),
            "a stream that requires no leader stays open"
        );
    });
}
