//! A tree keeps its rules when HTTP clients, etcd clients and operators touch its keys.

use std::time::Duration;

use caucus_tests::process::run_at;
use caucus_tests::{DevCluster, Options};
use caucus_zookeeper_wire::client::Client;
use caucus_zookeeper_wire::{Code, MultiStepResult, Request, ZkResponse};
use serde_json::json;

use crate::zookeeper::calls::{call, create, create_for, read};
use crate::zookeeper::{SESSION_MS, address, run};

async fn session(cluster: &DevCluster) -> Client {
    let client = Client::open(&address(cluster, 1), SESSION_MS).await;
    client.expect("a session")
}

#[test]
fn a_put_advances_the_mtime_and_a_delete_is_refused() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut http = cluster.client(1);
    run(async {
        let client = &mut session(&cluster).await;
        call(client, create("/a", 0)).await.unwrap();
        tokio::time::sleep(Duration::from_millis(2)).await;
        http.put("/v1/kv/%2F%40zk%2Fmain%2Fa", &json!(1)).done();
        let found = call(client, Request::Exists(read("/a"))).await;
        let Ok(ZkResponse::Stat(stat)) = found else {
            panic!("{found:?}");
        };
        assert!(stat.mtime > stat.ctime, "{stat:?}");
    });
    let batch = json!({"operations": [{"delete": {"key": "/@zk/main/a"}}]});
    let response = http.post("/v1/batch", &batch).json();
    assert_eq!(response["results"][0]["error"]["code"], "invalid_request");
    let response = http.post("/v3/kv/deleterange", &json!({"key": "L0B6ay9tYWluL2E="}));
    assert_eq!(response.status, 400, "{}", response.text());
}

#[test]
fn only_root_copies_a_protected_znode_while_authentication_is_disabled() {
    let [cluster, target] = [1; 2].map(|nodes| DevCluster::start(Options::nodes(nodes)));
    let directory = tempfile::tempdir().expect("a directory");
    run(async {
        let protected = create_for("/a", 0, ("sasl", "ann"));
        call(&mut session(&cluster).await, protected).await.unwrap();
    });
    let endpoints = cluster.endpoints();
    let caucus = |args: &str| run_at(&endpoints, args);
    caucus("user set root --roles root --new-password secret").succeeds();
    let backup = format!("backup create {}/backups", directory.path().display());
    for copy in ["kv export", &backup] {
        caucus(copy).assert_stderr(1, &["`/@zk/main/a`", "--user root"]);
        caucus(&format!("--user root:secret {copy}")).succeeds();
    }
    let import = format!("import etcd --skip-users --from {endpoints}");
    run_at(&target.endpoints(), &import[..]).assert_stderr(1, &["znodes with ACLs"]);
}

#[test]
fn revoking_a_session_requires_permission_to_delete_its_znodes() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut http = cluster.client(1);
    run(async {
        let (mut open, mut protected) = (session(&cluster).await, session(&cluster).await);
        let parent = create_for("/parent", 0, ("ip", "127.0.0.0/8"));
        call(&mut protected, parent).await.unwrap();
        call(&mut protected, create("/parent/lock", 1))
            .await
            .unwrap();
        call(&mut open, create("/lock", 1)).await.unwrap();
        let lease = |client: &Client| format!("/v1/leases/{:016x}", client.session().session);
        http.delete(&lease(&protected))
            .assert_problem(403, "permission_denied");
        let id = json!({"ID": protected.session().session.to_string()});
        let response = http.post("/v3/lease/revoke", &id);
        assert_eq!(response.status, 403, "{}", response.text());
        http.delete(&lease(&open)).done();
        let exists = |path: &str| Request::Exists(read(path));
        call(&mut protected, exists("/parent/lock")).await.unwrap();
        assert_eq!(
            call(&mut protected, exists("/lock")).await,
            Err(Code::NoNode)
        );
    });
}

#[test]
fn a_deleted_tree_is_empty_for_a_connected_client() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut http = cluster.client(1);
    let deletion = json!({"then": [{"delete": {"prefix": "/@zk/main/"}}]});
    let list = Request::GetChildren(read("/"));
    let names = ZkResponse::Names(vec!["zookeeper".to_owned()]);
    let steps = vec![MultiStepResult::Applied(list.kind(), names.clone())];
    run(async {
        let client = &mut session(&cluster).await;
        for (request, expected) in [
            (create("/a", 0), ZkResponse::Path("/a".to_owned())),
            (list.clone(), names),
            (Request::MultiRead(vec![list]), ZkResponse::Multi(steps)),
        ] {
            http.post("/v1/txn", &deletion).done();
            assert_eq!(call(client, request).await, Ok(expected));
        }
    });
}

#[test]
fn only_a_new_rule_that_divides_an_existing_tree_is_refused() {
    let cluster = DevCluster::start(Options::nodes(1).set("cluster.groups=2"));
    let mut http = cluster.client(1);
    let route = |name: &str| format!("/v1/routes?prefix=%2F%40zk%2Fmain%2F{name}%2F");
    let rule = json!({"rule": "key"});
    http.put(&route("old"), &rule).done();
    run(async {
        let client = &mut session(&cluster).await;
        http.put(&route("new"), &rule)
            .assert_problem(400, "invalid_request");
        http.put(&route("old"), &rule).done();
        // The stored rule assigns some of these znodes to the other group.
        let mut results = vec![call(client, create("/old", 0)).await];
        for name in 0..20 {
            results.push(call(client, create(&format!("/old/{name}/a"), 0)).await);
        }
        assert!(results.contains(&Err(Code::Unimplemented)), "{results:?}");
        http.delete(&route("old")).done();
        for path in ["/old/a", "/new", "/new/a"] {
            call(client, create(path, 0)).await.unwrap();
        }
    });
}
