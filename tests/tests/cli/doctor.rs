//! `caucus doctor` reports no problem on a healthy cluster. Otherwise it reports each problem with a remedy.

use std::path::Path;

use caucus_tests::process::{Finished, run, run_at};
use caucus_tests::servers::{NodeClock, Servers, libfaketime};
use caucus_tests::wait::{LIMIT, wait_for, wait_until};
use caucus_tests::{DevCluster, Options, ports, report_skip};
use serde_json::Value;

/// Parses the JSON report and checks that the exit code matches its status.
fn respond(finished: &Finished) -> Value {
    let response: Value = serde_json::from_str(&finished.stdout).expect("JSON");
    let is_well = response["status"] == "ok";
    assert_eq!(finished.code, Some(i32::from(!is_well)), "{finished:?}");
    response
}

fn findings(response: &Value) -> &Vec<Value> {
    response["findings"].as_array().expect("findings")
}

/// Runs the doctor until it reports a finding that contains all of `expected`.
fn finds(endpoints: &str, what: &str, severity: &str, expected: &[&str]) {
    wait_until(&format!("{what} {expected:?}"), LIMIT, || {
        let response = respond(&run_at(endpoints, "doctor --watch 1 -o json"));
        findings(&response).iter().any(|finding| {
            let text = format!("{} {}", finding["why"], finding["remedy"]);
            finding["what"] == what
                && finding["severity"] == severity
                && expected.iter().all(|word| text.contains(word))
        })
    });
}

#[test]
fn doctor_reports_ok_until_a_fault_occurs() {
    let mut cluster = DevCluster::start(Options::nodes(3).set("cluster.groups=6"));
    let endpoints = cluster.endpoints();
    // Transient findings from startup take a few seconds to clear.
    let well = wait_for("a healthy cluster", LIMIT, || {
        let finished = run_at(&endpoints, "doctor --watch 1 -o json");
        let response = respond(&finished);
        (response["status"] == "ok").then_some(response)
    });
    for what in [
        "cluster",
        "clocks",
        "balance",
        "disk space",
        "history",
        "open files",
        "requests",
    ] {
        let found = findings(&well)
            .iter()
            .any(|finding| finding["what"] == what);
        assert!(found, "no finding about {what}: {well}");
    }
    with_a_node_config(&cluster.node_dir(1));

    run_at(&endpoints, "rebalance pause").succeeds();
    finds(
        &endpoints,
        "balance",
        "warning",
        &["paused", "caucus rebalance resume"],
    );
    cluster.kill(3);
    finds(&endpoints, "network", "warning", &["node 3", "run"]);
    cluster.kill_all();
    finds(&endpoints, "cluster", "critical", &["logs"]);
}

/// Given a node's configuration, the doctor finds the node and measures its disk.
fn with_a_node_config(dir: &Path) {
    let config = dir.join("caucus.toml");
    let config = config.to_str().expect("the path is valid UTF-8");
    let response = respond(&run(&[
        "doctor", "--config", config, "--watch", "1", "-o", "json",
    ]));
    for what in ["cluster", "disk here", "disk space here", "open files here"] {
        let mut findings = findings(&response).iter();
        let found = findings.find(|finding| finding["what"] == what);
        let found = found.unwrap_or_else(|| panic!("no finding about {what}: {response}"));
        assert!(
            what != "cluster" || found["severity"] != "critical",
            "{found}"
        );
    }
    let left = std::fs::read_dir(dir)
        .expect("the directory exists")
        .flatten();
    let left: Vec<_> = left.map(|file| file.file_name()).collect();
    let of_doctor = |name: &std::ffi::OsString| name.to_string_lossy().contains("doctor");
    assert!(!left.iter().any(of_doctor), "{left:?}");
    let table = run(&["doctor", "--config", config, "--watch", "1"]).stdout;
    assert!(table.contains("syncs took"), "{table}");
}

#[test]
fn doctor_detects_clock_skew() {
    if libfaketime().is_none() {
        report_skip("libfaketime is not installed");
        return;
    }
    let mut servers = Servers::start(3, "");
    servers.kill(3);
    servers.revive(3, NodeClock::Off("+60s"));
    let expected = ["the clock of node 3 is", "ahead", "set-ntp"];
    finds(&servers.endpoints(), "clocks", "warning", &expected);
}

#[test]
fn doctor_reports_invalid_arguments_and_unreachable_endpoints() {
    run("doctor --data-dir /nowhere/at/all").fails(2, &["/nowhere/at/all"]);
    run("doctor --endpoints ftp://x").fails(2, &["--endpoints"]);
    run("doctor --watch 0").assert_stderr(2, &["--watch"]);
    let nobody = format!("http://127.0.0.1:{}", ports::free_base(1));
    finds(&nobody, "cluster", "critical", &[&nobody]);
}
