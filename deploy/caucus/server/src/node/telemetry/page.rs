//! Generates `docs/reference/metrics.md` from the metric tables.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;

use caucus_metrics::Metric;

use super::aliases::{ALIASES, type_of};
use super::describe_all;

/// The command that regenerates the page.
const COMMAND: &str = "WRITE_PAGES=1 deploy/local/test --lib page_of_metrics";

const HEAD: &str = "# Metrics\n\nEach node exposes these metrics at `/metrics` in the Prometheus text format. This page is \
 generated from the code, and a test\nkeeps it current. [Monitoring](../operate/monitoring.md) describes the alerts \
 and dashboards.\n\nA series appears when its first value is recorded. All values are per node and start \
 at the node's last start.\n";

/// The heading of each section, and the name prefixes of its metrics.
const PARTS: [(&str, &[&str]); 18] = [
    ("Health", &["caucus_cluster_"]),
    ("HTTP", &["caucus_http_"]),
    ("etcd's API", &["caucus_etcd_"]),
    ("ZooKeeper's protocol", &["caucus_zookeeper_"]),
    ("Configuration", &["caucus_config_"]),
    ("Services", &["caucus_services_", "caucus_dns_"]),
    ("Limits", &["caucus_limits_"]),
    ("Overload", &["caucus_overload_"]),
    ("Router", &["caucus_router_"]),
    ("Groups", &["caucus_shard_", "caucus_group_"]),
    ("Raft", &["caucus_raft_"]),
    (
        "Placement and revisions",
        &["caucus_placement_", "caucus_oracle_"],
    ),
    ("Storage", &["caucus_engine_", "caucus_consistency_"]),
    ("Other nodes", &["caucus_peer_"]),
    ("Backups", &["caucus_backup_", "caucus_history_"]),
    ("Follower mode", &["caucus_follow_"]),
    (
        "The node",
        &["caucus_build_", "caucus_node_", "caucus_tls_", "process_"],
    ),
    ("etcd's names", &["etcd_", "grpc_"]),
];

/// The description of each label. Label values are bounded, so clients cannot increase the cardinality.
const LABELS: [(&str, &str); 32] = [
    ("call", "the method of etcd's API, such as `Range`"),
    (
        "cause",
        "why a request was [shed](../operate/overload.md#metrics), or what a leader was waiting for: \
         `disk`, `apply`, `core`, `port`, `oracle`, `quorum`",
    ),
    (
        "code",
        "the response status: a number for HTTP, a name for gRPC and DNS",
    ),
    ("commit", "the commit that the binary was built from"),
    ("direction", "`sent`, `received`"),
    (
        "fingerprint",
        "the CAs of the secret file, as `caucus secret status` shows them",
    ),
    ("group", "the ID of a group; 0 is the placement group"),
    ("grpc_code", "the same as `code`, in Go's spelling"),
    ("grpc_method", "the same as `call`"),
    (
        "grpc_service",
        "the gRPC service, such as `etcdserverpb.KV`",
    ),
    ("grpc_type", "`unary`, `server_stream`"),
    ("holder", "`router`, `move`"),
    ("kind", "the [kind of problem](../operate/health.md#health)"),
    (
        "limit",
        "the exceeded limit: `requests`, `watches`, `leases`, `keys`, `bytes`, `connection_requests`, \
         `connection_responses`, `connection_watches`, `bytes_per_s`, `scanned_bytes_per_s`, `expensive_requests`",
    ),
    ("method", "`GET`, `PUT`, `POST`, `DELETE`, `HEAD`, `other`"),
    ("node", "the ID of a peer node"),
    ("operation", "the ZooKeeper operation, such as `getData`"),
    ("phase", "the phase that `caucus follow status` shows"),
    ("port", "`client`, `peer`"),
    (
        "prefix",
        "the prefix of a quota; with authentication, only for a scraper with the `status` privilege and read permission on it",
    ),
    (
        "quota",
        "the ID of a quota, which `caucus quota list` shows",
    ),
    ("protocol", "`http`, `etcd`, `zookeeper`"),
    (
        "queue",
        "the [queue](../operate/overload.md#metrics) of a request",
    ),
    ("reason", "the cause of a termination or a retry"),
    ("result", "the outcome: `done`, `failed`, …"),
    ("rotating", "`true`, `false`"),
    (
        "route",
        "the route template of the HTTP API, such as `/v1/kv/{key}`; never a key",
    ),
    ("status", "`healthy`, `degraded`, `unavailable`"),
    ("task", "the background task"),
    ("To", "the same as `node`, in hexadecimal"),
    (
        "user",
        "one of the `http.metrics_users_max` busiest users; empty for all others",
    ),
    ("version", "the release version"),
];

