//! Checks of the nodes' metrics. The thresholds match the alerts in `deploy/prometheus`.

use super::finding::{Finding, Severity};
use super::nodes::{NodeMetrics, ScrapedNode};
use super::samples::ScrapePair;

/// The maximum acceptable clock skew between nodes.
const CLOCKS_APART_S: f64 = 1.0;
/// The latency above which an fsync counts as slow.
const SYNC_S: f64 = 0.25;
/// The latency above which a read or write counts as slow.
const REQUEST_S: f64 = 0.5;
/// The minimum number of events for a finding. Fewer may be chance.
const SEEN_MIN: f64 = 3.0;
/// The maximum acceptable fraction of slow or failed events.
const SHARE_MAX: f64 = 0.01;
/// The free space below which a warning is raised. The threshold is a tenth of the used space if that is larger.
const ROOM_MIN: f64 = 256.0 * MIB;
const MIB: f64 = 1_048_576.0;
const FILES_SHARE_MAX: f64 = 0.8;
const EXPIRES: &str = "caucus_tls_certificate_expires_seconds";
const EXPIRES_SOON_DAYS: f64 = 14.0;
const DAY_S: f64 = 86_400.0;

/// A problem: its severity, the observation and the remedy.
type CheckProblem = (Severity, String, &'static str);

/// A check that runs on each node: its name, its message if no node has a problem, and its test.
type NodeCheck = (
    &'static str,
    &'static str,
    fn(&NodeMetrics) -> Option<CheckProblem>,
);

const CHECKS: &[NodeCheck] = &[
    ("disks", "all disks keep up with the writes", disk),
    ("disk space", "all nodes have enough free space", space),
    ("open files", "no node is near its limit", files),
    (
        "certificates",
        "no node certificate expires soon",
        certificates,
    ),
    (
        "requests",
        "no requests failed or were slow during the check",
        requests,
    ),
];

/// The checks that are skipped while a node is down. Such a node is already reported, and would trigger them on the
/// others.
const WHOLE_CLUSTER_CHECKS: &[NodeCheck] = &[
    ("leaders", "leaders were stable during the check", leaders),
    ("network", "all nodes respond and reach each other", network),
];

/// Runs all checks on all nodes. `is_whole` is true if no node is known to be unresponsive.
pub(super) fn examine(nodes: &[ScrapedNode], is_whole: bool) -> Vec<Finding> {
    let mut found: Vec<Finding> = nodes.iter().filter_map(silent).collect();
    let is_whole = is_whole && found.is_empty();
    let metrics = nodes.iter();
    let metrics = metrics.filter_map(|node| Some((node.number, node.metrics.as_ref().ok()?)));
    let metrics: Vec<(u64, &NodeMetrics)> = metrics.collect();
    if metrics.is_empty() {
        return found;
    }
    found.extend(clocks(&metrics));
    let samples = metrics
        .iter()
        .map(|(number, metrics)| (*number, &metrics.span.now));
    found.extend(super::links::examine(samples.clone()));
    found.extend(super::history::examine(samples));
    let samples = metrics.iter().map(|(_, metrics)| &metrics.span.now);
    found.extend(super::conversion::examine(samples));
    let of_whole = WHOLE_CLUSTER_CHECKS.iter().filter(|_| is_whole);
    for &(what, well, problem) in CHECKS.iter().chain(of_whole) {
        let problems = metrics.iter().filter_map(|(number, metrics)| {
            let (severity, why, remedy) = problem(metrics)?;
            let why = format!("node {number}: {why}");
            Some(Finding::problem(severity, what, why, remedy))
        });
        let problems: Vec<Finding> = problems.collect();
        match problems.is_empty() {
            true => found.push(Finding::ok(what, well)),
            false => found.extend(problems),
        }
    }
    found
}

fn silent(node: &ScrapedNode) -> Option<Finding> {
    let why = node.metrics.as_ref().err()?;
    Some(Finding::warning(
        "network",
        format!(
            "node {} does not respond at its advertised client address: {why}",
            node.number
        ),
        "check that the node is running, that no firewall blocks it, and its listen.advertise_client",
    ))
}

/// Checks the largest clock skew between any two nodes.
fn clocks(metrics: &[(u64, &NodeMetrics)]) -> Option<Finding> {
    let clocks = metrics.iter();
    let clocks =
        clocks.filter_map(|(number, metrics)| Some((*number, metrics.clock?, metrics.uncertain)));
    let clocks: Vec<(u64, f64, f64)> = clocks.collect();
    let first = clocks.iter().min_by(|a, b| a.1.total_cmp(&b.1))?;
    let last = clocks.iter().max_by(|a, b| a.1.total_cmp(&b.1))?;
    let apart = last.1 - first.1;
    if apart - first.2 - last.2 <= CLOCKS_APART_S {
        let most = (1000.0 * (apart + first.2 + last.2)).ceil();
        let why = format!("the nodes' clocks differ by {most} ms at most");
        return Some(Finding::ok("clocks", why));
    }
    Some(Finding::warning(
        "clocks",
        format!(
            "the clock of node {} is {apart:.1} s ahead of that of node {}",
            last.0, first.0
        ),
        "synchronize both with NTP (`timedatectl set-ntp true`); the ages of history and of messages \
         depend on the clocks",
    ))
}

fn disk(metrics: &NodeMetrics) -> Option<CheckProblem> {
    let value = |name| metrics.span.now.value(name).unwrap_or(0.0);
    let remedy = "see docs/operate/storage.md, slow disks; or move the node's replicas away: caucus node drain";
    let warning = |why: String| Some((Severity::Warning, why, remedy));
    if value("caucus_engine_stopped_writes") > 0.0 {
        return warning("writes are stalled until the disk catches up".to_owned());
    }
    if value("caucus_engine_delayed_write_bytes") > 0.0 {
        return warning("writes are throttled because the disk does not keep up".to_owned());
    }
    let running = value("caucus_engine_running_sync_seconds");
    if running > 1.0 {
        return warning(format!("a sync has been running for {running:.1} s"));
    }
    let errors = "caucus_engine_background_errors_total";
    let errors = metrics.span.rise(errors, |_| true);
    if errors > 0.0 {
        return warning(format!(
            "{errors} flushes or compactions failed during the check"
        ));
    }
    let syncs = metrics
        .span
        .above("caucus_raft_log_sync_seconds", SYNC_S, |_| true);
    let (slow, all) = many(syncs)?;
    warning(format!("{slow} of {all} syncs took longer than {SYNC_S} s"))
}

fn space(metrics: &NodeMetrics) -> Option<CheckProblem> {
    let value = |name| metrics.span.now.value(name);
    let free = value("caucus_engine_free_bytes")?;
    let used = value("caucus_engine_disk_bytes")? + value("caucus_engine_wal_bytes")?;
    // The memory engine has no files and cannot fill a disk.
    if used == 0.0 {
        return None;
    }
    room(
        free - value("caucus_engine_reserve_bytes").unwrap_or(0.0),
        used,
    )
}

/// Returns a problem if `left` bytes of free space are too few for `used` bytes of data.
pub(super) fn room(left: f64, used: f64) -> Option<CheckProblem> {
    if left <= 0.0 {
        let why = "the disk is full: writes are refused".to_owned();
        let remedy = "free or add disk space; `caucus cluster status` shows how much, and whether a compaction is enough";
        return Some((Severity::Critical, why, remedy));
    }
    let remedy =
        "discard history (`caucus compact --keep 1h`, history.keep_seconds), or enlarge the disk";
    let why = format!("{:.0} MiB are left until writes are refused", left / MIB);
    (left < ROOM_MIN.max(used / 10.0)).then_some((Severity::Warning, why, remedy))
}

fn files(metrics: &NodeMetrics) -> Option<CheckProblem> {
    let open = metrics.span.now.value("process_open_fds")?;
    let most = metrics.span.now.value("process_max_fds")?;
    let why = format!("{open} of {most} files and connections are open");
    let remedy = "raise the limit of open files: LimitNOFILE= in systemd, or `ulimit -n`";
    (open > FILES_SHARE_MAX * most).then_some((Severity::Warning, why, remedy))
}

fn certificates(metrics: &NodeMetrics) -> Option<CheckProblem> {
    let now = metrics.span.now.value("caucus_node_time_seconds")?;
    let left = |port: &'static str| {
        let is_its = |labels: &str| labels.contains(port);
        let at = metrics.span.now.sum(EXPIRES, is_its);
        (at > 0.0).then_some((port, (at - now) / DAY_S))
    };
    let left = ["client", "peer"].into_iter().filter_map(left);
    let (port, days) = left.min_by(|a, b| a.1.total_cmp(&b.1))?;
    let remedy = "replace the certificate file, which is reloaded automatically; see docs/operate/security.md";
    if days <= 0.0 {
        let why =
            format!("the certificate of its {port} port has expired: all new connections fail");
        return Some((Severity::Critical, why, remedy));
    }
    let why = format!("the certificate of its {port} port expires in {days:.1} days");
    (days < EXPIRES_SOON_DAYS).then_some((Severity::Warning, why, remedy))
}

