//! Records etcd's responses to watch requests. None of the requests fails the stream.

use std::time::Duration;

use caucus_etcd_wire::etcdserverpb as pb;
use caucus_etcd_wire::real::Etcd;
use caucus_etcd_wire::{CancelReason, NO_WATCH, check};
use futures::StreamExt as _;
use futures::stream;
use pb::kv_client::KvClient;
use pb::watch_client::WatchClient;
use pb::watch_request::RequestUnion;
use pb::{WatchCreateRequest, WatchResponse};
use tokio::time::timeout;
use tonic::Streaming;

const TEST_TIMEOUT: Duration = Duration::from_secs(30);

/// The revision to which the test compacts.
const COMPACTED: i64 = 4;

struct WatchCase {
    what: &'static str,
    requests: Vec<RequestUnion>,
    responses: Vec<WatchResponse>,
}

fn on(key: &'static str, range_end: &'static str) -> WatchCreateRequest {
    WatchCreateRequest {
        key: key.into(),
        range_end: range_end.into(),
        ..WatchCreateRequest::default()
    }
}

fn range(key: &'static str, range_end: &'static str) -> RequestUnion {
    RequestUnion::CreateRequest(on(key, range_end))
}

fn with_id(watch_id: i64) -> RequestUnion {
    RequestUnion::CreateRequest(WatchCreateRequest {
        watch_id,
        ..on("b", "")
    })
}

fn from(start_revision: i64) -> RequestUnion {
    RequestUnion::CreateRequest(WatchCreateRequest {
        start_revision,
        ..on("b", "")
    })
}

fn cancel(watch_id: i64) -> RequestUnion {
    RequestUnion::CancelRequest(pb::WatchCancelRequest { watch_id })
}

fn progress() -> RequestUnion {
    RequestUnion::ProgressRequest(pb::WatchProgressRequest {})
}

fn created(watch_id: i64) -> WatchResponse {
    WatchResponse {
        watch_id,
        created: true,
        ..WatchResponse::default()
    }
}

fn canceled(watch_id: i64) -> WatchResponse {
    WatchResponse {
        watch_id,
        canceled: true,
        ..WatchResponse::default()
    }
}

fn refused(reason: CancelReason) -> WatchResponse {
    WatchResponse {
        watch_id: NO_WATCH,
        created: true,
        canceled: true,
        cancel_reason: reason.to_string(),
        ..WatchResponse::default()
    }
}

fn progressed() -> WatchResponse {
    WatchResponse {
        watch_id: NO_WATCH,
        ..WatchResponse::default()
    }
}

fn compacted() -> WatchResponse {
    WatchResponse {
        compact_revision: COMPACTED,
        ..canceled(0)
    }
}

fn case(
    what: &'static str,
    requests: Vec<RequestUnion>,
    responses: Vec<WatchResponse>,
) -> WatchCase {
    WatchCase {
        what,
        requests,
        responses,
    }
}

fn ranges() -> Vec<WatchCase> {
    let empty = || refused(CancelReason::EmptyRange);
    vec![
        case("a key", vec![range("b", "")], vec![created(0)]),
        case("a range", vec![range("b", "c")], vec![created(0)]),
        case(
            "an unbounded range",
            vec![range("b", "\0")],
            vec![created(0)],
        ),
        case("no key", vec![range("", "")], vec![created(0)]),
        case("all keys", vec![range("", "\0")], vec![created(0)]),
        case(
            "all keys before a key",
            vec![range("", "b")],
            vec![created(0)],
        ),
        case("start equals end", vec![range("b", "b")], vec![empty()]),
        case("backwards", vec![range("b", "a")], vec![empty()]),
        case(
            "the stream continues, and no id is consumed",
            vec![range("b", "a"), range("a", "b")],
            vec![empty(), created(0)],
        ),
    ]
}

