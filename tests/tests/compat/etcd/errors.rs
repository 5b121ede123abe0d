//! etcd's errors, verbatim, for each request that can be rejected over gRPC and the JSON gateway.

use caucus_etcd_wire::etcdserverpb::kv_client::KvClient;
use caucus_etcd_wire::etcdserverpb::request_op::Request;
use caucus_etcd_wire::etcdserverpb::watch_client::WatchClient;
use caucus_etcd_wire::etcdserverpb::watch_request::RequestUnion;
use caucus_etcd_wire::etcdserverpb::{
    CompactionRequest, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
    WatchCreateRequest, WatchRequest,
};
use caucus_etcd_wire::v3electionpb::CampaignRequest;
use caucus_etcd_wire::v3electionpb::election_client::ElectionClient;
use caucus_tests::http::Client;
use caucus_tests::{DevCluster, Options};
use serde_json::Value;
use tonic::transport::Channel;
use tonic::{Code, Status};

use crate::etcd::{channel, node, real_etcd, run};

/// A request and its expected error.
struct EtcdErrorCase {
    request: RejectedRequest,
    code: Code,
    text: &'static str,
}

enum RejectedRequest {
    Range(RangeRequest),
    Put(PutRequest),
    Delete(DeleteRangeRequest),
    Txn(TxnRequest),
    Compact(CompactionRequest),
}

fn put(key: &'static str) -> PutRequest {
    PutRequest {
        key: key.into(),
        value: "value".into(),
        ..PutRequest::default()
    }
}

fn range(key: &'static str, revision: i64) -> RangeRequest {
    RangeRequest {
        key: key.into(),
        revision,
        ..RangeRequest::default()
    }
}

fn then(requests: Vec<Request>) -> TxnRequest {
    let operation = |request| RequestOp {
        request: Some(request),
    };
    TxnRequest {
        success: requests.into_iter().map(operation).collect(),
        ..TxnRequest::default()
    }
}

const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
const FUTURE: &str = "etcdserver: mvcc: required revision is a future revision";
const FAR: i64 = 1 << 50;

fn case(request: RejectedRequest, code: Code, text: &'static str) -> EtcdErrorCase {
    EtcdErrorCase {
        request,
        code,
        text,
    }
}

/// Returns all cases. They assume that both stores contain the key `there` and are compacted above revision 2.
fn cases() -> Vec<EtcdErrorCase> {
    let mut cases = revisions();
    cases.extend(operations());
    cases.extend(sizes());
    cases
}

fn revisions() -> Vec<EtcdErrorCase> {
    let reads = |revision| then(vec![Request::RequestRange(range("there", revision))]);
    vec![
        case(
            RejectedRequest::Range(range("there", 2)),
            Code::OutOfRange,
            COMPACTED,
        ),
        case(
            RejectedRequest::Range(range("there", FAR)),
            Code::OutOfRange,
            FUTURE,
        ),
        case(RejectedRequest::Txn(reads(2)), Code::OutOfRange, COMPACTED),
        case(RejectedRequest::Txn(reads(FAR)), Code::OutOfRange, FUTURE),
        case(compact(2), Code::OutOfRange, COMPACTED),
        case(compact(-1), Code::OutOfRange, COMPACTED),
        case(compact(FAR), Code::OutOfRange, FUTURE),
    ]
}

fn operations() -> Vec<EtcdErrorCase> {
    const NO_KEY: &str = "etcdserver: key is not provided";
    const NOT_FOUND: &str = "etcdserver: key not found";
    const NO_LEASE: &str = "etcdserver: requested lease not found";
    let bad = Code::InvalidArgument;
    let one = |put| RejectedRequest::Txn(then(vec![Request::RequestPut(put)]));
    let valued = PutRequest {
        ignore_value: true,
        ..put("there")
    };
    let keeps_lease = PutRequest {
        ignore_lease: true,
        ..leased("there")
    };
    vec![
        case(RejectedRequest::Range(range("", 0)), bad, NO_KEY),
        case(RejectedRequest::Put(put("")), bad, NO_KEY),
        case(
            RejectedRequest::Delete(DeleteRangeRequest::default()),
            bad,
            NO_KEY,
        ),
        case(one(put("")), bad, NO_KEY),
        case(RejectedRequest::Put(kept("gone")), bad, NOT_FOUND),
        case(one(kept("gone")), bad, NOT_FOUND),
        case(
            RejectedRequest::Put(valued),
            bad,
            "etcdserver: value is provided",
        ),
        case(
            RejectedRequest::Put(keeps_lease),
            bad,
            "etcdserver: lease is provided",
        ),
        case(
            RejectedRequest::Put(leased("there")),
            Code::NotFound,
            NO_LEASE,
        ),
        case(one(leased("there")), Code::NotFound, NO_LEASE),
    ]
}

fn sizes() -> Vec<EtcdErrorCase> {
    let bad = Code::InvalidArgument;
    let twice = then(vec![Request::RequestPut(put("a")); 2]);
    let many = then(vec![Request::RequestRange(range("there", 0)); 129]);
    let large = PutRequest {
        value: vec![b'x'; 3 << 19].into(),
        ..put("large")
    };
    vec![
        case(
            RejectedRequest::Txn(twice),
            bad,
            "etcdserver: duplicate key given in txn request",
        ),
        case(
            RejectedRequest::Txn(many),
            bad,
            "etcdserver: too many operations in txn request",
        ),
        case(
            RejectedRequest::Put(large),
            bad,
            "etcdserver: request is too large",
        ),
    ]
}

