//! The etcd APIs that operators and their automation use: authentication, status, membership and health.

use std::path::Path;
use std::time::Duration;

use caucus_etcd_wire::etcdserverpb::cluster_client::ClusterClient;
use caucus_etcd_wire::etcdserverpb::downgrade_request::DowngradeAction;
use caucus_etcd_wire::etcdserverpb::maintenance_client::MaintenanceClient;
use caucus_etcd_wire::etcdserverpb::{
    DowngradeRequest, HashKvRequest, MemberAddRequest, MemberListRequest, MemberPromoteRequest,
    MemberRemoveRequest, MoveLeaderRequest, StatusRequest,
};
use caucus_etcd_wire::health::HealthCheckRequest;
use caucus_etcd_wire::health::health_check_response::ServingStatus;
use caucus_etcd_wire::health::health_client::HealthClient;
use caucus_tests::http::Client;
use caucus_tests::wait::wait_until;
use caucus_tests::{DevCluster, Options, process, report_skip};
use serde_json::{Value, json};
use tonic::transport::Channel;
use tonic::{Code, Request, Status};

use crate::etcd::tool::{ETCDCTL, etcdctl};
use crate::etcd::{node, run};

const LIMIT: Duration = Duration::from_secs(60);

#[test]
fn cluster_without_users_reports_auth_as_disabled() {
    let cluster = DevCluster::start(Options::nodes(1));
    if Path::new(ETCDCTL).exists() {
        // etcdctl requests a token first.
        let put = ["--user", "root:secret", "put", "/a/b/c", "d"];
        assert_eq!(etcdctl(&cluster.address(1), &put, ""), "OK\n");
    } else {
        report_skip("etcdctl is not installed");
    }
    let mut client = cluster.client(1);
    let mut post = |path: &str, body: Value| {
        let response = client.request("POST", path, &[], body.to_string().as_bytes());
        let response = response.expect("the node responds");
        (response.status, response.json())
    };
    let user = json!({"name": "root", "password": "secret"});
    let (status, body) = post("/v3/auth/authenticate", user.clone());
    let text = "etcdserver: authentication is not enabled";
    assert_eq!(
        (status, &body["error"], &body["code"]),
        (400, &text.into(), &9.into())
    );
    let (status, body) = post("/v3/auth/status", json!({}));
    assert_eq!((status, &body["authRevision"]), (200, &"1".into()));
    assert_eq!(body["enabled"], Value::Null, "{body}");
    assert_eq!(post("/v3/auth/user/list", json!({})).0, 200);
    let (_, body) = post("/v3/auth/user/get", json!({"name": "root"}));
    assert_eq!(body["error"], "etcdserver: user name not found");
    let (status, body) = post("/v3/auth/enable", json!({}));
    let text = "etcdserver: root user does not exist";
    assert_eq!((status, &body["error"]), (400, &text.into()));
}

#[test]
fn operators_see_a_healthy_etcd_3_6() {
    let cluster = DevCluster::start(Options::nodes(3));
    let mut client = cluster.client(3);
    let version = get(&mut client, "/version");
    let version: Value = serde_json::from_str(&version.1).expect("JSON");
    assert!(
        version["etcdserver"]
            .as_str()
            .is_some_and(|v| v.starts_with("3.6."))
    );
    assert_eq!(
        (&version["etcdcluster"], &version["storage"]),
        (&"3.6.0".into(), &"3.6.0".into())
    );
    probes(&mut client);
    run(async {
        let channel = node(&cluster, 1);
        let status = MaintenanceClient::new(channel.clone())
            .status(StatusRequest {})
            .await;
        let status = status.expect("a status").into_inner();
        assert_eq!(status.version, version["etcdserver"]);
        assert_eq!(status.storage_version, "3.6.0");
        assert!(
            status.db_size > 0 && status.db_size_quota >= status.db_size,
            "{status:?}"
        );
        assert!(
            status
                .downgrade_info
                .as_ref()
                .is_some_and(|info| !info.enabled)
        );
        assert!(status.errors.is_empty() && status.leader > 0, "{status:?}");
        refusals(channel.clone(), status.leader).await;
        let mut health = HealthClient::new(channel);
        let response = health.check(HealthCheckRequest::default()).await;
        assert_eq!(
            response.expect("health").get_ref().status(),
            ServingStatus::Serving
        );
    });
}

