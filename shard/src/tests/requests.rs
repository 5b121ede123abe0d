//! Tests of requests that are rejected before they enter a log, or that reach the wrong group.

use bytes::Bytes;
use caucus_api::limits::{KEY_BYTES_MAX, VALUE_BYTES_MAX};
use caucus_api::shard::{Delete, Get, List, Put, Request, RequestId, SessionProgress, Write};
use caucus_api::{Failure, Groups, RequestBody, WriteAction};
use caucus_ring::VnodeSet;
use prost::Message;

use super::support::{TestShardCluster, failure, keys, outcome, value};

fn encoded(write: Write) -> RequestBody {
    RequestBody::Write(write.encode_to_vec().into())
}

#[tokio::test]
async fn malformed_requests_are_invalid() {
    let cluster = TestShardCluster::one().await;
    let delete = WriteAction::Delete(Delete {});
    let key = cluster.key(1, 0);
    let good = || cluster.write(&key, delete.clone());
    let large = Put {
        value: vec![0; VALUE_BYTES_MAX + 1].into(),
        ..Put::default()
    };
    let list = List {
        vnodes: Bytes::from_static(&[1]),
        ..List::default()
    };
    let bodies = [
        None,
        Some(RequestBody::Write(Bytes::from_static(b"\xff"))),
        Some(RequestBody::Write(Bytes::new())),
        Some(encoded(Write { id: None, ..good() })),
        Some(encoded(Write {
            key: Bytes::new(),
            ..good()
        })),
        Some(encoded(Write {
            key: vec![b'k'; KEY_BYTES_MAX + 1].into(),
            ..good()
        })),
        Some(encoded(Write {
            action: None,
            ..good()
        })),
        Some(encoded(Write {
            action: Some(WriteAction::Put(large)),
            ..good()
        })),
        Some(RequestBody::List(list)),
    ];
    let before = cluster.oracle.last();
    for body in bodies {
        let request = Request {
            body,
            ..cluster.get(&key)
        };
        let refused = failure(cluster.call(request.clone()).await);
        assert!(
            matches!(refused, Failure::Invalid(_)),
            "got {refused:?} for {request:?}"
        );
    }
    assert_eq!(
        cluster.oracle.last(),
        before,
        "no revision must be requested"
    );
    // A value at the limit is accepted.
    let largest = Put {
        value: vec![0; VALUE_BYTES_MAX].into(),
        ..Put::default()
    };
    let put = cluster.request(encoded(cluster.write(&key, WriteAction::Put(largest))));
    outcome(cluster.call(put).await);
    let found = value(cluster.call(cluster.get(&key)).await).unwrap();
    assert_eq!(found.len(), VALUE_BYTES_MAX);
    let head = cluster.request(RequestBody::Get(Get {
        key,
        head: true,
        ..Get::default()
    }));
    assert!(value(cluster.call(head).await).unwrap().is_empty());
    cluster.end().await;
}

#[tokio::test]
async fn requests_for_keys_of_another_group_return_moved() {
    let cluster = TestShardCluster::one().await;
    let (mine, theirs) = (cluster.key(1, 0), cluster.key(2, 0));
    let moved = Failure::Moved { epoch: 0 };
    for request in [cluster.put(&theirs, "x"), cluster.get(&theirs)] {
        assert_eq!(failure(cluster.call(request.clone()).await), moved);
        // The owner accepts the same request, because the rejection recorded nothing.
        let reply = cluster
            .send(
                1,
                Request {
                    group: 2,
                    ..request
                },
            )
            .reply()
            .await;
        assert_eq!(failure_of(&reply), None, "{reply:?}");
    }
    let mut both = cluster.vnodes(1);
    both.union_with(&cluster.vnodes(2));
    for (vnodes, wanted) in [
        (both, Some(moved)),
        (cluster.vnodes(1), None),
        (VnodeSet::new(), None),
    ] {
        let list = List {
            vnodes: vnodes.to_packed().into(),
            limit: 10,
            ..List::default()
        };
        let reply = cluster.call(cluster.request(RequestBody::List(list))).await;
        assert_eq!(failure_of(&reply), wanted);
    }
    let nowhere = Request {
        group: 77,
        ..cluster.get(&mine)
    };
    assert_eq!(failure(cluster.call(nowhere).await), Failure::NoReplica);
    cluster.end().await;
}

fn failure_of(reply: &caucus_api::shard::Reply) -> Option<Failure> {
    use caucus_api::ReplyBody;
    match &reply.body {
        Some(ReplyBody::Error(error)) => Some(error.clone().into()),
        _ => None,
    }
}

#[tokio::test]
async fn mismatched_routing_rules_are_rejected() {
    let cluster = TestShardCluster::one().await;
    let key = cluster.key(1, 0);
    let write = Write {
        rules_version: 1,
        ..cluster.write(&key, WriteAction::Delete(Delete {}))
    };
    let requests = [
        cluster.request(encoded(write)),
        Request {
            rules_version: 1,
            ..cluster.get(&key)
        },
        Request {
            rules_version: 1,
            ..cluster.list(b"", b"")
        },
    ];
    for request in requests {
        assert_eq!(failure(cluster.call(request).await), Failure::Rules);
    }
    cluster.end().await;
}

#[tokio::test]
async fn request_id_is_deduplicated_until_it_is_finished() {
    let cluster = TestShardCluster::one().await;
    let key = cluster.key(1, 0);
    let first = cluster.put(&key, "x");
    let outcome_first = outcome(cluster.call(first.clone()).await);
    assert_eq!(outcome(cluster.call(first.clone()).await), outcome_first);
    let read = cluster.call(cluster.list(b"", b"")).await;
    assert_eq!(keys(read), std::slice::from_ref(&key));

    // Session 1 has finished all its requests. This progress enters the log with its next write.
    let Some(RequestBody::Write(bytes)) = &first.body else {
        panic!("a write");
    };
    let id: RequestId = Write::decode(bytes.clone()).unwrap().id.unwrap();
    cluster.nodes[&1].shard.progress(SessionProgress {
        session: id.session,
        finished_below: id.sequence + 1,
        stamp: cluster.oracle.last(),
    });
    let second = outcome(cluster.call(cluster.put(&key, "y")).await);
    assert_eq!(second.version, 2);
    let reply = cluster.call(first).await;
    // The failure also carries the group's highest revision.
    assert_eq!(reply.revision, second.revision);
    assert_eq!(failure(reply), Failure::Expired);
    let read = value(cluster.call(cluster.get(&key)).await);
    assert_eq!(read.as_deref(), Some(&b"y"[..]));
    cluster.end().await;
}
