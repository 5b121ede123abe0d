//! A transaction that changes nothing consumes no revision.

use std::time::Duration;

use caucus_etcd_wire::etcdserverpb::compare::{CompareResult, CompareTarget, TargetUnion};
use caucus_etcd_wire::etcdserverpb::kv_client::KvClient;
use caucus_etcd_wire::etcdserverpb::request_op::Request;
use caucus_etcd_wire::etcdserverpb::response_op::Response;
use caucus_etcd_wire::etcdserverpb::{
    Compare, DeleteRangeRequest, DeleteRangeResponse, RequestOp, TxnRequest, TxnResponse,
};
use caucus_tests::{DevCluster, Options};
use tokio::time::timeout;
use tonic::transport::Channel;

use crate::etcd::requests::{put, range, revision};
use crate::etcd::{node, run};

const LIMIT: Duration = Duration::from_secs(60);
/// The number of directories, enough to span more than one group.
const SPREAD: usize = 12;

async fn now(client: &mut KvClient<Channel>) -> i64 {
    let read = client.range(range("/any/k", "")).await;
    revision(read.expect("the range request failed").into_inner().header)
}

async fn delete(client: &mut KvClient<Channel>, key: &str, end: &str) -> DeleteRangeResponse {
    let delete = DeleteRangeRequest {
        key: key.to_owned().into(),
        range_end: end.to_owned().into(),
        prev_kv: false,
    };
    let deleted = client.delete_range(delete).await;
    deleted.expect("the delete failed").into_inner()
}

fn op(request: Request) -> RequestOp {
    RequestOp {
        request: Some(request),
    }
}

/// Returns a transaction that puts all keys if none exists, and otherwise reads them.
fn create(keys: &[String]) -> TxnRequest {
    let compares = keys.iter().map(|key| Compare {
        result: CompareResult::Equal.into(),
        target: CompareTarget::Create.into(),
        key: key.clone().into(),
        target_union: Some(TargetUnion::CreateRevision(0)),
        ..Compare::default()
    });
    let puts = keys
        .iter()
        .map(|key| op(Request::RequestPut(put(key, "new"))));
    let reads = keys
        .iter()
        .map(|key| op(Request::RequestRange(range(key, ""))));
    TxnRequest {
        compare: compares.collect(),
        success: puts.collect(),
        failure: reads.collect(),
    }
}

/// Returns a transaction that deletes nonexistent keys and reads an existing one.
fn remove_nothing(at: u32, there: &str) -> TxnRequest {
    let removes = (0..SPREAD).map(|n| {
        op(Request::RequestDeleteRange(DeleteRangeRequest {
            key: format!("/none/{at}/{n}").into(),
            ..DeleteRangeRequest::default()
        }))
    });
    let read = op(Request::RequestRange(range(there, "")));
    TxnRequest {
        success: removes.chain([read]).collect(),
        ..TxnRequest::default()
    }
}

#[test]
fn no_op_requests_consume_no_revision() {
    let cluster = DevCluster::start(Options::nodes(3));
    for at in cluster.nodes() {
        run(async {
            let mut client = KvClient::new(node(&cluster, at));
            let key = format!("/same/{at}/k");
            let keys = [key.clone()];
            let done = client
                .txn(create(&keys))
                .await
                .expect("the transaction failed");
            assert!(done.into_inner().succeeded);
            let before = now(&mut client).await;
            let lost = client
                .txn(create(&keys))
                .await
                .expect("the transaction failed");
            let lost = lost.into_inner();
            assert!(!lost.succeeded && lost.responses.len() == 1);
            assert_eq!(
                revision(lost.header),
                before,
                "a read-only transaction consumes no revision"
            );
            // Delete a key, a directory, and a range that spans all groups.
            for (start, end) in [("/none/k", ""), ("/none/a/", "/none/a0"), ("0", "9")] {
                let none = delete(&mut client, start, end).await;
                assert_eq!(
                    (none.deleted, revision(none.header)),
                    (0, before),
                    "{start}"
                );
            }
            assert_eq!(now(&mut client).await, before);
            let gone = delete(&mut client, &key, "").await;
            assert_eq!(gone.deleted, 1);
            assert!(revision(gone.header) > before);
            let again = client
                .txn(create(&keys))
                .await
                .expect("the transaction failed");
            assert!(again.into_inner().succeeded, "the key was deleted");
        });
    }
}

/// Returns the response of a transaction that consumes no revision. Concurrent activity may consume revisions, so the
/// transaction is retried. One that is executed as a write would consume a revision on every attempt.
async fn unnumbered(client: &mut KvClient<Channel>, txn_request: TxnRequest) -> TxnResponse {
    let attempts = async {
        loop {
            let before = now(client).await;
            let done = client.txn(txn_request.clone()).await;
            let done = done.expect("the transaction failed").into_inner();
            if revision(done.header) == before && now(client).await == before {
                return done;
            }
        }
    };
    let done = timeout(LIMIT, attempts).await;
    done.expect("the transaction consumes no revision")
}

#[test]
fn no_op_cross_group_transactions_consume_no_revision() {
    let cluster = DevCluster::start(Options::nodes(3));
    for at in cluster.nodes() {
        run(async {
            let mut client = KvClient::new(node(&cluster, at));
            let keys: Vec<String> = (0..SPREAD).map(|n| format!("/wide/{n}/k")).collect();
            let done = client
                .txn(create(&keys))
                .await
                .expect("the transaction failed");
            assert!(done.into_inner().succeeded);
            let lost = unnumbered(&mut client, create(&keys)).await;
            assert!(!lost.succeeded && lost.responses.len() == SPREAD);
            let none = unnumbered(&mut client, remove_nothing(at, &keys[0])).await;
            match none
                .responses
                .last()
                .and_then(|last| last.response.as_ref())
            {
                Some(Response::ResponseRange(read)) => assert_eq!(read.count, 1),
                other => panic!("{other:?}"),
            }
            let before = now(&mut client).await;
            let gone = delete(&mut client, "/wide/", "/wide0").await;
            assert_eq!(gone.deleted, SPREAD as i64);
            assert!(revision(gone.header) > before);
        });
    }
}