/// Sends the same requests as `etcdctl move-leader` and `etcdctl member remove`.
#[test]
fn move_leader_and_member_remove_work() {
    let mut cluster = DevCluster::start(Options::nodes(4));
    cluster.allow_exit(4, caucus_tests::exits::REMOVED);
    let urls = (1..=4).map(|node| format!("http://{}", cluster.address(node)));
    let endpoints = urls.collect::<Vec<_>>().join(",");
    wait_until("a report from every node", LIMIT, || {
        let upgraded = process::run(&["cluster", "upgrade", "--endpoints", &endpoints]);
        upgraded.code == Some(0)
    });
    run(async {
        let leader = async |at| {
            let mut client = MaintenanceClient::new(node(&cluster, at));
            let status = client.status(StatusRequest {}).await;
            status.expect("a status").into_inner().leader
        };
        let old = leader(1).await;
        let new = 1 + old % 3;
        let mut maintenance = MaintenanceClient::new(node(&cluster, old as u32));
        let moved = MoveLeaderRequest { target_id: new };
        maintenance
            .move_leader(moved)
            .await
            .expect("failed to transfer leadership");
        assert_eq!(leader(new as u32).await, new);
        let wrong = MoveLeaderRequest { target_id: 4 };
        let mut maintenance = MaintenanceClient::new(node(&cluster, new as u32));
        let (_, text) = code_and_message(maintenance.move_leader(wrong).await);
        assert_eq!(text, "etcdserver: bad leader transferee");

        let mut members = ClusterClient::new(node(&cluster, 1));
        let mut remove = async |id| {
            let mut request = Request::new(MemberRemoveRequest { id });
            request.set_timeout(LIMIT);
            members.member_remove(request).await
        };
        let left = remove(4)
            .await
            .expect("failed to remove the member")
            .into_inner()
            .members;
        let left: Vec<u64> = left.iter().map(|member| member.id).collect();
        assert_eq!(left, [1, 2, 3]);
        let mut lister = ClusterClient::new(node(&cluster, 1));
        let unlisted = async {
            loop {
                let list = lister.member_list(MemberListRequest::default()).await;
                if list.expect("a member list").into_inner().members.len() == 3 {
                    break;
                }
            }
        };
        let unlisted = tokio::time::timeout(LIMIT, unlisted).await;
        unlisted.expect("the node's map still lists the member");
        let missing = (Code::NotFound, "etcdserver: member not found".to_owned());
        assert_eq!(code_and_message(remove(4).await), missing);
        let few = "etcdserver: re-configuration failed due to not enough started members";
        assert_eq!(code_and_message(remove(3).await).1, few);
    });
}

fn get(client: &mut Client, path: &str) -> (u16, String) {
    let response = client
        .request("GET", path, &[], b"")
        .expect("the node responds");
    (response.status, response.text())
}

fn probes(client: &mut Client) {
    let healthy = r#"{"health":"true","reason":""}"#;
    for path in [
        "/health",
        "/health?exclude=NOSPACE",
        "/health?serializable=true",
    ] {
        assert_eq!(get(client, path), (200, healthy.to_owned()), "{path}");
    }
    for path in [
        "/livez",
        "/livez/serializable_read",
        "/readyz/linearizable_read",
    ] {
        assert_eq!(get(client, path), (200, "ok\n".to_owned()), "{path}");
    }
    let verbose = "[+]data_corruption ok\n[+]serializable_read ok\n[+]linearizable_read ok\n\
                   [+]non_learner ok\nok\n";
    assert_eq!(get(client, "/readyz?verbose"), (200, verbose.to_owned()));
    assert_eq!(get(client, "/readyz/nothing").0, 404);
    // Without etcd's parameters, these paths return Caucus' native format.
    assert_eq!(
        get(client, "/readyz"),
        (200, r#"{"ready":true}"#.to_owned())
    );
    assert_eq!(get(client, "/healthz"), (200, "ok\n".to_owned()));
}

fn code_and_message<T>(response: Result<T, Status>) -> (Code, String) {
    let status = response.err().expect("the request is rejected");
    (status.code(), status.message().to_owned())
}

async fn refusals(channel: Channel, leader: u64) {
    let mut members = ClusterClient::new(channel.clone());
    let mut maintenance = MaintenanceClient::new(channel);
    let missing = (Code::NotFound, "etcdserver: member not found".to_owned());
    let removal = members.member_remove(MemberRemoveRequest { id: 99 }).await;
    assert_eq!(code_and_message(removal), missing);
    let promotion = members.member_promote(MemberPromoteRequest { id: 2 }).await;
    assert_eq!(
        code_and_message(promotion).1,
        "etcdserver: can only promote a learner member"
    );
    let add = MemberAddRequest {
        peer_ur_ls: vec!["nonsense".to_owned()],
        is_learner: false,
    };
    let addition = members.member_add(add).await;
    assert_eq!(
        code_and_message(addition).1,
        "etcdserver: given member URLs are invalid"
    );
    let moved = maintenance
        .move_leader(MoveLeaderRequest { target_id: 99 })
        .await;
    let text = match leader {
        1 => "etcdserver: bad leader transferee",
        _ => "etcdserver: not leader",
    };
    assert_eq!(code_and_message(moved).1, text);
    let mut downgrade = async |action: DowngradeAction, version: &str| {
        let request = DowngradeRequest {
            action: action.into(),
            version: version.to_owned(),
        };
        maintenance.downgrade(request).await
    };
    let wrong = downgrade(DowngradeAction::Validate, "old").await;
    assert_eq!(
        code_and_message(wrong).1,
        "etcdserver: wrong downgrade target version format"
    );
    let none = downgrade(DowngradeAction::Enable, "3.5").await;
    assert_eq!(
        code_and_message(none).1,
        "etcdserver: invalid downgrade target version"
    );
    let cancelled = downgrade(DowngradeAction::Cancel, "").await;
    assert_eq!(
        cancelled
            .expect("cancelling a downgrade succeeds, as in etcd 3.6")
            .get_ref()
            .version,
        "3.6"
    );
    let hashed = maintenance.hash_kv(HashKvRequest { revision: 0 }).await;
    let hashed = hashed.expect("a hash").into_inner();
    let now = hashed.header.expect("a header").revision;
    assert_eq!(hashed.hash_revision, now);
}