/// A row of the page.
struct Row {
    name: &'static str,
    kind: &'static str,
    unit: &'static str,
    labels: Vec<String>,
    meaning: String,
}

impl Row {
    fn of(metric: &Metric) -> Row {
        Row {
            name: metric.name,
            kind: metric.kind.under(metric.name),
            unit: metric.unit.as_str(),
            labels: metric.labels.iter().map(|&label| label.into()).collect(),
            meaning: metric.meaning.to_owned(),
        }
    }
}

fn rows() -> Vec<Row> {
    let metrics: Vec<&Metric> = describe_all().into_iter().flatten().collect();
    let mut rows: Vec<Row> = metrics.iter().map(|metric| Row::of(metric)).collect();
    for alias in &ALIASES {
        let metric = metrics.iter().find(|metric| metric.name == alias.family);
        let row = Row::of(metric.expect(alias.family));
        let mut labels = String::new();
        for label in &row.labels {
            (alias.label)(&mut labels, label, "1");
            labels.push(',');
        }
        let labels = labels.split(',').filter_map(|label| label.split_once('='));
        rows.push(Row {
            name: alias.name,
            kind: type_of(alias.name, row.kind),
            labels: labels.map(|(name, _)| name.to_owned()).collect(),
            meaning: format!("Alias of `{}`", alias.family),
            ..row
        });
    }
    rows
}

fn page() -> String {
    let rows = rows();
    let mut page = HEAD.to_owned();
    for (heading, starts) in PARTS {
        let _ = write!(
            page,
            "\n## {heading}\n\n| name | type | unit | labels | description |\n|---|---|---|---|---|\n"
        );
        let is_here = |row: &&Row| starts.iter().any(|start| row.name.starts_with(start));
        for row in rows.iter().filter(is_here) {
            let labels: Vec<String> = row
                .labels
                .iter()
                .map(|label| format!("`{label}`"))
                .collect();
            let (
                labels,
                Row {
                    name,
                    kind,
                    unit,
                    meaning,
                    ..
                },
            ) = (labels.join(", "), row);
            let _ = writeln!(
                page,
                "| `{name}` | {kind} | {unit} | {labels} | {meaning} |"
            );
        }
    }
    page.push_str("\n## Labels\n\n| label | value |\n|---|---|\n");
    for (label, meaning) in LABELS {
        let _ = writeln!(page, "| `{label}` | {meaning} |");
    }
    page
}

#[test]
fn the_page_of_metrics_matches_the_code() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../../docs/reference/metrics.md");
    let page = page();
    if std::env::var_os("WRITE_PAGES").is_some() {
        std::fs::write(&file, &page).expect("failed to write the page");
    }
    let found = std::fs::read_to_string(&file).unwrap_or_default();
    let differs = page
        .lines()
        .zip(found.lines().chain(["nothing"]))
        .find(|(new, old)| new != old);
    assert!(
        page == found,
        "docs/reference/metrics.md differs from the code at {differs:?}; regenerate it: {COMMAND}"
    );
}

#[test]
fn each_metric_has_a_section_and_each_label_a_description() {
    let rows = rows();
    let names: BTreeSet<&str> = rows.iter().map(|row| row.name).collect();
    assert_eq!(names.len(), rows.len(), "two metrics have the same name");
    for row in &rows {
        let starts = PARTS.iter().flat_map(|(_, starts)| *starts);
        let parts = starts.filter(|start| row.name.starts_with(**start));
        assert_eq!(parts.count(), 1, "{}", row.name);
        assert!(!row.meaning.is_empty(), "{}", row.name);
    }
    let used: BTreeSet<&str> = rows
        .iter()
        .flat_map(|row| &row.labels)
        .map(|label| &**label)
        .collect();
    let known: BTreeSet<&str> = LABELS.iter().map(|(label, _)| *label).collect();
    assert_eq!(used, known);
}
