//! Tests that request validation returns the same errors as etcd.

use caucus_etcd_wire::etcdserverpb::kv_client::KvClient;
use caucus_etcd_wire::etcdserverpb::request_op::Request;
use caucus_etcd_wire::etcdserverpb::{
    Compare, DeleteRangeRequest, PutRequest, RangeRequest, RequestOp, TxnRequest,
};
use caucus_etcd_wire::{Refusal, check};
use tonic::Status;

use caucus_etcd_wire::real::Etcd;

struct ValidationCase {
    what: &'static str,
    request: Request,
    error: Option<Refusal>,
}

fn case(what: &'static str, request: Request, error: impl Into<Option<Refusal>>) -> ValidationCase {
    ValidationCase {
        what,
        request,
        error: error.into(),
    }
}

fn range(key: &'static str) -> Request {
    Request::RequestRange(RangeRequest {
        key: key.into(),
        ..RangeRequest::default()
    })
}

fn put(key: &'static str) -> Request {
    Request::RequestPut(PutRequest {
        key: key.into(),
        ..PutRequest::default()
    })
}

fn keep(key: &'static str, value: &'static str, lease: i64) -> Request {
    Request::RequestPut(PutRequest {
        key: key.into(),
        value: value.into(),
        lease,
        ignore_value: true,
        ignore_lease: true,
        ..PutRequest::default()
    })
}

fn delete(key: &'static str, range_end: &'static str) -> Request {
    Request::RequestDeleteRange(DeleteRangeRequest {
        key: key.into(),
        range_end: range_end.into(),
        ..DeleteRangeRequest::default()
    })
}

fn operations(requests: Vec<Request>) -> Vec<RequestOp> {
    let operation = |request| RequestOp {
        request: Some(request),
    };
    requests.into_iter().map(operation).collect()
}

fn txn(success: Vec<Request>, failure: Vec<Request>) -> Request {
    Request::RequestTxn(TxnRequest {
        compare: Vec::new(),
        success: operations(success),
        failure: operations(failure),
    })
}

fn then(success: Vec<Request>) -> Request {
    txn(success, Vec::new())
}

fn compares(count: usize, key: &'static str) -> Request {
    let compare = Compare {
        key: key.into(),
        ..Compare::default()
    };
    Request::RequestTxn(TxnRequest {
        compare: vec![compare; count],
        ..TxnRequest::default()
    })
}

fn single() -> Vec<ValidationCase> {
    vec![
        case("a read with an empty key", range(""), Refusal::EmptyKey),
        case("a read", range("a"), None),
        case("a put with an empty key", put(""), Refusal::EmptyKey),
        case(
            "the key is checked first",
            keep("", "v", 1),
            Refusal::EmptyKey,
        ),
        case("then the value", keep("a", "v", 1), Refusal::ValueProvided),
        case("then the lease", keep("a", "", 1), Refusal::LeaseProvided),
        case(
            "a delete with an empty key",
            delete("", "b"),
            Refusal::EmptyKey,
        ),
        case("a deletion of an empty range", delete("b", "a"), None),
    ]
}

fn shapes() -> Vec<ValidationCase> {
    let empty = Request::RequestTxn(TxnRequest {
        success: vec![RequestOp::default()],
        ..TxnRequest::default()
    });
    let reads = |count| vec![range("a"); count];
    vec![
        case("an empty transaction", then(vec![]), None),
        case("an empty operation", empty.clone(), Refusal::KeyNotFound),
        case(
            "a nested empty operation",
            then(vec![empty]),
            Refusal::KeyNotFound,
        ),
        case(
            "a comparison with an empty key",
            compares(1, ""),
            Refusal::EmptyKey,
        ),
        case(
            "a nested comparison with an empty key",
            then(vec![compares(1, "")]),
            Refusal::EmptyKey,
        ),
        case("the maximum number of operations", then(reads(128)), None),
        case("too many operations", then(reads(129)), Refusal::TooManyOps),
        case(
            "too many operations in the failure branch",
            txn(vec![], reads(129)),
            Refusal::TooManyOps,
        ),
        case(
            "too many comparisons",
            compares(129, "a"),
            Refusal::TooManyOps,
        ),
        case(
            "the count is checked first",
            compares(129, ""),
            Refusal::TooManyOps,
        ),
        case(
            "nested operations at the limit",
            then(vec![then(reads(127))]),
            None,
        ),
        case(
            "nested operations over the limit",
            then(vec![then(reads(128))]),
            Refusal::TooManyOps,
        ),
        case(
            "success before failure",
            txn(vec![keep("a", "v", 0)], vec![range("")]),
            Refusal::ValueProvided,
        ),
        case(
            "keys are checked before conflicts",
            txn(vec![put("a"), put("a")], vec![range("")]),
            Refusal::EmptyKey,
        ),
    ]
}

