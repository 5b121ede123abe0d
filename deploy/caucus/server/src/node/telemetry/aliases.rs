//! Metric aliases: the names that etcd's dashboards and alerts use, and legacy names.
//!
//! Aliases are derived from the rendered text, so each value is recorded only once.

use std::fmt::Write as _;

use caucus_frontend::metrics::{self as accessor, grpc_service};
use caucus_metrics::text::{ScrapeLine, TextSample};

/// A metric family and its alias.
pub(super) struct Alias {
    pub(super) family: &'static str,
    pub(super) name: &'static str,
    /// Writes one label, whose value is already escaped.
    pub(super) label: fn(&mut String, &str, &str),
}

pub(super) const ALIASES: [Alias; 9] = [
    same(
        "caucus_raft_log_written_bytes_total",
        "caucus_raft_log_written_bytes",
    ),
    same(
        "caucus_raft_log_sync_seconds",
        "etcd_disk_wal_fsync_duration_seconds",
    ),
    same(
        "caucus_raft_apply_write_seconds",
        "etcd_disk_backend_commit_duration_seconds",
    ),
    same(
        "caucus_peer_sent_bytes_total",
        "etcd_network_peer_sent_bytes_total",
    ),
    same(
        "caucus_peer_received_bytes_total",
        "etcd_network_peer_received_bytes_total",
    ),
    Alias {
        family: "caucus_raft_peer_round_trip_seconds",
        name: "etcd_network_peer_round_trip_time_seconds",
        label: to_member,
    },
    Alias {
        family: accessor::ETCD_REQUESTS_STARTED_TOTAL,
        name: "grpc_server_started_total",
        label: of_grpc,
    },
    Alias {
        family: accessor::ETCD_REQUESTS_TOTAL,
        name: "grpc_server_handled_total",
        label: of_grpc,
    },
    Alias {
        family: accessor::ETCD_REQUEST_DURATION_SECONDS,
        name: "grpc_server_handling_seconds",
        label: of_grpc,
    },
];

const fn same(family: &'static str, name: &'static str) -> Alias {
    Alias {
        family,
        name,
        label: plain,
    }
}

fn plain(out: &mut String, name: &str, value: &str) {
    let _ = write!(out, "{name}=\"{value}\"");
}

/// Rewrites the `node` label as etcd's `To` label, which has a hexadecimal member ID.
fn to_member(out: &mut String, name: &str, value: &str) {
    match (name, value.parse::<u64>()) {
        ("node", Ok(node)) => _ = write!(out, "To=\"{node:x}\""),
        _ => plain(out, name, value),
    }
}

fn of_grpc(out: &mut String, name: &str, value: &str) {
    match name {
        "call" => {
            let service = grpc_service(value).unwrap_or_default();
            let kind = match value {
                "RangeStream" => "server_stream",
                _ => "unary",
            };
            plain(out, "grpc_type", kind);
            out.push(',');
            plain(out, "grpc_service", service);
            out.push(',');
            plain(out, "grpc_method", value);
        }
        "code" => {
            // Go spells these two codes differently.
            let code = match value {
                "Ok" => "OK",
                "Cancelled" => "Canceled",
                other => other,
            };
            plain(out, "grpc_code", code);
        }
        _ => plain(out, name, value),
    }
}

/// Renders the aliases of the families in `text`.
pub(super) fn of(text: &str) -> String {
    let mut out = String::new();
    let mut current: Option<&Alias> = None;
    let mut help = "";
    // The samples of families without an alias need no parsing.
    for line in text.lines() {
        if current.is_none() && !line.starts_with('#') {
            continue;
        }
        match (ScrapeLine::parse(line), current) {
            (Some(ScrapeLine::Help(_, meaning)), _) => help = meaning,
            (Some(ScrapeLine::Type(family, kind)), _) => {
                current = ALIASES.iter().find(|alias| alias.family == family);
                if let Some(Alias { name, .. }) = current {
                    let kind = type_of(name, kind);
                    let _ = writeln!(out, "# HELP {name} {help}\n# TYPE {name} {kind}");
                }
            }
            (Some(ScrapeLine::Sample(sample)), Some(alias)) => {
                write_sample(&mut out, alias, sample)
            }
            _ => {}
        }
    }
    out
}

/// Returns the type of an alias. A legacy counter name without the `_total` suffix is untyped: see
/// [`caucus_metrics::MetricKind::under`].
pub(super) fn type_of<'a>(name: &str, kind: &'a str) -> &'a str {
    match kind {
        "counter" if !name.ends_with("_total") => "untyped",
        kind => kind,
    }
}

fn write_sample(out: &mut String, alias: &Alias, sample: TextSample<'_>) {
    // `_bucket`, `_sum` and `_count` of histograms.
    let part = sample.name.strip_prefix(alias.family).unwrap_or_default();
    let _ = write!(out, "{}{part}", alias.name);
    let mut before = '{';
    for (name, value) in sample.escaped_labels() {
        out.push(before);
        before = ',';
        (alias.label)(out, name, value);
    }
    if before == ',' {
        out.push('}');
    }
    let _ = writeln!(out, " {}", sample.value_text);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn etcd_calls_get_grpc_metric_names() {
        let text = "# HELP caucus_etcd_requests_total Calls\n\
                    # TYPE caucus_etcd_requests_total counter\n\
                    caucus_etcd_requests_total{call=\"Range\",code=\"Ok\"} 7\n\
                    caucus_etcd_requests_total{call=\"RangeStream\",code=\"Ok\"} 2\n\
                    caucus_etcd_requests_total{call=\"LeaseGrant\",code=\"Cancelled\"} 1\n\n\
                    # TYPE caucus_http_connections gauge\n\
                    caucus_http_connections 3\n";
        let lines = [
            "# HELP grpc_server_handled_total Calls",
            "# TYPE grpc_server_handled_total counter",
            "grpc_server_handled_total{grpc_type=\"unary\",grpc_service=\"etcdserverpb.KV\",\
             grpc_method=\"Range\",grpc_code=\"OK\"} 7",
            "grpc_server_handled_total{grpc_type=\"server_stream\",grpc_service=\"etcdserverpb.KV\",\
             grpc_method=\"RangeStream\",grpc_code=\"OK\"} 2",
            "grpc_server_handled_total{grpc_type=\"unary\",grpc_service=\"etcdserverpb.Lease\",\
             grpc_method=\"LeaseGrant\",grpc_code=\"Canceled\"} 1",
        ];
        assert_eq!(of(text).lines().collect::<Vec<_>>(), lines);
    }

    #[test]
    fn histogram_aliases_keep_buckets_sum_and_count() {
        let text = "# TYPE caucus_raft_peer_round_trip_seconds histogram\n\
                    caucus_raft_peer_round_trip_seconds_bucket{node=\"26\",le=\"+Inf\"} 2\n\
                    caucus_raft_peer_round_trip_seconds_sum{node=\"26\"} 0.5\n\
                    # TYPE caucus_raft_log_sync_seconds histogram\n\
                    caucus_raft_log_sync_seconds_count 4\n";
        let found = of(text);
        for line in [
            "etcd_network_peer_round_trip_time_seconds_bucket{To=\"1a\",le=\"+Inf\"} 2",
            "etcd_network_peer_round_trip_time_seconds_sum{To=\"1a\"} 0.5",
            "etcd_disk_wal_fsync_duration_seconds_count 4",
        ] {
            assert!(found.lines().any(|found| found == line), "{found}");
        }
    }
}
