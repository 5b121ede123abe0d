//! A node whose cluster has lost its quorum. Like etcd, it still reports its status, and returns "no leader" to
//! requests that require a leader.

use std::time::Duration;

use caucus_etcd_wire::etcdserverpb::cluster_client::ClusterClient;
use caucus_etcd_wire::etcdserverpb::kv_client::KvClient;
use caucus_etcd_wire::etcdserverpb::maintenance_client::MaintenanceClient;
use caucus_etcd_wire::etcdserverpb::watch_client::WatchClient;
use caucus_etcd_wire::etcdserverpb::watch_request::RequestUnion;
use caucus_etcd_wire::etcdserverpb::{
    MemberListRequest, RangeRequest, StatusRequest, WatchCreateRequest, WatchRequest, WatchResponse,
};
use caucus_tests::{DevCluster, Options};
use futures::StreamExt as _;
use tokio::time::timeout;
use tonic::transport::Channel;
use tonic::{Code, Request, Status, Streaming};

use crate::etcd::{node, run};

const NO_LEADER: &str = "etcdserver: no leader";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(60);

/// Marks a request as requiring a leader.
fn led<T>(message: T) -> Request<T> {
    let mut request = Request::new(message);
    let metadata = request.metadata_mut();
    metadata.insert("hasleader", "true".parse().expect("a value"));
    request
}

fn key() -> RangeRequest {
    RangeRequest {
        key: "k".into(),
        ..RangeRequest::default()
    }
}

async fn watch(channel: Channel) -> Streaming<WatchResponse> {
    let create = WatchCreateRequest {
        key: "k".into(),
        ..WatchCreateRequest::default()
    };
    let create = WatchRequest {
        request_union: Some(RequestUnion::CreateRequest(create)),
    };
    let requests = futures::stream::iter([create]).chain(futures::stream::pending());
    let watching = WatchClient::new(channel).watch(led(requests)).await;
    let mut watching = watching.expect("a stream").into_inner();
    let created = watching.message().await.expect("the stream failed");
    assert!(created.expect("the stream ended unexpectedly").created);
    watching
}

fn is_no_leader(status: &Status) -> bool {
    status.code() == Code::Unavailable && status.message() == NO_LEADER
}

#[test]
fn node_without_quorum_reports_no_leader() {
    let mut cluster = DevCluster::start(Options::nodes(3));
    run(async {
        let channel = node(&cluster, 1);
        let mut kv = KvClient::new(channel.clone());
        kv.range(led(key()))
            .await
            .expect("the cluster has a leader");
        let mut watching = watch(channel.clone()).await;
        cluster.kill(2);
        cluster.kill(3);
        let ended = timeout(RESPONSE_TIMEOUT, watching.message()).await;
        let ended = ended
            .expect("the stream ends")
            .expect_err("the stream ends with an error");
        assert!(is_no_leader(&ended), "{ended}");
        let refused = kv
            .range(led(key()))
            .await
            .expect_err("the cluster has no leader");
        assert!(is_no_leader(&refused), "{refused}");
        reports_status(channel).await;
        probes(&cluster);
        cluster.revive(2);
        let again = async {
            while let Err(status) = kv.range(led(key())).await {
                assert_eq!(status.code(), Code::Unavailable, "{status}");
            }
        };
        timeout(RESPONSE_TIMEOUT, again)
            .await
            .expect("a leader is elected again");
    });
}

/// The node responds to status and member list requests before these clients time out.
async fn reports_status(channel: Channel) {
    let waits = |mut request: Request<StatusRequest>| {
        request.set_timeout(Duration::from_secs(5));
        request
    };
    let mut maintenance = MaintenanceClient::new(channel.clone());
    let status = maintenance.status(waits(Request::new(StatusRequest {})));
    let status = status.await.expect("a status").into_inner();
    assert_eq!(status.errors, [NO_LEADER]);
    assert_eq!(status.leader, 0);
    let mut members = ClusterClient::new(channel);
    let listed = members.member_list(MemberListRequest::default()).await;
    let listed = listed.expect("a list").into_inner();
    assert_eq!(listed.members.len(), 3);
}

fn probes(cluster: &DevCluster) {
    let mut client = cluster.client(1);
    let mut get = |path: &str| {
        let response = client
            .request("GET", path, &[], b"")
            .expect("the node responds");
        (response.status, response.text())
    };
    let (status, body) = get("/health");
    assert_eq!(status, 503);
    assert_eq!(
        body,
        "{\"health\":\"false\",\"reason\":\"RAFT NO LEADER\"}\n"
    );
    assert_eq!(get("/health?serializable=true").0, 200);
    assert_eq!(get("/livez"), (200, "ok\n".to_owned()));
    let (status, body) = get("/readyz?verbose");
    assert_eq!(status, 503);
    assert!(body.contains("[+]serializable_read ok\n"), "{body}");
    let failed = format!("[-]linearizable_read failed: {NO_LEADER}\n");
    assert!(body.contains(&failed), "{body}");
    let others = get("/readyz?exclude=linearizable_read");
    assert_eq!(others, (200, "ok\n".to_owned()));
}
