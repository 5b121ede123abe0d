//! Every interface that reports health, read through one node.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::process::Command;

use caucus_tests::metrics::Scrape;
use caucus_tests::process::{finish, run_at};
use caucus_tests::servers::Servers;
use caucus_tests::{kv, ports};
use serde_json::{Value, json};

use crate::health::repository;

/// The number of directories, enough to reach every group.
const DIRECTORIES: usize = 24;

/// The reports that a state of the cluster must produce.
pub(crate) struct Expected {
    pub(crate) status: &'static str,
    /// The kind of problem that must be listed, and fragments of its description or remedy.
    pub(crate) problem: Option<(&'static str, &'static [&'static str])>,
    /// The response to ZooKeeper's `isro`.
    pub(crate) isro: &'static str,
    /// The health alerts that fire if the state persists.
    pub(crate) alerts: &'static [&'static str],
}

/// The health interfaces of one node.
pub(crate) struct Surfaces<'a> {
    pub(crate) servers: &'a Servers,
    pub(crate) node: u32,
}

type SurfaceResult = Result<(), String>;

fn check(holds: bool, found: impl FnOnce() -> String) -> SurfaceResult {
    holds.then_some(()).ok_or_else(found)
}

impl Surfaces<'_> {
    /// Fails with the first surface that differs.
    pub(crate) fn check(&self, expected: &Expected) -> SurfaceResult {
        self.api(expected)?;
        self.cluster_status(expected)?;
        let scrape = Scrape::of(&mut self.servers.client(self.node));
        metrics(&scrape, expected)?;
        self.alerts(&scrape, expected)?;
        self.four_letter_commands(expected)?;
        self.writes(expected)?;
        self.doctor(expected)
    }

    fn endpoint(&self) -> String {
        format!("http://{}", self.servers.address(self.node))
    }

    /// Checks `/v1/cluster`, which the console displays.
    pub(crate) fn api(&self, expected: &Expected) -> SurfaceResult {
        let cluster = self.servers.client(self.node).get("/v1/cluster").json();
        let problems = cluster["problems"].as_array().into_iter().flatten();
        let is_named = expected.problem.is_none_or(|(kind, words)| {
            let mut of_kind = problems.filter(|problem| problem["kind"] == kind);
            of_kind.any(|problem| words.iter().all(|word| problem.to_string().contains(word)))
        });
        check(cluster["status"] == expected.status && is_named, || {
            format!("/v1/cluster: {} {}", cluster["status"], cluster["problems"])
        })
    }

    fn cluster_status(&self, expected: &Expected) -> SurfaceResult {
        let status = run_at(&self.endpoint(), "cluster status");
        let code = i32::from(expected.status != "healthy");
        let holds = status.stdout.starts_with(expected.status)
            && status.code == Some(code)
            && names_problem(&status.stdout, expected);
        check(holds, || format!("cluster status: {status:?}"))
    }

    fn doctor(&self, expected: &Expected) -> SurfaceResult {
        let doctor = run_at(&self.endpoint(), "doctor --watch 1 --timeout 2 -o json");
        let report: Value = serde_json::from_str(&doctor.stdout).expect("JSON");
        let findings = report["findings"].as_array().into_iter().flatten();
        let findings: Vec<&Value> = findings.filter(|f| f["what"] == "cluster").collect();
        let severity = match expected.status {
            "healthy" => "ok",
            "degraded" => "warning",
            _ => "critical",
        };
        let holds = findings[0]["severity"] == severity
            && names_problem(&json!(findings).to_string(), expected);
        check(holds, || format!("doctor: {findings:?}"))
    }

    /// Evaluates the shipped rules on the node's current samples, held constant for half an hour.
    fn alerts(&self, scrape: &Scrape, expected: &Expected) -> SurfaceResult {
        let samples = scrape.samples.iter();
        let samples = samples.filter(|sample| sample.name.starts_with("caucus_cluster_"));
        let series = samples.map(|sample| {
            let labels = sample.labels.iter();
            let labels = labels.map(|(name, value)| format!(",{name}=\"{value}\""));
            let series = format!(
                "{}{{job=\"caucus\"{}}}",
                sample.name,
                labels.collect::<String>()
            );
            json!({ "series": series, "values": format!("{}x30", sample.value) })
        });
        let up = json!({ "series": "up{job=\"caucus\"}", "values": "1x30" });
        let firing = expected.alerts.iter();
        let firing =
            firing.map(|name| json!({ "labels": format!("{{alertname=\"{name}\"}}"), "value": 1 }));
        // JSON is valid YAML.
        let test = json!({
            "rule_files": [repository("deploy/prometheus/alerts.yml")],
            "tests": [{
                "interval": "1m",
                "input_series": series.chain([up]).collect::<Vec<_>>(),
                "promql_expr_test": [{
                    "expr": "count by (alertname) (ALERTS{alertstate=\"firing\"})",
                    "eval_time": "30m",
                    "exp_samples": firing.collect::<Vec<_>>(),
                }],
            }],
        });
        let file = self.servers.dir().join("alerts-test.yml");
        std::fs::write(&file, test.to_string()).expect("failed to write the file");
        let tested = finish(Command::new("promtool").args(["test", "rules"]).arg(file));
        check(tested.code == Some(0), || format!("alerts: {tested:?}"))
    }

    fn four_letter_commands(&self, expected: &Expected) -> SurfaceResult {
        let isro = self.command("isro");
        check(isro == expected.isro, || format!("isro: {isro}"))?;
        for (command, field) in [("srvr", "Mode: "), ("mntr", "zk_server_state")] {
            let response = self.command(command);
            let holds = match expected.isro {
                "null" => response == "This ZooKeeper instance is not currently serving requests\n",
                _ => response.contains(field),
            };
            check(holds, || format!("{command}: {response}"))?;
        }
        Ok(())
    }

    fn command(&self, command: &str) -> String {
        let address = ports::zookeeper_address(&self.servers.address(self.node));
        let mut stream = TcpStream::connect(address).expect("failed to connect to the node");
        stream
            .write_all(command.as_bytes())
            .expect("failed to send the command");
        let mut response = String::new();
        stream
            .read_to_string(&mut response)
            .expect("the node responds");
        response
    }

    /// Writes fail if and only if the status is `unavailable`.
    fn writes(&self, expected: &Expected) -> SurfaceResult {
        let mut client = self.servers.client(self.node);
        let failure = (0..DIRECTORIES).find_map(|directory| {
            let path = kv::path(&format!("/health/{directory}/key")) + "?timeout=2";
            let response = client.try_send("PUT", &path, &json!(directory));
            let response = response.expect("the node responds");
            (response.status >= 300).then(|| response.text())
        });
        let holds = failure.is_some() == (expected.status == "unavailable");
        check(holds, || format!("writes: failure {failure:?}"))
    }
}

fn names_problem(text: &str, expected: &Expected) -> bool {
    let words = expected.problem.map_or(&[][..], |(_, words)| words);
    words.iter().all(|word| text.contains(word))
}

fn metrics(scrape: &Scrape, expected: &Expected) -> SurfaceResult {
    let status = scrape.sum("caucus_cluster_status", &[("status", expected.status)]);
    let has_kind = |(kind, _)| scrape.sum("caucus_cluster_problems", &[("kind", kind)]) == 1.0;
    let has_leader = scrape.sum("etcd_server_has_leader", &[]) == 1.0;
    let holds = status == 1.0
        && scrape.sum("caucus_cluster_status", &[]) == 1.0
        && expected.problem.is_none_or(has_kind)
        && has_leader == expected.problem.is_none_or(|(kind, _)| kind != "no_quorum");
    check(holds, || {
        let raised = scrape.samples.iter().filter(|sample| sample.value > 0.0);
        let raised: Vec<_> = raised
            .filter(|s| s.name.starts_with("caucus_cluster_"))
            .collect();
        format!("metrics: has_leader {has_leader}, {raised:?}")
    })
}
