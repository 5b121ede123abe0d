//! `/metrics`: every documented family is exported and accurate, and clients cannot increase label cardinality.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use caucus_tests::http::Client;
use caucus_tests::metrics::Scrape;
use caucus_tests::process::run_at;
use caucus_tests::wait::{wait_for, wait_until};
use caucus_tests::{DevCluster, Options, kv, sources};
use serde_json::json;

const LIMIT: Duration = Duration::from_secs(30);
const PUTS: u64 = 40;

/// The families that every node with all three roles exports.
const FAMILIES: [(&str, &str); 64] = [
    // Request counts and latency, by route and status code.
    ("caucus_http_requests_total", "counter"),
    ("caucus_http_request_duration_seconds", "histogram"),
    ("caucus_http_connections", "gauge"),
    // Proposals, commit lag and apply lag.
    ("caucus_raft_proposals_total", "counter"),
    ("caucus_raft_commit_lag_entries", "gauge"),
    ("caucus_raft_apply_lag_entries", "gauge"),
    ("caucus_raft_applied_entries_total", "counter"),
    // Latency and size of sync batches.
    ("caucus_raft_log_sync_seconds", "histogram"),
    ("caucus_raft_log_batch_operations", "histogram"),
    ("caucus_raft_log_written_bytes_total", "counter"),
    ("caucus_raft_apply_write_seconds", "histogram"),
    ("caucus_raft_peer_round_trip_seconds", "histogram"),
    // The legacy name, which lacks the counter suffix.
    ("caucus_raft_log_written_bytes", "untyped"),
    // Leaders.
    ("caucus_raft_leader_changes_total", "counter"),
    ("caucus_raft_led_groups", "gauge"),
    ("caucus_raft_replicas", "gauge"),
    ("caucus_raft_stopped_replicas", "gauge"),
    ("caucus_raft_confirm_rounds_total", "counter"),
    // The oracle.
    ("caucus_oracle_grants_total", "counter"),
    ("caucus_oracle_granted_revisions_total", "counter"),
    ("caucus_oracle_queued_requests", "gauge"),
    // The groups and their request queues.
    ("caucus_shard_writes_total", "counter"),
    ("caucus_shard_reads_total", "counter"),
    ("caucus_shard_batch_writes", "histogram"),
    ("caucus_shard_write_queue_requests", "gauge"),
    ("caucus_shard_read_queue_requests", "gauge"),
    ("caucus_router_open_requests", "gauge"),
    ("caucus_overload_queue_delay_seconds", "histogram"),
    ("caucus_overload_shed_requests_total", "counter"),
    // RocksDB.
    ("caucus_engine_disk_bytes", "gauge"),
    ("caucus_engine_wal_bytes", "gauge"),
    ("caucus_engine_memtable_bytes", "gauge"),
    ("caucus_engine_free_bytes", "gauge"),
    ("caucus_engine_reserve_bytes", "gauge"),
    ("caucus_engine_background_errors_total", "counter"),
    ("caucus_engine_syncs_total", "counter"),
    ("caucus_engine_sync_requests_total", "counter"),
    // Peer traffic.
    ("caucus_peer_sent_bytes_total", "counter"),
    ("caucus_peer_received_bytes_total", "counter"),
    ("caucus_peer_connect_seconds", "histogram"),
    ("caucus_peer_wrong_recipients_total", "counter"),
    // The node.
    ("caucus_build_info", "gauge"),
    ("caucus_node_time_seconds", "gauge"),
    // Process metrics, named as in the Prometheus client libraries.
    ("process_cpu_seconds_total", "counter"),
    ("process_resident_memory_bytes", "gauge"),
    ("process_virtual_memory_bytes", "gauge"),
    ("process_open_fds", "gauge"),
    ("process_max_fds", "gauge"),
    ("process_start_time_seconds", "gauge"),
    // The metrics that etcd's dashboards and alerts query.
    ("etcd_server_has_leader", "gauge"),
    ("etcd_server_is_leader", "gauge"),
    ("etcd_server_leader_changes_seen_total", "counter"),
    ("etcd_server_proposals_committed_total", "untyped"),
    ("etcd_server_proposals_applied_total", "untyped"),
    ("etcd_server_proposals_pending", "gauge"),
    ("etcd_server_proposals_failed_total", "counter"),
    ("etcd_server_quota_backend_bytes", "gauge"),
    ("etcd_mvcc_db_total_size_in_bytes", "gauge"),
    ("etcd_mvcc_db_total_size_in_use_in_bytes", "gauge"),
    ("etcd_disk_wal_fsync_duration_seconds", "histogram"),
    ("etcd_disk_backend_commit_duration_seconds", "histogram"),
    ("etcd_network_peer_sent_bytes_total", "counter"),
    ("etcd_network_peer_received_bytes_total", "counter"),
    ("etcd_network_peer_round_trip_time_seconds", "histogram"),
];

