//! `docs/metrics.md`, made from the tables of metrics.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;

use caucus_metrics::Metric;

use super::aliases::{ALIASES, type_of};
use super::describe_all;

/// This writes the page anew.
const COMMAND: &str = "WRITE_PAGES=1 deploy/local/test --lib page_of_metrics";

const HEAD: &str = "\
# Metrics

What a node tells at `/metrics`, in Prometheus' text format. This page is made from the code: a test compares them.
[Monitoring](monitoring.md) has the alerts and dashboards.

A series is there from the first time that something is counted. Numbers are those of one node, since it was started.
";

/// The heading of each part, and how the names of its metrics begin.
const PARTS: [(&str, &[&str]); 15] = [
    ("Health", &["caucus_cluster_"]),
    ("HTTP", &["caucus_http_"]),
    ("etcd's API", &["caucus_etcd_"]),
    ("ZooKeeper's protocol", &["caucus_zookeeper_"]),
    ("Services", &["caucus_services_"]),
    ("Limits", &["caucus_limits_"]),
    ("Router", &["caucus_router_"]),
    ("Groups", &["caucus_shard_"]),
    ("Raft", &["caucus_raft_"]),
    (
        "Placement and revisions",
        &["caucus_placement_", "caucus_oracle_"],
    ),
    ("Storage", &["caucus_engine_"]),
    ("Other nodes", &["caucus_peer_"]),
    ("Backups", &["caucus_backup_"]),
    (
        "The node",
        &["caucus_build_", "caucus_node_", "caucus_tls_", "process_"],
    ),
    ("etcd's names", &["etcd_", "grpc_"]),
];

/// Whatever a label can be is known beforehand: clients can't make more of them.
const LABELS: [(&str, &str); 20] = [
    ("call", "a call of etcd's API, as `Range`"),
    (
        "code",
        "the status of an answer: a number over HTTP, a word over gRPC",
    ),
    ("direction", "`sent`, `received`"),
    ("grpc_code", "as `code`, as Go writes it"),
    ("grpc_method", "as `call`"),
    (
        "grpc_service",
        "the service of a call, as `etcdserverpb.KV`",
    ),
    ("grpc_type", "`unary`"),
    ("kind", "the [kind of a problem](operations.md#health)"),
    (
        "limit",
        "what there would be too much of: `requests`, `watches`, `leases`, `keys`, `bytes`",
    ),
    ("method", "`GET`, `PUT`, `POST`, `DELETE`, `HEAD`, `other`"),
    ("node", "the number of another node"),
    (
        "operation",
        "a request of ZooKeeper's clients, as `getData`",
    ),
    ("port", "`client`, `peer`"),
    ("prefix", "one of the prefixes that have a quota"),
    ("reason", "why something ended, or was tried again"),
    ("result", "how it went: `done`, `failed`, …"),
    (
        "route",
        "a place in the HTTP API, as `/v1/kv/{key}`; never a key",
    ),
    ("status", "`healthy`, `degraded`, `unavailable`"),
    ("To", "as `node`, in hexadecimal"),
    ("version", "the release"),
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
            meaning: format!("As `{}`", alias.family),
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
            "\n## {heading}\n\n| name | type | unit | labels | |\n|---|---|---|---|---|\n"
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
    page.push_str("\n## Labels\n\n| label | is |\n|---|---|\n");
    for (label, meaning) in LABELS {
        let _ = writeln!(page, "| `{label}` | {meaning} |");
    }
    page
}

#[test]
fn the_page_of_metrics_is_as_the_code() {
    let file = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/metrics.md");
    let page = page();
    if std::env::var_os("WRITE_PAGES").is_some() {
        std::fs::write(&file, &page).expect("it can be written");
    }
    let found = std::fs::read_to_string(&file).unwrap_or_default();
    let differs = page
        .lines()
        .zip(found.lines().chain(["nothing"]))
        .find(|(new, old)| new != old);
    assert!(
        page == found,
        "docs/metrics.md isn't as the code, at {differs:?}; write it anew: {COMMAND}"
    );
}

#[test]
fn each_metric_has_its_part_and_each_label_a_meaning() {
    let rows = rows();
    let names: BTreeSet<&str> = rows.iter().map(|row| row.name).collect();
    assert_eq!(names.len(), rows.len(), "a name stands for two metrics");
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