fn has_any(labels: &str, parts: &[&str]) -> bool {
    parts.iter().any(|part| labels.contains(part))
}

/// Selects the HTTP routes of keys. Other requests, such as locks and watches, block by design.
fn is_key_route(labels: &str) -> bool {
    has_any(labels, &["/v1/kv", "/v1/batch", "/v1/txn"])
}

/// Selects the etcd calls that do not block by design.
fn is_short_call(labels: &str) -> bool {
    !has_any(
        labels,
        &["Lock", "Campaign", "Compact", "Defragment", "Hash"],
    )
}

/// Returns the numbers of failed requests and of all requests, over all protocols.
fn failed_requests(span: &ScrapePair) -> (f64, f64) {
    const HTTP: &str = "caucus_http_requests_total";
    const ETCD: &str = "caucus_etcd_requests_total";
    // Readiness probes fail by design, and etcd's calls have their own metric.
    let is_request = |labels: &str| !has_any(labels, &["\"/readyz\"", "\"grpc\"", "\"/v3\""]);
    let http = span.rise(HTTP, |labels| {
        let is_abandoned = is_key_route(labels) && labels.contains("code=\"499");
        is_abandoned || (is_request(labels) && labels.contains("code=\"5"))
    });
    let etcd = span.rise(ETCD, |labels| {
        let is_abandoned =
            is_short_call(labels) && has_any(labels, &["Cancelled", "DeadlineExceeded"]);
        is_abandoned
            || has_any(
                labels,
                &["Unavailable", "Internal", "DataLoss", "ResourceExhausted"],
            )
    });
    let zookeeper = span.rise("caucus_zookeeper_server_errors_total", |_| true);
    let all = span.rise(HTTP, is_request)
        + span.rise(ETCD, |_| true)
        + span.rise("caucus_zookeeper_requests_total", |_| true)
        + zookeeper;
    (http + etcd + zookeeper, all)
}