fn ids() -> Vec<WatchCase> {
    let twice = || refused(CancelReason::DuplicateId);
    vec![
        case(
            "etcd's choice",
            vec![with_id(0), with_id(0), with_id(0)],
            vec![created(0), created(1), created(2)],
        ),
        case(
            "automatic ids skip those in use",
            vec![with_id(1), with_id(0), with_id(0)],
            vec![created(1), created(0), created(2)],
        ),
        case("a negative id", vec![with_id(-2)], vec![created(-2)]),
        case(
            "the id NO_WATCH",
            vec![with_id(NO_WATCH)],
            vec![created(NO_WATCH)],
        ),
        case(
            "twice",
            vec![with_id(5), with_id(5)],
            vec![created(5), twice()],
        ),
        case(
            "again",
            vec![with_id(5), cancel(5), with_id(5)],
            vec![created(5), canceled(5), created(5)],
        ),
        case(
            "automatic ids are not reused after cancellation",
            vec![with_id(0), cancel(0), with_id(0)],
            vec![created(0), canceled(0), created(1)],
        ),
    ]
}

fn others() -> Vec<WatchCase> {
    vec![
        case(
            "a future revision",
            vec![from(1000), progress()],
            vec![created(0), progressed()],
        ),
        case(
            "a compacted revision",
            vec![from(1)],
            vec![created(0), compacted()],
        ),
        case(
            "a negative revision",
            vec![from(-1)],
            vec![created(0), compacted()],
        ),
        case(
            "the compaction revision itself",
            vec![from(COMPACTED)],
            vec![created(0)],
        ),
        case(
            "progress without a watch",
            vec![progress()],
            vec![progressed()],
        ),
        case(
            "cancelling an unknown watch has no response",
            vec![cancel(9), progress()],
            vec![progressed()],
        ),
    ]
}

fn cases() -> Vec<WatchCase> {
    [ranges(), ids(), others()].into_iter().flatten().collect()
}

/// Sends the requests and keeps the request stream open, unless `ended` is set.
async fn watch(etcd: &Etcd, requests: Vec<RequestUnion>, ended: bool) -> Streaming<WatchResponse> {
    let requests = requests.into_iter().map(|request| pb::WatchRequest {
        request_union: Some(request),
    });
    let requests = stream::iter(requests.collect::<Vec<_>>());
    let mut client = WatchClient::new(etcd.channel());
    let responses = if ended {
        client.watch(requests).await
    } else {
        client.watch(requests.chain(stream::pending())).await
    };
    responses.expect("a stream").into_inner()
}

async fn next(responses: &mut Streaming<WatchResponse>, what: &str) -> WatchResponse {
    let response = timeout(TEST_TIMEOUT, responses.message()).await;
    let response = response.unwrap_or_else(|_| panic!("{what}: no response"));
    let mut response = response.expect(what).expect(what);
    assert!(response.header.take().is_some(), "{what}");
    response
}

async fn put(etcd: &Etcd, key: &'static str) {
    let request = pb::PutRequest {
        key: key.into(),
        ..pb::PutRequest::default()
    };
    let put = KvClient::new(etcd.channel()).put(request).await;
    put.expect("a write");
}

#[test]
fn validation_rejects_the_same_empty_ranges() {
    for case in cases() {
        let checked = case.requests.iter().filter_map(|request| match request {
            RequestUnion::CreateRequest(create) => check::watch(create).err(),
            RequestUnion::CancelRequest(_) | RequestUnion::ProgressRequest(_) => None,
        });
        let refusals = case
            .responses
            .iter()
            .filter(|response| response.cancel_reason == CancelReason::EmptyRange.to_string());
        assert_eq!(checked.count(), refusals.count(), "{}", case.what);
    }
}

#[tokio::test]
async fn etcd_watch_responses_match_expectations() {
    let Some(etcd) = Etcd::start().await else {
        return;
    };
    for _ in 0..COMPACTED {
        put(&etcd, "a").await;
    }
    let request = pb::CompactionRequest {
        revision: COMPACTED,
        physical: true,
    };
    let compacted = KvClient::new(etcd.channel()).compact(request).await;
    compacted.expect("a compaction");
    for case in cases() {
        let mut responses = watch(&etcd, case.requests, false).await;
        for expected in case.responses {
            assert_eq!(
                next(&mut responses, case.what).await,
                expected,
                "{}",
                case.what
            );
        }
    }
}

#[tokio::test]
async fn watch_outlives_its_request_stream() {
    let Some(etcd) = Etcd::start().await else {
        return;
    };
    let mut responses = watch(&etcd, vec![range("a", "")], true).await;
    assert_eq!(next(&mut responses, "created").await, created(0));
    put(&etcd, "a").await;
    assert_eq!(next(&mut responses, "an event").await.events.len(), 1);
}
