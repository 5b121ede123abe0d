//! An end-to-end test with real data: the host's package database is imported over HTTP, a node is killed halfway, and
//! every record must be present afterwards.

use std::collections::BTreeMap;
use std::io::Write;
use std::process::Stdio;
use std::time::Duration;

use caucus_tests::process::{ChildProcess, command, run};
use caucus_tests::wait::wait_until;
use caucus_tests::{DevCluster, Options, kv, packages, report_skip};
use serde_json::{Value, json};

const IMPORT_LIMIT: Duration = Duration::from_secs(120);

#[test]
fn the_package_database_survives_a_killed_node_and_a_restart() {
    let Some(records) = packages::read() else {
        report_skip(&format!("this machine has no {}", packages::STATUS));
        return;
    };
    assert!(
        records.len() > 50,
        "{} packages are too few for the test",
        records.len()
    );
    let mut cluster = DevCluster::start(Options::nodes(3));
    import_while_a_node_dies(&mut cluster, &records);
    for node in [2, 3] {
        check(&cluster, node, &records);
    }
    cluster.down();
    cluster.up();
    for node in cluster.nodes() {
        check(&cluster, node, &records);
    }
    check_export(&cluster, &records);
}

/// The import reads from a pipe, so that the test controls the halfway point.
fn import_while_a_node_dies(cluster: &mut DevCluster, records: &BTreeMap<String, Value>) {
    let lines: Vec<String> = records
        .iter()
        .map(|(key, value)| format!("{}\n", json!({"key": key, "value": value})))
        .collect();
    let (first, second) = lines.split_at(lines.len() / 2);
    let endpoints = cluster.endpoints();
    let mut command = command(&format!("kv import - --batch 5 --endpoints {endpoints}"));
    let (reader, mut writer) = std::io::pipe().expect("a pipe");
    command.stdin(Stdio::from(reader));
    let mut import = ChildProcess::start(command, cluster.dir(), "import");
    // The import must have sent part of the first half, not merely buffered it.
    let early = records
        .keys()
        .nth(first.len() / 4)
        .expect("there are enough records")
        .clone();
    first.iter().for_each(|line| {
        writer
            .write_all(line.as_bytes())
            .expect("failed to write to the import")
    });
    let mut client = cluster.client(2);
    wait_until("the first records to arrive", IMPORT_LIMIT, || {
        kv::get(&mut client, &early).is_some()
    });
    cluster.kill(1);
    second.iter().for_each(|line| {
        writer
            .write_all(line.as_bytes())
            .expect("failed to write to the import")
    });
    drop(writer);
    let code = import.wait(IMPORT_LIMIT);
    assert_eq!(code, Some(0), "{}", import.stderr());
    let expected = format!("imported {} keys", records.len());
    assert!(import.stderr().contains(&expected), "{}", import.stderr());
}

/// Checks every record through one node, both individually and in a listing.
fn check(cluster: &DevCluster, node: u32, records: &BTreeMap<String, Value>) {
    let mut client = cluster.client(node);
    for (key, value) in records {
        let found = kv::get(&mut client, key).unwrap_or_else(|| panic!("node {node} has no {key}"));
        assert_eq!(found["value"], *value, "node {node}: {key}");
    }
    let listed = kv::list(&mut client, "/packages/");
    let listed: Vec<(&str, &Value)> = listed
        .iter()
        .map(|item| (item["key"].as_str().expect("a key"), &item["value"]))
        .collect();
    let expected: Vec<(&str, &Value)> = records
        .iter()
        .map(|(key, value)| (key.as_str(), value))
        .collect();
    assert_eq!(listed.len(), expected.len(), "node {node}");
    assert!(
        listed == expected,
        "node {node} lists different records or a different order"
    );
}

/// Checks that `export` returns the records that `import` read.
fn check_export(cluster: &DevCluster, records: &BTreeMap<String, Value>) {
    let endpoints = cluster.endpoints();
    let export = run(&format!(
        "kv export --prefix /packages/ --endpoints {endpoints}"
    ));
    assert_eq!(export.code, Some(0), "{}", export.stderr);
    let lines = export.stdout.lines().map(|line| {
        let mut line: Value = serde_json::from_str(line).expect("each line is JSON");
        let key = line["key"].as_str().expect("a key").to_owned();
        (key, line["value"].take())
    });
    assert!(lines.eq(records.clone()), "the export differs");
}