fn requests(metrics: &NodeMetrics) -> Option<CheckProblem> {
    if let Some((failed, all)) = many(failed_requests(&metrics.span)) {
        let why = format!("{failed} of {all} requests failed");
        let remedy = "see the other findings, and the errors of each protocol in `caucus top`";
        return Some((Severity::Critical, why, remedy));
    }
    let slow_in = |histogram: &str, is_wanted: fn(&str) -> bool| {
        many(metrics.span.above(histogram, REQUEST_S, is_wanted))
    };
    let (slow, all) = slow_in("caucus_http_request_duration_seconds", is_key_route)
        .or_else(|| slow_in("caucus_etcd_request_duration_seconds", is_short_call))
        .or_else(|| slow_in("caucus_zookeeper_request_duration_seconds", |_| true))?;
    let why = format!("{slow} of {all} reads and writes took longer than {REQUEST_S} s");
    let remedy = "check for hot spots (`caucus top`) and slow disks";
    Some((Severity::Warning, why, remedy))
}

/// Returns the counts if they exceed both the absolute and the relative threshold.
fn many((some, all): (f64, f64)) -> Option<(f64, f64)> {
    (some >= SEEN_MIN && some > SHARE_MAX * all).then_some((some, all))
}

fn leaders(metrics: &NodeMetrics) -> Option<CheckProblem> {
    let changes = metrics
        .span
        .rise("caucus_raft_leader_changes_total", |_| true);
    let why = format!("{changes} groups changed their leader during the check");
    let remedy = "if this persists, check the network and whether machines pause for long periods";
    (changes >= SEEN_MIN).then_some((Severity::Warning, why, remedy))
}

fn network(metrics: &NodeMetrics) -> Option<CheckProblem> {
    let has_failed = |labels: &str| labels.contains("failed");
    let failed = metrics
        .span
        .rise("caucus_peer_connect_seconds_count", has_failed);
    let why = format!("{failed} attempts to reach other nodes failed during the check");
    let remedy = "check that no firewall blocks the peer addresses, which `caucus node show` lists";
    (failed > 0.0).then_some((Severity::Warning, why, remedy))
}

#[cfg(test)]
mod tests {
    use super::super::samples::Samples;
    use super::*;

    fn metrics(before: &str, now: &str) -> NodeMetrics {
        NodeMetrics {
            span: ScrapePair {
                before: Samples::read(before),
                now: Samples::read(now),
            },
            ..NodeMetrics::default()
        }
    }

    fn node(number: u64, clock: f64) -> ScrapedNode {
        let metrics = NodeMetrics {
            clock: Some(clock),
            uncertain: 0.01,
            ..metrics("", "")
        };
        ScrapedNode {
            number,
            metrics: Ok(metrics),
        }
    }

