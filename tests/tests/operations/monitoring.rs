//! Tests `deploy/prometheus` and `deploy/grafana` against a real Prometheus: every queried metric exists, and a node
//! failure fires an alert.

use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use caucus_tests::http::Client;
use caucus_tests::kv::encoded;
use caucus_tests::load::WriteLoad;
use caucus_tests::process::{ChildProcess, feed, finish, run};
use caucus_tests::wait::wait_until;
use caucus_tests::{DevCluster, Options, ports, programs, report_skip};
use serde_json::{Value, json};

const LIMIT: Duration = Duration::from_secs(60);
/// The prefix of the metrics that exist only if TLS is enabled.
const OF_TLS: &str = "caucus_tls_";
/// Substitutions for the dashboard variables.
const VARIABLES: [(&str, &str); 3] = [
    ("$job", "caucus"),
    ("$__rate_interval", "1m"),
    ("$instance", ".*"),
];

fn deployed(name: &str) -> PathBuf {
    let repository = Path::new(env!("CARGO_MANIFEST_DIR")).parent();
    repository
        .expect("tests/ is in the repository")
        .join("deploy")
        .join(name)
}

#[test]
fn each_alert_fires_only_when_expected() {
    if let Err(why) = programs::require(&["promtool"]) {
        return report_skip(&why);
    }
    for words in ["check config prometheus.yml", "test rules tests.yml"] {
        let mut promtool = Command::new("promtool");
        promtool
            .args(words.split(' '))
            .current_dir(deployed("prometheus"));
        finish(&mut promtool).succeeds();
    }
}

/// A Prometheus server that scrapes a cluster once per second.
pub(crate) struct Prometheus {
    client: Client,
    _process: ChildProcess,
}

impl Prometheus {
    fn start(cluster: &DevCluster) -> Prometheus {
        let rules = ["rules.yml", "alerts.yml"].map(|name| deployed("prometheus").join(name));
        let nodes = cluster.nodes().map(|node| cluster.address(node));
        let config = json!({
            "global": {"scrape_interval": "1s", "evaluation_interval": "1s"},
            "rule_files": rules,
            "scrape_configs": [{
                "job_name": "caucus",
                "static_configs": [{"targets": nodes.collect::<Vec<_>>()}],
            }],
        });
        Prometheus::with_config(cluster, &config)
    }

    pub(crate) fn with_config(cluster: &DevCluster, config: &Value) -> Prometheus {
        // JSON is valid YAML.
        let file = cluster.dir().join("prometheus.yml");
        std::fs::write(&file, config.to_string()).expect("failed to write the configuration file");
        let address = format!("127.0.0.1:{}", ports::free_base(1));
        let mut command = Command::new("prometheus");
        command
            .arg(format!("--config.file={}", file.display()))
            .arg(format!(
                "--storage.tsdb.path={}",
                cluster.dir().join("prometheus").display()
            ))
            .arg(format!("--web.listen-address={address}"));
        let process = ChildProcess::start(command, cluster.dir(), "prometheus");
        Prometheus {
            client: Client::new(&address),
            _process: process,
        }
    }

    fn get_json(&mut self, target: &str) -> Value {
        let response = self.client.request("GET", target, &[], b"");
        let response = response.ok().filter(|response| response.status == 200);
        response.map_or(Value::Null, |response| response.json()["data"].clone())
    }

    /// Whether a query returns any result.
    pub(crate) fn finds(&mut self, query: &str) -> bool {
        let found = self.get_json(&format!("/api/v1/query?query={}", encoded(query)));
        found["result"]
            .as_array()
            .is_some_and(|found| !found.is_empty())
    }

    /// Returns the queries of the recording rules and of the alerting rules.
    fn rules(&mut self) -> (Vec<String>, Vec<String>) {
        let rules = self.get_json("/api/v1/rules");
        let groups = rules["groups"].as_array().expect("groups").iter();
        let rules = groups.flat_map(|group| group["rules"].as_array().expect("rules"));
        let (alerts, records): (Vec<&Value>, Vec<&Value>) =
            rules.partition(|rule| rule["type"] == "alerting");
        let queries = |rules: Vec<&Value>| {
            let queries = rules
                .into_iter()
                .map(|rule| rule["query"].as_str().expect("a query"));
            queries.map(str::to_owned).collect()
        };
        (queries(records), queries(alerts))
    }
}

