//! Tests of the operator endpoints and probes.

use crate::support;

use caucus_api::Failure;
use support::FrontendServer;

#[tokio::test]
async fn the_cluster_is_described() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    client.put("/v1/kv//a/b/c", "v").await;
    let cluster = client.get("/v1/cluster").await.json();
    assert_eq!(cluster["cluster_id"], "07".repeat(16));
    assert_eq!(cluster["epoch"], 1);
    assert_eq!(cluster["nodes"][0]["node"], 1);
    assert_eq!(cluster["nodes"][0]["state"], "unknown");
    let groups = cluster["groups"].as_array().unwrap();
    assert_eq!(groups.len(), support::GROUPS as usize);
    let share: f64 = groups
        .iter()
        .map(|g| g["arc_share"].as_f64().unwrap())
        .sum();
    assert!((share - 1.0).abs() < 1e-9);
    let vnodes: u64 = groups.iter().map(|g| g["vnodes"].as_u64().unwrap()).sum();
    assert_eq!(vnodes, 64);

    let ring = client.get("/v1/ring?key=/a/b/c").await.json();
    assert_eq!(ring["routing_key"], "/a/b/");
    assert_eq!(ring["leader"]["node"], 1);
    assert_eq!(ring["replicas"][0]["node"], 1);
    assert_eq!(ring["position"].as_str().unwrap().len(), 16);
    let whole = client.get("/v1/ring").await.json();
    assert_eq!((&whole["vnodes"], &whole["epoch"]), (&64.into(), &1.into()));
    client
        .get("/v1/ring?x=1")
        .await
        .is_problem(400, "unknown_query_parameter");
}

#[tokio::test]
async fn the_ring_names_the_groups_of_a_prefix() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    for prefix in ["", "/app/", "/app/db"] {
        let path = format!("/v1/ring?prefix={prefix}");
        let wide = client.get(&path).await.json();
        assert_eq!(wide["prefix"], prefix);
        assert_eq!(wide["group_count"], 3);
        assert_eq!(wide["cluster_group_count"], 3);
    }
    for prefix in ["/app/db/", "app/"] {
        let path = format!("/v1/ring?prefix={prefix}");
        let narrow = client.get(&path).await.json();
        let path = format!("/v1/ring?key={prefix}key");
        let home = client.get(&path).await.json();
        assert_eq!(narrow["group_count"], 1);
        assert_eq!(narrow["groups"][0], home["group"]);
    }
    let both = client.get("/v1/ring?prefix=/a/&key=/a/b").await;
    both.is_problem(400, "bad_query_value");
}

#[tokio::test]
async fn probes_report_liveness_readiness_and_metrics() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    assert_eq!(client.get("/healthz").await.status, 200);
    assert_eq!(&client.get("/metrics").await.body[..], b"caucus_test 1\n");
    let groups = support::GROUPS as usize;
    server
        .groups
        .fail(vec![Some(Failure::NoSpace(Default::default())); groups]);
    let ready = client.get("/readyz").await;
    assert_eq!(ready.status, 503);
    assert_eq!(ready.json()["groups"].as_array().unwrap().len(), groups);
    // The outage of one group does not take the node out of service.
    server
        .groups
        .fail([Some(Failure::NoSpace(Default::default()))]);
    let ready = client.get("/readyz").await;
    assert_eq!(
        (ready.status.as_u16(), ready.json()["ready"].clone()),
        (200, true.into())
    );
}

#[tokio::test]
async fn unknown_routes_methods_and_values_are_rejected() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    for path in ["/", "/v1", "/v1/kvx", "/v2/kv/k", "/v1/batch/"] {
        let response = client.send("POST", path, &[], "a body").await;
        response.is_problem(404, "not_found");
    }
    let response = client.send("POST", "/healthz", &[], "a body").await;
    response.is_problem(405, "method_not_allowed");
    assert!(response.header("allow").unwrap().contains("GET"));
    let response = client.get("/v1/kv/k?consistency=global&timeout=0.05").await;
    response.is_problem(503, "unavailable");
    client
        .get("/v1/kv/k?consistency=x")
        .await
        .is_problem(400, "bad_query_value");
}

#[tokio::test]
async fn root_path_lists_described_routes() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    let index = client.get("/").await.json();
    let document = client.get(index["openapi"].as_str().unwrap()).await.json();
    for (name, target) in index.as_object().unwrap() {
        let path = target.as_str().unwrap().split('?').next().unwrap();
        let is_exempt = ["name", "console"].contains(&name.as_str());
        assert!(is_exempt || document["paths"][path].is_object(), "{path}");
    }
}

#[tokio::test]
async fn an_unanswered_operation_has_an_unknown_outcome() {
    let server = FrontendServer::open().await;
    let mut client = server.client().await;
    let response = client
        .send("POST", "/v1/groups?timeout=0.05", &[], "")
        .await;
    assert_eq!(
        response.is_problem(503, "unavailable")["outcome"],
        "unknown"
    );
}

#[tokio::test]
async fn no_response_to_head_has_a_body() {
    let server = FrontendServer::open().await;
    for mut client in [server.client().await, server.http2_client().await] {
        for (path, status) in [
            ("/", 200),
            ("/healthz", 200),
            ("/v1/kv/missing", 404),
            ("/v1/txn", 405),
        ] {
            let response = client.send("HEAD", path, &[], "").await;
            assert_eq!((response.status.as_u16(), response.body.len()), (status, 0));
        }
    }
}