fn collisions() -> Vec<ValidationCase> {
    let twice = Refusal::DuplicateKey;
    vec![
        case("two puts", then(vec![put("a"), put("a")]), twice),
        case("two keys", then(vec![put("a"), put("b")]), None),
        case(
            "the same key in both branches",
            txn(vec![put("a")], vec![put("a")]),
            None,
        ),
        case(
            "two puts in the failure branch",
            txn(vec![], vec![put("a"), put("a")]),
            twice,
        ),
        case("put, delete", then(vec![put("a"), delete("a", "")]), twice),
        case("delete, put", then(vec![delete("a", ""), put("a")]), twice),
        case(
            "a put inside a deleted range",
            then(vec![delete("a", "c"), put("b")]),
            twice,
        ),
        case(
            "a put at the end of a deleted range",
            then(vec![delete("a", "c"), put("c")]),
            None,
        ),
        case("a longer key", then(vec![delete("a", ""), put("ab")]), None),
        case(
            "two deletions",
            then(vec![delete("a", "c"), delete("b", "")]),
            None,
        ),
        case(
            "an unbounded delete",
            then(vec![delete("a", "\0"), put("b")]),
            None,
        ),
        case(
            "a reversed range",
            then(vec![delete("b", "a"), put("b"), put("a")]),
            None,
        ),
    ]
}

fn nested_collisions() -> Vec<ValidationCase> {
    let twice = Refusal::DuplicateKey;
    let a = || then(vec![put("a")]);
    let gone = || then(vec![delete("a", "")]);
    vec![
        case("above", then(vec![put("a"), a()]), twice),
        case("beside", then(vec![a(), a()]), twice),
        case(
            "the same key in both nested branches",
            then(vec![txn(vec![put("a")], vec![put("a")])]),
            None,
        ),
        case(
            "both nested branches and the parent",
            then(vec![txn(vec![put("a")], vec![put("a")]), put("a")]),
            twice,
        ),
        case(
            "a sibling's failure branch",
            then(vec![txn(vec![], vec![put("a")]), a()]),
            twice,
        ),
        case(
            "deleted by the parent",
            then(vec![a(), delete("a", "")]),
            twice,
        ),
        case(
            "deleted, then put by a sibling",
            then(vec![gone(), a()]),
            twice,
        ),
        case(
            "put, then deleted by a sibling",
            then(vec![a(), gone()]),
            None,
        ),
        case(
            "deleted by a child, put by the parent",
            then(vec![put("a"), gone()]),
            twice,
        ),
        case(
            "deleted in one branch, put in the other",
            then(vec![txn(vec![delete("a", "")], vec![put("a")])]),
            None,
        ),
        case(
            "three levels",
            then(vec![then(vec![then(vec![put("a"), put("a")])])]),
            twice,
        ),
    ]
}

fn cases() -> Vec<ValidationCase> {
    let tables = [single(), shapes(), collisions(), nested_collisions()];
    tables.into_iter().flatten().collect()
}

#[test]
fn validation_returns_the_expected_errors() {
    for case in cases() {
        let checked = match &case.request {
            Request::RequestRange(request) => check::range(request),
            Request::RequestPut(request) => check::put(request),
            Request::RequestDeleteRange(request) => check::delete_range(request),
            Request::RequestTxn(request) => check::txn(request, check::MAX_TXN_OPS),
        };
        assert_eq!(checked.err(), case.error, "{}", case.what);
    }
}

/// These cases are not in the tables, because they crash etcd 3.4. Version 3.5 returns this error.
#[test]
fn undefined_sort_options_are_rejected() {
    for (order, target) in [(3, 0), (-1, 0), (0, 5), (1, -1)] {
        let request = RangeRequest {
            key: "a".into(),
            sort_order: order,
            sort_target: target,
            ..RangeRequest::default()
        };
        assert_eq!(check::range(&request), Err(Refusal::InvalidSortOption));
    }
}

#[tokio::test]
async fn etcd_returns_the_same_errors() {
    let Some(etcd) = Etcd::start().await else {
        return;
    };
    let mut client = KvClient::new(etcd.channel());
    for case in cases() {
        let response = match case.request {
            Request::RequestRange(request) => client.range(request).await.map(drop),
            Request::RequestPut(request) => client.put(request).await.map(drop),
            Request::RequestDeleteRange(request) => client.delete_range(request).await.map(drop),
            Request::RequestTxn(request) => client.txn(request).await.map(drop),
        };
        let error = response
            .err()
            .map(|status| (status.code(), status.message().to_owned()));
        let expected = case.error.map(Status::from);
        let expected = expected.map(|status| (status.code(), status.message().to_owned()));
        assert_eq!(error, expected, "{}", case.what);
    }
}
