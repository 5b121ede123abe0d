//! Reads a node's traffic from its Prometheus metrics, so requests need no additional instrumentation.
//!
//! Errors and latencies have the same definitions as in `deploy/prometheus/rules.yml`.

use caucus_activity::ClientProtocol::{Etcd, Http, ZooKeeper};
use caucus_activity::traffic::RequestCounters;
use caucus_frontend::etcd::metrics::{is_server_error, may_block};

/// The first path segments of the application routes that never wait by design.
const TIMED_ROUTES: [&str; 5] = ["kv", "batch", "txn", "leases", "counters"];
/// The other application routes.
const BLOCKING_ROUTES: [&str; 8] = [
    "watch",
    "barriers",
    "config",
    "elections",
    "locks",
    "members",
    "services",
    "topics",
];

pub(super) fn parse(metrics: &str) -> RequestCounters {
    let mut counters = RequestCounters::default();
    for line in metrics.lines() {
        add_line(&mut counters, line);
    }
    counters
}

fn add_line(counters: &mut RequestCounters, line: &str) -> Option<()> {
    let (series, count) = line.strip_prefix("caucus_")?.rsplit_once(' ')?;
    let (name, labels) = series.split_once('{').unwrap_or((series, ""));
    let count: u64 = count.parse().ok()?;
    let label = |name: &str| {
        let mut pairs = labels.split(',').filter_map(|pair| pair.split_once('='));
        pairs.find(|pair| pair.0 == name)?.1.split('"').nth(1)
    };
    let route = || label("route")?.strip_prefix("/v1/")?.split('/').next();
    let bound = || label("le")?.parse::<f64>().ok();
    match name {
        "http_requests_total"
            if TIMED_ROUTES.contains(&route()?) || BLOCKING_ROUTES.contains(&route()?) =>
        {
            counters.add_requests(Http, count, label("code")?.starts_with('5'));
        }
        "etcd_requests_total" => {
            counters.add_requests(Etcd, count, is_server_error(label("call")?, label("code")?));
        }
        "zookeeper_requests_total" => counters.add_requests(ZooKeeper, count, false),
        "zookeeper_server_errors_total" => counters.add_requests(ZooKeeper, count, true),
        "http_request_duration_seconds_bucket" if TIMED_ROUTES.contains(&route()?) => {
            counters.add_bucket(Http, bound()?, count);
        }
        "etcd_request_duration_seconds_bucket" if !may_block(label("call")?) => {
            counters.add_bucket(Etcd, bound()?, count);
        }
        "zookeeper_request_duration_seconds_bucket" => {
            counters.add_bucket(ZooKeeper, bound()?, count)
        }
        _ => {}
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn probes_client_errors_and_intentional_waits_are_excluded() {
        let metrics = r#"
caucus_http_requests_total{route="/v1/kv/{key}",method="GET",code="404"} 1
caucus_http_requests_total{route="/v1/locks",method="POST",code="503"} 2
caucus_http_requests_total{route="/readyz",method="GET",code="503"} 100
caucus_http_requests_total{route="/v1/traffic",method="GET",code="200"} 100
caucus_http_requests_total{route="grpc",method="POST",code="200"} 100
caucus_http_request_duration_seconds_bucket{route="/v1/kv/{key}",method="GET",le="+Inf"} 1
caucus_http_request_duration_seconds_bucket{route="/v1/locks",method="POST",le="+Inf"} 100
caucus_etcd_requests_total{call="Lock",code="Cancelled"} 3
caucus_etcd_requests_total{call="Put",code="Cancelled"} 4
caucus_etcd_request_duration_seconds_bucket{call="Put",le="0.5"} 4
caucus_etcd_request_duration_seconds_bucket{call="Lock",le="0.5"} 100
caucus_zookeeper_requests_total{operation="exists",result="failed"} 5
caucus_zookeeper_server_errors_total 6
"#;
        let mut expected = RequestCounters::default();
        for (protocol, served, failed) in [(Http, 1, 2), (Etcd, 3, 4), (ZooKeeper, 5, 6)] {
            expected.add_requests(protocol, served, false);
            expected.add_requests(protocol, failed, true);
        }
        expected.add_bucket(Http, f64::INFINITY, 1);
        expected.add_bucket(Etcd, 0.5, 4);
        assert_eq!(parse(metrics), expected);
    }
}