/// Returns the queries of all dashboard panels.
fn panels() -> Vec<String> {
    let files = std::fs::read_dir(deployed("grafana/dashboards")).expect("dashboards");
    let mut queries = Vec::new();
    for file in files {
        let text = std::fs::read_to_string(file.expect("a file").path())
            .expect("failed to read the dashboard");
        let dashboard: Value = serde_json::from_str(&text).expect("JSON");
        for panel in dashboard["panels"].as_array().expect("panels") {
            for target in panel["targets"].as_array().expect("queries") {
                let query = target["expr"].as_str().expect("a query").to_owned();
                let filled =
                    |query: String, (name, value): &(&str, &str)| query.replace(name, value);
                queries.push(VARIABLES.iter().fold(query, filled));
            }
        }
    }
    assert!(queries.len() > 40, "{queries:?}");
    queries
}

/// Returns the metric names in a query.
fn metrics(query: &str) -> Vec<&str> {
    let is_word = |c: char| c.is_ascii_alphanumeric() || "_:".contains(c);
    let words = query.split(|c| !is_word(c));
    let is_metric = |word: &&str| {
        let known = ["caucus_", "etcd_", "process_", "job:", "instance:"];
        known.iter().any(|start| word.starts_with(start))
    };
    words.filter(is_metric).collect()
}

/// Checks that metric names, types and help texts follow the Prometheus conventions.
fn lint(node: &mut Client) {
    let served = node.request("GET", "/metrics", &[], b"");
    let served = served.expect("the node responds").text();
    let mut promtool = Command::new("promtool");
    let found = feed(promtool.args(["check", "metrics"]), served.as_bytes());
    found.assert_stderr(0, &[]);
    assert_eq!(found.stderr, "");
}

/// The series of a protocol appear with its first request.
fn requests_of_other_protocols(cluster: &DevCluster) {
    let put = json!({"key": "YQ==", "value": "YQ=="});
    assert_eq!(cluster.client(1).post("/v3/kv/put", &put).status, 200);
    let address = ports::zookeeper_address(&cluster.address(1));
    let bench = format!(
        "bench get --target zookeeper --endpoints {address} --clients 1 --keys 1 --duration 1"
    );
    run(&bench).succeeds();
}

#[test]
fn prometheus_finds_all_queried_metrics_and_alerts_on_node_failure() {
    if let Err(why) = programs::require(&["prometheus", "promtool"]) {
        return report_skip(&why);
    }
    let cluster = DevCluster::prepare(Options::nodes(3));
    let backups = cluster.dir().join("backups");
    let mut cluster = cluster.with(&format!("backup.to={}", backups.display()));
    cluster.up();
    let load = WriteLoad::start(&cluster, 2);
    let mut prometheus = Prometheus::start(&cluster);
    let endpoints = cluster.endpoints();
    run(&format!("lock watched --endpoints {endpoints} -- true")).succeeds();
    requests_of_other_protocols(&cluster);
    wait_until("all nodes to be scraped", LIMIT, || {
        prometheus.finds("count(up == 1) == 3")
    });
    wait_until("the recording rules to be evaluated", LIMIT, || {
        prometheus.finds("job:caucus_request_duration_seconds:p99_rate5m")
    });
    let (records, alerts) = prometheus.rules();
    let named = alerts.iter().flat_map(|query| metrics(query));
    let named = named.filter(|name| !name.starts_with(OF_TLS));
    let named = named.map(|name| format!("count({name})"));
    for query in records.into_iter().chain(named).chain(panels()) {
        wait_until(&query, LIMIT, || prometheus.finds(&query));
    }
    cluster
        .nodes()
        .for_each(|node| lint(&mut cluster.client(node)));
    let down = "ALERTS{alertname='CaucusNodeDown',alertstate='firing'}";
    assert!(!prometheus.finds(down));
    cluster.kill(3);
    wait_until("the node-down alert to fire", LIMIT, || {
        prometheus.finds(down)
    });
    cluster.revive(3);
    wait_until("the alert to resolve", LIMIT, || !prometheus.finds(down));
    load.finish();
}