#[test]
fn every_documented_family_is_exported_and_accurate() {
    let cluster = DevCluster::start(Options::nodes(3).set("cluster.groups=6"));
    let mut client = cluster.client(1);
    for number in 0..PUTS {
        let key = format!("/metrics/{number}/key");
        kv::put(&mut client, &key, &json!(number));
        assert!(kv::get(&mut client, &key).is_some());
    }
    assert_eq!(kv::get(&mut client, "/metrics/none"), None);
    await_replica_metrics(&cluster);
    let scrapes: Vec<Scrape> = cluster
        .nodes()
        .map(|node| complete(&mut cluster.client(node)))
        .collect();

    let http = |route, method, code| {
        let labels = [("route", route), ("method", method), ("code", code)];
        scrapes[0].sum("caucus_http_requests_total", &labels)
    };
    assert_eq!(http("/v1/kv/{key}", "PUT", "201"), PUTS as f64);
    assert_eq!(http("/v1/kv/{key}", "GET", "200"), PUTS as f64);
    assert_eq!(http("/v1/kv/{key}", "GET", "404"), 1.0);
    let labels = [("route", "/v1/kv/{key}"), ("method", "PUT")];
    let timed = scrapes[0].sum("caucus_http_request_duration_seconds_count", &labels);
    assert_eq!(timed, PUTS as f64);

    let all = |name, labels: &[(&str, &str)]| -> f64 {
        scrapes.iter().map(|scrape| scrape.sum(name, labels)).sum()
    };
    assert_eq!(
        all("caucus_shard_writes_total", &[("result", "done")]),
        PUTS as f64
    );
    assert!(all("caucus_oracle_granted_revisions_total", &[]) >= PUTS as f64);
    assert!(all("caucus_raft_proposals_total", &[("result", "applied")]) > 0.0);
    for (scrape, node) in scrapes.iter().zip(cluster.nodes()) {
        assert_eq!(scrape.sum("caucus_raft_replicas", &[]), 7.0, "node {node}");
        assert_eq!(scrape.sum("caucus_raft_stopped_replicas", &[]), 0.0);
        // Every replica applies every entry, whichever node is the leader.
        for name in [
            "caucus_raft_applied_entries_total",
            "caucus_raft_log_sync_seconds_count",
            "caucus_raft_log_written_bytes_total",
            "caucus_raft_leader_changes_total",
            "caucus_engine_wal_bytes",
            "caucus_engine_free_bytes",
        ] {
            assert!(scrape.sum(name, &[]) > 0.0, "node {node}: {name}");
        }
    }
    check_overload_metrics(&scrapes);
    check_etcd_metrics(&cluster, &scrapes);
    cluster
        .nodes()
        .for_each(|node| check_documented_metrics(&Scrape::of(&mut cluster.client(node))));
}

/// An election may be in progress, and a follower can apply a write after its response.
fn await_replica_metrics(cluster: &DevCluster) {
    // The cluster has six data groups and the placement group.
    const GROUPS: f64 = 7.0;
    let led = |scrape: &Scrape| scrape.sum("caucus_raft_led_groups", &[]);
    let is_current = |scrape: &Scrape| {
        scrape.sum("caucus_raft_replicas", &[]) == GROUPS
            && scrape.sum("etcd_server_proposals_applied_total", &[]) >= PUTS as f64
    };
    wait_until("current replicas and one leader per group", LIMIT, || {
        let scrape = |node| Scrape::of(&mut cluster.client(node));
        let scrapes: Vec<Scrape> = cluster.nodes().map(scrape).collect();
        scrapes.iter().all(is_current) && scrapes.iter().map(led).sum::<f64>() == GROUPS
    });
}

/// `docs/reference/metrics.md` lists every family with its type and labels.
fn check_documented_metrics(scrape: &Scrape) {
    let page = sources::root().join("docs/reference/metrics.md");
    let page = std::fs::read_to_string(page).expect("failed to read docs/reference/metrics.md");
    let rows = page.lines().filter_map(|line| {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        match cells[..] {
            ["", name, kind, _unit, labels, _meaning, ""] => {
                let labels = labels.split(", ").filter(|label| !label.is_empty());
                let labels: BTreeSet<&str> = labels.map(|label| label.trim_matches('`')).collect();
                Some((name.trim_matches('`'), (kind, labels)))
            }
            _ => None,
        }
    });
    let rows: BTreeMap<&str, _> = rows.collect();
    for sample in &scrape.samples {
        let parts = ["_bucket", "_sum", "_count"].iter();
        let mut whole = parts.filter_map(|part| sample.name.strip_suffix(part));
        let family = whole
            .find(|family| scrape.kinds.contains_key(*family))
            .unwrap_or(&sample.name);
        let kind = scrape.kinds.get(family).expect(family);
        let labels = sample.labels.keys().map(String::as_str);
        let labels = labels.filter(|label| *label != "le").collect();
        assert_eq!(rows.get(family), Some(&(&**kind, labels)), "{family}");
    }
}