fn kept(key: &'static str) -> PutRequest {
    PutRequest {
        value: "".into(),
        ignore_value: true,
        ..put(key)
    }
}

fn leased(key: &'static str) -> PutRequest {
    PutRequest {
        lease: 77,
        ..put(key)
    }
}

fn compact(revision: i64) -> RejectedRequest {
    RejectedRequest::Compact(CompactionRequest {
        revision,
        physical: false,
    })
}

/// Writes the key `there` and compacts above revision 2.
async fn prepare(channel: Channel) {
    let mut client = KvClient::new(channel);
    let mut last = 0;
    for _ in 0..5 {
        let response = client.put(put("there")).await.expect("a put").into_inner();
        last = response.header.expect("a header").revision;
    }
    assert!(last > 3);
    let compact = CompactionRequest {
        revision: last,
        physical: false,
    };
    client.compact(compact).await.expect("a compaction");
}

async fn refusal(channel: Channel, rejected: &RejectedRequest) -> Option<Status> {
    let mut client = KvClient::new(channel);
    match rejected {
        RejectedRequest::Range(request) => client.range(request.clone()).await.err(),
        RejectedRequest::Put(request) => client.put(request.clone()).await.err(),
        RejectedRequest::Delete(request) => client.delete_range(request.clone()).await.err(),
        RejectedRequest::Txn(request) => client.txn(request.clone()).await.err(),
        RejectedRequest::Compact(request) => client.compact(*request).await.err(),
    }
}

/// Returns the gateway's unmodified status and body.
fn through_gateway(address: &str, rejected: &RejectedRequest) -> (u16, Value) {
    let (path, body) = match rejected {
        RejectedRequest::Range(request) => ("range", serde_json::to_vec(request)),
        RejectedRequest::Put(request) => ("put", serde_json::to_vec(request)),
        RejectedRequest::Delete(request) => ("deleterange", serde_json::to_vec(request)),
        RejectedRequest::Txn(request) => ("txn", serde_json::to_vec(request)),
        RejectedRequest::Compact(request) => ("compaction", serde_json::to_vec(request)),
    };
    let body = body.expect("failed to serialize the request");
    let target = format!("/v3/kv/{path}");
    let response = Client::new(address).request("POST", &target, &[], &body);
    let response = response.expect("the server responds");
    (response.status, response.json())
}

#[test]
fn errors_match_etcd_verbatim() {
    let cluster = DevCluster::start(Options::nodes(3));
    let etcd = real_etcd();
    run(async {
        prepare(node(&cluster, 1)).await;
        if let Some(etcd) = &etcd {
            prepare(channel(etcd.address())).await;
        }
    });
    for (number, case) in cases().iter().enumerate() {
        let expected = (case.code, case.text.to_owned());
        let status_of = |status: Option<Status>| {
            let status = status.unwrap_or_else(|| panic!("case {number} was not rejected"));
            (status.code(), status.message().to_owned())
        };
        let ours = run(async { refusal(node(&cluster, 2), &case.request).await });
        assert_eq!(status_of(ours), expected, "case {number}: Caucus");
        let ours = through_gateway(&cluster.address(3), &case.request);
        assert_eq!(ours.1["error"], case.text, "case {number}: {ours:?}");
        if let Some(etcd) = &etcd {
            let theirs = run(async { refusal(channel(etcd.address()), &case.request).await });
            assert_eq!(status_of(theirs), expected, "case {number}: etcd");
            let theirs = through_gateway(etcd.address(), &case.request);
            assert_eq!(ours, theirs, "case {number}: the gateways");
        }
    }
    run(async { oversized_messages_exhaust_resources(node(&cluster, 1)).await });
    if let Some(etcd) = &etcd {
        run(async { oversized_messages_exhaust_resources(channel(etcd.address())).await });
    }
    a_preflight_request_is_not_a_server_error(&cluster.address(1));
}

/// Covers the fast path of unary calls, tonic's unary calls, and streams.
async fn oversized_messages_exhaust_resources(channel: Channel) {
    let large = || vec![b'x'; 5 << 20];
    let oversized = PutRequest {
        value: vec![b'x'; 3 << 20].into(),
        ..put("large")
    };
    let put = KvClient::new(channel.clone()).put(oversized).await.err();
    let campaign = CampaignRequest {
        name: large().into(),
        ..CampaignRequest::default()
    };
    let mut elections = ElectionClient::new(channel.clone());
    let campaign = elections.campaign(campaign).await.err();
    let create = RequestUnion::CreateRequest(WatchCreateRequest {
        key: large().into(),
        ..WatchCreateRequest::default()
    });
    let requests = futures::stream::iter([WatchRequest {
        request_union: Some(create),
    }]);
    let watch = match WatchClient::new(channel).watch(requests).await {
        Ok(responses) => responses.into_inner().message().await.err(),
        Err(status) => Some(status),
    };
    for status in [put, campaign, watch] {
        let status = status.expect("the message is rejected");
        assert_eq!(status.code(), Code::ResourceExhausted, "{status}");
        let text = "grpc: received message larger than max (";
        assert!(status.message().starts_with(text), "{status}");
    }
}

fn a_preflight_request_is_not_a_server_error(address: &str) {
    let headers = [
        ("origin", "https://app.example.org"),
        ("access-control-request-method", "POST"),
    ];
    let response = Client::new(address).request("OPTIONS", "/v3/kv/range", &headers, b"");
    let response = response.expect("the node responds");
    assert_eq!(
        (response.status, response.header("allow")),
        (405, Some("POST"))
    );
}