    #[test]
    fn clock_skew_is_reported_with_its_nodes() {
        let found = |clocks: [f64; 3]| {
            let nodes: Vec<ScrapedNode> =
                (1..).zip(clocks).map(|(n, clock)| node(n, clock)).collect();
            let mut found = examine(&nodes, true).into_iter();
            found
                .find(|finding| finding.what == "clocks")
                .expect("the clocks are checked")
        };
        let well = found([100.0, 100.2, 99.9]);
        assert_eq!(
            (well.severity, &*well.why),
            (Severity::Ok, "the nodes' clocks differ by 320 ms at most")
        );
        let off = found([100.0, 160.0, 100.1]);
        assert_eq!(
            off.why,
            "the clock of node 2 is 60.0 s ahead of that of node 1"
        );
    }

    #[test]
    fn each_check_fires_only_on_its_problem() {
        type CheckProblem = fn(&NodeMetrics) -> Option<super::CheckProblem>;
        let engine = "caucus_engine_disk_bytes 1e9\ncaucus_engine_wal_bytes 1e6\ncaucus_engine_reserve_bytes 1e8\n";
        for (problem, well, ill) in [
            (
                disk as CheckProblem,
                "caucus_engine_stopped_writes 0",
                "caucus_engine_stopped_writes 1",
            ),
            (
                disk,
                "caucus_engine_running_sync_seconds 0.2",
                "caucus_engine_running_sync_seconds 3",
            ),
            (
                disk,
                "caucus_raft_log_sync_seconds_bucket{le=\"0.25\"} 99\ncaucus_raft_log_sync_seconds_count 100",
                "caucus_raft_log_sync_seconds_bucket{le=\"0.25\"} 9\ncaucus_raft_log_sync_seconds_count 100",
            ),
            (
                space,
                &*format!("{engine}caucus_engine_free_bytes 5e9"),
                &*format!("{engine}caucus_engine_free_bytes 2e8"),
            ),
            (
                files,
                "process_open_fds 80\nprocess_max_fds 100",
                "process_open_fds 81\nprocess_max_fds 100",
            ),
            (
                certificates,
                "caucus_node_time_seconds 1e9\ncaucus_tls_certificate_expires_seconds{port=\"client\"} 1.1e9",
                "caucus_node_time_seconds 1e9\ncaucus_tls_certificate_expires_seconds{port=\"client\"} 1.001e9",
            ),
            (
                requests,
                "caucus_http_requests_total{route=\"/readyz\",code=\"503\"} 9",
                "caucus_http_requests_total{route=\"/v1/kv\",code=\"503\"} 9",
            ),
            (
                requests,
                "caucus_http_requests_total{route=\"/v1/locks\",code=\"499\"} 9",
                "caucus_http_requests_total{route=\"/v1/kv\",code=\"499\"} 9",
            ),
            (
                leaders,
                "caucus_raft_leader_changes_total 1",
                "caucus_raft_leader_changes_total 7",
            ),
            (
                network,
                "caucus_peer_connect_seconds_count{result=\"done\"} 4",
                "caucus_peer_connect_seconds_count{result=\"failed\"} 4",
            ),
        ] {
            assert_eq!(problem(&metrics("", well)), None, "{well}");
            assert!(problem(&metrics("", ill)).is_some(), "{ill}");
            // Without an increase between the scrapes, only gauges trigger a finding.
            let passed = problem(&metrics(ill, ill)).is_some();
            let lasts = ["engine", "process", "certificate"]
                .iter()
                .any(|lasts| ill.contains(lasts));
            assert_eq!(passed, lasts, "{ill}");
        }
        assert_eq!(
            room(0.0, 1.0).expect("a full disk is reported").0,
            Severity::Critical
        );
    }

    #[test]
    fn the_requests_of_all_protocols_are_checked() {
        for (sample, is_problem) in [
            (
                r#"etcd_requests_total{call="Put",code="Unavailable"}"#,
                true,
            ),
            (
                r#"etcd_requests_total{call="Lock",code="Cancelled"}"#,
                false,
            ),
            (r#"etcd_request_duration_seconds_count{call="Put"}"#, true),
            (r#"etcd_request_duration_seconds_count{call="Lock"}"#, false),
            ("zookeeper_server_errors_total", true),
            ("zookeeper_request_duration_seconds_count", true),
        ] {
            let problem = requests(&metrics("", &format!("caucus_{sample} 9")));
            assert_eq!(problem.is_some(), is_problem, "{sample}");
        }
    }
}