/// The queues record their waits, and refuse no request of a sequential client.
fn check_overload_metrics(scrapes: &[Scrape]) {
    let all = |name: &str, label: (&str, &str)| -> f64 {
        scrapes.iter().map(|it| it.sum(name, &[label])).sum()
    };
    for queue in ["write", "read"] {
        let rounds = all(
            "caucus_overload_queue_delay_seconds_count",
            ("queue", queue),
        );
        assert!(rounds >= PUTS as f64, "{queue}: {rounds} rounds");
    }
    for cause in ["delay", "full"] {
        let refused = all("caucus_overload_shed_requests_total", ("cause", cause));
        assert_eq!(refused, 0.0, "{cause}");
    }
}

/// The etcd-compatible metrics have correct values.
fn check_etcd_metrics(cluster: &DevCluster, scrapes: &[Scrape]) {
    let all = |name| {
        scrapes
            .iter()
            .map(|scrape| scrape.sum(name, &[]))
            .sum::<f64>()
    };
    assert_eq!(all("etcd_server_has_leader"), 3.0);
    assert_eq!(all("etcd_server_is_leader"), 1.0);
    for scrape in scrapes {
        for (ours, theirs) in [
            (
                "caucus_raft_log_sync_seconds_count",
                "etcd_disk_wal_fsync_duration_seconds_count",
            ),
            (
                "caucus_peer_sent_bytes_total",
                "etcd_network_peer_sent_bytes_total",
            ),
            (
                "caucus_raft_log_written_bytes_total",
                "caucus_raft_log_written_bytes",
            ),
        ] {
            assert_eq!(scrape.sum(ours, &[]), scrape.sum(theirs, &[]), "{theirs}");
        }
        let applied = scrape.sum("etcd_server_proposals_applied_total", &[]);
        assert!(applied <= scrape.sum("etcd_server_proposals_committed_total", &[]));
        assert!(applied >= PUTS as f64, "each replica applies each entry");
        let size = scrape.sum("etcd_mvcc_db_total_size_in_bytes", &[]);
        assert!(size < scrape.sum("etcd_server_quota_backend_bytes", &[]));
    }
    let mut client = cluster.client(1);
    let response = client.request("POST", "/v3/kv/range", &[], br#"{"key": "YQ=="}"#);
    assert_eq!(response.expect("the node responds").status, 200);
    let labels = [
        ("grpc_service", "etcdserverpb.KV"),
        ("grpc_method", "Range"),
        ("grpc_type", "unary"),
    ];
    let scrape = Scrape::of(&mut client);
    let with_code = [&labels[..], &[("grpc_code", "OK")]].concat();
    assert_eq!(scrape.sum("grpc_server_started_total", &labels), 1.0);
    assert_eq!(scrape.sum("grpc_server_handled_total", &with_code), 1.0);
    assert_eq!(
        scrape.sum("grpc_server_handling_seconds_count", &labels),
        1.0
    );
}

/// Scrapes until every family has a sample.
fn complete(client: &mut Client) -> Scrape {
    let mut missing = Vec::new();
    let found = wait_for("all metric families", LIMIT, || {
        let scrape = Scrape::of(client);
        missing = missing_in(&scrape);
        missing.is_empty().then_some(scrape)
    });
    for (family, _) in FAMILIES {
        assert!(found.helped.contains(family), "{family} has no HELP text");
    }
    found
}

fn missing_in(scrape: &Scrape) -> Vec<String> {
    let has = |(family, kind): &(&str, &str)| {
        let sample = match *kind {
            "histogram" => format!("{family}_bucket"),
            _ => (*family).to_owned(),
        };
        scrape.kinds.get(*family).is_some_and(|found| found == kind)
            && scrape.find(&sample, &[]).next().is_some()
    };
    let missing = FAMILIES.iter().filter(|family| !has(family));
    missing.map(|(family, _)| (*family).to_owned()).collect()
}

#[test]
fn the_metrics_of_an_outage_match_what_clients_see() {
    let mut cluster = DevCluster::start(Options::nodes(3).set("cluster.groups=3"));
    let (mut client, mut scraper) = (cluster.client(1), cluster.client(1));
    kv::put(&mut client, "/a", &json!(1));
    // The node's own watches are open by now.
    assert_eq!(
        Scrape::of(&mut scraper).sum("caucus_router_watches", &[]),
        0.0
    );
    cluster.kill(2);
    cluster.kill(3);
    let mut impatient = cluster.client(1);
    impatient.set_response_timeout(Duration::from_millis(500));
    assert!(
        impatient
            .request("PUT", &kv::path("/a"), &[], b"2")
            .is_err()
    );
    drop(impatient);
    let abandoned = [("method", "PUT"), ("code", "499")];
    wait_until("the metrics to show the outage", LIMIT, || {
        let scrape = Scrape::of(&mut scraper);
        scrape.sum("caucus_http_requests_total", &abandoned) == 1.0
            && scrape.sum("caucus_raft_led_groups", &[]) == 0.0
            && scrape.sum("caucus_group_leader", &[]) == 0.0
            && scrape.sum("caucus_cluster_unavailable_groups", &[]) == 4.0
    });
    let scrape = Scrape::of(&mut scraper);
    assert!((scrape.sum("caucus_group_ring_ratio", &[]) - 1.0).abs() < 1e-6);
    assert_eq!(scrape.sum("caucus_zookeeper_server_errors_total", &[]), 0.0);
}

#[test]
fn gauges_follow_deleted_keys_removed_quotas_and_new_holds() {
    const KEYS: &str = "caucus_limits_quota_keys";
    let cluster = DevCluster::start(Options::nodes(1));
    let (mut client, endpoints) = (cluster.client(1), cluster.endpoints());
    let await_keys = |expected: Option<f64>| {
        wait_until("the gauge to match the quota", LIMIT, || {
            let scrape = Scrape::of(&mut cluster.client(1));
            let shown = scrape.find(KEYS, &[("prefix", "/app/")]).next();
            shown.map(|sample| sample.value) == expected
        });
    };
    kv::put(&mut client, "/app/a", &json!(1));
    run_at(&endpoints, "quota set /app/ --keys 2").succeeds();
    run_at(&endpoints, "quota list").succeeds();
    await_keys(Some(1.0));
    client.delete(&kv::path("/app/a")).done();
    await_keys(Some(0.0));
    run_at(&endpoints, "quota remove /app/").succeeds();
    await_keys(None);

    run_at(&endpoints, "hold enable").succeeds();
    run_at(&endpoints, "hold take audit").succeeds();
    let scrape = Scrape::of(&mut client);
    assert_eq!(scrape.sum("caucus_history_holds", &[]), 1.0);
}

/// A client that varies its keys, paths and methods creates no new series.
#[test]
fn clients_cannot_increase_label_cardinality() {
    let cluster = DevCluster::start(Options::nodes(1));
    let mut client = cluster.client(1);
    strange(&mut client, "first");
    let before = series(&mut client);
    for number in 0..50 {
        strange(&mut client, &format!("more-{number}"));
    }
    let new: Vec<_> = series(&mut client).difference(&before).cloned().collect();
    assert!(new.is_empty(), "{new:#?}");
    let labels: BTreeSet<String> = Scrape::of(&mut client)
        .samples
        .iter()
        .flat_map(|sample| sample.labels.keys().cloned())
        .collect();
    let known = [
        "cause",
        "code",
        "commit",
        "direction",
        "group",
        "kind",
        "le",
        "method",
        "phase",
        "protocol",
        "queue",
        "reason",
        "result",
        "route",
        "status",
        "task",
        "user",
        "version",
    ];
    let unknown: Vec<_> = labels
        .iter()
        .filter(|label| !known.contains(&label.as_str()))
        .collect();
    assert!(unknown.is_empty(), "unbounded labels: {unknown:?}");
}

/// Sends one request of each kind, using `name` in keys, paths and methods.
fn strange(client: &mut Client, name: &str) {
    let key = kv::path(&format!("/{name}/key"));
    let value = [("content-type", "text/plain")];
    for (method, target, headers) in [
        ("PUT", key.clone(), &value[..]),
        ("GET", key.clone(), &[]),
        ("GET", kv::path(&format!("/{name}/none")), &[]),
        ("DELETE", key.clone(), &[]),
        ("GET", format!("/v1/kv?prefix={name}"), &[]),
        ("GET", format!("/v1/kv?{name}=1"), &[]),
        ("GET", format!("/{name}"), &[]),
        (name, key, &[]),
        (name, format!("/{name}"), &[]),
        ("GET", "/metrics".to_owned(), &[]),
    ] {
        let response = client.request(method, &target, headers, b"x");
        response.expect("the node responds");
    }
}

fn series(client: &mut Client) -> BTreeSet<String> {
    let samples = Scrape::of(client).samples.into_iter();
    // Only HTTP metrics depend on client input.
    let http = samples.filter(|sample| sample.name.starts_with("caucus_http_"));
    http.map(|sample| format!("{} {:?}", sample.name, sample.labels))
        .collect()
}
