//! `GET /v1/discovery/prometheus`.

use std::net::SocketAddr;

use base64::prelude::{BASE64_STANDARD, Engine};
use caucus_tests::json::{count, fields};
use caucus_tests::wait::{LIMIT, wait_until};
use caucus_tests::{DevCluster, Options, parts, programs, report_skip};
use serde_json::{Value, json};

use super::{as_root, enable_auth, register};
use crate::monitoring::Prometheus;

const ROUTE: &str = "/v1/discovery/prometheus";

#[test]
fn targets_have_labels_and_require_permissions() {
    let cluster = &DevCluster::start(Options::nodes(1));
    register_instances(cluster);
    parts!(
        labels_and_filters(cluster),
        several_pages(cluster),
        permissions(cluster),
    );
}

fn register_instances(cluster: &DevCluster) {
    assert_eq!(cluster.client(1).get(ROUTE).done(), json!([]));
    let port = cluster.address(1).parse::<SocketAddr>().unwrap().port();
    let metadata = json!({"app.\"é": "a\"\n", "shard": 3, "nested": {}, "none": null});
    register(
        cluster,
        "web/a",
        "127.0.0.1",
        json!({"port": port, "tags": ["blue", "v2"], "metadata": metadata, "weight": 5}),
    );
    register(
        cluster,
        "db%2Feu/a",
        "2001:db8::1",
        json!({"status": "critical"}),
    );
    register(cluster, "url/a", "http://a.example/", json!({}));
}

fn labels_and_filters(cluster: &DevCluster) {
    let get = |query: &str| cluster.client(1).get(&format!("{ROUTE}?{query}"));
    let labels = json!({
        "__meta_caucus_service": "web",
        "__meta_caucus_service_id": "a",
        "__meta_caucus_health": "passing",
        "__meta_caucus_tags": ",blue,v2,",
        "__meta_caucus_weight": "5",
        "__meta_caucus_metadata_app___": "a\"\n",
        "__meta_caucus_metadata_shard": "3",
    });
    assert_eq!(get("service=web").done()[0]["labels"], labels);
    let (web, db) = (cluster.address(1), "[2001:db8::1]:80");
    for (query, expected) in [
        ("source=services", json!([[db], [web]])),
        ("healthy", json!([[web]])),
        ("tag=v2", json!([[web]])),
        ("service=db/eu", json!([[db]])),
        ("service=we", json!([])),
        ("source=nodes&port=9", json!([["127.0.0.1:9"]])),
    ] {
        assert_eq!(
            json!(fields(&get(query).done(), "targets")),
            expected,
            "{query}"
        );
    }
    for query in [
        "source=x",
        "source=nodes&tag=a",
        "port=0",
        "service=",
        "x=1",
    ] {
        assert_eq!(get(query).status, 400, "{query}");
    }
}

/// The status and the registration of an instance can be on different pages of the scan.
fn several_pages(cluster: &DevCluster) {
    let instance = json!({"address": "192.0.2.1", "port": 80, "ttl": 30});
    for (kind, value) in [("h", json!({"status": "passing"})), ("i", instance)] {
        for batch in 0..11 {
            let put = |id| json!({"put": {"key": format!("/@service/large/{kind}/{batch}-{id}"), "value": value}});
            let operations: Vec<Value> = (0..100).map(put).collect();
            cluster
                .client(1)
                .post("/v1/batch", &json!({"operations": operations}))
                .done();
        }
    }
    let targets = cluster.client(1).get(&format!("{ROUTE}?healthy")).done();
    assert_eq!(count(&targets), 1101);
}

fn permissions(cluster: &DevCluster) {
    enable_auth(cluster);
    as_root(cluster, "role set scraper --read /@service/web/");
    as_root(
        cluster,
        "user set scraper --roles scraper --new-password pw",
    );
    let authorization = format!("Basic {}", BASE64_STANDARD.encode("scraper:pw"));
    let statuses = || {
        ["service=web", "service=large", "healthy", "source=nodes"].map(|query| {
            let headers = [("authorization", &authorization[..])];
            let response =
                cluster
                    .client(1)
                    .request("GET", &format!("{ROUTE}?{query}"), &headers, b"");
            response.unwrap().status
        })
    };
    assert_eq!(statuses(), [200, 403, 403, 403]);
    // Every read requires permission, so the request for one of 1,100 instances reads none of the others.
    let keys = ["i", "h", "w"].map(|part| format!("--read /@service/large/{part}/0-99"));
    as_root(cluster, &format!("role set scraper {}", keys.join(" ")));
    for (path, status) in [
        ("large/0-99", 200),
        ("large/0-9", 403),
        ("large", 403),
        ("large/0-99?consistency=serializable", 200),
        ("large/0-9?consistency=serializable", 403),
    ] {
        let headers = [("authorization", &authorization[..])];
        let target = format!("/v1/services/{path}");
        let response = cluster.client(1).request("GET", &target, &headers, b"");
        assert_eq!(response.unwrap().status, status, "{path}");
    }
    as_root(cluster, "role set scraper --read /@service/ --duty status");
    assert_eq!(statuses(), [200; 4]);
}

/// Both jobs select only the node of this test as their target.
#[test]
fn a_real_prometheus_discovers_services_and_nodes() {
    if let Err(why) = programs::require(&["prometheus"]) {
        return report_skip(&why);
    }
    let cluster = &DevCluster::start(Options::nodes(1));
    register_instances(cluster);
    enable_auth(cluster);
    as_root(cluster, "role set scraper --read /@service/ --duty status");
    as_root(
        cluster,
        "user set scraper --roles scraper --new-password pw",
    );
    let jobs = ["service=web", "source=nodes"].map(|query| {
        json!({
            "job_name": query,
            "http_sd_configs": [{
                "url": format!("http://{}{ROUTE}?{query}", cluster.address(1)),
                "refresh_interval": "1s",
                "basic_auth": {"username": "scraper", "password": "pw"},
            }],
            "relabel_configs": [{"action": "labelmap", "regex": "__meta_caucus_(.+)"}],
        })
    });
    let config = json!({"global": {"scrape_interval": "1s"}, "scrape_configs": jobs});
    let mut prometheus = Prometheus::with_config(cluster, &config);
    for query in [
        r#"up{service="web", service_id="a", metadata_shard="3"} == 1"#,
        r#"up{node_id="1", node_roles=",router,shard,placement,"} == 1"#,
    ] {
        wait_until(query, LIMIT, || prometheus.finds(query));
    }
}
